//! Where a new entry belongs in a `plugins` list.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlacementQuery {
    /// The namespace of the resource that has the list.
    pub namespace: String,
    /// The name of the new plugin, such as `rate-limit`, `module/guard` or `dgate/ip-ban`.
    pub plugin: String,
    /// The `position` field of the new entry, if it has one.
    pub position: Option<String>,
    /// The names of the list's entries in their order, separated by commas.
    pub listed: Option<String>,
    /// The `position` fields of those entries, separated by commas. An entry without the field has
    /// an empty item, as in `,last`.
    pub positions: Option<String>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PluginPlacement {
    /// The position of the new entry, counted from 0.
    pub index: usize,
    /// Where the entry goes and why, such as "before `key-auth`, because …". Absent if the end of
    /// the list needs no explanation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub explanation: Option<String>,
}
