//! Classifies Ingress annotations and parses their values. An unsupported annotation makes the
//! Ingress fail closed if it may restrict access, and otherwise causes a warning.

use super::class::Class;
use crate::kubernetes::objects::ingress::{Ingress, NGINX_PREFIX};
use crate::kubernetes::objects::restrictions::{is_foreign_restriction, nginx_restriction};
use crate::kubernetes::translate::translation::TranslationBuilder;

pub(super) use crate::kubernetes::objects::restrictions::FILTERS;

/// The supported boolean annotations.
const BOOLEAN_ANNOTATIONS: [&str; 13] = [
    "auth-always-set-cookie",
    "auth-tls-pass-certificate-to-upstream",
    "canary",
    "cors-allow-credentials",
    "enable-cors",
    "force-ssl-redirect",
    "from-to-www-redirect",
    "service-upstream",
    "session-cookie-change-on-failure",
    "session-cookie-secure",
    "ssl-passthrough",
    "ssl-redirect",
    "use-regex",
];

/// The other supported ingress-nginx annotations.
const VALUE_ANNOTATIONS: [&str; 75] = [
    "affinity",
    "affinity-canary-behavior",
    "allowlist-source-range",
    "app-root",
    "auth-method",
    "auth-proxy-set-headers",
    "auth-realm",
    "auth-request-redirect",
    "auth-response-headers",
    "auth-secret",
    "auth-secret-type",
    "auth-signin",
    "auth-signin-redirect-param",
    "auth-snippet",
    "auth-tls-error-page",
    "auth-tls-match-cn",
    "auth-tls-secret",
    "auth-tls-verify-client",
    "auth-tls-verify-depth",
    "auth-type",
    "auth-url",
    "backend-protocol",
    "canary-by-cookie",
    "canary-by-header",
    "canary-by-header-pattern",
    "canary-by-header-value",
    "canary-weight",
    "canary-weight-total",
    "configuration-snippet",
    "cors-allow-headers",
    "cors-allow-methods",
    "cors-allow-origin",
    "cors-expose-headers",
    "cors-max-age",
    "custom-headers",
    "default-backend",
    "denylist-source-range",
    "limit-allowlist",
    "limit-burst-multiplier",
    "limit-connections",
    "limit-rpm",
    "limit-rps",
    "limit-whitelist",
    "load-balance",
    "permanent-redirect",
    "permanent-redirect-code",
    "proxy-body-size",
    "proxy-connect-timeout",
    "proxy-cookie-domain",
    "proxy-cookie-path",
    "proxy-read-timeout",
    "proxy-redirect-from",
    "proxy-redirect-to",
    "proxy-request-buffering",
    "proxy-send-timeout",
    "proxy-ssl-name",
    "proxy-ssl-secret",
    "proxy-ssl-server-name",
    "proxy-ssl-verify",
    "rewrite-target",
    "satisfy",
    "server-alias",
    "server-snippet",
    "session-cookie-domain",
    "session-cookie-expires",
    "session-cookie-max-age",
    "session-cookie-name",
    "session-cookie-path",
    "session-cookie-samesite",
    "temporal-redirect",
    "temporal-redirect-code",
    "upstream-hash-by",
    "upstream-vhost",
    "whitelist-source-range",
    "x-forwarded-prefix",
];

/// Annotations that need no translation, because the gateway always preserves sessions and trailing
/// slashes, and streams responses.
const REDUNDANT: [&str; 3] = [
    "affinity-mode",
    "preserve-trailing-slash",
    "proxy-buffering",
];

/// Unsupported annotations that restrict access when enabled.
const RESTRICTING_FLAGS: [&str; 3] = [
    "enable-global-auth",
    "enable-modsecurity",
    "enable-owasp-core-rules",
];

