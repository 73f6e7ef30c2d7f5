//! Splits a set of requests by the condition of an nginx `if`, `rewrite` or `map`.
//!
//! A `SymbolicRequest` stands for all requests that match its `selection` of hosts, paths, methods
//! and headers. Each `split_by_*` function narrows that selection into cases for which the
//! predicate has a known result. It returns `None` if route conditions cannot express the split.
//!
//! Routes cannot negate a condition, so negation is expressed by ordering: the matching requests
//! come first, followed by a catch-all case.

use super::action::is_literal_path;
use super::address_patterns;
use super::case::Case;
use super::client_address;
use super::expression::{Expression, any_string_matches};
use super::field_conditions::{
    split_by_args, split_by_decoded_parameter, split_by_placeholder, split_by_query,
};
use super::host_groups;
use super::hosts::Host;
use super::methods;
use super::networks;
use super::paths::Paths;
use super::pcre;
use super::predicate::Predicate;
use super::referers;
use super::symbolic_request::SymbolicRequest;
use super::template::{Template, TemplatePiece, captures_in_paths, captures_in_rewritten_path};

/// A pseudo-variable for `$request_uri` without the query. The space prevents a collision with
/// nginx variables.
pub(super) const RAW_PATH: &str = "sent path";

/// Prefixes a variable such as `arg_page` to test the decoded parameter, as a route's `query` field
/// does.
pub(super) const DECODED_PREFIX: &str = "decoded ";

/// Splits requests by a predicate on a variable. Returns `None` if routes cannot express it.
pub(super) fn split<'a>(
    request: &SymbolicRequest<'a>,
    variable: &str,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    let mut cases = match variable {
        "scheme" | "https" | "server_port" => split_by_port(request, variable, predicate),
        "ssl_protocol" if !matches!(predicate, Predicate::Matches(_)) => {
            let compares_version = matches!(predicate, Predicate::Equals(text) if !text.is_empty());
            if compares_version {
                return None;
            }
            split_by_port(request, "https", predicate)
        }
        "is_args" if request.query.pieces() == [TemplatePiece::Query] => {
            split_by_question_mark(request, predicate)?
        }
        "invalid_referer" => referers::split(request, predicate)?,
        // `SymbolicRequest::variable` only approximates these variables.
        "is_args" | "binary_remote_addr" | "proxy_add_x_forwarded_for" | "proxy_protocol_addr" => {
            return None;
        }
        _ if variable.starts_with(DECODED_PREFIX) => {
            split_by_decoded_parameter(request, variable.split_once('_')?.1, predicate)?
        }
        RAW_PATH => split_by_path(request, predicate)?,
        "request_uri" if ignores_query(predicate) => split_by_path(request, predicate)?,
        "request_uri" => split_by_rest_of_uri(request, predicate)
            .or_else(|| split_by_path_and_query(request, predicate))
            .or_else(|| split_by_words_in_uri(request, predicate))
            .or_else(|| split_by_path_before_query(request, predicate))
            .or_else(|| split_by_value(request, &request.variable(variable)?, predicate))?,
        _ => split_by_value(request, &request.variable(variable)?, predicate)?,
    };
    // Routes match normalized paths, so these cases hold in nginx only for paths sent in canonical
    // form. Mark them so that `rules` can check whether other forms would bypass a restriction.
    if variable == "request_uri" && depends_on_normalization(predicate) {
        if request.has_noncanonical_path {
            cases.clear();
        }
        for case in &mut cases {
            case.request.needs_canonical_path = true;
        }
    }
    // End the list with exactly one catch-all case.
    let covers_all_requests = |case: &Case| case.request.selection.covers(&request.selection);
    match cases.iter().position(covers_all_requests) {
        Some(last) => cases.truncate(last + 1),
        None => cases.push(Case {
            request: request.clone(),
            is_match: false,
        }),
    }
    Some(cases)
}

/// Returns whether the result can differ between equivalent paths. `$request_uri` is not
/// normalized, so `/%61pi` and `//api` do not match the prefix `/api`.
fn depends_on_normalization(predicate: &Predicate) -> bool {
    !predicate.accepts("/%61") || !predicate.accepts("//")
}

