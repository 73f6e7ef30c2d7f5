//! Tracks each request during a rollout, and records its result for the version that served it:
//! live or candidate. Also adds `X-DGate-Rollout` to the candidate's responses.
//!
//! A request is counted when its response head is ready. A `Fault` is a failure that counts against
//! the version. Faults that occur later, such as a broken body or a gRPC error in the trailers, are
//! recorded as separate events.

use super::counters::{CountedRequest, InFlightId};
use super::pairing::{FaultClassifier, RoutePair};
use super::uses::{RequestEnding, RequestUses};
use super::{CompiledRoute, Split, grpc, route_id, stopwatch};
use dgate_core::internal::exchange::Observer;
use dgate_core::internal::exchange::{Observers, UseRecorder};
use dgate_core::metrics::RouteMetrics;
use dgate_core::shadow::Outcome;
use dgate_core::{ErrorKind, Exchange, Request, Response};
use dgate_model::rollout_stats::{ClientPoint, Event, Fault, RouteKey, Status, Version};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

const X_DGATE_ROLLOUT: HeaderName = HeaderName::from_static("x-dgate-rollout");

/// Headers that override `Cache-Control` in shared caches, in addition to `*-cache-control` (RFC
/// 9213).
const CACHE_OVERRIDE_HEADERS: [&str; 4] = [
    "surrogate-control",
    "edge-control",
    "x-accel-expires",
    "expires",
];

/// The version of a request, and how it was chosen.
#[derive(Clone, Copy)]
pub(super) struct Assignment {
    pub(super) version: Version,
    /// The client's position on the hash ring, which also determines its statistics bucket.
    pub(super) point: ClientPoint,
    /// Whether the request selected the candidate with the preview header.
    pub(super) is_preview: bool,
}

/// Observes one exchange. The state is shared with a gRPC response's body.
struct RolloutObserver(Arc<ObservedRequest>);

struct ObservedRequest {
    split: Arc<Split>,
    request: Arc<CountedRequest>,
    in_flight_id: InFlightId,
    uses: Arc<RequestUses>,
    /// The uses of a CORS preflight are not counted, because they say nothing about the request that
    /// it announces.
    is_preflight: bool,
    /// The [`route_id`] of the route.
    route: usize,
    classifier: FaultClassifier,
    /// Whether the response gets [`X_DGATE_ROLLOUT`].
    adds_rollout_header: bool,
    is_preview: bool,
    /// The response status, or 0 before there is a response.
    status: AtomicU16,
    /// Whether the client has caused the failure of the request, which then counts as abandoned.
    is_client_at_fault: AtomicBool,
    // These flags ensure that each event is recorded only once.
    finished: AtomicBool,
    failed: AtomicBool,
    hit_module_limit: AtomicBool,
}

impl Split {
    /// Starts tracking a request. `live` and `candidate` are its routes in the two versions.
    pub(super) fn observe(
        self: &Arc<Self>,
        ctx: &Exchange,
        req: &mut Request,
        assignment: Assignment,
        live: Option<&Arc<CompiledRoute>>,
        candidate: Option<&Arc<CompiledRoute>>,
    ) {
        // A call can pass the fork after authentication more than once.
        if Observers::has_rollout(ctx) {
            return;
        }
        let Some(RoutePair {
            route: key,
            classifier,
        }) = self.pairing.pair(live, candidate)
        else {
            return;
        };
        let route = match assignment.version {
            Version::Live => live,
            Version::Candidate => candidate,
        };
        let service = route.and_then(|route| route.resources.as_ref()?.service_spec());
        let hides_headers = service.is_some_and(|service| service.hide_dgate_headers);
        let has_cache = self.track_live_cache(&key, live);
        // A repeated call is not responsible for the time that earlier calls took.
        let started = if Observers::has_any_rollout(ctx) {
            Instant::now()
        } else {
            ctx.started()
        };
        let version = assignment.version;
        let slot = assignment.point.slot(self.rollout.share());
        let uses = Arc::new(RequestUses::new(self, version, slot, &key.name, live));
        let request = Arc::new(CountedRequest {
            route: key,
            version,
            slot,
            id: ctx.id_value().clone(),
            replaced_id: OnceLock::new(),
            stopwatch: stopwatch::Stopwatch::since(started),
            cache_misses: has_cache.then(AtomicU32::default),
        });
        stopwatch::attach(req, &request);
        let observer = RolloutObserver(Arc::new(ObservedRequest {
            split: self.clone(),
            in_flight_id: self.counters.begin(request.clone()),
            request,
            uses,
            is_preflight: is_preflight(req),
            route: route_id(route),
            classifier,
            adds_rollout_header: assignment.version == Version::Candidate && !hides_headers,
            is_preview: assignment.is_preview,
            status: AtomicU16::new(0),
            is_client_at_fault: AtomicBool::new(false),
            finished: AtomicBool::new(false),
            failed: AtomicBool::new(false),
            hit_module_limit: AtomicBool::new(false),
        }));
        Observers::set_rollout(ctx, Box::new(observer));
    }