/// Warns about the annotations that have no effect. Returns an error for each that may restrict
/// access.
pub(super) fn check(
    builder: &mut TranslationBuilder<'_>,
    ingress: &Ingress,
    class: Class,
) -> Vec<String> {
    let mut errors = Vec::new();
    for (name, value) in &ingress.annotations {
        if value.trim().is_empty() || name == FILTERS {
            continue;
        }
        let restricts = match name.strip_prefix(NGINX_PREFIX) {
            Some(unprefixed_name)
                if VALUE_ANNOTATIONS.contains(&unprefixed_name)
                    || REDUNDANT.contains(&unprefixed_name) =>
            {
                continue;
            }
            Some(unprefixed_name) if BOOLEAN_ANNOTATIONS.contains(&unprefixed_name) => {
                let message = invalid(unprefixed_name, "expected \"true\" or \"false\"");
                match ingress.nginx_flag(unprefixed_name) {
                    Some(_) => {}
                    // Served as a regular Ingress, a canary would lack the main Ingress's access
                    // checks.
                    None if unprefixed_name == "canary" => errors.push(message),
                    None => builder.warn(message),
                }
                continue;
            }
            Some(unprefixed_name)
                if RESTRICTING_FLAGS.contains(&unprefixed_name)
                    && (ingress.nginx_flag(unprefixed_name) == Some(false)
                        || value.trim() == "off") =>
            {
                continue;
            }
            Some("proxy-next-upstream") => {
                let is_supported = |word: &str| matches!(word, "off" | "error" | "timeout");
                if !value.split_whitespace().all(is_supported) {
                    builder.warn(format!(
                        "the annotation `{name}` supports only `off`, `error` and `timeout`: \
                         use a Filter with `backend.retry` for other conditions"
                    ));
                }
                continue;
            }
            Some("proxy-next-upstream-tries") if matches!(value.trim(), "1" | "3") => continue,
            Some("custom-http-errors") => {
                builder.warn(format!(
                    "the annotation `{name}` is not supported, so clients get the original errors: \
                     use a Filter with `error-pages`, or `auth-signin` to start a login"
                ));
                continue;
            }
            // The Ingress's own authentication service overrides the global one.
            Some("enable-global-auth") if ingress.nginx("auth-url").is_some() => continue,
            Some(unprefixed_name)
                if unprefixed_name.starts_with("auth-cache-")
                    || unprefixed_name.starts_with("auth-keepalive") =>
            {
                builder.warn(format!("the annotation `{name}` is ignored: every request is authenticated, using keep-alive connections"));
                continue;
            }
            Some(unprefixed_name) => may_restrict(unprefixed_name),
            None if name.starts_with("dgate.io/") => true,
            // ingress-nginx ignores the annotations of other controllers too.
            None if class == Class::DGate && is_foreign_restriction(name, value) => true,
            None if is_lost_with_other_prefix(ingress, name, value) => {
                errors.push(format!(
                    "the annotation `{name}` may restrict access: if ingress-nginx runs with \
                     `--annotations-prefix`, add it with the prefix `{NGINX_PREFIX}`, and otherwise remove it"
                ));
                continue;
            }
            None => continue,
        };
        if restricts {
            errors.push(format!(
                "the annotation `{name}` is not supported, and may restrict access: \
                 remove it, or replace it with a Filter in `{FILTERS}`"
            ));
        } else {
            builder.warn(format!(
                "the annotation `{name}` is not supported, and has no effect"
            ));
        }
    }
    errors
}

/// Whether an Ingress has source ranges, authentication or a Filter.
pub(super) fn restricts_access(ingress: &Ingress) -> bool {
    let names = [
        "allowlist-source-range",
        "whitelist-source-range",
        "denylist-source-range",
        "auth-type",
        "auth-url",
    ];
    names.iter().any(|name| ingress.nginx(name).is_some())
        || ingress.annotations.contains_key(FILTERS)
}

/// Whether an ingress-nginx restriction is set only with another prefix, such as the older
/// `ingress.kubernetes.io/`.
fn is_lost_with_other_prefix(ingress: &Ingress, name: &str, value: &str) -> bool {
    let is_disabled = matches!(value.trim(), "false" | "off");
    !is_disabled && nginx_restriction(name).is_some_and(|name| ingress.nginx(name).is_none())
}

fn may_restrict(name: &str) -> bool {
    name.ends_with("snippet") || name.starts_with("auth-") || RESTRICTING_FLAGS.contains(&name)
}

/// Formats the error for an invalid annotation value. `name` excludes the prefix.
pub(super) fn invalid(name: &str, advice: &str) -> String {
    format!("the annotation `{NGINX_PREFIX}{name}` is invalid: {advice}")
}

pub(super) fn unsupported_snippet(name: &str, cause: &str) -> String {
    format!(
        "the annotation `{NGINX_PREFIX}{name}` may restrict access, and {cause}: remove it, or replace it with a Filter in `{FILTERS}`"
    )
}

/// Parses a number that does not affect access control. As in ingress-nginx, the default applies if
/// the value is invalid.
pub(super) fn number_or_warn(
    builder: &mut TranslationBuilder<'_>,
    ingress: &Ingress,
    name: &str,
) -> Option<u32> {
    number(ingress, name)
        .inspect_err(|message| builder.warn(message))
        .ok()?
}

pub(super) fn number(ingress: &Ingress, name: &str) -> Result<Option<u32>, String> {
    let number = ingress.nginx(name).map(str::parse).transpose();
    number.map_err(|_| invalid(name, "expected an integer without a unit"))
}

/// Splits a comma-separated list, dropping empty items.
pub(super) fn items(list: &str) -> Vec<String> {
    let items = list
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty());
    items.map(str::to_owned).collect()
}
