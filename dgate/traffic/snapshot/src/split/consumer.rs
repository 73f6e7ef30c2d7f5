//! Implements `sticky: consumer`, which keeps each authenticated consumer on one version during a
//! rollout: the live configuration or the new one (the *candidate*). The consumer is unknown when
//! the request is routed, so the route's layer stack forks after authentication:
//!
//! ```text
//! plugins of the live route, up to its last authentication ─┬─ the rest of the live route
//!                                                           └─ the rest of the candidate
//! ```

use super::super::stack;
use super::{CompiledRoute, Resolved, Site, Split, route_id, same_plugins};
use arc_swap::ArcSwap;
use dgate_core::exchange::Params;
use dgate_core::internal::ExchangeInternals;
use dgate_core::layer::BodyLimitLayer;
use dgate_core::pipeline::Answer;
use dgate_core::{BoxError, BoxFuture, Exchange, Pipeline, Request, Response};
use dgate_model::rollout_stats::Version;
use dgate_pattern::path;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A cache of forked stacks, keyed by live route, candidate route and the gateway's body limit.
/// Stacks are built on first use, because only actual requests reveal which routes overlap.
pub(super) type Forks = ArcSwap<BTreeMap<(usize, usize, Option<u64>), Arc<CompiledRoute>>>;

/// State that the router passes to the fork through the exchange's locals.
#[derive(Clone)]
struct PendingAssignment {
    split: Arc<Split>,
    /// The path parameters of the candidate's route.
    params: Params,
}

/// The service that assigns an authenticated request to a version and calls that version's branch.
struct Fork {
    live: Branch,
    candidate: Branch,
}

/// One version's route, and the part of its stack that follows the shared plugins.
struct Branch {
    route: Arc<CompiledRoute>,
    remaining_stack: Pipeline,
}

impl Split {
    /// Returns the forked route for a request. Returns `None` unless both versions route the path
    /// unchanged, the live route authenticates, and the candidate shares its outer layers and its
    /// plugins up to authentication.
    pub(super) fn fork(
        self: &Arc<Self>,
        site: &Site,
        ctx: &Exchange,
        req: &mut Request,
        max_body: Option<u64>,
    ) -> Option<Resolved> {
        if path::has_dot_segments(req.uri().path()) {
            return None;
        }
        let find_route = |site: &Site| match site.find_route(None, ctx, req) {
            Ok((Resolved::Route(route, params), None)) => Some((route, params)),
            _ => None,
        };
        let (live, live_params) = find_route(site)?;
        if !live.order.authenticates() {
            return None;
        }
        let (candidate, params) = find_route(&self.candidate)?;
        // The version is not known yet, so the identity headers of both are removed.
        let remove_identity_headers = |req: &mut Request| {
            self.live.remove_identity_headers(&live, req);
            self.candidate
                .table
                .remove_identity_headers(&candidate, req);
        };
        if Arc::ptr_eq(&live, &candidate) {
            remove_identity_headers(req);
            return Some(Resolved::Route(live, live_params));
        }
        // Both versions must have identical plugins, in the same order, up to the fork. Running the
        // candidate's authentication after the live one would fail, because the live plugin removes
        // the credential. Skipping it would be unsafe, because it may be stricter.
        let before_fork = live.order.plugins_through_authentication();
        let candidate_plugins = candidate.order.plugins().get(..before_fork.len());
        if !candidate_plugins
            .is_some_and(|candidate_plugins| same_plugins(before_fork, candidate_plugins))
        {
            return None;
        }
        // Outer layers wrap the whole forked stack. Do not fork if the live route has one that the
        // candidate lacks, because it would also modify the candidate's responses.
        if !live.outer.without(&candidate.outer).is_empty() {
            return None;
        }
        remove_identity_headers(req);
        let key = (route_id(Some(&live)), route_id(Some(&candidate)), max_body);
        let forked_route = self.forks.load().get(&key).cloned().unwrap_or_else(|| {
            let route = Arc::new(build_forked_route(&live, &candidate, max_body));
            self.forks.rcu(|known| {
                let mut all = BTreeMap::clone(known);
                all.insert(key, route.clone());
                all
            });
            route
        });
        let split = self.clone();
        ctx.locals().insert(PendingAssignment { split, params });
        Some(Resolved::Route(forked_route, live_params))
    }
}

/// Builds a route that runs the shared plugins and then a `Fork`.
fn build_forked_route(
    live: &Arc<CompiledRoute>,
    candidate: &Arc<CompiledRoute>,
    max_body: Option<u64>,
) -> CompiledRoute {
    // Both versions start with these plugins.
    let shared_count = live.order.plugins_through_authentication().len();
    let branch = |route: &Arc<CompiledRoute>| {
        let steps = route.order.steps();
        let limit = BodyLimitLayer::from_route_limit(route.max_body);
        let remaining_stack = stack::route(
            &steps[route.order.step_count_for(shared_count)..],
            0,
            limit,
            route.inside_plugins.clone(),
        );
        Branch {
            remaining_stack: route.outer.without(&live.outer).around(remaining_stack),
            route: route.clone(),
        }
    };
    let fork = Fork {
        live: branch(live),
        candidate: branch(candidate),
    };
    // Until the version is known, the larger limit applies.
    let body_limit = |route: &CompiledRoute| route.max_body.or(max_body).unwrap_or(u64::MAX);
    let larger_limit = body_limit(live).max(body_limit(candidate));
    let limit = BodyLimitLayer::from_route_limit(live.max_body).raised_to(larger_limit);
    // The live version's outer layers handle authentication errors, which occur before a version is
    // selected.
    let mut outer = live.outer.clone();
    outer.reads = outer.reads.max(candidate.outer.reads);
    // Each branch has its own ping layer.
    outer.ping = None;
    let pipeline = outer.around(stack::route(
        &live.order.steps()[..live.order.step_count_for(shared_count)],
        live.exclusive_plugins.len(),
        limit,
        Pipeline::of(fork),
    ));
    CompiledRoute {
        max_body: Some(larger_limit),
        exclusive_plugins: live.exclusive_plugins.clone(),
        ..live.with_stack(pipeline)
    }
}

impl Answer for Fork {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let pending = ctx.locals().get::<PendingAssignment>().cloned();
        let mut branch = &self.live;
        // Authentication checked the consumer's `routes` only against the live route, and the
        // candidate route may have a different name.
        let candidate_name = &self.candidate.route.info.name;
        let may_switch = ctx.consumers_may_use_route(candidate_name);
        if may_switch && let Some(PendingAssignment { split, params }) = pending {
            let assignment = split.choose(&ctx, &req);
            if assignment.version == Version::Candidate {
                branch = &self.candidate;
                ctx.switch_route(split.candidate.route_info_for(&branch.route), params);
            }
            let live = Some(&self.live.route);
            let candidate = Some(&self.candidate.route);
            split.observe(&ctx, &mut req, assignment, live, candidate);
        }
        branch.remaining_stack.answer_in(ctx, req)
    }
}
