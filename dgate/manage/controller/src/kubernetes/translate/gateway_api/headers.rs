//! Translates the Gateway API filters that modify headers, for an entire rule or a single backend.

use crate::kubernetes::objects::route::{HeaderModifier, RouteFilter, ValueMatch};
use crate::kubernetes::translate::handler::RouteHandler;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

pub(super) fn changes_only_headers(filter: &RouteFilter) -> bool {
    match filter.r#type.as_str() {
        "RequestHeaderModifier" | "ResponseHeaderModifier" => true,
        "URLRewrite" => filter.url_rewrite.path.is_none(),
        _ => false,
    }
}

/// Adds a filter that changes only headers to a backend of `traffic-split`.
pub(super) fn add_to_split_backend(filter: &RouteFilter, split_backend: &mut Value) {
    if let Some(host) = &filter.url_rewrite.hostname {
        split_backend["request_headers"]["set"]["host"] = json!(host);
    }
    let modifiers = [
        ("request_headers", &filter.request_header_modifier),
        ("response_headers", &filter.response_header_modifier),
    ];
    for (field, modifier) in modifiers {
        if !modifier.remove.is_empty() {
            split_backend[field]["remove"] = json!(modifier.remove);
        }
        for (name, value) in headers(&modifier.set) {
            split_backend[field]["set"][name] = value;
        }
        for (name, value) in headers(&modifier.add) {
            split_backend[field]["append"][name] = value;
        }
    }
}

pub(super) fn add_headers(plugin: &str, modifier: &HeaderModifier, handler: &mut RouteHandler) {
    let set = headers(&modifier.set);
    let removed = modifier.remove.iter().map(|name| name.to_ascii_lowercase());
    let removed: BTreeSet<_> = removed.chain(set.keys().cloned()).collect();
    let appended = headers(&modifier.add);
    if removed.is_empty() && appended.is_empty() {
        return;
    }
    let config = json!({"remove": {"headers": removed}, "add": {"headers": set}, "append": {"headers": appended}});
    handler.add_plugin(plugin, config);
}

/// Collects headers by lowercase name. If a name is repeated, the first entry wins.
fn headers(list: &[ValueMatch]) -> Map<String, Value> {
    let mut headers = Map::new();
    for header in list {
        headers
            .entry(header.name.to_ascii_lowercase())
            .or_insert(json!(header.value));
    }
    headers
}
