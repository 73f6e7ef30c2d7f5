//! Translates nginx's `proxy_cookie_*` directives. Path and domain rewrites become service fields,
//! and a generated module adds security attributes such as `Secure`.

use super::action::Action;
use super::expression::Expression;
use super::symbolic_request::SymbolicRequest;
use super::syntax::Directive;
use crate::draft::ImportWarning;
use serde_json::{Value, json};

const ATTRIBUTES: [&str; 5] = [
    "Secure",
    "HttpOnly",
    "SameSite=Strict",
    "SameSite=Lax",
    "SameSite=None",
];

/// Adds cookie rewrites to the `service` fields, and a module to `action` if needed.
pub(super) fn add(request: &SymbolicRequest<'_>, service: &mut Value, action: &mut Action) {
    let mut statements = Vec::new();
    for name in [
        "proxy_cookie_domain",
        "proxy_cookie_path",
        "proxy_cookie_flags",
    ] {
        for rule in request
            .scope
            .all(name)
            .into_iter()
            .filter(|rule| rule.args.len() > 1)
        {
            let translated = match name {
                "proxy_cookie_domain" => add_domain(rule, service),
                "proxy_cookie_path" => add_path(rule, service, &mut statements),
                _ => add_flags(rule, &mut statements),
            };
            if translated.is_none() {
                let text = format!(
                    "`{name}` is omitted: change the cookie in the application or in a module"
                );
                action
                    .warnings
                    .push(ImportWarning::note(&rule.source_pos, text));
            }
        }
    }
    if statements.is_empty() {
        return;
    }
    let statements = statements.join("\n  ");
    action.cookie_module = Some(format!(
        r#"function withAttributes(cookie: string): string {{
  {statements}
  return cookie;
}}

export const responseModifier: ResponseModifier = (ctx) => {{
  const cookies = ctx.response.headers.getSetCookie();
  ctx.response.headers.delete("set-cookie");
  for (const cookie of cookies) ctx.response.headers.append("set-cookie", withAttributes(cookie));
}};
"#
    ));
}

fn add_domain(rule: &Directive, service: &mut Value) -> Option<()> {
    // A cookie without `Domain` applies to the request's host.
    let new = match rule.arg(1) {
        "$host" | "$http_host" | "$server_name" => "",
        name => name,
    };
    add_change(&mut service["cookie_domain"], rule.arg(0), new)
}

/// Translates `proxy_cookie_path`, including the `proxy_cookie_path / "/; Secure"` idiom for adding
/// attributes.
fn add_path(rule: &Directive, service: &mut Value, statements: &mut Vec<String>) -> Option<()> {
    let (path, attributes) = rule.arg(1).split_once(';').unwrap_or((rule.arg(1), ""));
    let path = path.trim();
    if !rule
        .args
        .iter()
        .all(|arg| arg.starts_with('/') && !arg.contains('$'))
    {
        return None;
    }
    if !attributes.trim().is_empty() {
        // The module sees the cookie after the service has changed its path.
        let start = json!(
            path.strip_suffix('/')
                .filter(|_| path != rule.arg(0))
                .unwrap_or(path)
        );
        let suffix = json!(format!(";{attributes}"));
        let else_keyword = if statements.is_empty() { "" } else { "else " };
        statements.push(format!("{else_keyword}if (/; *path=([^;]*)/i.exec(cookie)?.[1].startsWith({start})) cookie += {suffix};"));
    }
    if path == rule.arg(0) {
        return Some(());
    }
    add_change(&mut service["cookie_path"], rule.arg(0), path)
}

fn add_change(changes: &mut Value, old: &str, new: &str) -> Option<()> {
    if old.is_empty() || format!("{old}{new}").contains(['~', '$', ':', ' ']) {
        return None;
    }
    // The first rule for a value wins.
    if changes.get(old).is_none() {
        changes[old] = json!(new);
    }
    Some(())
}

fn add_flags(rule: &Directive, statements: &mut Vec<String>) -> Option<()> {
    let (name, flags) = rule.args.split_first()?;
    let pattern = match name.strip_prefix('~') {
        Some(regex) => Expression::from_pcre(regex, false)?.source().to_owned(),
        None => format!("^{}$", crate::regex::escape(name)),
    };
    // JavaScript lacks the inline flags and the named classes of PCRE.
    if name.starts_with('$') || pattern.contains("(?") || pattern.contains("[:") {
        return None;
    }
    let added_flags = flags
        .iter()
        .map(String::as_str)
        .filter(|flag| !flag.starts_with("no"));
    let suffix = json!(suffix_for(added_flags)?);
    let pattern = json!(pattern);
    statements.push(format!(
        r#"if (new RegExp({pattern}, "i").test(cookie.split("=")[0])) return cookie + {suffix};"#
    ));
    // Flags such as `nosecure` are not translated, so report them.
    flags
        .iter()
        .all(|flag| !flag.starts_with("no"))
        .then_some(())
}

/// Builds a suffix such as `; Secure; HttpOnly`. Appending is enough because browsers use the last
/// occurrence of an attribute.
fn suffix_for<'a>(flags: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut suffix = String::new();
    for flag in flags {
        suffix.push_str("; ");
        suffix.push_str(
            ATTRIBUTES
                .iter()
                .find(|known| known.eq_ignore_ascii_case(flag))?,
        );
    }
    Some(suffix)
}
