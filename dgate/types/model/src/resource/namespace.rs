//! A namespace: contains resources that can only refer to each other.

use super::declared::Declared;
use super::handler_order::HandlerOrder;
use super::is_default;
use crate::input::{NAME, PluginUse};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A group of services, routes and other resources. A resource can refer only to others in its
/// namespace.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Namespace {
    /// The namespace's name, which may contain lowercase letters, digits, `.`, `_` and `-`.
    #[schemars(regex(pattern = NAME))]
    pub name: String,
    /// Labels for filtering lists. Modules can also read them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tags: Vec<String>,
    /// Plugins that run on every route in the namespace, before service and route plugins.
    #[serde(default, skip_serializing_if = "is_default")]
    pub plugins: Vec<PluginUse>,
    /// The default for `request_handlers` of the namespace's services and routes. A write that
    /// omits this field keeps only a value that a migration has set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_handlers: Option<HandlerOrder>,
    /// The user's original form of the fields that serde would serialize differently.
    #[serde(skip)]
    pub(super) declared: Declared,
}
