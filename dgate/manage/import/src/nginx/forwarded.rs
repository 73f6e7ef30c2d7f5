//! Translates nginx's handling of forwarding headers: `Host`, `X-Forwarded-*` and `X-Real-IP`.
//!
//! nginx accepts forwarding headers from any client, whereas DGate accepts them only from
//! `proxy.trusted_proxies`.

use super::hosts::Host;
use super::symbolic_request::{SymbolicRequest, single_variable, variables_in};
use super::syntax::Directive;
use super::template::{Template, TemplatePiece};
use crate::draft::ImportWarning;
use dgate_core::internal::exchange::is_origin_header;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const SET_BY_THE_GATEWAY: &str =
    "x-real-ip x-forwarded-for x-forwarded-proto x-forwarded-host x-forwarded-port";

const PRIVATE_NETWORKS: [&str; 6] = [
    "127.0.0.0/8",
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "::1/128",
    "fc00::/7",
];

/// The translation of a conventional forwarding header value.
pub(super) enum StandardValue {
    /// The gateway sends this value by default.
    Automatic,
    /// A template that must override the gateway's value.
    Replaced(String),
}

pub(super) fn is_set_by_the_gateway(header: &str) -> bool {
    let mut names = SET_BY_THE_GATEWAY.split(' ');
    names.any(|name| name.eq_ignore_ascii_case(header))
}

/// Translates a `proxy_set_header` that gives a forwarding header a common value. Returns `None`
/// for any other header or value.
pub(super) fn standard_value(
    request: &SymbolicRequest<'_>,
    set: &Directive,
) -> Option<StandardValue> {
    let trusts_proxies = trusts_proxies(request);
    let name = set.arg(0).to_ascii_lowercase();
    let direct_value = match (name.as_str(), set.arg(1)) {
        ("x-forwarded-host", "$host") => Some("{request.direct.host}".to_owned()),
        // nginx appends the resolved client IP address, whereas the gateway appends the proxy's
        // address.
        ("x-forwarded-for", "$proxy_add_x_forwarded_for")
            if request.http.real_ip.reads_forwarded_for() =>
        {
            Some("{client.chain}".to_owned())
        }
        ("host", "$host" | "$http_host") | ("x-forwarded-for", "$proxy_add_x_forwarded_for") => {
            None
        }
        // The gateway would keep the addresses that a trusted proxy has sent.
        ("x-forwarded-for", "$remote_addr") if request.http.real_ip.proxies.is_empty() => None,
        ("x-forwarded-host", "$http_host") => Some("{request.header.host}".to_owned()),
        ("x-real-ip", "$remote_addr" | "$proxy_protocol_addr") => Some("{client.ip}".to_owned()),
        ("x-forwarded-proto", "$scheme") => Some(
            scheme(request)
                .unwrap_or("{request.direct.scheme}")
                .to_owned(),
        ),
        ("x-forwarded-proto", "https") if scheme(request) == Some("https") => {
            Some("https".to_owned())
        }
        // The gateway would take the port from `Host`.
        ("x-forwarded-port", "$server_port") => {
            let port = request.constant(set, set.arg(1));
            let port = port.unwrap_or_else(|_| "{request.direct.port}".to_owned());
            return Some(StandardValue::Replaced(port));
        }
        _ => return None,
    };
    // A trusted proxy may relay client-supplied headers, which must not determine these values.
    let replacement = direct_value.filter(|_| trusts_proxies);
    Some(replacement.map_or(StandardValue::Automatic, StandardValue::Replaced))
}

fn trusts_proxies(request: &SymbolicRequest<'_>) -> bool {
    request.http.is_behind_tls_proxy || request.http.real_ip.needs_trusted_proxies()
}

fn only_host<'v>(request: &'v SymbolicRequest<'_>) -> Option<&'v str> {
    match request.selection.hosts.as_slice() {
        [Host::Exact(name)] => Some(name),
        _ => None,
    }
}

/// Replaces placeholders that honor a trusted proxy's `X-Forwarded-*` headers, because nginx's
/// `$host` and `$scheme` ignore them.
pub(super) fn ignoring_forwarded_headers(
    request: &SymbolicRequest<'_>,
    template: &Template,
) -> Template {
    if !trusts_proxies(request) {
        return template.clone();
    }
    let fixed_or = |value: Option<&str>, placeholder: &str| match value {
        Some(text) => TemplatePiece::Text(text.to_owned()),
        None => TemplatePiece::Placeholder(placeholder.to_owned()),
    };
    let direct = |piece: &TemplatePiece| {
        let TemplatePiece::Placeholder(name) = piece else {
            return piece.clone();
        };
        match name.as_str() {
            "request.host" => fixed_or(only_host(request), "request.direct.host"),
            "request.scheme" => fixed_or(scheme(request), "request.direct.scheme"),
            _ => piece.clone(),
        }
    };
    template.pieces().iter().map(direct).collect()
}

