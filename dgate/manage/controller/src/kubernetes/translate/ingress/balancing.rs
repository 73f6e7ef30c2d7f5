//! Translates the load balancing annotations: `affinity` with `session-cookie-*`,
//! `upstream-hash-by` and `load-balance`.

use super::annotations::{invalid, number_or_warn};
use super::rule::PathRule;
use super::variables;
use crate::kubernetes::objects::ingress::Ingress;
use crate::kubernetes::objects::{ObjectKey, is_name};
use crate::kubernetes::translate::handler::RouteHandler;
use crate::kubernetes::translate::translation::TranslationBuilder;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

const DEFAULT_COOKIE: &str = "INGRESSCOOKIE";
const MAX_COOKIE_NAME: usize = 128;
const PREFIX_BYTES: usize = 3;

/// The maximum cookie lifetime that browsers honor.
const MAX_COOKIE_SECONDS: u32 = 400 * 24 * 3600;

/// Carries the computed `upstream-hash-by` key when it is not a single request field.
const HASH_HEADER: &str = "x-upstream-hash-by";

/// The name of the cookie, if the Ingress has affinity.
pub(super) fn session_cookie(ingress: &Ingress) -> Option<&str> {
    if ingress.nginx("affinity") != Some("cookie") {
        return None;
    }
    let name = ingress
        .nginx("session-cookie-name")
        .filter(|name| name.len() <= MAX_COOKIE_NAME && http::HeaderName::try_from(*name).is_ok());
    Some(name.unwrap_or(DEFAULT_COOKIE))
}

/// Returns the hex prefix that identifies a Service in the session cookie. It is always set, so a
/// canary added later can recognize existing sessions.
pub(super) fn session_prefix(service: &ObjectKey) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(service.to_source())[..PREFIX_BYTES])
}

/// Returns the service's `load_balancer` setting, or `None` for the default.
pub(super) fn settings(
    builder: &mut TranslationBuilder<'_>,
    rule: &PathRule<'_>,
    service: &ObjectKey,
) -> Option<Value> {
    let ingress = rule.ingress;
    if let Some(name) = session_cookie(ingress) {
        if ingress
            .nginx("session-cookie-name")
            .is_some_and(|desired| desired != name)
        {
            builder.warn(invalid(
                "session-cookie-name",
                "expected letters, digits, `-` and `_`",
            ));
        }
        let mut cookie = cookie_attributes(builder, ingress);
        cookie["value_prefix"] = json!(session_prefix(service));
        // The Service's UID is a suitable key because all gateway pods know it and clients do not.
        let key = builder.view.get(service).map(|service| &service.uid);
        return Some(json!({"sticky": name, "sticky_key": key, "sticky_cookie": cookie}));
    }
    if let Some(text) = ingress.nginx("upstream-hash-by") {
        if let Err(cause) = variables::expand_header(text, rule) {
            builder.warn(invalid("upstream-hash-by", &cause));
            return None;
        }
        let key = plain_hash_key(text).unwrap_or_else(|| format!("header:{HASH_HEADER}"));
        return Some(json!({"policy": "hash", "on": key}));
    }
    match ingress.nginx("load-balance")? {
        "ewma" => return Some(json!({"policy": "peak_ewma"})),
        "round_robin" => {}
        _ => builder.warn(invalid("load-balance", "expected `round_robin` or `ewma`")),
    }
    None
}

/// Computes the key of `upstream-hash-by`, unless the load balancer can read it from the request.
pub(super) fn add_hash_key(rule: &PathRule<'_>, handler: &mut RouteHandler) {
    if session_cookie(rule.ingress).is_none()
        && let Some(text) = rule.ingress.nginx("upstream-hash-by")
        && plain_hash_key(text).is_none()
        && let Ok(value) = variables::expand_header(text, rule)
    {
        let config = json!({"placeholders": true, "set": {"headers": {HASH_HEADER: value}}});
        handler.add_plugin("request-transform", config);
    }
}

fn plain_hash_key(text: &str) -> Option<String> {
    match text.strip_prefix('$')? {
        "remote_addr" | "binary_remote_addr" => Some("client_ip".to_owned()),
        "uri" => Some("path".to_owned()),
        variable => variables::request_field(variable).map(|(part, name)| format!("{part}:{name}")),
    }
}

fn cookie_attributes(builder: &mut TranslationBuilder<'_>, ingress: &Ingress) -> Value {
    let mut cookie = json!({});
    match ingress.nginx("session-cookie-path") {
        Some(path) if is_cookie_path(path) => cookie["path"] = json!(path),
        Some(_) => builder.warn(invalid(
            "session-cookie-path",
            "expected a path such as `/shop`",
        )),
        None => {}
    }
    match ingress
        .nginx("session-cookie-domain")
        .map(str::to_ascii_lowercase)
    {
        Some(domain) if is_name(domain.trim_start_matches('.')) => cookie["domain"] = json!(domain),
        Some(_) => builder.warn(invalid(
            "session-cookie-domain",
            "expected a name such as `example.com`",
        )),
        None => {}
    }
    match ingress
        .nginx("session-cookie-samesite")
        .map(str::to_ascii_lowercase)
        .as_deref()
    {
        Some(rule @ ("strict" | "lax" | "none")) => cookie["same_site"] = json!(rule),
        Some(_) => builder.warn(invalid(
            "session-cookie-samesite",
            "expected `Strict`, `Lax` or `None`",
        )),
        None => {}
    }
    let max_age = number_or_warn(builder, ingress, "session-cookie-max-age");
    let expires = number_or_warn(builder, ingress, "session-cookie-expires");
    if let Some(seconds @ 1..) = max_age.or(expires) {
        cookie["max_age"] = json!(format!("{}s", seconds.min(MAX_COOKIE_SECONDS)));
    }
    // As in ingress-nginx, "false" makes the `Secure` attribute depend on the request's scheme.
    if ingress.has_nginx_flag("session-cookie-secure") {
        cookie["secure"] = json!(true);
    }
    cookie
}

fn is_cookie_path(path: &str) -> bool {
    path.starts_with('/')
        && path
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b';')
}