/// Splits requests by a variable's symbolic value, which may be a constant or part of the request.
fn split_by_value<'a>(
    request: &SymbolicRequest<'a>,
    value: &Template,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    if let Some(text) = value.constant() {
        return Some(vec![predicate.case(request.clone(), text)]);
    }
    match value.pieces() {
        [TemplatePiece::PathAfter(0)] => split_by_path(request, predicate),
        [TemplatePiece::Query] => split_by_args(request, predicate),
        [TemplatePiece::Placeholder(name)] => match name.as_str() {
            "request.host" => split_by_host(request, predicate),
            "request.method" => split_by_method(request, predicate),
            "client.ip" => split_by_client(request, predicate),
            _ => split_by_placeholder(request, name, predicate),
        },
        _ => {
            if let Predicate::Matches(regex) = predicate
                && let Some(captures) = captures_in_rewritten_path(regex, value)
            {
                return Some(vec![predicate.matching_case(
                    request,
                    request.selection.clone(),
                    captures,
                )]);
            }
            let possible_paths = Paths::Prefix(value.start().to_owned());
            let never_matches = value.start().starts_with('/')
                && !possible_paths.overlaps(&accepted_paths(predicate)?);
            never_matches.then(Vec::new)
        }
    }
}

/// Whether a test of `$request_uri` looks only at the start of the path.
fn ignores_query(predicate: &Predicate) -> bool {
    let Predicate::Matches(regex) = predicate else {
        return false;
    };
    let source = regex.source().trim_start_matches("(?i)").replace("\\.", "");
    let is_allowed_char = |ch: char| ch.is_ascii_alphanumeric() || "/_-(|)".contains(ch);
    let is_anchored = !source.split('(').next().unwrap_or_default().contains('|');
    let rest = source.trim_end_matches(".*").strip_prefix('^');
    is_anchored && rest.is_some_and(|rest| rest.chars().all(is_allowed_char))
}

/// Splits requests by a `$request_uri` regex such as `/api/(.*)`, whose group captures the rest of
/// the encoded path and the query.
fn split_by_rest_of_uri<'a>(
    request: &SymbolicRequest<'a>,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    let Predicate::Matches(regex) = predicate else {
        return None;
    };
    let source = regex.source().trim_start_matches("(?i)");
    let (head, group) = source.trim_start_matches('^').split_once('(')?;
    let start = match group.split_once(')')? {
        (".*", "" | "$" | "\\n?$") => head.to_owned(),
        ("/.*", "" | "$" | "\\n?$") => format!("{head}/"),
        _ => return None,
    };
    if !is_literal_path(&start) || start.contains('.') {
        return None;
    }
    let current = &request.selection.paths;
    let prefix_paths = Paths::Prefix(start);
    // An unanchored or case-insensitive regex also matches outside the prefix.
    if !regex.source().starts_with('^') && !prefix_paths.covers(current) {
        return None;
    }
    let mut parts = Vec::new();
    for part in prefix_paths.intersection(current)? {
        match part {
            Paths::Regex(_) => parts.extend(part.literal_parts()?),
            _ => parts.push(part),
        }
    }
    let question_mark = TemplatePiece::Text("?".to_owned());
    let rest = Template::from_iter([
        TemplatePiece::PathAfter(head.len()),
        question_mark,
        TemplatePiece::Query,
    ]);
    let case = |paths: Paths| {
        let mut selection = request.selection.clone();
        selection.paths = paths;
        predicate.matching_case(request, selection, vec![None, Some(rest.clone())])
    };
    Some(parts.into_iter().map(case).collect())
}

/// Splits requests by `$is_args`, which is `?` if the query is not empty.
fn split_by_question_mark<'a>(
    request: &SymbolicRequest<'a>,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    let cases = split_by_query(request, &Predicate::Equals(String::new()))?;
    Some(
        cases
            .into_iter()
            .map(|case| predicate.case(case.request, if case.is_match { "" } else { "?" }))
            .collect(),
    )
}

/// Splits requests by a `$request_uri` predicate that combines one literal path with a condition on
/// the query.
fn split_by_path_and_query<'a>(
    request: &SymbolicRequest<'a>,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    let (path_test, query_test) = split_uri_predicate(predicate)?;
    let mut cases = Vec::new();
    for with_path in split_by_path(request, &path_test)? {
        for case in split_by_query(&with_path.request, &query_test)? {
            if case.is_match {
                cases.push(predicate.matching_case(request, case.request.selection, Vec::new()));
            } else {
                cases.push(case);
            }
        }
    }
    Some(cases)
}