fn scheme(request: &SymbolicRequest<'_>) -> Option<&'static str> {
    Some(if request.has_tls()? { "https" } else { "http" })
}

/// Recognizes the conventional `map` that formats the client IP address as the `for=` parameter of
/// `Forwarded`.
fn is_forwarded_for_map(map: &Directive) -> bool {
    let [ipv4, ipv6, default] = map.children() else {
        return false;
    };
    let is_entry = |entry: &Directive, key: &str, value: &str| {
        entry.name.eq_ignore_ascii_case(key) && entry.arg(0) == value
    };
    map.arg(0) == "$remote_addr"
        && is_entry(ipv4, "~^[0-9.]+$", "for=$remote_addr")
        && is_entry(ipv6, "~^[0-9A-Fa-f:.]+$", "for=\"[$remote_addr]\"")
        && default.name == "default"
}

/// Returns the element that a `map` appends to the client's valid `Forwarded` header.
pub(super) fn appended_element(map: &Directive) -> Option<&str> {
    let element = map.child("default")?.arg(0);
    let appended = format!("$http_forwarded, {element}");
    let is_standard = map.arg(0) == "$http_forwarded"
        && map
            .children()
            .iter()
            .all(|entry| entry.name == "default" || entry.arg(0) == appended);
    is_standard.then_some(element)
}

/// Returns the value of a conventional forwarding `map`: one that builds `Forwarded`, or one that,
/// like the gateway, prefers an `X-Forwarded-*` header and falls back to a variable.
pub(super) fn forwarding_map_value(map: &Directive) -> Option<Template> {
    if is_forwarded_for_map(map) {
        return Some(Template::from("for=").followed_by(&Template::placeholder("client.node")));
    }
    let source = single_variable(map.arg(0))?;
    let part = source.strip_prefix("http_x_forwarded_")?;
    if part == "proto" && passes_known_schemes(map) {
        return Some(Template::placeholder("request.header.x-forwarded-proto"));
    }
    let is_standard = matches!(part, "proto" | "host" | "port")
        && map.children().len() == 2
        && map.child("default")?.arg(0) == map.arg(0)
        && single_variable(map.child("")?.arg(0)).is_some();
    if is_standard && part == "host" && map.child("")?.arg(0) == "$host" {
        return Some(Template::placeholder("request.forwarded_host"));
    }
    is_standard.then(|| Template::placeholder(&format!("request.header.x-forwarded-{part}")))
}

/// Returns whether a `map` passes `https` (and optionally `http`) through and defaults to
/// `$scheme`.
fn passes_known_schemes(map: &Directive) -> bool {
    let is_standard = |entry: &Directive| match entry.name.as_str() {
        "default" | "" => entry.arg(0) == "$scheme",
        scheme @ ("http" | "https") => entry.arg(0) == scheme,
        _ => false,
    };
    map.child("default").is_some()
        && map.child("https").is_some()
        && map.children().iter().all(is_standard)
}

/// Returns a warning if the value depends, directly or through a `map`, on a header that only
/// trusted proxies may send.
pub(super) fn trusted_proxy_warning(
    request: &SymbolicRequest<'_>,
    set: &Directive,
) -> Option<ImportWarning> {
    let header = find_proxy_header(request, set.arg(1))?;
    let advice = if request.http.is_behind_tls_proxy {
        ", which now includes all private networks: list only your proxy, and then remove `proxy.client_ip_headers`"
    } else {
        ": add any proxy in front of DGate to that list"
    };
    let text = format!("`{header}` is accepted only from `proxy.trusted_proxies`{advice}");
    Some(ImportWarning::note(&set.source_pos, text))
}

fn find_proxy_header(request: &SymbolicRequest<'_>, text: &str) -> Option<String> {
    let mut pending = variables_in(text);
    let mut seen = BTreeSet::new();
    while let Some(variable) = pending.pop() {
        if let Some(header) = variable.strip_prefix("http_") {
            let header = header.replace('_', "-");
            if http::HeaderName::try_from(&header).is_ok_and(|name| is_origin_header(&name)) {
                return Some(header);
            }
        }
        if let Some(map) = request.http.find_map_block(&variable)
            && appended_element(map).is_none()
            && seen.insert(variable)
        {
            let values = map.children().iter().map(|entry| entry.arg(0));
            pending.extend(values.chain([map.arg(0)]).flat_map(variables_in));
        }
    }
    None
}

/// Returns whether the configuration relays `X-Forwarded-Proto` and trusting a proxy's other
/// headers is also safe.
pub(super) fn is_behind_tls_proxy(directives: &[Directive]) -> bool {
    has_any(directives, relays_scheme) && !has_any(directives, forbids_trust)
}

fn has_any(directives: &[Directive], predicate: fn(&Directive) -> bool) -> bool {
    let mut directives = directives.iter();
    directives.any(|directive| predicate(directive) || has_any(directive.children(), predicate))
}

fn uses_variable(directive: &Directive, variable: &str) -> bool {
    let mut names = directive.args.iter().flat_map(|arg| variables_in(arg));
    names.any(|name| name == variable)
}

fn relays_scheme(directive: &Directive) -> bool {
    matches!(directive.name.as_str(), "proxy_set_header" | "map")
        && uses_variable(directive, "http_x_forwarded_proto")
}

/// Whether this directive rules out trusting private networks: the config lists its own proxies, or
/// `X-Forwarded-Host` could send a request to another site.
fn forbids_trust(directive: &Directive) -> bool {
    match directive.name.as_str() {
        "set_real_ip_from" | "auth_request" => true,
        "proxy_set_header" | "grpc_set_header" => {
            let name = directive.arg(0).to_ascii_lowercase();
            let is_standard =
                matches!(name.as_str(), "host" | "x-forwarded-host") && directive.arg(1) == "$host";
            uses_variable(directive, "host") && !is_standard
        }
        "rewrite" => uses_variable(directive, "host") && !directive.arg(1).contains("://"),
        "set" | "proxy_pass" | "try_files" | "alias" => uses_variable(directive, "host"),
        "map" => {
            let maps_to_host = directive
                .children()
                .iter()
                .any(|entry| uses_variable(entry, "host"));
            maps_to_host && !uses_variable(directive, "http_x_forwarded_host")
        }
        _ => false,
    }
}

/// Trusts private networks to report the scheme. As in nginx, the client IP address remains the
/// peer address.
pub(super) fn trust_private_networks(proxy: &mut Value) {
    proxy["trusted_proxies"] = json!(PRIVATE_NETWORKS);
    proxy["client_ip_headers"] = json!([]);
}
