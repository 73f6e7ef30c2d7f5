//! Applies the tuning directives of snippets that have an equivalent setting, and warns about the
//! others.

use super::rule::PathRule;
use super::snippet::{self, TuningDirective};
use super::{forwarding, hosts};
use crate::kubernetes::objects::ingress::Ingress;
use crate::kubernetes::translate::handler::RouteHandler;
use crate::kubernetes::translate::translation::TranslationBuilder;
use dgate_cli::translate::nginx::{bytes, milliseconds};
use serde_json::json;
use std::collections::BTreeMap;

/// ingress-nginx sets these in every location, so they have no effect in a `server-snippet`.
const SET_IN_EACH_LOCATION: [&str; 3] = [
    "client_max_body_size",
    "proxy_connect_timeout",
    "proxy_read_timeout",
];

/// The features of nginx that the gateway does not apply to an Ingress.
const OFF_BY_DEFAULT: [&str; 7] = [
    "expires",
    "gzip",
    "proxy_buffering",
    "proxy_cache",
    "proxy_intercept_errors",
    "proxy_redirect",
    "proxy_request_buffering",
];

pub(super) fn add(
    builder: &mut TranslationBuilder<'_>,
    rule: &PathRule<'_>,
    handler: &mut RouteHandler,
) {
    let mut values = BTreeMap::new();
    let oldest = hosts::oldest_with_annotation(&builder.view, rule.host, "server-snippet");
    // Only the snippet's own namespace gets its warnings.
    let is_foreign = oldest
        .as_ref()
        .is_some_and(|oldest| oldest.key.namespace != rule.key.namespace);
    let server = oldest.map_or(rule.ingress, |oldest| oldest.ingress);
    for TuningDirective { name, value } in directives(server, "server-snippet") {
        if !SET_IN_EACH_LOCATION.contains(&name.as_str()) {
            values.insert(name, (value, is_foreign));
        } else if !is_foreign {
            builder.warn(format!(
                "`{name}` in `server-snippet` is ignored, as in ingress-nginx: use its annotation"
            ));
        }
    }
    for TuningDirective { name, value } in directives(rule.ingress, "configuration-snippet") {
        values.insert(name, (value, false));
    }
    let protocol = rule.ingress.nginx("backend-protocol").unwrap_or_default();
    let is_grpc = matches!(protocol.to_ascii_uppercase().as_str(), "GRPC" | "GRPCS");
    for (name, (value, is_foreign)) in values {
        if apply(&name, &value, is_grpc, handler).is_none() && !is_foreign {
            builder.warn(format!(
                "`{name}` in a snippet is ignored; it does not restrict access"
            ));
        }
    }
    for TuningDirective { name, .. } in directives(rule.ingress, "auth-snippet") {
        builder.warn(format!(
            "`{name}` in `auth-snippet` is ignored; it does not restrict access"
        ));
    }
}

/// An unsupported snippet has no directives here. It is reported when its headers are read.
fn directives(ingress: &Ingress, annotation: &str) -> Vec<TuningDirective> {
    let text = ingress.nginx(annotation).unwrap_or_default();
    snippet::parse(text).unwrap_or_default().tuning
}

/// Returns `None` if the directive has no equivalent for this backend, or an invalid value.
fn apply(name: &str, value: &str, is_grpc: bool, handler: &mut RouteHandler) -> Option<()> {
    match (name, is_grpc) {
        ("proxy_connect_timeout", false) | ("grpc_connect_timeout", true) => {
            handler.set_timeout("connect", &format!("{}ms", timeout_ms(value)?))
        }
        ("proxy_read_timeout", false) | ("grpc_read_timeout", true) => {
            forwarding::set_read_timeout(timeout_ms(value)?, handler);
        }
        ("client_max_body_size", _) => forwarding::set_max_body(bytes(value)?, handler),
        ("gzip", _) if value == "on" => handler.add_first_plugin("compress", json!({})),
        // The gateway already behaves as these directives ask.
        _ if value == "off" && OFF_BY_DEFAULT.contains(&name) => {}
        ("proxy_http_version", _) if value == "1.1" => {}
        ("proxy_pass_header" | "proxy_cache_bypass" | "proxy_no_cache", _) => {}
        _ => return None,
    }
    Some(())
}

fn timeout_ms(value: &str) -> Option<u64> {
    milliseconds(value).filter(|time| *time > 0)
}
