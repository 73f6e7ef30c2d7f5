//! Translates nginx's `sub_filter` and `charset` directives into `response-transform` plugins.

use super::action::Action;
use super::forwarded;
use super::symbolic_request::SymbolicRequest;
use super::syntax::Directive;
use crate::draft::ImportWarning;
use serde_json::{Value, json};

/// The maximum length of a replacement list in `response-transform`.
pub(super) const MAX_REPLACEMENTS: usize = 100;

pub(super) fn add(request: &SymbolicRequest<'_>, action: &mut Action) {
    add_charset(request, action);
    add_replacements(request, action);
}

fn charset(request: &SymbolicRequest<'_>) -> Option<String> {
    let directive = request.scope.active("charset")?;
    let name = request.constant(directive, directive.arg(0)).ok()?;
    let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte);
    (!name.is_empty() && name.bytes().all(is_letter)).then_some(name)
}

fn add_charset(request: &SymbolicRequest<'_>, action: &mut Action) {
    let Some(directive) = request.scope.active("charset") else {
        return;
    };
    let source = request.scope.value("source_charset");
    let converts = |name: &String| source.is_some_and(|source| !source.eq_ignore_ascii_case(name));
    let Some(name) = charset(request).filter(|name| !converts(name)) else {
        let text = "`charset` is omitted: declare it in the pages or in the application";
        return action
            .warnings
            .push(ImportWarning::note(&directive.source_pos, text));
    };
    // HTML pages declare UTF-8 themselves, and the `files` plugin declares it for other text files.
    if !name.eq_ignore_ascii_case("utf-8") && !name.eq_ignore_ascii_case("utf8") {
        action.add_plugin(
            "response-transform",
            json!({"content_types": ["text/*"], "charset": name}),
        );
    }
}

/// Returns the media types in `sub_filter_types`, which always include HTML.
fn filtered_types<'a>(request: &SymbolicRequest<'a>) -> Vec<&'a str> {
    let mut types = vec!["text/html"];
    for name in request
        .scope
        .all("sub_filter_types")
        .iter()
        .flat_map(|list| &list.args)
    {
        match name.as_str() {
            "*" => return vec!["*"],
            // The `files` plugin serves scripts as `text/javascript`.
            "application/javascript" => types.push("*/javascript"),
            name if name.contains('/')
                && !name.contains(['*', ';', ',', ' '])
                && !types.contains(&name) =>
            {
                types.push(name)
            }
            _ => {}
        }
    }
    types
}

fn add_replacements(request: &SymbolicRequest<'_>, action: &mut Action) {
    let mut config = json!({});
    let mut replacements = Vec::new();
    for filter in request.scope.all("sub_filter") {
        let from = render(request, filter, filter.arg(0), action, &mut config);
        let from = from.filter(|from| (1..=255).contains(&from.len()));
        let to = render(request, filter, filter.arg(1), action, &mut config);
        let has_room = replacements.len() < MAX_REPLACEMENTS;
        let Some((from, to)) = from.zip(to).filter(|_| has_room) else {
            let text = "`sub_filter` is omitted";
            action
                .warnings
                .push(ImportWarning::note(&filter.source_pos, text));
            continue;
        };
        let mut replacement = json!({"from": from, "to": to});
        if !request.scope.is_off("sub_filter_once") {
            replacement["once"] = json!(true);
        }
        if replacements.is_empty() {
            let text = "`sub_filter` differs from nginx: upstream compression is disabled, and `Last-Modified` is removed from modified responses";
            action
                .warnings
                .push(ImportWarning::note(&filter.source_pos, text));
        }
        replacements.push(replacement);
    }
    if replacements.is_empty() {
        return;
    }
    config["content_types"] = json!(filtered_types(request));
    config["replace_text"] = json!(replacements);
    action.add_plugin("response-transform", config);
}

/// Renders a directive argument, enabling `placeholders` in `config` if it contains variables.
pub(super) fn render(
    request: &SymbolicRequest<'_>,
    directive: &Directive,
    text: &str,
    action: &mut Action,
    config: &mut Value,
) -> Option<String> {
    let template = request.expand(directive, text).ok()?;
    let template = forwarded::ignoring_forwarded_headers(request, &template);
    let rendered = action.render(&template, &request.selection.paths)?;
    if template.constant().is_none() {
        config["placeholders"] = json!(true);
    }
    Some(rendered)
}
