//! Builders for the JSON routes and bundles that tests apply to a gateway.
//!
//! Each builder supplies defaults, so a test states only the fields that it is about.
//!
//! ```
//! use dgate_tests::fixtures::{bundle, route};
//! use serde_json::json;
//!
//! let resources = bundle(json!({"routes": [route("cart", json!({"plugins": ["mock"]}))]}));
//! assert_eq!(resources["routes"][0]["paths"], json!(["/cart"]));
//! ```

use std::fmt::Display;

use serde_json::{Value, json};

use crate::gateway::proxy_to;

/// Adds the top-level `fields` to `object`, replacing existing fields of the same name.
///
/// # Panics
/// If `fields` is not an object.
pub fn with_fields(mut object: Value, fields: &Value) -> Value {
    for (name, value) in fields.as_object().expect("the fields are an object") {
        object[name] = value.clone();
    }
    object
}

/// An entry for a `plugins` list.
pub fn plugin(name: &str, config: Value) -> Value {
    json!({"name": name, "config": config})
}

/// A route with these fields. Its path is `/NAME` unless `fields` sets `paths`.
pub fn route(name: &str, fields: Value) -> Value {
    with_fields(
        json!({"name": name, "paths": [format!("/{name}")]}),
        &fields,
    )
}

/// A route at `/NAME` that forwards to `service`.
pub fn route_to(name: &str, service: &str) -> Value {
    route(name, json!({"service": service}))
}

/// A route at `/NAME` that responds with `body`.
pub fn mock_route(name: &str, body: impl Display) -> Value {
    mock_route_at(name, &format!("/{name}"), body)
}

/// A route at `path` that responds with `body`.
pub fn mock_route_at(name: &str, path: &str, body: impl Display) -> Value {
    let mock = plugin("mock", json!({"body": body.to_string()}));
    route(name, json!({"paths": [path], "plugins": [mock]}))
}

/// A bundle with these resources. It declares the namespace `default` unless `resources` sets
/// `namespaces`.
pub fn bundle(resources: Value) -> Value {
    with_fields(json!({"namespaces": [{"name": "default"}]}), &resources)
}

/// A bundle that contains only `route`, without a namespace.
pub fn route_bundle(route: Value) -> Value {
    json!({"routes": [route]})
}

/// Like `proxy_to`, with additional fields for the service and the route.
pub fn proxy_with(url: impl Into<String>, service: Value, route: Value) -> Value {
    let mut bundle = proxy_to(url);
    for (kind, fields) in [("services", service), ("routes", route)] {
        let defaults = bundle[kind][0].take();
        bundle[kind][0] = with_fields(defaults, &fields);
    }
    bundle
}

/// Like `proxy_to`, with these plugins on the route.
pub fn proxy_with_plugins(url: String, plugins: Value) -> Value {
    proxy_with(url, json!({}), json!({"plugins": plugins}))
}

/// Like `proxy_to`, but takes all of the service's fields except its name.
pub fn proxy_to_service(mut service: Value) -> Value {
    service["name"] = "svc".into();
    let all = route("all", json!({"paths": ["/**"], "service": "svc"}));
    bundle(json!({"services": [service], "routes": [all]}))
}
