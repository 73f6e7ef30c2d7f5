//! Splits a namespace's traffic during a rollout (canary release) between the live configuration
//! and the new one, called the *candidate*.
//!
//! Each request maps to a point on a hash ring (`ClientPoint`), based on its sticky key or at
//! random. The candidate serves the points within the rollout's current traffic share. A *preview*
//! request selects the candidate explicitly with a configured header. Requests that reach the same
//! route in both versions are excluded from the statistics.

mod consumer;
mod counters;
mod grpc;
mod metrics;
mod observer;
mod pairing;
pub mod shadow;
mod stopwatch;
mod uses;

use self::metrics::CandidateMetrics;
use super::{CompiledRoute, Resolved, Site, Table};
use counters::Counters;
use dgate_core::internal::exchange::ChangedModules;
use dgate_core::plugin::PluginInstance;
use dgate_core::upstream::HashKey;
use dgate_core::{Error, Exchange, Request};
use dgate_model::resource::rollout::Rollout;
use dgate_model::rollout_stats::{ChangedResource, ClientPoint, RolloutStats, Version};
use http::{HeaderName, HeaderValue};
use observer::Assignment;
use pairing::Pairing;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use uses::Changes;

/// The traffic split for one rollout, with both versions' routing tables and the statistics that
/// compare them.
pub struct Split {
    pub rollout: Arc<Rollout>,
    pub counters: Arc<Counters>,
    /// Set by `suspend`, and never cleared.
    suspended: AtomicBool,
    /// Set and cleared by `stop`.
    stopped: AtomicBool,
    changes: Arc<Changes>,
    pairing: Pairing,
    pub(super) live: Arc<Table>,
    pub candidate: Site,
    /// The request header and value that select the candidate.
    preview: Option<(HeaderName, HeaderValue)>,
    /// The value of `X-DGate-Rollout`.
    header: HeaderValue,
    metrics: CandidateMetrics,
    forks: consumer::Forks,
    shadow: Arc<shadow::Shadow>,
}

/// Identifies a compiled route by pointer, or returns 0 for no route. Both versions share the
/// routes that the rollout does not change.
fn route_id(route: Option<&Arc<CompiledRoute>>) -> usize {
    route.map_or(0, |route| Arc::as_ptr(route).addr())
}

fn same_plugins(a: &[PluginInstance], b: &[PluginInstance]) -> bool {
    a.len() == b.len()
        && a.iter()
            .zip(b)
            .all(|(a, b)| Arc::ptr_eq(&a.hooks, &b.hooks))
}

impl Split {
    /// Creates the split. `older` is the same rollout's split in the previous snapshot.
    pub(super) fn new(
        rollout: Arc<Rollout>,
        changes: Vec<ChangedResource>,
        modules: ChangedModules,
        live: Arc<Table>,
        candidate: Arc<Table>,
        older: Option<&Self>,
    ) -> Self {
        let metrics = match older {
            Some(older) => older
                .metrics
                .after_change(&older.candidate.table, &candidate),
            None => CandidateMetrics::new(rollout.id, &candidate),
        };
        let preview = rollout.settings.preview.as_ref();
        Self {
            counters: match older {
                Some(older) if older.rollout.round == rollout.round => older.counters.clone(),
                Some(older) => Arc::new(Counters::new(older.counters.read().next_period())),
                None => Arc::new(Counters::new(RolloutStats::default())),
            },
            suspended: AtomicBool::new(false),
            stopped: AtomicBool::new(false),
            changes: Arc::new(Changes::new(changes, modules)),
            pairing: Pairing::new(&live, &candidate),
            live,
            candidate: Site::new(candidate),
            preview: preview.and_then(|p| {
                p.header
                    .parse()
                    .ok()
                    .zip(p.value.as_bytes().try_into().ok())
            }),
            header: rollout.id.into(),
            metrics,
            forks: consumer::Forks::default(),
            shadow: older.map_or_else(|| shadow::Shadow::new(rollout.id), |o| o.shadow.clone()),
            rollout,
        }
    }