/// Separates predicates such as `= /a`, `= /a?b=c` and `~ ^/a\?b=` into their path and query parts.
fn split_uri_predicate(predicate: &Predicate) -> Option<(Predicate, Predicate)> {
    match predicate {
        Predicate::Equals(uri) if !uri.ends_with('?') => {
            let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
            is_literal_path(path).then(|| {
                (
                    Predicate::Equals(path.to_owned()),
                    Predicate::Equals(query.to_owned()),
                )
            })
        }
        Predicate::Matches(regex) if pcre::has_no_top_level_alternation(regex.source()) => {
            let source = regex.source().trim_start_matches("(?i)");
            let flag = regex.source().strip_suffix(source)?;
            let (path, query) = source.strip_prefix('^')?.split_once(r"\?")?;
            let chars = path.replace(r"\.", "_").replace(r"\/", "/");
            if !is_literal_path(&chars)
                || chars.contains('.')
                || query.starts_with(['?', '*', '+', '{'])
            {
                return None;
            }
            let query_test = Expression::from_source(&format!("{flag}^{query}"))?;
            // Routes cannot distinguish a missing query from an empty one.
            if query_test.matches("") {
                return None;
            }
            let path_test = Expression::from_source(&format!("{flag}^{path}$"))?;
            Some((
                Predicate::Matches(path_test),
                Predicate::Matches(query_test),
            ))
        }
        _ => None,
    }
}

/// Splits requests by a regex such as `wp-admin|\.env`, which looks for words anywhere in
/// `$request_uri`.
fn split_by_words_in_uri<'a>(
    request: &SymbolicRequest<'a>,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    let Predicate::Matches(regex) = predicate else {
        return None;
    };
    let source = regex
        .source()
        .trim_start_matches("(?i)")
        .replace("(?:", "(");
    let chars = source.replace(r"\.", "").replace(r"\/", "/");
    let is_in_word = |ch: char| ch.is_ascii_alphanumeric() || "/_-(|)".contains(ch);
    if !chars.chars().all(is_in_word) {
        return None;
    }
    // Routes match normalized paths, which contain no repeated slashes or dot segments.
    let unescaped_source = source.replace(['\\', '(', ')'], "");
    if ["//", "..", "./"]
        .iter()
        .any(|text| unescaped_source.contains(text))
    {
        return None;
    }
    let mut cases = split_by_path(request, predicate)?;
    cases.extend(split_by_query(request, predicate)?);
    Some(cases)
}

/// Splits requests by a regex for `$request_uri` that cannot match a `?`, such as `^/(\w+$|docs/)`.
/// Its `$` matches only if there is no query.
fn split_by_path_before_query<'a>(
    request: &SymbolicRequest<'a>,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    let Predicate::Matches(regex) = predicate else {
        return None;
    };
    let source = regex.source();
    if !stays_in_path(source) {
        return None;
    }
    // `$.` never matches, so only the alternatives without `$` remain.
    let with_any_query = regex.narrowed_to(&source.replace('$', "$."))?;
    let mut cases = split_by_path(request, &Predicate::Matches(with_any_query))?;
    for with_path in split_by_path(request, predicate)? {
        for mut case in split_by_query(&with_path.request, &Predicate::Equals(String::new()))? {
            if !case.is_match {
                case.request.captures.clone_from(&request.captures);
                case.request.variables.clone_from(&request.variables);
            }
            cases.push(case);
        }
    }
    Some(cases)
}

/// Returns whether a regex is anchored at the start and cannot match `?` or a percent escape.
fn stays_in_path(source: &str) -> bool {
    let is_anchored = source.trim_start_matches("(?i)").starts_with('^')
        && pcre::has_no_top_level_alternation(source);
    let mut after_dollars = source.split('$').skip(1);
    let has_only_anchors = !source.contains(r"\$")
        && !source.contains("[$")
        && after_dollars.all(|rest| rest.is_empty() || rest.starts_with(['|', ')']));
    // Routes match normalized paths, which contain no repeated slashes or dot segments.
    let unescaped_source = source.replace('\\', "");
    if !is_anchored
        || !has_only_anchors
        || unescaped_source.contains("//")
        || unescaped_source.contains("..")
    {
        return false;
    }
    let Some(full_match) = Expression::from_source(&format!("(?:{})$", source.replace('$', "")))
    else {
        return false;
    };
    let query_or_escape = Expression::from_source("[?%]");
    query_or_escape.is_some_and(|query_or_escape| {
        !any_string_matches("/", &[&full_match, &query_or_escape], &[])
    })
}

fn accepted_paths(predicate: &Predicate) -> Option<Paths> {
    match predicate {
        Predicate::Equals(path) => Some(Paths::Exact(path.clone())),
        Predicate::Matches(regex) => Some(Paths::Regex(regex.clone())),
        Predicate::IsSet | Predicate::IsIn(_) => None,
    }
}

