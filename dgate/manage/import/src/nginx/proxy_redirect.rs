//! Translates nginx's `proxy_redirect` into the service's `rewrite_location` setting where
//! possible, and into `replace_urls` rules for `response-transform` otherwise.

use super::action::{Action, is_literal_path};
use super::expression::Expression;
use super::locations::modifier_and_path;
use super::paths::Paths;
use super::response_text::{MAX_REPLACEMENTS, render};
use super::symbolic_request::SymbolicRequest;
use super::syntax::Directive;
use super::template::Template;
use super::upstreams::Target;
use crate::draft::ImportWarning;
use serde_json::{Value, json};

/// `replace_urls` supports the capture groups `$0` to `$9`.
const GROUPS: usize = 10;

/// How upstream redirects are rewritten.
#[derive(PartialEq)]
enum RedirectRewrite {
    Unchanged,
    ByService,
    ByRules,
}

fn rewrite_strategy(
    request: &SymbolicRequest<'_>,
    pass: &Directive,
    target: &Target<'_>,
) -> RedirectRewrite {
    let rules = request.scope.all("proxy_redirect");
    if rules.iter().any(|rule| rule.args == ["off"]) {
        return RedirectRewrite::Unchanged;
    }
    // `rewrite_location` already preserves HTTPS.
    let keeps_https = |rule: &Directive| {
        rule.args == ["http://", "$scheme://"]
            || (rule.args == ["http://", "https://"] && request.has_tls() == Some(true))
    };
    if rules
        .iter()
        .any(|rule| rule.args.len() > 1 && !keeps_https(rule))
    {
        return RedirectRewrite::ByRules;
    }
    // An application that receives the public `Host` does not redirect to its internal address.
    let gets_public_host = request.scope.all("proxy_set_header").iter().any(|set| {
        set.arg(0).eq_ignore_ascii_case("host") && matches!(set.arg(1), "$host" | "$http_host")
    });
    if gets_public_host || pass.arg(0).contains('$') {
        return RedirectRewrite::ByService;
    }
    match uri(pass, target) {
        Some(uri) if !is_reversible_by_service(request, uri) => RedirectRewrite::ByRules,

        _ => RedirectRewrite::ByService,
    }
}

/// Returns the URI part of `proxy_pass`. Unix sockets yield `None`, because redirects never contain
/// a socket path.
fn uri<'a>(pass: &'a Directive, target: &Target<'_>) -> Option<&'a str> {
    let (_, rest) = pass.arg(0).split_once("://")?;
    let uri = rest.strip_prefix(target.address.as_str())?;
    (!uri.is_empty() && !target.address.starts_with("unix:")).then_some(uri)
}

fn location_path<'a>(request: &SymbolicRequest<'a>) -> &'a str {
    request
        .location
        .map_or("/", |location| modifier_and_path(location).1)
}

/// Returns whether the URI translates to `strip_path` and a service URL path, the only rewrites
/// that `rewrite_location` can reverse.
fn is_reversible_by_service(request: &SymbolicRequest<'_>, uri: &str) -> bool {
    let prefix = location_path(request);
    if prefix == uri {
        return true;
    }
    let matches_entire_location = matches!(&request.selection.paths, Paths::Prefix(selected_prefix) if selected_prefix == prefix);
    let keeps_prefix = prefix != "/" && uri.ends_with(prefix);
    let has_slashes = prefix.ends_with('/') && uri.ends_with('/');
    let is_unchanged = request.path == Template::path() && request.file_lookup.is_none();
    matches_entire_location
        && has_slashes
        && is_literal_path(prefix)
        && is_unchanged
        && !keeps_prefix
}

/// Returns the value for the service's `rewrite_location` setting.
pub(super) fn rewrites_location(
    request: &SymbolicRequest<'_>,
    pass: &Directive,
    target: &Target<'_>,
) -> bool {
    rewrite_strategy(request, pass, target) == RedirectRewrite::ByService
}

/// Adds `replace_urls` rules if `rewrite_location` is insufficient. `request` must define
/// `$proxy_host` and `$proxy_port`.
pub(super) fn add_rules(
    request: &SymbolicRequest<'_>,
    pass: &Directive,
    target: &Target<'_>,
    action: &mut Action,
) {
    if rewrite_strategy(request, pass, target) != RedirectRewrite::ByRules {
        return;
    }
    let rules = request.scope.all("proxy_redirect");
    let mut config = json!({});
    let mut replacements = Vec::new();
    if rules.is_empty() {
        replacements.push(default_replacement(request, pass, target));
    }
    for rule in rules {
        let replacement = if rule.args.len() == 1 {
            Some(default_replacement(request, pass, target))
        } else {
            replacement(request, rule, action, &mut config)
        };
        match replacement.filter(|_| replacements.len() < MAX_REPLACEMENTS) {
            Some(replacement) => replacements.push(replacement),
            None => {
                let text =
                    "`proxy_redirect` is omitted: see `replace_urls` in `response-transform`";
                action
                    .warnings
                    .push(ImportWarning::note(&rule.source_pos, text));
            }
        }
    }
    if !replacements.is_empty() {
        config["replace_urls"] = json!(replacements);
        action.add_plugin("response-transform", config);
    }
}

fn default_replacement(
    request: &SymbolicRequest<'_>,
    pass: &Directive,
    target: &Target<'_>,
) -> Value {
    if uri(pass, target).is_some() {
        return json!({"from": pass.arg(0), "to": location_path(request)});
    }
    json!({"from": format!("{}/", pass.arg(0)), "to": "/"})
}

fn replacement(
    request: &SymbolicRequest<'_>,
    rule: &Directive,
    action: &mut Action,
    config: &mut Value,
) -> Option<Value> {
    let Some(pattern) = rule.arg(0).strip_prefix('~') else {
        let from = render(request, rule, rule.arg(0), action, config)?;
        let to = render(request, rule, rule.arg(1), action, config)?;
        return Some(json!({"from": from, "to": to}));
    };
    let source = pattern.strip_prefix('*').unwrap_or(pattern);
    let regex = Expression::from_pcre(source, pattern.starts_with('*'))?;
    let group = |number: usize| {
        if number >= regex.group_count() {
            return Some(Template::default());
        }
        Some(Template::from(format!("${number}").as_str()))
    };
    let mut captured_request = request.clone();
    captured_request.set_captures(&regex, (0..GROUPS).map(group).collect());
    let to = render(&captured_request, rule, rule.arg(1), action, config)?;
    Some(json!({"from": format!("~{}", regex.source()), "to": to}))
}
