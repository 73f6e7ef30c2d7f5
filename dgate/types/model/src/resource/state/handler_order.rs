//! Reads and sets `request_handlers` on any kind of resource.

use super::State;
use crate::resource::{HandlerOrder, Kind, Spec};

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

    /// Whether the resource itself has `request_handlers: last`.
    pub fn has_handlers_last(&self) -> bool {
        self.request_handlers() == Some(HandlerOrder::Last)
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
    /// Keeps what the migration of older data has added to a resource, if a new version omits it.
    pub fn retain_migrated_settings(&self, spec: &mut Spec) {
        self.retain_handler_order(spec);
        self.retain_older_defaults(spec);
    }

    /// Copies a stored `request_handlers: last` to a new version that omits the setting. A resource
    /// that a rollout creates has its stored version in the candidate.
    fn retain_handler_order(&self, spec: &mut Spec) {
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
        if stored.is_some_and(Spec::has_handlers_last) {
            spec.default_to_handlers_last();
        }
    }
}
