//! The plugin `cors`, for the annotations of ingress-nginx and for the filter of Gateway API.

use super::handling::Handling;
use crate::kubernetes::objects::route::Cors;
use serde_json::json;

const ALL_METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

/// Browsers take `*` literally if credentials are allowed, so it is then replaced by what it stands for.
pub(super) fn add(cors: &Cors, handling: &mut Handling) {
    let has_star = |list: &[String]| list.iter().any(|item| item == "*");
    let mut config = json!({
        "allow_origins": cors.allow_origins,
        "allow_credentials": cors.allow_credentials,
    });
    if has_star(&cors.allow_origins) {
        config["allow_origins"] = json!([if cors.allow_credentials { "/.+/" } else { "*" }]);
    }
    if has_star(&cors.allow_methods) {
        config["allow_methods"] = json!(ALL_METHODS);
    } else if !cors.allow_methods.is_empty() {
        config["allow_methods"] = json!(cors.allow_methods);
    }
    if has_star(&cors.allow_headers) {
        config["allow_any_header"] = json!(true);
    } else {
        config["allow_headers"] = json!(cors.allow_headers);
    }
    let exposed = cors.expose_headers.iter();
    let exposed: Vec<_> = exposed
        .filter(|name| *name != "*" || !cors.allow_credentials)
        .collect();
    config["expose_headers"] = json!(exposed);
    if let Some(seconds) = cors.max_age {
        config["max_age"] = json!(format!("{seconds}s"));
    }
    handling.add_plugin("cors", config);
}
