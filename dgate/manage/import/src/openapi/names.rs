//! Names routes independently of their position, because overlays attach plugins to routes by name.

use crate::draft::{Draft, Kind, Place, Remark, valid_name};
use dgate_model::config::openapi::digest;
use serde_json::Value;
use std::collections::HashMap;

/// Leaves room for a digest.
const MAX_STEM_LENGTH: usize = 47;

pub(super) struct UnnamedRoute {
    pub(super) fields: Value,
    pub(super) remarks: Vec<Remark>,
    pub(super) place: Place,
    pub(super) wish: String,
    /// The method and the shape of the path, which no other route has.
    pub(super) identity: String,
}

/// Adds the routes. A name that is truncated or not unique gets a digest of the route's identity.
pub(super) fn add_routes(draft: &mut Draft, routes: Vec<UnnamedRoute>) {
    let mut counts = HashMap::<String, usize>::new();
    for route in routes.iter().filter(|route| !is_truncated(&route.wish)) {
        *counts.entry(valid_name(&route.wish)).or_default() += 1;
    }
    for mut route in routes {
        let mut name = valid_name(&route.wish);
        if is_truncated(&route.wish) || counts[&name] > 1 {
            let unique = with_digest(&name, &route.identity);
            let text = format!("the route is named `{unique}`, because `{name}` is ambiguous");
            route.remarks.push(Remark::note(&route.place, text));
            name = unique;
        }
        route.fields["name"] = draft.reserve_name(Kind::Route, &name).into();
        draft.add(Kind::Route, route.fields, route.remarks);
    }
}

/// The name of the route for a service's CORS preflights.
pub(super) fn preflights(service: &str) -> String {
    let wish = format!("preflights-{service}");
    if is_truncated(&wish) {
        with_digest(&wish, service)
    } else {
        wish
    }
}

fn is_truncated(wish: &str) -> bool {
    let letters = |text: &str| text.bytes().filter(u8::is_ascii_alphanumeric).count();
    letters(&valid_name(wish)) < letters(wish)
}

fn with_digest(name: &str, identity: &str) -> String {
    valid_name(&format!("{name:.MAX_STEM_LENGTH$}-{}", digest(identity)))
}
