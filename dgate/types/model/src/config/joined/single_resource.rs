//! Turns the output of `dgate get` into a bundle, so that `dgate apply` accepts it.
//!
//! That output does not include the resource's kind, so it is inferred from the fields. For
//! example, only a service has `urls`.

use super::super::environment::escape_node;
use crate::input::{Diagnostic, Node, Value};
use crate::resource::Kind;

const NOT_A_BUNDLE: &str = "this is one resource, not a bundle: use `dgate put KIND NAME -f FILE`, or list it below its \
     kind, such as `routes:`";

const AMBIGUOUS: &str = "this output of `dgate get` matches several kinds of resources: specify its kind with \
     `dgate put KIND -f FILE`";

/// Returns whether a resource is the output of `dgate get`, judging by its read-only timestamps.
pub fn is_get_output(resource: &Node) -> bool {
    resource.get("created_at").is_some() && resource.get("updated_at").is_some()
}

/// Wraps the output of `dgate get` in a bundle, escaping any `${NAME}`. Other YAML documents are
/// returned unchanged.
pub(super) fn into_bundle(tree: Node, warnings: &mut Vec<Diagnostic>) -> Result<Node, Diagnostic> {
    let span = tree.span;
    if !is_get_output(&tree) {
        if tree.get("name").is_some()
            && tree.get("version").is_none()
            && !has_lists_of_resources(&tree)
        {
            return Err(Diagnostic::new("", span, NOT_A_BUNDLE));
        }
        return Ok(tree);
    }
    let kind = kind_by_fields(&tree).ok_or_else(|| Diagnostic::new("", span, AMBIGUOUS))?;
    let mut escaped = tree.clone();
    escape_node(&mut escaped, &format!("/{}/0", kind.plural()));
    if escaped != tree {
        let detail = "this is the output of `dgate get`, so `${NAME}` in it stays as it is; in a bundle it stands for a variable";
        warnings.push(Diagnostic::new("", span, detail));
    }
    let mut bundle = Node::new(Value::Null);
    bundle.set(&[kind.plural()], Node::new(Value::List(vec![escaped])));
    Ok(bundle)
}

/// Returns whether a document contains resource lists. A route's list of module names does not
/// count.
fn has_lists_of_resources(tree: &Node) -> bool {
    Kind::EVERY
        .iter()
        .any(|kind| tree.at(&format!("/{}/0/name", kind.plural())).is_some())
}

/// Infers the kind whose schema matches the most fields. This tolerates a misspelt field, which
/// validation reports later.
fn kind_by_fields(resource: &Node) -> Option<Kind> {
    let counts = Kind::EVERY.map(|kind| (kind, count_known_fields(kind, resource)));
    let highest = counts.iter().map(|(_, count)| *count).max()?;
    if resource.get("namespace").is_none() && counts.contains(&(Kind::Namespace, highest)) {
        return Some(Kind::Namespace);
    }
    let mut best = counts.into_iter().filter(|(_, count)| *count == highest);
    match (best.next(), best.next()) {
        (Some((kind, _)), None) => Some(kind),
        _ => None,
    }
}

fn count_known_fields(kind: Kind, resource: &Node) -> usize {
    let schema = kind.schema();
    let fields = schema["properties"].as_object().into_iter().flatten();
    fields
        .filter(|(name, _)| resource.get(name).is_some())
        .count()
}
