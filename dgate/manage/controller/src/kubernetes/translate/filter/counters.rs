//! Makes a Filter's limits count for the user's object.
//!
//! The gateway counts for each route, but one HTTPRoute or Ingress becomes several routes, whose
//! names change with the listeners. Each limit therefore gets a `zone` that is named after the
//! object. Zone names identify stored usage, so they must not change between releases.

use crate::kubernetes::objects::ObjectKey;
use crate::resource::unique_name;
use serde_json::{Map, Value, json};

pub(super) const PLUGINS: [&str; 2] = ["rate-limit", "concurrency-limit"];

/// Sets the zone of a limit. `attached_to` is `route`, or the Gateway that the Filter targets.
pub(super) fn set_zone(
    config: &mut Map<String, Value>,
    filter: &ObjectKey,
    attached_to: &ObjectKey,
    route: &ObjectKey,
) {
    let is_by_route = config.get("by").is_some_and(|by| by == "route");
    let counted = if is_by_route { route } else { attached_to };
    let zone = match config.get("zone") {
        None | Some(Value::Null) => {
            let readable = format!("{}.{}", counted.name, filter.name);
            let identity = json!([counted.to_source(), filter.to_source()]);
            unique_name([&counted.namespace, &readable], &identity)
        }
        Some(Value::String(zone)) if is_by_route => {
            let identity = json!([route.kind.name(), filter.namespace, zone]);
            unique_name(route.readable(), &identity)
        }
        Some(Value::String(zone)) => {
            unique_name([&filter.namespace, "filter"], &json!({"zone": zone}))
        }
        // The gateway reports the invalid value.
        Some(_) => return,
    };
    config.insert("zone".to_owned(), zone.into());
    if is_by_route {
        config.insert("by".to_owned(), "global".into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::objects::ObjectKind;

    /// Stored usage depends on these names.
    #[test]
    fn zone_names_are_stable() {
        let filter = ObjectKey::new(ObjectKind::Filter, "shop", "api");
        let route = ObjectKey::new(ObjectKind::HttpRoute, "shop", "orders");
        for (zone, expected) in [
            (Value::Null, "shop.orders.api.e9d3340faab1"),
            (json!("plans"), "shop.filter.093aa4d0e122"),
        ] {
            let mut config = Map::from_iter([("zone".to_owned(), zone)]);
            set_zone(&mut config, &filter, &route, &route);
            assert_eq!(config["zone"], expected);
        }
    }
}
