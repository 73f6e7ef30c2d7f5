//! The `request_handlers` setting of routes, services and namespaces.

use super::Spec;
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

// Internal API, used by `dgate-snapshot` and other DGate crates.
#[doc(hidden)]
impl Spec {
    /// The resource's own `request_handlers` setting.
    pub fn request_handlers(&self) -> Option<HandlerOrder> {
        match self {
            Self::Namespace(namespace) => namespace.request_handlers,
            Self::Service(service) => service.request_handlers,
            Self::Route(route) => route.request_handlers,
            _ => None,
        }
    }

    /// Sets `request_handlers`, if this kind of resource has the setting.
    pub fn set_request_handlers(&mut self, order: Option<HandlerOrder>) {
        match self {
            Self::Namespace(namespace) => namespace.request_handlers = order,
            Self::Service(service) => service.request_handlers = order,
            Self::Route(route) => route.request_handlers = order,
            _ => {}
        }
    }
}
