//! The `request_handlers` setting of routes, services and namespaces.

use super::{Kind, Spec, State};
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

    /// Sets `request_handlers: last`, unless the resource has a value.
    pub fn default_to_handlers_last(&mut self) {
        self.set_request_handlers(self.request_handlers().or(Some(HandlerOrder::Last)));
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

impl State {
    /// Copies the stored `request_handlers` to a new version that omits it. A resource that a
    /// rollout creates has its stored version in the candidate.
    pub fn retain_handler_order(&self, spec: &mut Spec) {
        let key = spec.key();
        let has_setting = matches!(key.kind, Kind::Namespace | Kind::Service | Kind::Route);
        if !has_setting || spec.request_handlers().is_some() {
            return;
        }
        let live = self.get(&key).map(|stored| &stored.spec);
        let stored = live.or_else(|| {
            self.active_rollouts()
                .flat_map(|rollout| rollout.candidate.0.iter())
                .find(|other| other.request_handlers().is_some() && other.key() == key)
        });
        spec.set_request_handlers(stored.and_then(Spec::request_handlers));
    }
}
