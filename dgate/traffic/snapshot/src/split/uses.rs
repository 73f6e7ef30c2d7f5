//! Records what one request has used during a rollout: its route, and the services, endpoints and
//! module hooks that report themselves.
//!
//! Uses wait for the request's response, because a hook that has run for a rejected request does not
//! show that its module works. Unchanged resources are recorded too, because a change can break them.

use super::counters::Counters;
use super::{CompiledRoute, Split};
use dgate_core::ErrorKind;
use dgate_core::error::Origin;
use dgate_core::internal::exchange::{ChangedModules, UseRecorder};
use dgate_model::rollout_stats::{
    ChangedResource, Event, Fault, Status, Use, UseKey, UseKind, UseResult, Version,
};
use http::StatusCode;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;

/// What a rollout changes.
pub(super) struct Changes {
    pub(super) list: Arc<[ChangedResource]>,
    /// The [rows](ChangedResource::rows) of all changed resources.
    rows: HashSet<UseKey>,
    deleted_routes: HashSet<Arc<str>>,
    modules: Arc<ChangedModules>,
}

impl Changes {
    pub(super) fn new(list: Vec<ChangedResource>, modules: ChangedModules) -> Self {
        let deleted = list.iter().filter(|resource| resource.is_deleted);
        Self {
            rows: list.iter().flat_map(ChangedResource::rows).collect(),
            deleted_routes: deleted.map(|route| route.key.name.clone()).collect(),
            list: list.into(),
            modules: Arc::new(modules),
        }
    }

    fn contains(&self, used: &UseKey) -> bool {
        self.rows
            .contains(&UseKey::new(used.kind, used.name.clone()))
    }

    /// Whether a use also has a row for its route, so that busier routes cannot dilute its failures.
    fn is_counted_per_route(&self, used: &UseKey) -> bool {
        match used.kind {
            UseKind::Service => self.contains(used),
            UseKind::Module | UseKind::Function => self.modules.names.contains(&used.name),
            UseKind::Route | UseKind::Endpoint | UseKind::Job => false,
        }
    }
}

/// Collects the uses of one request on one version.
pub(super) struct RequestUses {
    changes: Arc<Changes>,
    counters: Arc<Counters>,
    version: Version,
    /// The statistics bucket for the request's client.
    slot: u16,
    /// The request's route in the candidate, or else in the live version.
    route: Arc<str>,
    /// The route that the request matches in the live version, if that is another one.
    former_route: Option<Arc<str>>,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// The uses before the response.
    pending: Vec<Use>,
    ending: Option<RequestEnding>,
    is_from_cache: bool,
    /// Whether the request has been counted as exposed to the change.
    is_exposed: bool,
}

/// How a request has ended, as its client sees it.
pub(super) struct RequestEnding {
    pub(super) id: String,
    pub(super) status: Status,
    /// `None` if the client has left or has caused the failure.
    pub(super) result: Option<UseResult>,
    pub(super) error: Option<ErrorKind>,
}

impl RequestEnding {
    pub(super) fn result(status: Status, fault: Option<Fault>) -> Option<UseResult> {
        match (fault, status) {
            (Some(fault), _) => Some(fault.into()),
            (None, Status::Http(status)) => StatusCode::from_u16(status)
                .ok()
                .map(UseResult::from_status),
            (None, Status::Waiting | Status::Grpc(_)) => None,
        }
    }

    fn is_successful(&self) -> bool {
        matches!(self.result, Some(UseResult::Success | UseResult::Redirect))
    }

    /// Whether the gateway has turned the request away, for example because it lacks credentials.
    fn is_turned_away(&self) -> bool {
        self.error
            .is_some_and(|kind| kind.origin() == Origin::Client)
    }
}

