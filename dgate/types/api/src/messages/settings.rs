//! The server settings of a node, and the results of reloading or previewing its configuration
//! file.

pub use dgate_model::config::settings::ServerSettings;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A server setting that differs between the running gateway and a configuration file.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct SettingChange {
    /// The path in the configuration file, such as `proxy.plugins`.
    pub name: String,
    /// The value in effect, with secrets hidden. Null if it is not set, or if the caller is not an
    /// admin.
    pub before: Value,
    /// The new value, in the same form.
    pub after: Value,
    /// Whether the new value takes effect only after a restart.
    pub needs_restart: bool,
    /// Whether the setting can change who is allowed to use a route or the Admin API.
    pub affects_access: bool,
    /// Whether the new value trusts or admits more clients. The effects of `proxy.plugins` are
    /// reported as warnings instead.
    pub loosens_access: bool,
}

/// The result of a successful reload.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Reloaded {
    /// The changed settings and sections that take effect at the next restart.
    pub pending_restart: Vec<String>,
}
