//! The `secret` resource: a write-only string for use by plugins, services and modules.

use super::declared::Declared;
use super::{default_namespace, field_error, is_default};
use crate::input::{Diagnostic, NAME, Node};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Maximum size of a secret in bytes.
pub const MAX_SECRET: usize = 64 * 1024;

/// A sensitive string that modules read with `dgate/secrets` and plugins reference as
/// `${secret:NAME}`. It is encrypted on disk and cannot be read back.
#[non_exhaustive]
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Secret {
    /// The secret's namespace. Default: `default`.
    #[serde(default = "default_namespace")]
    #[schemars(regex(pattern = NAME))]
    pub namespace: String,
    /// The secret's name.
    #[schemars(regex(pattern = NAME))]
    pub name: String,
    /// The secret's value, from 1 byte to 64KiB. It cannot be read back, and an update that omits
    /// it keeps the stored value.
    #[serde(default, skip_serializing)]
    #[schemars(extend("writeOnly" = true))]
    pub data: Option<String>,
    /// Labels for filtering lists. Modules can also read them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tags: Vec<String>,
    /// The user's original form of the fields that serde would serialize differently.
    #[serde(skip)]
    pub(super) declared: Declared,
}

impl Secret {
    pub(super) fn check(&self, node: &Node, prefix: &str) -> Vec<Diagnostic> {
        let detail = match self.data.as_ref().map(String::len) {
            Some(0) => "is empty: leave it out to keep the stored value".to_owned(),
            Some(size) if size > MAX_SECRET => {
                format!("has {size} bytes, more than {MAX_SECRET}")
            }
            _ => return Vec::new(),
        };
        vec![field_error(node, prefix, "data", detail)]
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secret")
            .field("namespace", &self.namespace)
            .field("name", &self.name)
            .field("data", &self.data.as_ref().map(|_| "…"))
            .field("tags", &self.tags)
            .finish()
    }
}
