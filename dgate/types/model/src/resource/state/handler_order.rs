//! Reads and sets `request_handlers` on any kind of resource.

use super::State;
use crate::resource::{HandlerOrder, Key, Kind, Spec};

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
        if spec.request_handlers().is_none() && self.has_migrated_handler_order(&spec.key()) {
            spec.default_to_handlers_last();
        }
        self.retain_marks(spec);
        self.retain_older_defaults(spec);
    }

    /// Whether a resource has a `request_handlers: last` that no file is known to have declared. A
    /// resource that a rollout creates has its stored version in the candidate.
    pub fn has_migrated_handler_order(&self, key: &Key) -> bool {
        if !matches!(key.kind, Kind::Namespace | Kind::Service | Kind::Route) {
            return false;
        }
        if let Some(stored) = self.get(key) {
            let records = stored.declarations.as_ref();
            let is_declared = records.is_some_and(|records| records.has_handler_order);
            return stored.spec.has_handlers_last() && !is_declared;
        }
        self.active_rollouts()
            .flat_map(|rollout| rollout.candidate.0.iter())
            .any(|other| other.has_handlers_last() && other.key() == *key)
    }

    /// Records that a resource's `request_handlers` does not come from a migration. Returns `false`
    /// if that is already recorded, or the resource does not exist.
    pub fn record_declared_handler_order(&mut self, key: &Key) -> bool {
        let stored = self
            .get(key)
            .and_then(|stored| stored.declarations.as_deref());
        let mut records = stored.cloned().unwrap_or_default();
        records.has_handler_order = true;
        self.set_declarations(key, records.into_stored())
    }
}
