//! Records the service that a request handler selected in place of the route's service. Caches, the
//! access log and timeouts depend on the selection. The route compiler's `choice` module uses the
//! [`ServiceHistory`] to keep one service's values from the next.

use super::side_call::EntryId;
use http::HeaderMap;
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
    /// The service's own entries whose handlers have selected it, which the request skips.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub skipped_entries: Vec<EntryId>,
    /// What modules read in `ctx.service`.
    // Used by `dgate-js` and `dgate-snapshot`.
    #[doc(hidden)]
    pub service_details: Arc<ServiceDetails>,
}

impl ServiceChoice {
    /// Creates a selection for a service that has no plugins and no idle timeout.
    pub fn new(name: Arc<str>, version: u64) -> Self {
        Self {
            name,
            version,
            awaits_plugins: false,
            idle_timeout: None,
            skipped_entries: Vec::new(),
            service_details: Arc::default(),
        }
    }
}

/// The counterpart of the `service_` fields of a route, for a selected service.
#[derive(Debug, Default)]
pub struct ServiceDetails {
    /// The service's tags.
    pub tags: Vec<String>,
    /// All URLs, including the backups.
    pub urls: Vec<String>,
    /// The URLs that serve only as backups.
    pub backups: Vec<String>,
}

/// A call variable that describes the services whose plugins the call has passed.
#[derive(Clone, Default)]
pub struct ServiceHistory {
    /// The services that the call has entered after the route's own, in order.
    pub entered: Vec<ServiceChoice>,
    /// The changes that have not been reverted, in order.
    pub changes: Vec<Arc<ServiceChange>>,
}

/// What one plugin has changed in a request for one service.
pub struct ServiceChange {
    /// The service for which the change is meant.
    pub service: Arc<str>,
    /// The request before the plugin ran.
    pub before: RequestFields,
    /// The request that the plugin passed on.
    pub after: RequestFields,
    /// Whether the plugin also changes the body, which cannot be reverted.
    pub changes_body: bool,
    /// Whether the plugin also authenticates, so that the change includes the client's identity.
    pub authenticates: bool,
}

/// The parts of a request in which a change can be reverted.
#[derive(Clone)]
pub struct RequestFields {
    /// The headers.
    pub headers: HeaderMap,
    /// The query, without the question mark.
    pub query: String,
}
