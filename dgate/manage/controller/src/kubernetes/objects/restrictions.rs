//! Recognizes annotations that ask for access control. Where the controller does not apply one, it
//! must fail closed.

use std::collections::BTreeMap;

/// Lists the Filters of an Ingress.
pub(crate) const FILTERS: &str = "dgate.io/filters";

/// Only restrictions and annotations containing one of these substrings are retained. The others can
/// include a copy of the entire object.
const READ_ANNOTATIONS: [&str; 7] = [
    "ingress",
    "dgate.io/",
    "nginx",
    "haproxy",
    "konghq.com/",
    "contour",
    "apisix",
];

/// Substrings that identify other controllers' access control annotations.
const FOREIGN_RESTRICTIONS: [&str; 15] = [
    "auth",
    "snippet",
    "middleware",
    "plugin",
    "allowlist",
    "allow-list",
    "whitelist",
    "denylist",
    "deny-list",
    "blacklist",
    "cidr",
    "source-range",
    "allow-http",
    "entrypoints",
    "tls.options",
];

/// The ingress-nginx annotations that enable a restriction, without their prefix.
const NGINX_RESTRICTIONS: [&str; 13] = [
    "allowlist-source-range",
    "auth-secret",
    "auth-snippet",
    "auth-tls-secret",
    "auth-url",
    "configuration-snippet",
    "denylist-source-range",
    "enable-modsecurity",
    "enable-owasp-core-rules",
    "modsecurity-snippet",
    "server-snippet",
    "stream-snippet",
    "whitelist-source-range",
];

/// Substrings of the annotation prefixes of controllers that share names with ingress-nginx.
const FOREIGN_PREFIXES: [&str; 5] = ["alb.", "apisix", "haproxy", "nginx.org", "traefik"];

/// Returns the unprefixed name if an annotation is a restriction of ingress-nginx, whose flag
/// `--annotations-prefix` allows any prefix.
pub(crate) fn nginx_restriction(name: &str) -> Option<&str> {
    let (prefix, unprefixed_name) = name.split_once('/')?;
    let is_foreign = FOREIGN_PREFIXES.iter().any(|part| prefix.contains(part));
    (!is_foreign && NGINX_RESTRICTIONS.contains(&unprefixed_name)).then_some(unprefixed_name)
}

/// Whether an annotation is meant for DGate or another gateway.
pub(super) fn is_for_a_gateway(name: &str) -> bool {
    READ_ANNOTATIONS.iter().any(|part| name.contains(part)) || nginx_restriction(name).is_some()
}

pub(crate) fn is_foreign_restriction(name: &str, value: &str) -> bool {
    let is_default = name.ends_with("allow-http") && value == "true";
    !is_default && FOREIGN_RESTRICTIONS.iter().any(|part| name.contains(part))
}

/// Returns the name of a Gateway API route's first annotation that may restrict access.
pub(super) fn on_route(annotations: BTreeMap<String, String>) -> Option<String> {
    let mut annotations = annotations.into_iter();
    let (name, _) = annotations.find(|(name, value)| {
        let restricts = name == FILTERS || is_foreign_restriction(name, value);
        is_for_a_gateway(name) && restricts && !value.trim().is_empty()
    })?;
    Some(name)
}

pub(super) fn lists_filters(annotations: &BTreeMap<String, String>) -> bool {
    annotations
        .get(FILTERS)
        .is_some_and(|names| !names.trim().is_empty())
}

/// Explains why an object other than an Ingress cannot have the annotation `name`. The text follows
/// "because".
pub(crate) fn misplaced(name: &str, object: impl std::fmt::Display) -> String {
    format!(
        "the annotation `{name}` has no effect on {object}, and may restrict access: remove it, and \
         attach a Filter in the HTTP rules (`type: ExtensionRef`), or with `targetRefs` for a Gateway"
    )
}
