//! Stand-ins for consumers that the gateway cannot delete.

use crate::resource::{Resource, ResourceKey};
use dgate_model::resource::Kind;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::sync::Arc;

/// The fields that limit where a stored consumer is valid.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct ConsumerLimits {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) routes: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) scopes: Vec<String>,
}

impl ConsumerLimits {
    /// Returns `None` for other kinds of resources.
    pub(super) fn from_resource(resource: &Resource) -> Option<Box<Self>> {
        if resource.key.kind != Kind::Consumer {
            return None;
        }
        serde_json::from_value(resource.fields().into()).ok()
    }
}

/// Returns a consumer that nobody can use. It keeps its limits, so that references to it stay valid.
pub(super) fn revoked(key: &ResourceKey, limits: Option<&ConsumerLimits>) -> Arc<Resource> {
    let mut fields = limits.map_or_else(|| json!({}), |limits| json!(limits));
    fields["credentials"] = json!([]);
    fields["disabled"] = json!(true);
    Resource::new(key.clone(), "dgate-controller", fields, Vec::new())
}
