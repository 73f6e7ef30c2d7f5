//! Parses nginx variable references and maps request variables to DGate placeholders.

use super::syntax::Directive;
use super::template::Template;
use std::collections::{BTreeMap, BTreeSet};

/// nginx variables and their equivalent placeholders.
const PLACEHOLDERS: [(&str, &str); 26] = [
    ("binary_remote_addr", "client.ip"),
    ("content_length", "request.header.content-length"),
    ("content_type", "request.header.content-type"),
    ("host", "request.host"),
    ("hostname", "request.direct.machine"),
    ("msec", "request.time.unix"),
    ("proxy_protocol_addr", "client.ip"),
    ("proxy_protocol_port", "client.port"),
    ("realip_remote_addr", "client.peer"),
    ("remote_addr", "client.ip"),
    ("remote_port", "client.port"),
    ("request_id", "request.id"),
    ("request_method", "request.method"),
    ("scheme", "request.scheme"),
    ("server_addr", "request.direct.ip"),
    ("server_protocol", "request.protocol"),
    ("ssl_cipher", "client.tls.cipher"),
    ("ssl_client_escaped_cert", "client.cert.pem"),
    ("ssl_client_fingerprint", "client.cert.sha1"),
    ("ssl_client_i_dn", "client.cert.issuer"),
    ("ssl_client_s_dn", "client.cert.subject"),
    ("ssl_client_serial", "client.cert.serial"),
    ("ssl_client_verify", "client.cert.status"),
    ("ssl_protocol", "client.tls.version"),
    ("ssl_server_name", "client.tls.sni"),
    ("time_iso8601", "request.time.iso"),
];

/// Returns the placeholder for a request variable.
pub(super) fn placeholder(variable: &str) -> Option<Template> {
    if let Some((_, name)) = PLACEHOLDERS.iter().find(|(known, _)| *known == variable) {
        return Some(Template::placeholder(name));
    }
    let placeholder = match variable.split_once('_')? {
        (_, "") => return None,
        ("http", name) => format!("request.header.{}", name.replace('_', "-")),
        ("arg", name) => format!("request.query.{name}"),
        ("cookie", name) => format!("request.cookie.{name}"),
        _ => return None,
    };
    Some(Template::placeholder(&placeholder))
}

/// Variables assigned by directives. They are visible in every server and are empty until assigned.
#[derive(Default)]
pub(super) struct AssignedVariables {
    pub(super) by_set: BTreeSet<String>,
    pub(super) by_auth_request: BTreeSet<String>,
}

impl AssignedVariables {
    pub(super) fn from_directives(directives: &[Directive]) -> Self {
        let mut assigned = Self::default();
        let mut pending = Vec::from_iter(directives);
        while let Some(directive) = pending.pop() {
            pending.extend(directive.children());
            let names = match directive.name.as_str() {
                "set" => &mut assigned.by_set,
                "auth_request_set" => &mut assigned.by_auth_request,
                _ => continue,
            };
            names.insert(variable_name(directive.arg(0)));
        }
        assigned
    }
}

/// Normalizes `$Name` and `${name}` to `name`. Parameter and cookie names keep their case, because
/// they are case-sensitive in DGate.
pub(super) fn variable_name(text: &str) -> String {
    let name = text.trim_matches(['$', '{', '}']);
    if name.starts_with("arg_") || name.starts_with("cookie_") {
        return name.to_owned();
    }
    name.to_ascii_lowercase()
}

/// Returns the name of the variable, if the text is one variable and nothing else.
pub(super) fn single_variable(text: &str) -> Option<String> {
    match split_at_variable(text)? {
        ("", name, "") => Some(variable_name(name)),
        _ => None,
    }
}

pub(super) fn variables_in(mut text: &str) -> Vec<String> {
    let mut names = Vec::new();
    while let Some((_, name, after)) = split_at_variable(text) {
        names.push(variable_name(name));
        text = after;
    }
    names
}

/// Splits at the first variable, returning the prefix, variable name and suffix.
pub(super) fn split_at_variable(text: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = text.split_once('$')?;
    if let Some((name, after)) = rest.strip_prefix('{').and_then(|rest| rest.split_once('}')) {
        return Some((before, name, after));
    }
    let is_end = |ch: char| !ch.is_ascii_alphanumeric() && ch != '_';
    let length = if rest.starts_with(|ch: char| ch.is_ascii_digit()) {
        1
    } else {
        rest.find(is_end).unwrap_or(rest.len())
    };
    let (name, after) = rest.split_at(length);
    Some((before, name, after))
}

/// Indexes `map` and `geo` blocks by the variable that they define. As in nginx, the last
/// definition wins.
pub(super) fn maps_by_name(http: &[Directive]) -> BTreeMap<String, &Directive> {
    let maps = http
        .iter()
        .filter(|found| matches!(found.name.as_str(), "map" | "geo"));
    maps.filter_map(|map| Some((variable_name(map.args.last()?), map)))
        .collect()
}
