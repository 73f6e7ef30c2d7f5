//! Supports two relaxations of a schema: `null` in place of an omitted field, and a substituted
//! string in place of a number or boolean.

use serde_json::{Map, Value as Json};

use super::super::tree::{Node, Value};
use super::keywords::has_type;
use super::{MAX_REFS, Validator, array_keyword, is_valid};

/// Removes optional fields that are null, unless their schema allows null. Free-form data is
/// unchanged, because it has no declared fields.
pub fn drop_nulls(node: &mut Node, schema: &Json) {
    if has_null(node) {
        Validator::new(schema).drop_nulls(node, &[schema]);
    }
}

/// Whether a tree contains null.
pub(super) fn has_null(node: &Node) -> bool {
    match &node.value {
        Value::Null => true,
        Value::List(items) => items.iter().any(has_null),
        Value::Map(entries) => entries.iter().any(|(_, node)| has_null(node)),
        _ => false,
    }
}

/// Returns whether the field at `path` rejects the string `text` but accepts the type of `value`.
pub(crate) fn needs_coercion(root: &Json, path: &[String], text: &Node, value: &Node) -> bool {
    let validator = Validator::new(root);
    let schemas = path.iter().fold(vec![root], |schemas, step| {
        let subschemas = validator.subschemas(&schemas);
        let mut children = field_schemas(&subschemas, step);
        children.extend(
            step.parse()
                .map(|index| item_schemas(&subschemas, index))
                .unwrap_or_default(),
        );
        children
    });
    let mut types = validator
        .subschemas(&schemas)
        .into_iter()
        .filter_map(|subschema| subschema.get("type"));
    types.any(|types| has_type(value, types))
        && !schemas
            .iter()
            .any(|candidate| is_valid(text, candidate, root))
}

type Subschema<'s> = &'s Map<String, Json>;

impl<'s> Validator<'s> {
    /// Expands schemas with all their references and branches.
    fn subschemas(&self, schemas: &[&'s Json]) -> Vec<Subschema<'s>> {
        let mut subschemas: Vec<Subschema<'s>> = Vec::new();
        let mut pending: Vec<_> = schemas.iter().map(|schema| (*schema, 0)).collect();
        while let Some((schema, depth)) = pending.pop() {
            if depth < MAX_REFS
                && let Some(subschema) = schema.as_object()
                && !subschemas
                    .iter()
                    .any(|known| std::ptr::eq(*known, subschema))
            {
                subschemas.push(subschema);
                pending.extend(self.parts(subschema).map(|part| (part, depth + 1)));
            }
        }
        subschemas
    }

    fn drop_nulls(&self, node: &mut Node, schemas: &[&'s Json]) {
        let subschemas = self.subschemas(schemas);
        node.retain(|name, value| {
            value.value != Value::Null || !self.null_means_omitted(&subschemas, name)
        });
        match &mut node.value {
            Value::List(all) => {
                for (index, item) in all
                    .iter_mut()
                    .enumerate()
                    .filter(|(_, item)| has_null(item))
                {
                    self.drop_nulls(item, &item_schemas(&subschemas, index));
                }
            }
            Value::Map(all) => {
                for (key, value) in all.iter_mut().filter(|(_, value)| has_null(value)) {
                    self.drop_nulls(value, &field_schemas(&subschemas, &key.text));
                }
            }
            _ => {}
        }
    }

    /// Returns whether null in this field means that it is omitted. Required fields are excluded,
    /// because a type error is more informative there.
    fn null_means_omitted(&self, subschemas: &[Subschema<'s>], name: &str) -> bool {
        let is_required = |subschema: &Subschema<'s>| {
            array_keyword(subschema, "required")
                .iter()
                .any(|candidate| candidate == name)
        };
        let mut maps = subschemas
            .iter()
            .filter(|subschema| subschema.contains_key("properties"));
        let mut declared = subschemas
            .iter()
            .filter_map(|subschema| property(subschema, name))
            .peekable();
        declared.peek().is_some()
            && !maps.all(is_required)
            && !declared.any(|field| is_valid(&Node::new(Value::Null), field, self.root))
    }
}

fn property<'s>(subschema: Subschema<'s>, name: &str) -> Option<&'s Json> {
    subschema.get("properties")?.get(name)
}

/// Returns the schemas for the field `name` from each of a map's subschemas.
fn field_schemas<'s>(subschemas: &[Subschema<'s>], name: &str) -> Vec<&'s Json> {
    let schema_in = |subschema: &Subschema<'s>| {
        let other = subschema.get("additionalProperties");
        property(subschema, name).or(other.filter(|other| **other != false))
    };
    subschemas.iter().filter_map(schema_in).collect()
}

/// Returns the schemas for the item at `index` from each of a list's subschemas.
fn item_schemas<'s>(subschemas: &[Subschema<'s>], index: usize) -> Vec<&'s Json> {
    let schema_in = |subschema: &Subschema<'s>| {
        array_keyword(subschema, "prefixItems")
            .get(index)
            .or(subschema.get("items"))
    };
    subschemas.iter().filter_map(schema_in).collect()
}