impl RequestUses {
    /// `route` is the name under which the request is counted, and `live` is its live route.
    pub(super) fn new(
        split: &Split,
        version: Version,
        slot: u16,
        route: &Arc<str>,
        live: Option<&Arc<CompiledRoute>>,
    ) -> Self {
        let live_name = live.map(|route| &route.info.name);
        Self {
            changes: split.changes.clone(),
            counters: split.counters.clone(),
            version,
            slot,
            route: route.clone(),
            former_route: live_name.filter(|name| *name != route).cloned(),
            progress: Mutex::default(),
        }
    }

    /// Records the pending uses, and the use of the route. Call this once.
    pub(super) fn finish(&self, ending: RequestEnding) {
        let mut progress = self.progress.lock();
        let result = ending.result;
        progress.ending = Some(ending);
        let pending = std::mem::take(&mut progress.pending);
        for used in &pending {
            self.count(&mut progress, used, true);
        }
        if let Some(result) = result {
            self.count_routes(&mut progress, result, false, !has_failed_call(&pending));
        }
    }

    /// Records that a successful response has failed after its head.
    pub(super) fn correct(&self, fault: Fault) {
        let mut progress = self.progress.lock();
        let ending = progress.ending.as_ref();
        if ending.is_some_and(|ending| ending.result == Some(UseResult::Success)) {
            self.count_routes(&mut progress, fault.into(), true, false);
        }
    }

    /// Counts the request for both of its routes, which compares a new route with the requests that
    /// it takes over.
    fn count_routes(
        &self,
        progress: &mut Progress,
        result: UseResult,
        is_correction: bool,
        may_prove: bool,
    ) {
        let route_use = |name: &Arc<str>| Use {
            is_correction,
            ..Use::new(UseKey::new(UseKind::Route, name.clone()), result)
        };
        self.count(progress, &route_use(&self.route), may_prove);
        if let Some(former) = &self.former_route
            && self.changes.contains(&route_use(former).key)
        {
            // A route that still exists is proven only by requests that it serves.
            let may_prove = may_prove && self.changes.deleted_routes.contains(former);
            self.count(progress, &route_use(former), may_prove);
        }
    }

    fn count(&self, progress: &mut Progress, used: &Use, may_prove: bool) {
        let Some(ending) = &progress.ending else {
            return;
        };
        let is_changed = self.changes.contains(&used.key);
        // A mirror's target may be broken on purpose.
        if used.is_mirrored && !is_changed {
            return;
        }
        let is_proof = may_prove && (used.is_self_contained || ending.is_successful());
        let is_exposed = progress.is_from_cache
            || is_changed && (used.is_self_contained || !ending.is_turned_away());
        let request = Event::new(&ending.id, ending.status);
        let on_route = self.changes.is_counted_per_route(&used.key).then(|| {
            let mut on_route = used.clone();
            on_route.key.route = Some(self.route.clone());
            on_route
        });
        self.counters.update(|stats| {
            for row in std::iter::once(used).chain(&on_route) {
                stats.record_use(row, self.version, self.slot, request, is_proof);
            }
            if is_exposed && !progress.is_exposed {
                stats.record_exposure(&self.route, self.version);
            }
        });
        progress.is_exposed |= is_exposed;
    }
}

/// Whether a call to a service has failed, so that a successful response may be only a fallback.
fn has_failed_call(uses: &[Use]) -> bool {
    uses.iter().any(|used| {
        used.key.kind == UseKind::Service && used.result == UseResult::Error && !used.is_mirrored
    })
}

impl UseRecorder for RequestUses {
    fn record(&self, used: Use) {
        let mut progress = self.progress.lock();
        if progress.ending.is_some() {
            self.count(&mut progress, &used, true);
        } else {
            used.add_to(&mut progress.pending);
        }
    }

    fn record_cache_hit(&self) {
        self.progress.lock().is_from_cache = true;
    }

    fn changed_modules(&self) -> Option<Arc<ChangedModules>> {
        (self.version == Version::Candidate).then(|| self.changes.modules.clone())
    }
}
