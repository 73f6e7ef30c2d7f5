//! Parses `more_set_headers` and `more_clear_headers` from nginx's headers-more module. Directives
//! inherited from outer blocks apply first.

use super::action::Action;
use super::symbolic_request::SymbolicRequest;
use super::syntax::Directive;
use crate::draft::ImportWarning;
use serde_json::{Value, json};

/// The parsed headers, each represented as an `add_header … always` directive.
#[derive(Default)]
pub(super) struct Replacements {
    /// Headers for all responses, with unique names.
    pub(super) general: Vec<Directive>,
    pub(super) conditional: Vec<Conditional>,
}

/// A directive restricted by status (`-s`) or content type (`-t`).
pub(super) struct Conditional {
    /// The `statuses` and `content_types` settings for `response-transform`.
    pub(super) config: Value,
    pub(super) headers: Vec<Directive>,
}

pub(super) fn read(request: &SymbolicRequest<'_>, action: &mut Action) -> Replacements {
    let mut replacements = Replacements::default();
    let names = ["more_set_headers", "more_clear_headers"];
    for directive in request.scope.all_inherited(&names) {
        let Some(parsed) = parse(directive) else {
            let text = format!("`{}` is omitted", directive.name);
            action
                .warnings
                .push(ImportWarning::note(&directive.source_pos, text));
            continue;
        };
        if parsed.config != json!({}) {
            replacements.conditional.push(parsed);
            continue;
        }
        for header in parsed.headers {
            let general = &mut replacements.general;
            general.retain(|earlier| !earlier.arg(0).eq_ignore_ascii_case(header.arg(0)));
            general.push(header);
        }
    }
    replacements
}

fn parse(directive: &Directive) -> Option<Conditional> {
    let mut config = json!({});
    let mut headers = Vec::new();
    let mut args = directive.args.iter();
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "-s" => config["statuses"] = json!(statuses(args.next()?)?),
            "-t" => config["content_types"] = json!(media_types(args.next()?)?),
            _ if arg.starts_with('-') => return None,
            line => {
                let (name, value) = line.split_once(':').unwrap_or((line, ""));
                if name.ends_with('*') {
                    return None;
                }
                let mut header = directive.clone();
                header.args = [name.trim(), value.trim(), "always"]
                    .map(str::to_owned)
                    .into();
                headers.push(header);
            }
        }
    }
    Some(Conditional { config, headers })
}

fn statuses(list: &str) -> Option<Vec<u16>> {
    let status = |word: &str| word.parse::<u16>().ok().filter(|n| (100..600).contains(n));
    list.split_whitespace().map(status).collect()
}

fn media_types(list: &str) -> Option<Vec<&str>> {
    let types = Vec::from_iter(list.split_whitespace());
    let is_exact_type = |name: &&str| name.contains('/') && !name.contains(['*', ';', ',']);
    types.iter().all(is_exact_type).then_some(types)
}
