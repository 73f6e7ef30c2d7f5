//! Records the service that a request handler has chosen instead of that of the route, for caches, the log and timeouts.

use super::Exchange;
use std::sync::Arc;
use std::time::Duration;

/// A request extension that identifies the service selected for the request. It is stored per
/// request because one exchange may call several services concurrently.
#[non_exhaustive]
#[derive(Clone, Debug)]
pub struct ServiceChoice {
    /// The name of the service.
    pub name: Arc<str>,
    /// A version identifier that differs between services, and changes when the service or its
    /// secrets change.
    pub version: u64,
    /// Whether the service has plugins that have not yet run for this request. If so, a cache must
    /// not respond, because that would bypass them.
    pub awaits_plugins: bool,
    /// The service's `timeouts.idle` setting, unless the route overrides it.
    pub idle_timeout: Option<Duration>,
}

impl ServiceChoice {
    /// Creates a selection for a service that has no plugins and no idle timeout.
    pub fn new(name: Arc<str>, version: u64) -> Self {
        Self {
            name,
            version,
            awaits_plugins: false,
            idle_timeout: None,
        }
    }
}

impl Exchange {
    /// Records the service to which a handler has last passed a request. `None` stands for that of the route.
    pub(crate) fn note_service_choice(&self, choice: Option<ServiceChoice>) {
        self.request().notes.service_choice.set(choice);
    }

    /// `timeouts.idle` of the route, or else of the service that was last called. `None` without a route.
    pub(crate) fn idle_timeout(&self) -> Option<Option<Duration>> {
        match self.service_choice() {
            Some(choice) => Some(choice.idle_timeout),
            None => Some(self.route()?.idle_timeout),
        }
    }

    /// What [`Self::note_service_choice`] has recorded.
    #[inline]
    pub(crate) fn service_choice(&self) -> Option<ServiceChoice> {
        self.request().notes.service_choice.cloned()
    }
}