    /// Samples the live route's cache misses. Returns whether the route has a cache.
    fn track_live_cache(&self, key: &RouteKey, live: Option<&Arc<CompiledRoute>>) -> bool {
        let Some(cache) = live.and_then(|route| route.info.internals.cache_scope.get()) else {
            return false;
        };
        self.counters.track_live_cache(key, cache);
        true
    }

    /// Records a request and its shadow copy. The sample is not attributed to a client, because
    /// both versions handled the same request.
    pub(super) fn record_shadow_pair(
        &self,
        request: &HeaderValue,
        live: Option<&Arc<CompiledRoute>>,
        candidate: Option<&Arc<CompiledRoute>>,
        live_result: &Outcome,
        candidate_result: &Outcome,
    ) {
        let Some(RoutePair { route, classifier }) = self.pairing.pair(live, candidate) else {
            return;
        };
        let id = request.to_str().unwrap_or_default();
        let slot = ClientPoint::any().slot(self.rollout.share());
        let has_cache = self.track_live_cache(&route, live);
        let both = [
            (Version::Live, live_result),
            (Version::Candidate, candidate_result),
        ];
        for (version, ended) in both {
            let uses = RequestUses::new(self, version, slot, &route.name, live);
            for used in &ended.resource_uses {
                uses.record(used.clone());
            }
            let status = Status::Http(ended.status.as_u16());
            let fault = classifier.fault(ended.status, ended.error);
            uses.finish(RequestEnding {
                id: id.to_owned(),
                status,
                result: RequestEnding::result(status, fault),
                error: ended.error,
            });
        }
        let events = both.into_iter().flat_map(|(version, ended)| {
            let base_event = Event::new(id, Status::Http(ended.status.as_u16()));
            let fault = classifier.fault(ended.status, ended.error);
            let is_miss = match version {
                Version::Live => live_result.is_cache_miss,
                // Copies bypass the cache, so use the original request to tell whether the cache
                // applies.
                Version::Candidate => live_result.is_cache_miss || live_result.is_from_cache,
            };
            let event = Event {
                counts: true,
                latency: fault.is_none().then_some(ended.latency),
                is_miss: has_cache.then_some(is_miss),
                fault,
                ..base_event
            };
            let is_limited = ended.module_limit || ended.error == Some(ErrorKind::ModuleLimit);
            let limit = is_limited.then_some(Event {
                fault: Some(Fault::ModuleLimit),
                ..base_event
            });
            std::iter::once(event)
                .chain(limit)
                .map(move |event| (version, event))
        });
        self.counters.record(&route, slot, events);
    }
}

