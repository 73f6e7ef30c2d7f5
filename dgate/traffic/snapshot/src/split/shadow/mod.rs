//! The step `shadow`. The candidate gets copies of GET and HEAD requests, which [`dgate_core::shadow`] makes and limits.
//! Each pair of responses goes to the guard's figures, and `compare` adds its differences to the [`Diff`].

mod compare;
pub mod diff;
mod names;

use super::{CompiledRoute, Resolved, Split, address};
use crate::{no_route, wrong_method};
use dgate_core::internal::ExchangeInternals;
use dgate_core::shadow::{Copies, Destination, Outcome, Owner, PreparedCopy};
use dgate_core::{BoxFuture, Error, Exchange, Pipeline, Request};
use dgate_model::resource::rollout::Step;
use diff::Diff;
use http::{HeaderValue, Method, StatusCode};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The number of ended rollouts whose diff is kept.
const MAX_ENDED: usize = 10;

/// The copies of a rollout on this node, and their differences. It lasts through all steps.
pub(super) struct Shadow {
    copies: Arc<Copies>,
    diff: Mutex<Diff>,
    /// One large comparison runs at a time, because each needs a core and much memory.
    permits: Semaphore,
}

impl Shadow {
    pub(super) fn new(rollout: u64) -> Arc<Self> {
        Arc::new(Self {
            copies: Copies::new(rollout.into()),
            diff: Mutex::default(),
            permits: Semaphore::new(1),
        })
    }
}

/// The part of a snapshot for the rollouts that have a step `shadow`.
#[derive(Default)]
pub struct Shadows {
    by_rollout: BTreeMap<u64, Arc<Shadow>>,
    /// Copies in flight end with the last snapshot of their step.
    _owners: Vec<Owner>,
}

impl Shadows {
    pub(crate) fn new(splits: &[Arc<Split>], older: Option<&Self>) -> Self {
        let older = older.into_iter().flat_map(|older| &older.by_rollout).rev();
        let ended = older.filter(|(id, _)| splits.iter().all(|split| split.rollout.id != **id));
        let ended = ended
            .take(MAX_ENDED)
            .map(|(id, shadow)| (*id, shadow.clone()));
        let active = splits
            .iter()
            .filter(|split| split.rollout.settings.steps.contains(&Step::Shadow));
        let active = active.map(|split| (split.rollout.id, split.shadow.clone()));
        let copying = splits.iter().filter(|split| split.is_shadowing());
        Self {
            by_rollout: ended.chain(active).collect(),
            _owners: copying.map(|split| split.shadow.copies.owner()).collect(),
        }
    }

    /// What this node has found in a rollout.
    pub fn diff(&self, rollout: u64) -> Diff {
        let Some(shadow) = self.by_rollout.get(&rollout) else {
            return Diff::default();
        };
        let mut diff = shadow.diff.lock().clone();
        let skipped = shadow.copies.skipped();
        diff.skipped = skipped.map(|(why, n)| (why.to_owned(), n)).collect();
        diff
    }
}

impl Split {
    pub(super) fn is_shadowing(&self) -> bool {
        self.rollout.serving_step() == Step::Shadow
    }

    /// The copy of a request, if the candidate gets one. Call it before anything changes the request.
    pub fn copy(self: &Arc<Self>, ctx: &Exchange, req: &Request) -> Option<PreparedCopy> {
        let is_copied = self.is_shadowing()
            && matches!(*req.method(), Method::GET | Method::HEAD)
            && !self.is_suspended()
            && !self.is_previewed(req)
            // A layer that repeats the request routes it again.
            && !ctx.has_rollout_observer();
        if !is_copied {
            return None;
        }
        let live = self.live.route_of(ctx.client(), req);
        let candidate = self.candidate.table.route_of(ctx.client(), req);
        if address(live) == address(candidate) {
            return None;
        }
        let pair = Pair {
            split: self.clone(),
            live: live.cloned(),
            candidate: candidate.cloned(),
            params: Vec::new(),
        };
        self.shadow.copies.prepare(ctx, req, pair)
    }
}

/// The routes of one request in both versions.
struct Pair {
    split: Arc<Split>,
    live: Option<Arc<CompiledRoute>>,
    candidate: Option<Arc<CompiledRoute>>,
    /// The values of the path parameters, which are data wherever a response repeats them.
    params: Vec<String>,
}

impl Destination for Pair {
    fn route(&mut self, ctx: &Exchange, req: &mut Request) -> Result<Pipeline, Error> {
        let site = &self.split.candidate;
        let error = match site.resolve(ctx, req) {
            Ok(Resolved::Route(route, params)) => {
                self.params = params.iter().map(|(_, value)| value.clone()).collect();
                ctx.set_route(site.info_of(&route), params);
                return Ok(route.pipeline.clone());
            }
            Ok(Resolved::MethodNotAllowed(methods)) => wrong_method(&methods),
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
        // The original may have taken the rest of the quota of an upstream that both versions use.
        let has_same_upstream = live.zip(candidate).is_some_and(|(live, candidate)| {
            !live.info.service_urls.is_empty()
                && live.info.service_urls == candidate.info.service_urls
        });
        let copy =
            copy.filter(|copy| !has_same_upstream || copy.status != StatusCode::TOO_MANY_REQUESTS);
        if let Some(copy) = &copy {
            self.split.count_copy(id, live, candidate, &original, copy);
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
            let found = compare::responses(original, copy, params, &shadow.permits).await;
            shadow.diff.lock().route(&route).add(found);
        })
    }
}
