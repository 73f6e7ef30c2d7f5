//! A fast path for deserializing stored resources.
//!
//! Startup may read hundreds of thousands of routes and consumers. They were validated when they
//! were written, and validating them against the schema again would take three times as long as
//! serde alone.

use super::{Kind, Spec};
use crate::input::{Diagnostic, Node};
use serde::Deserialize;
use serde_json::Value as Json;

impl Spec {
    /// Like [`Self::stored`], but skips schema validation where possible. Only use this for JSON
    /// that a gateway has written.
    ///
    /// # Errors
    /// The resource has a field or a value that this release cannot read.
    pub fn from_stored_json(kind: Kind, json: Json) -> Result<Self, Vec<Diagnostic>> {
        let Some(mut spec) = without_schema(kind, &json) else {
            return Self::stored(kind, &Node::from_json(&json));
        };
        spec.record_declared_form(json);
        Ok(spec)
    }
}

/// Deserializes with serde alone. Returns `None` if the slow path is needed, for example for a
/// route's module `env` or to locate an error.
fn without_schema(kind: Kind, json: &Json) -> Option<Spec> {
    match kind {
        // The schema determines where `null` is equivalent to an omitted field.
        _ if has_null(json) => None,
        Kind::Route => Box::deserialize(json).ok().map(Spec::Route),
        Kind::Consumer => Box::deserialize(json).ok().map(Spec::Consumer),
        _ => None,
    }
}

fn has_null(json: &Json) -> bool {
    match json {
        Json::Null => true,
        Json::Array(items) => items.iter().any(has_null),
        Json::Object(fields) => fields.values().any(has_null),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn gives_the_same_result_as_the_schema() {
        let routes = [
            json!({"name": "r", "paths": ["/"], "plugins": ["acl", {"name": "cors"}], "tags": []}),
            json!({"name": "r", "timeouts": {"request": "60s"}, "max_body": "none"}),
            json!({"name": "r", "timeouts": {"request": null}, "hosts": null}),
            json!({"name": "r", "modules": ["a", {"name": "b", "env": {"X": "1"}}]}),
            json!({"name": "r", "revision": 3}),
            json!({"name": "r", "of_a_later_release": true}),
            json!({"name": "r", "timeouts": {"of_a_later_release": "1s"}}),
        ];
        let consumers = [
            json!({"name": "c", "groups": [], "metadata": {"share": 0.1}}),
            json!({"name": "c", "credentials": [{"key": "k", "expires_at": "2030-01-01T00:00:00Z"}]}),
            json!({"name": "c", "credentials": [{"key": "k", "of_a_later_release": 1}]}),
        ];
        for (kind, all) in [(Kind::Route, &routes[..]), (Kind::Consumer, &consumers)] {
            for json in all {
                let expected = Spec::stored(kind, &Node::from_json(json));
                assert_eq!(Spec::from_stored_json(kind, json.clone()), expected);
            }
        }
    }
}
