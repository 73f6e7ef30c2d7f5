//! Follows one request of a rollout to its end, and counts its result.

use super::figures::{Ticket, Version};
use super::{CompiledRoute, Split, address};
use crate::resource::Spec;
use dgate_core::error::Origin;
use dgate_core::exchange::Observer;
use dgate_core::metrics::RouteMetrics;
use dgate_core::{ErrorKind, Exchange, Response};
use http::HeaderName;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

const X_DGATE_ROLLOUT: HeaderName = HeaderName::from_static("x-dgate-rollout");

struct Trial {
    split: Arc<Split>,
    ticket: Ticket,
    /// The [`address`] of the route.
    route: usize,
    /// Whether the response gets [`X_DGATE_ROLLOUT`].
    marked: bool,
    /// Whether errors of the client count.
    strict: bool,
    // Each of these is counted once.
    finished: AtomicBool,
    failed: AtomicBool,
    limited: AtomicBool,
}

impl Split {
    /// Counts a request for a version.
    pub(super) fn observe(
        self: &Arc<Self>,
        ctx: &Exchange,
        version: Version,
        route: Option<&Arc<CompiledRoute>>,
        strict: bool,
    ) {
        // A layer that repeats the request routes it again.
        if ctx.observer().is_some() {
            return;
        }
        let service = route.and_then(|route| route.guards.as_ref()?.service.as_ref());
        let hidden =
            service.is_some_and(|s| matches!(&s.spec, Spec::Service(s) if s.hide_dgate_headers));
        ctx.set_observer(Trial {
            split: self.clone(),
            ticket: self.counters.begin(version, ctx.started()),
            route: address(route),
            marked: version == Version::Candidate && !hidden,
            strict,
            finished: AtomicBool::new(false),
            failed: AtomicBool::new(false),
            limited: AtomicBool::new(false),
        });
    }
}

fn first_time(flag: &AtomicBool) -> bool {
    !flag.load(Relaxed) && !flag.swap(true, Relaxed)
}

impl Trial {
    fn finish(&self, server_error: bool, error: Option<ErrorKind>) {
        let counters = &self.split.counters;
        if first_time(&self.finished) {
            counters.finish(self.ticket, error == Some(ErrorKind::ClientClosed));
        }
        let counts = |kind: ErrorKind| {
            kind != ErrorKind::ClientClosed && (self.strict || kind.origin() != Origin::Client)
        };
        let failed = server_error || error.is_some_and(counts);
        if failed && first_time(&self.failed) {
            counters.count(self.ticket, |counts| counts.errors += 1);
        }
        if error == Some(ErrorKind::ModuleLimit) {
            self.module_limit();
        }
    }
}

impl Observer for Trial {
    fn responded(&self, response: &mut Response, error: Option<ErrorKind>) {
        self.finish(response.status().is_server_error(), error);
        if self.marked {
            // Fails only if the map is full.
            let _ = response
                .headers_mut()
                .try_insert(X_DGATE_ROLLOUT, self.split.header.clone());
        }
    }

    fn module_limit(&self) {
        if first_time(&self.limited) {
            self.split
                .counters
                .count(self.ticket, |counts| counts.module_limits += 1);
        }
    }

    fn ended(&self, error: Option<ErrorKind>) {
        self.finish(false, error);
    }

    fn candidate(&self) -> Option<(u64, &RouteMetrics)> {
        if self.ticket.version == Version::Live {
            return None;
        }
        let metrics = &self.split.metrics;
        let at = metrics
            .binary_search_by_key(&self.route, |(route, _)| *route)
            .ok()?;
        Some((self.split.rollout.id, &metrics[at].1))
    }
}

/// A layer of the program may have replaced the exchange, which then has no access record.
impl Drop for Trial {
    fn drop(&mut self) {
        self.finish(false, None);
    }
}
