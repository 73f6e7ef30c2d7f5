//! The spec of DGate's `Filter` custom resource. Unknown fields are rejected, because a misspelled
//! `plugins` would leave a route unprotected.

use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Filter {
    pub(crate) plugins: Vec<Value>,
    pub(crate) modules: Vec<FilterModule>,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct FilterModule {
    /// Lets `plugins` of the same Filter list the module as `module/NAME`.
    pub(crate) name: Option<String>,
    pub(crate) source: Option<String>,
    pub(crate) config_map: Option<EntryReference>,
    pub(crate) env: BTreeMap<String, EnvValue>,
    pub(crate) permissions: Permissions,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Permissions {
    pub(crate) net: Option<Vec<String>>,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "a value of `env` must be a quoted string, or `{secret: {name: NAME, key: KEY}}`"
)]
pub(crate) enum EnvValue {
    Text(String),
    Secret { secret: EntryReference },
}

/// An entry of a ConfigMap or a Secret in the same namespace.
#[derive(Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EntryReference {
    pub(crate) name: String,
    pub(crate) key: String,
}
