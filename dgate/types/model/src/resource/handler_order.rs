//! The `request_handlers` setting of routes, services and namespaces.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Where the request handlers of modules and custom plugins run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum HandlerOrder {
    /// Each handler runs at its position in the list, and wraps the entries after it.
    #[default]
    Listed,
    /// All handlers run after all other hooks, directly before the service.
    Last,
}
