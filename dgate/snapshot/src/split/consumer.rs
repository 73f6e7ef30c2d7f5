//! `sticky: consumer`. The version depends on the authentication, so the stack forks behind it:
//!
//! ```text
//! plugins of the live route, up to its last authentication ─┬─ the rest of the live route
//!                                                           └─ the rest of the candidate
//! ```

use super::super::stack;
use super::{CompiledRoute, Resolved, Site, Split, address, same_plugins};
use arc_swap::ArcSwap;
use dgate_core::exchange::Params;
use dgate_core::layer::BodyLimitLayer;
use dgate_core::pipeline::Answer;
use dgate_core::plugin::Plugged;
use dgate_core::{BoxError, BoxFuture, Exchange, Pipeline, Request, Response};
use dgate_model::figures::Version;
use dgate_pattern::path;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The forked stacks by live route, candidate and the gateway's body limit. Only requests show which routes of the
/// two versions overlap, so the first one creates the stack.
pub(super) type Forks = ArcSwap<BTreeMap<(usize, usize, Option<u64>), Arc<CompiledRoute>>>;

/// In the variables of an exchange, from the router to the fork.
#[derive(Clone)]
struct Undecided {
    split: Arc<Split>,
    /// The path parameters of the candidate's route.
    params: Params,
}

struct Fork {
    live: Branch,
    candidate: Branch,
}

struct Branch {
    route: Arc<CompiledRoute>,
    rest: Pipeline,
}

impl Split {
    /// The forked route for a request. `None` if the live version does not authenticate it, or if the versions do not
    /// have two routes for the same path with the same plugins up to the authentication and around it.
    pub(super) fn fork(
        self: &Arc<Self>,
        site: &Site,
        ctx: &Exchange,
        req: &Request,
        max_body: Option<u64>,
    ) -> Option<Resolved> {
        if path::has_dot_segments(req.uri().path()) {
            return None;
        }
        let look = |site: &Site| match site.look(None, ctx, req) {
            Ok((Resolved::Route(route, params), None)) => Some((route, params)),
            _ => None,
        };
        let (live, live_params) = look(site).filter(|(route, _)| route.parts.authenticating > 0)?;
        let (candidate, params) = look(&self.candidate)?;
        if Arc::ptr_eq(&live, &candidate) {
            return Some(Resolved::Route(live, live_params));
        }
        // A request must not pass both versions of a plugin: the live authentication removes the credentials, for
        // example. The candidate's version cannot be skipped, because it may be stricter. The order matters too.
        let front = front(&live);
        let own = candidate.parts.plugins.get(..front.len());
        if !own.is_some_and(|own| same_plugins(front, own)) {
            return None;
        }
        // The outer layers of the live version would also change the responses of the candidate.
        if !live.outer.without(&candidate.outer).is_empty() {
            return None;
        }
        let key = (address(Some(&live)), address(Some(&candidate)), max_body);
        let forked = self.forks.load().get(&key).cloned().unwrap_or_else(|| {
            let made = Arc::new(forked(&live, &candidate, max_body));
            self.forks.rcu(|known| {
                let mut all = BTreeMap::clone(known);
                all.insert(key, made.clone());
                all
            });
            made
        });
        let split = self.clone();
        ctx.vars().insert(Undecided { split, params });
        Some(Resolved::Route(forked, live_params))
    }
}

/// The plugins of a route up to its last authentication.
fn front(route: &CompiledRoute) -> &[Plugged] {
    &route.parts.plugins[..route.parts.authenticating]
}

fn contains(plugins: &[Plugged], plugin: &Plugged) -> bool {
    plugins.iter().any(|p| Arc::ptr_eq(&p.hooks, &plugin.hooks))
}

fn forked(
    live: &Arc<CompiledRoute>,
    candidate: &Arc<CompiledRoute>,
    max_body: Option<u64>,
) -> CompiledRoute {
    let front = front(live);
    let branch = |route: &Arc<CompiledRoute>| {
        let mut plugins = route.parts.plugins.clone();
        plugins.retain(|plugin| !contains(front, plugin));
        let limit = BodyLimitLayer::of_route(route.max_body);
        let rest = stack::route(&plugins, 0, limit, route.parts.end.clone());
        Branch {
            rest: route.outer.without(&live.outer).around(rest),
            route: route.clone(),
        }
    };
    let fork = Fork {
        live: branch(live),
        candidate: branch(candidate),
    };
    // Until the version is known, the larger limit applies.
    let bytes = |route: &CompiledRoute| route.max_body.or(max_body).unwrap_or(u64::MAX);
    let larger = bytes(live).max(bytes(candidate));
    let limit = BodyLimitLayer::of_route(live.max_body).raised_to(larger);
    // The outer layers of the live version cover the errors of the authentication, when the version is not known yet.
    let mut outer = live.outer.clone();
    outer.reads = outer.reads.max(candidate.outer.reads);
    let pipeline = outer.around(stack::route(
        front,
        live.first.len(),
        limit,
        Pipeline::of(fork),
    ));
    CompiledRoute {
        max_body: Some(larger),
        first: live.first.clone(),
        ..live.with_stack(pipeline)
    }
}

impl Answer for Fork {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let undecided = ctx.vars().get::<Undecided>().cloned();
        let mut branch = &self.live;
        if let Some(Undecided { split, params }) = undecided {
            let choice = split.choose(&ctx, &req);
            if choice.version == Version::Candidate {
                branch = &self.candidate;
                ctx.replace_route(split.candidate.info_of(&branch.route), params);
            }
            let routes = [Some(&self.live.route), Some(&self.candidate.route)];
            split.observe(&ctx, &mut req, choice, routes);
        }
        branch.rest.answer_in(ctx, req)
    }
}
