//! Implements a rollout's `shadow` step (traffic mirroring). The live version responds to clients,
//! while the new version (the *candidate*) receives copies of GET and HEAD requests, which
//! [`dgate_core::shadow`] creates and limits. Each pair of responses is recorded in the rollout's
//! statistics, and `compare` adds its differences to the [`Diff`].

mod compare;
pub mod diff;
mod names;

use super::{CompiledRoute, Resolved, Split, route_id};
use crate::{method_not_allowed_error, no_route};
use dgate_core::internal::exchange::Observers;
use dgate_core::shadow::{Destination, Outcome, Owner, PreparedCopy, ShadowSource};
use dgate_core::{BoxFuture, Error, Exchange, Pipeline, Request};
use dgate_model::resource::rollout::Step;
use diff::Diff;
use http::{HeaderValue, Method, StatusCode};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The number of ended rollouts whose diff is kept.
const MAX_ENDED_ROLLOUTS: usize = 10;

/// A rollout's mirroring state and diff on this node, kept across all of its steps.
pub(super) struct Shadow {
    /// Creates the mirrored requests and limits their number.
    copies: Arc<ShadowSource>,
    diff: Mutex<Diff>,
    /// Allows one large comparison at a time, because each is CPU- and memory-intensive.
    permits: Semaphore,
}

impl Shadow {
    pub(super) fn new(rollout: u64) -> Arc<Self> {
        Arc::new(Self {
            copies: ShadowSource::new(rollout.into()),
            diff: Mutex::default(),
            permits: Semaphore::new(1),
        })
    }
}

/// The mirroring state of active and recently ended rollouts with a `shadow` step.
#[derive(Default)]
pub struct Shadows {
    by_rollout: BTreeMap<u64, Arc<Shadow>>,
    /// Guards that cancel in-flight copies once the last snapshot in the `shadow` step is dropped.
    _cancel_guards: Vec<Owner>,
}

impl Shadows {
    pub(crate) fn new(splits: &[Arc<Split>], older: Option<&Self>) -> Self {
        let older = older.into_iter().flat_map(|older| &older.by_rollout).rev();
        let ended = older.filter(|(id, _)| splits.iter().all(|split| split.rollout.id != **id));
        let ended = ended
            .take(MAX_ENDED_ROLLOUTS)
            .map(|(id, shadow)| (*id, shadow.clone()));
        let active = splits
            .iter()
            .filter(|split| split.rollout.settings.steps.contains(&Step::Shadow));
        let active = active.map(|split| (split.rollout.id, split.shadow.clone()));
        let copying = splits.iter().filter(|split| split.is_shadowing());
        Self {
            by_rollout: ended.chain(active).collect(),
            _cancel_guards: copying.map(|split| split.shadow.copies.owner()).collect(),
        }
    }

    /// Returns the differences that this node has recorded for a rollout.
    pub fn diff(&self, rollout: u64) -> Diff {
        let Some(shadow) = self.by_rollout.get(&rollout) else {
            return Diff::default();
        };
        let mut diff = shadow.diff.lock().clone();
        let skipped = shadow.copies.skipped();
        diff.skipped = skipped.map(|(reason, n)| (reason.to_owned(), n)).collect();
        diff
    }
}

impl Split {
    pub(super) fn is_shadowing(&self) -> bool {
        self.rollout.serving_step() == Step::Shadow
    }

    /// Prepares a copy of the request if it should be mirrored. Call this before anything modifies
    /// the request.
    pub fn copy(self: &Arc<Self>, ctx: &Exchange, req: &Request) -> Option<PreparedCopy> {
        let is_copied = self.is_shadowing()
            && matches!(*req.method(), Method::GET | Method::HEAD)
            && !self.is_suspended()
            && !self.is_previewed(req)
            // An application layer that retries the request routes it again, which must not copy it
            // twice.
            && !Observers::has_any_rollout(ctx);
        if !is_copied {
            return None;
        }
        let live = self.live.route_of(ctx.client(), req);
        let candidate = self.candidate.table.route_of(ctx.client(), req);
        if route_id(live) == route_id(candidate) {
            return None;
        }
        let pair = MirroredRequest {
            split: self.clone(),
            live: live.cloned(),
            candidate: candidate.cloned(),
            params: Vec::new(),
        };
        self.shadow.copies.prepare(ctx, req, pair)
    }
}

/// Routes one mirrored request to the candidate, and records how its response differs from the
/// original.
struct MirroredRequest {
    split: Arc<Split>,
    live: Option<Arc<CompiledRoute>>,
    candidate: Option<Arc<CompiledRoute>>,
    /// The path parameter values, which are redacted if they appear as JSON keys.
    params: Vec<String>,
}

impl Destination for MirroredRequest {
    fn route(&mut self, ctx: &Exchange, req: &mut Request) -> Result<Pipeline, Error> {
        let site = &self.split.candidate;
        let error = match site.resolve(ctx, req) {
            Ok(Resolved::Route(route, params)) => {
                self.params = params.iter().map(|(_, value)| value.clone()).collect();
                ctx.set_route(site.route_info_for(&route), params);
                return Ok(route.pipeline.clone());
            }
            Ok(Resolved::MethodNotAllowed(methods)) => method_not_allowed_error(&methods),
            Ok(Resolved::NotFound) => no_route(req),
            Err(error) => error,
        };
        site.refuse(error)
    }

    fn finish(
        self: Box<Self>,
        id: &HeaderValue,
        original: Outcome,
        copy: Option<Outcome>,
    ) -> BoxFuture<()> {
        let live = self.live.as_ref();
        let candidate = self.candidate.as_ref();
        // Discard a 429 from a shared upstream, because the original request may have exhausted its
        // quota.
        let has_same_upstream = live.zip(candidate).is_some_and(|(live, candidate)| {
            !live.info.service_urls.is_empty()
                && live.info.service_urls == candidate.info.service_urls
        });
        let copy =
            copy.filter(|copy| !has_same_upstream || copy.status != StatusCode::TOO_MANY_REQUESTS);
        if let Some(copy) = &copy {
            self.split
                .record_shadow_pair(id, live, candidate, &original, copy);
        }
        let route = candidate.or(live).map(|route| route.info.name.clone());
        let shadow = self.split.shadow.clone();
        let params = self.params;
        Box::pin(async move {
            let route = route.unwrap_or_default();
            let Some(copy) = copy else {
                shadow.diff.lock().route(&route).discarded += 1;
                return;
            };
            let found = compare::compare_responses(original, copy, params, &shadow.permits).await;
            shadow.diff.lock().route(&route).add(found);
        })
    }
}
