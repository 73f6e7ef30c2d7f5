//! Tells a rollout which services, endpoints and modules a request has used, and how each use ended.
//!
//! A use is reported where it happens, so a fallback or an error handler cannot hide its failure.
//! Outside a rollout, a request has no [`UseRecorder`] and nothing is reported.

use crate::metrics::Fault;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// The maximum number of uses of each kind that are kept for a request until it has a response.
const MAX_PENDING_USES: usize = 64;

/// Receives the uses of one request.
pub trait UseRecorder: Send + Sync {
    /// Records a use. It may arrive after the response.
    fn record(&self, used: Use);

    /// Records that a cache has served the request.
    fn record_cache_hit(&self) {}

    /// Returns `None` unless the rollout's candidate serves the request.
    fn changed_modules(&self) -> Option<Arc<ChangedModules>> {
        None
    }
}

/// The modules whose code or settings differ between a rollout's candidate and the live version.
pub struct ChangedModules {
    /// The rollout's ID.
    pub rollout: u64,
    /// The names of the modules, within the rollout's namespace.
    pub names: BTreeSet<Arc<str>>,
}

/// The kind of thing that a request can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UseKind {
    /// A route, as its client sees it.
    Route,
    /// A call to a service, with all its attempts.
    Service,
    /// One attempt to reach one of a service's URLs.
    Endpoint,
    /// One run of a module's hook or background work, or an attempt that the module has reported.
    Module,
    /// The response of a module's request handler.
    Function,
    /// A module's scheduled job, which only the live version runs.
    Job,
}

/// Identifies what was used, within the namespace of a rollout.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UseKey {
    /// What `name` and `part` refer to.
    pub kind: UseKind,
    /// The name of the route, service or module.
    pub name: Arc<str>,
    /// An endpoint's URL, or a module's hook.
    pub part: Option<Arc<str>>,
    /// Narrows the key to the requests of one route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<Arc<str>>,
}

/// How a use ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UseResult {
    /// A hook has returned, or the status is 1xx, 2xx or 304.
    Success,
    /// Any other 3xx status.
    Redirect,
    /// A 4xx status, or a hook's `HttpError`.
    Rejection,
    /// A 5xx status, an exception, or a missing or truncated response.
    Error,
}

/// One use of a route, service, endpoint or module.
#[derive(Clone, Debug)]
pub struct Use {
    /// What was used.
    pub key: UseKey,
    /// How it ended.
    pub result: UseResult,
    /// Whether this corrects an earlier use, whose response body has since failed.
    pub is_correction: bool,
    /// Whether a success shows that the resource works even if the request fails. Most hooks also
    /// run for requests that are then rejected, which says little about them.
    pub is_self_contained: bool,
    /// Whether a copy for the `mirror` plugin made the use.
    pub is_mirrored: bool,
}

impl UseKey {
    /// The key of a whole resource.
    pub fn new(kind: UseKind, name: impl Into<Arc<str>>) -> Self {
        Self {
            kind,
            name: name.into(),
            part: None,
            route: None,
        }
    }

    /// Narrows the key to an endpoint's URL or a module's hook.
    #[must_use]
    pub fn with_part(self, part: impl Into<Arc<str>>) -> Self {
        let part = Some(part.into());
        Self { part, ..self }
    }
}

impl fmt::Display for UseKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        match (self.kind, &self.part) {
            (UseKind::Route, _) => write!(f, "route {name}"),
            (UseKind::Endpoint, Some(url)) => write!(f, "endpoint {url} of service {name}"),
            (UseKind::Service | UseKind::Endpoint, _) => write!(f, "service {name}"),
            (UseKind::Module, Some(hook)) => write!(f, "module {name} ({hook})"),
            (UseKind::Module, None) => write!(f, "module {name}"),
            (UseKind::Function, _) => write!(f, "module {name} (responses)"),
            (UseKind::Job, _) => write!(f, "job of module {name}"),
        }?;
        match &self.route {
            Some(route) => write!(f, " on route {route}"),
            None => Ok(()),
        }
    }
}

impl UseResult {
    /// Classifies a status. A gRPC status must already be mapped to its HTTP equivalent.
    pub fn from_status(status: StatusCode) -> Self {
        if status.is_server_error() {
            Self::Error
        } else if status.is_client_error() {
            Self::Rejection
        } else if status.is_redirection() && status != StatusCode::NOT_MODIFIED {
            Self::Redirect
        } else {
            Self::Success
        }
    }
}

impl From<Fault> for UseResult {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Error | Fault::ModuleLimit => Self::Error,
            Fault::ClientError => Self::Rejection,
        }
    }
}

impl Use {
    /// A use whose success depends on the success of its request.
    pub fn new(key: UseKey, result: UseResult) -> Self {
        Self {
            key,
            result,
            is_correction: false,
            is_self_contained: false,
            is_mirrored: false,
        }
    }

    /// Adds the use to those that wait for the response. The limit applies to each kind, because a
    /// handler reports itself after all its calls.
    pub fn add_to(self, pending: &mut Vec<Self>) {
        let same_kind = pending.iter().filter(|used| used.key.kind == self.key.kind);
        if same_kind.count() < MAX_PENDING_USES {
            pending.push(self);
        }
    }
}