    /// Like [`Site::resolve`], but first assigns the request to a version. `max_body` is the
    /// gateway's body limit.
    pub fn resolve(
        self: &Arc<Self>,
        live: &Site,
        ctx: &Exchange,
        req: &mut Request,
        max_body: Option<u64>,
    ) -> Result<Resolved, Error> {
        let is_preview = self.is_previewed(req);
        // During the `shadow` step, a live request is recorded later, together with its copy.
        if self.is_suspended() || self.is_shadowing() && !is_preview {
            return live.resolve(ctx, req);
        }
        if !is_preview
            && self.sticky() == Some(&HashKey::Consumer)
            && let Some(routed) = self.fork(live, ctx, req, max_body)
        {
            return Ok(routed);
        }
        let assignment = if is_preview {
            Assignment {
                version: Version::Candidate,
                // Statistics are grouped by client. At 0%, previews are the candidate's only
                // traffic, so treat each request as a separate client. Otherwise, group a tester's
                // requests like any other client's, so that they cannot dominate the results.
                point: match self.rollout.share().0 {
                    0 => ClientPoint::any(),
                    _ => self.choose(ctx, req).point,
                },
                is_preview,
            }
        } else {
            self.choose(ctx, req)
        };
        let version = assignment.version;
        let (chosen, other) = match version {
            Version::Live => (live, &self.candidate),
            Version::Candidate => (&self.candidate, live),
        };
        let other = other.table.route_of(ctx.client(), req);
        let routed = chosen.resolve(ctx, req)?;
        let route = match &routed {
            Resolved::Route(route, _) => Some(route),
            // A 404 from the live version is not a useful baseline for a new route.
            _ if version == Version::Live => return Ok(routed),
            _ => None,
        };
        if route_id(route) != route_id(other) {
            match version {
                Version::Live => self.observe(ctx, req, assignment, route, other),
                Version::Candidate => self.observe(ctx, req, assignment, other, route),
            }
        }
        Ok(routed)
    }

    /// Sends all requests to the live version until the next snapshot. Used when a node cannot
    /// replicate or persist the end of the rollout.
    pub fn suspend(&self) {
        self.suspended.store(true, Relaxed);
    }

    /// Like [`Self::suspend`], but reversible. Used while a node has no leader.
    pub fn stop(&self, stopped: bool) {
        self.stopped.store(stopped, Relaxed);
    }

    /// Returns this node's statistics for the current round.
    pub fn stats(&self) -> RolloutStats {
        let mut stats = self.counters.read();
        stats.changes = self.changes.list.clone();
        stats
    }

    /// Whether the candidate has endpoints that may need time to warm up.
    pub fn has_new_endpoints(&self) -> bool {
        self.pairing.new_endpoints
    }

    fn is_suspended(&self) -> bool {
        self.suspended.load(Relaxed) || self.stopped.load(Relaxed)
    }

    fn is_previewed(&self, req: &Request) -> bool {
        let preview = self.preview.as_ref();
        preview.is_some_and(|(name, value)| req.headers().get(name) == Some(value))
    }

    fn sticky(&self) -> Option<&HashKey> {
        self.rollout.settings.sticky.0.as_option()
    }

    /// Assigns a request to a version. With a sticky key, all nodes make the same choice.
    fn choose(&self, ctx: &Exchange, req: &Request) -> Assignment {
        let hash = |key: &HashKey| key.hash_of(ctx, req.headers(), req.uri());
        let hash = match self.sticky() {
            None => None,
            // Many clients share an anonymous consumer, so use the IP address instead.
            Some(HashKey::Consumer) if !ctx.is_authenticated() => hash(&HashKey::ClientIp),
            Some(key) => hash(key).or_else(|| hash(&HashKey::ClientIp)),
        };
        // Offset the hash ring by a multiple of the golden ratio, so that each rollout starts with
        // different clients.
        let start = self.rollout.id.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let point = hash.map_or_else(ClientPoint::any, |hash| {
            ClientPoint((hash.wrapping_add(start) >> 32) as u32)
        });
        Assignment {
            version: if point.is_within(self.rollout.share()) {
                Version::Candidate
            } else {
                Version::Live
            },
            point,
            is_preview: false,
        }
    }
}