fn is_preflight(req: &Request) -> bool {
    req.method() == Method::OPTIONS
        && req
            .headers()
            .contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

/// Sets the flag, and returns `true` only for the first caller.
fn set_once(flag: &AtomicBool) -> bool {
    !flag.load(Relaxed) && !flag.swap(true, Relaxed)
}

/// Prevents caches from serving a preview to other clients. `Vary` is not enough, because many CDNs
/// ignore it.
fn disable_caching(headers: &mut HeaderMap) {
    let overrides = |name: &&HeaderName| {
        name.as_str().ends_with("-cache-control") || CACHE_OVERRIDE_HEADERS.contains(&name.as_str())
    };
    for name in headers
        .keys()
        .filter(overrides)
        .cloned()
        .collect::<Vec<_>>()
    {
        headers.remove(name);
    }
    // Fails only if the map is full.
    let _ = headers.try_insert(
        header::CACHE_CONTROL,
        HeaderValue::from_static("private, no-store"),
    );
}

impl ObservedRequest {
    /// Records the result when the response head arrives or the request ends without one.
    fn finish(&self, status: Status, fault: Option<Fault>, error: Option<ErrorKind>) {
        let is_client_fault = fault.is_some_and(|fault| self.is_caused_by_client(fault));
        let fault = if is_client_fault { None } else { fault };
        let abandoned = error == Some(ErrorKind::ClientClosed) || is_client_fault;
        self.failed.store(fault.is_some(), Relaxed);
        let latency = match fault {
            None => self.request.stopwatch.elapsed(),
            Some(_) => None,
        };
        let event = Event {
            counts: true,
            abandoned,
            latency,
            fault,
            ..self.request.event(status)
        };
        // The uses come first, so that the guard never sees a request without its hidden failures.
        if !self.is_preflight {
            self.uses.finish(RequestEnding {
                id: event.request.to_owned(),
                status,
                result: RequestEnding::result(status, fault).filter(|_| !abandoned),
                error,
            });
        }
        self.split.counters.finish(self.in_flight_id, &event);
    }

    /// Counts a fault that does not show in the response head.
    fn record_late_fault(&self, status: Status, fault: Fault) {
        let flag = match fault {
            Fault::ModuleLimit => &self.hit_module_limit,
            Fault::Error | Fault::ClientError => &self.failed,
        };
        if !self.is_caused_by_client(fault) && set_once(flag) {
            let request = &self.request;
            let event = Event {
                fault: Some(fault),
                ..request.event(status)
            };
            self.split
                .counters
                .record(&request.route, request.slot, [(request.version, event)]);
            if fault != Fault::ModuleLimit {
                self.uses.correct(fault);
            }
        }
    }

    fn is_caused_by_client(&self, fault: Fault) -> bool {
        fault != Fault::ModuleLimit && self.is_client_at_fault.load(Relaxed)
    }

    fn status(&self) -> Status {
        match self.status.load(Relaxed) {
            0 => Status::Waiting,
            status => Status::Http(status),
        }
    }
}

impl Observer for RolloutObserver {
    fn id_replaced(&self, id: &HeaderValue) {
        self.0.request.replaced_id.get_or_init(|| id.clone());
    }

    fn responded(&self, response: &mut Response, error: Option<ErrorKind>) {
        let state = &self.0;
        if set_once(&state.finished) {
            state.status.store(response.status().as_u16(), Relaxed);
            let fault = state.classifier.fault(response.status(), error);
            match grpc::failure(response.headers()) {
                Some((status, grpc_fault)) if fault.is_none() => {
                    state.finish(status, Some(grpc_fault), error)
                }
                _ => state.finish(state.status(), fault, error),
            }
            if error == Some(ErrorKind::ModuleLimit) {
                self.module_limit();
            }
            if grpc::is_pending(response) {
                let state = state.clone();
                grpc::watch_trailers(response, move |status, fault| {
                    state.record_late_fault(status, fault)
                });
            }
        }
        if state.is_preview {
            disable_caching(response.headers_mut());
        }
        if state.adds_rollout_header {
            // Fails only if the map is full.
            let _ = response
                .headers_mut()
                .try_insert(X_DGATE_ROLLOUT, state.split.header.clone());
        }
    }

    fn cache_misses(&self) -> Option<&AtomicU32> {
        self.0.request.cache_misses.as_ref()
    }

    fn use_recorder(&self) -> Option<Arc<dyn UseRecorder>> {
        Some(self.0.uses.clone())
    }

    fn client_caused_failure(&self) {
        self.0.is_client_at_fault.store(true, Relaxed);
    }

    fn module_limit(&self) {
        self.0
            .record_late_fault(self.0.status(), Fault::ModuleLimit);
    }

    fn ended(&self, error: Option<ErrorKind>) {
        let state = &self.0;
        if set_once(&state.finished) {
            state.finish(Status::Waiting, None, error);
        }
        if let Some(fault) = state.classifier.fault(StatusCode::OK, error) {
            state.record_late_fault(state.status(), fault);
        }
        if error == Some(ErrorKind::ModuleLimit) {
            self.module_limit();
        }
    }

    fn candidate(&self) -> Option<(u64, &RouteMetrics)> {
        let ObservedRequest {
            split,
            route,
            request,
            ..
        } = &*self.0;
        if request.version == Version::Live {
            return None;
        }
        Some((split.rollout.id, split.metrics.get(*route)?))
    }
}

/// Finishes the request if no access record did, which happens when an application layer replaces
/// the exchange.
impl Drop for RolloutObserver {
    fn drop(&mut self) {
        self.ended(None);
    }
}
