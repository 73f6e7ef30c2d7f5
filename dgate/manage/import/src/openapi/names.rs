//! Names imported OpenAPI routes independently of their order in the document, because overlays
//! attach plugins to routes by name.

use crate::draft::{Draft, ImportWarning, Kind, SourcePos, valid_name};
use dgate_model::config::openapi::digest;
use serde_json::Value;
use std::collections::HashMap;

/// Leaves room for a digest.
const MAX_STEM_LENGTH: usize = 47;

pub(super) struct UnnamedRoute {
    pub(super) fields: Value,
    pub(super) warnings: Vec<ImportWarning>,
    pub(super) source_pos: SourcePos,
    pub(super) preferred_name: String,
    /// The route's unique combination of method and path, without parameter names.
    pub(super) identity: String,
}

/// Adds the routes. A name that is truncated or not unique gets a digest of the route's identity.
pub(super) fn add_routes(draft: &mut Draft, routes: Vec<UnnamedRoute>) {
    let mut counts = HashMap::<String, usize>::new();
    for route in routes
        .iter()
        .filter(|route| !is_truncated(&route.preferred_name))
    {
        *counts.entry(valid_name(&route.preferred_name)).or_default() += 1;
    }
    for mut route in routes {
        let mut name = valid_name(&route.preferred_name);
        if is_truncated(&route.preferred_name) || counts[&name] > 1 {
            let unique = with_digest(&name, &route.identity);
            let text = format!("the route is named `{unique}`, because `{name}` is ambiguous");
            route
                .warnings
                .push(ImportWarning::note(&route.source_pos, text));
            name = unique;
        }
        route.fields["name"] = draft.reserve_name(Kind::Route, &name).into();
        draft.add(Kind::Route, route.fields, route.warnings);
    }
}

/// The name of the route for a service's CORS preflights.
pub(super) fn preflights(service: &str) -> String {
    let preferred_name = format!("preflights-{service}");
    if is_truncated(&preferred_name) {
        with_digest(&preferred_name, service)
    } else {
        preferred_name
    }
}

fn is_truncated(preferred_name: &str) -> bool {
    let chars = |text: &str| text.bytes().filter(u8::is_ascii_alphanumeric).count();
    chars(&valid_name(preferred_name)) < chars(preferred_name)
}

fn with_digest(name: &str, identity: &str) -> String {
    valid_name(&format!("{name:.MAX_STEM_LENGTH$}-{}", digest(identity)))
}