/// Splits off the paths that satisfy the predicate, preferring patterns in which its capture groups
/// can be resolved.
fn split_by_path<'a>(
    request: &SymbolicRequest<'a>,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    let current = &request.selection.paths;
    let matching_paths = accepted_paths(predicate)?;
    let captures = |paths: &Paths| match predicate {
        Predicate::Matches(regex) => captures_in_paths(regex, paths),
        _ => Vec::new(),
    };
    let has_all_groups = |paths: &Paths| {
        matching_paths.covers(paths) && captures(paths).iter().skip(1).all(Option::is_some)
    };
    let mut parts = vec![current.clone()];
    if !has_all_groups(current) {
        parts = current.intersection(&matching_paths)?;
    }
    if !parts.iter().all(has_all_groups)
        && let Some(literal_parts) = current.literal_parts()
        && literal_parts.iter().all(has_all_groups)
    {
        parts = literal_parts;
    }
    let case = |paths: Paths| {
        let captures = captures(&paths);
        let mut selection = request.selection.clone();
        selection.paths = paths;
        predicate.matching_case(request, selection, captures)
    };
    Some(parts.into_iter().map(case).collect())
}

fn split_by_port<'a>(
    request: &SymbolicRequest<'a>,
    variable: &str,
    predicate: &Predicate,
) -> Vec<Case<'a>> {
    let value = |port: &u16| match (variable, request.http.tls_ports.contains(port)) {
        ("scheme", true) => "https".to_owned(),
        ("scheme", false) => "http".to_owned(),
        ("https", true) => "on".to_owned(),
        ("https", false) => String::new(),
        _ => port.to_string(),
    };
    let case = |is_match: bool| {
        let mut request = request.clone();
        let ports = &mut request.selection.ports;
        ports.retain(|port| predicate.accepts(&value(port)) == is_match);
        (!ports.is_empty()).then_some(Case { request, is_match })
    };
    [true, false].into_iter().filter_map(case).collect()
}

fn split_by_host<'a>(
    request: &SymbolicRequest<'a>,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    let with_host = |host: Host| {
        let mut selection = request.selection.clone();
        selection.hosts = vec![host];
        selection
    };
    let has_any_host = request.selection.hosts.contains(&Host::Any);
    let mut cases = Vec::new();
    for host in &request.selection.hosts {
        let name = match (host, predicate) {
            (Host::Exact(name), _) => name,
            (_, Predicate::Equals(name)) => name,
            // The case for `Host::Any` already covers this host.
            (_, Predicate::Matches(_)) if has_any_host && *host != Host::Any => continue,
            (_, Predicate::Matches(regex)) => {
                for part in host.intersection(regex)? {
                    let captures = match &part {
                        Host::Regex(host_regex) if host_regex.origin() == regex.origin() => {
                            host_groups::captures(regex)
                        }
                        _ => Vec::new(),
                    };
                    cases.push(predicate.matching_case(request, with_host(part), captures));
                }
                continue;
            }
            _ => return None,
        };
        let exact = Host::Exact(name.clone());
        let is_valid = Host::from_server_name(name)?.contains(&exact);
        if is_valid && host.contains(name) && predicate.accepts(name) {
            cases.push(predicate.case(request.with_selection(with_host(exact)), name));
        }
    }
    cases.dedup_by(|left, right| left.request.selection == right.request.selection);
    Some(cases)
}

/// Splits requests by method. Unknown methods never match; see [`methods::restrict_to_known`].
fn split_by_method<'a>(
    request: &SymbolicRequest<'a>,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    let methods = methods::accepted_by(request, predicate)?;
    let selection = request.selection.with_methods(methods);
    Some(Vec::from_iter(selection.map(|selection| {
        predicate.matching_case(request, selection, Vec::new())
    })))
}

fn split_by_client<'a>(
    request: &SymbolicRequest<'a>,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    if client_address::skips_more_proxies(request) {
        return None;
    }
    let networks = match predicate {
        Predicate::Equals(address) if !address.contains('/') => vec![networks::parse(address)?],
        Predicate::IsIn(network) => vec![*network],
        Predicate::Matches(regex) => address_patterns::networks(regex)?,
        _ => return None,
    };
    let selection = request.selection.with_clients(networks);
    Some(Vec::from_iter(selection.map(|selection| {
        predicate.matching_case(request, selection, Vec::new())
    })))
}
