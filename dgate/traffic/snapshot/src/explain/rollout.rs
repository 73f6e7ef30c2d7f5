//! Explains which version would serve a request during a rollout: the live configuration or the new
//! one (the *candidate*). The real traffic split routes a copy of the request. Comparing that
//! result with each version's own routing result reveals which version was selected.

use super::super::router::Methods;
use super::super::split::Split;
use super::super::{Resolved, Site, Snapshot};
use super::{RequestToExplain, clone_head};
use dgate_api::explanation::{ExplainedRollout, Explanation};
use dgate_core::internal::exchange::Observer;
use dgate_core::internal::exchange::Observers;
use dgate_core::metrics::RouteMetrics;
use dgate_core::upstream::HashKey;
use dgate_core::{Error, ErrorKind, Exchange, Request, Response};
use dgate_model::resource::rollout::{Percent, Step};
use std::sync::Arc;

/// The two versions of a namespace.
pub(super) struct Versions {
    /// The version that would serve the request.
    pub(super) serving: Site,
    /// The rollout's ID, if `serving` is the candidate.
    pub(super) candidate: Option<u64>,
    pub(super) other: Site,
    /// A description of `other`, for messages.
    pub(super) other_name: String,
}

/// Marks an exchange as simulated. It also acts as a no-op observer, because a rollout neither
/// counts nor mirrors an exchange that already has an observer.
#[derive(Clone)]
pub(crate) struct Simulated;

impl Observer for Simulated {
    fn responded(&self, _: &mut Response, _: Option<ErrorKind>) {}
    fn module_limit(&self) {}
    fn ended(&self, _: Option<ErrorKind>) {}
    fn candidate(&self) -> Option<(u64, &RouteMetrics)> {
        None
    }
}

/// The result of the router, in a form that can be compared.
#[derive(PartialEq)]
enum Routing {
    /// The route's pointer address. Both versions share the routes that the rollout does not
    /// change.
    Route(usize),
    MethodNotAllowed(Methods),
    NotFound,
    Rejected,
}

impl Routing {
    fn new(result: Result<Resolved, Error>) -> Self {
        match result {
            Ok(Resolved::Route(route, _)) => Self::Route(Arc::as_ptr(&route).addr()),
            Ok(Resolved::MethodNotAllowed(methods)) => Self::MethodNotAllowed(methods),
            Ok(Resolved::NotFound) => Self::NotFound,
            Err(_) => Self::Rejected,
        }
    }
}

impl Snapshot {
    /// Adds the namespace's rollout to the report and returns both versions, or `None` if there is
    /// no rollout.
    pub(super) fn versions(
        &self,
        live: &Site,
        context: &RequestToExplain<'_>,
        req: &Request,
        report: &mut Explanation,
    ) -> Option<Versions> {
        let split = self.split(live)?;
        let id = split.rollout.id;
        let share = split.rollout.share();
        let candidate = Site::new(self.artifacts_of(Some(id)).table(live.namespace())?.clone());
        let ctx = Exchange::new(context.ctx.client().clone());
        Observers::set_rollout(&ctx, Box::new(Simulated));
        ctx.vars().insert(Simulated);
        let route_in =
            |site: &Site| Routing::new(site.find_route(None, &ctx, req).map(|(found, _)| found));
        let live_result = route_in(live);
        let candidate_result = route_in(&candidate);
        let chosen =
            Routing::new(split.resolve(live, &ctx, &mut clone_head(req), context.max_body));
        let Prediction {
            is_candidate,
            certain,
            detail,
        } = if live_result == candidate_result {
            let detail = "both versions treat this request in the same way";
            Prediction {
                is_candidate: false,
                certain: true,
                detail: detail.to_owned(),
            }
        } else if chosen != live_result && chosen != candidate_result {
            // Neither version's route was returned, so this is the combined route for
            // `sticky: consumer`, which selects a version only after authentication.
            let detail = format!("the authenticated consumer decides: {share} get the candidate");
            let is_all = share == Percent::ALL;
            Prediction {
                is_candidate: is_all,
                certain: is_all || share.0 == 0,
                detail,
            }
        } else {
            predict(split, &ctx, req, chosen == candidate_result)
        };
        let version = if is_candidate { "candidate" } else { "live" };
        report.rollout = Some(ExplainedRollout {
            id,
            version: version.to_owned(),
            share: f64::from(share.0) / 100.0,
            certain,
            detail,
        });
        let live = Site::new(live.table.clone());
        if is_candidate {
            return Some(Versions {
                serving: candidate,
                candidate: Some(id),
                other: live,
                other_name: "the live version".to_owned(),
            });
        }
        Some(Versions {
            serving: live,
            candidate: None,
            other: candidate,
            other_name: format!("the candidate of rollout {id}"),
        })
    }
}

/// The version that a request is expected to reach.
struct Prediction {
    is_candidate: bool,
    /// Whether a real request always gets this version.
    certain: bool,
    /// The reason, for the report.
    detail: String,
}

impl Prediction {
    fn random(detail: String) -> Self {
        Self {
            is_candidate: false,
            certain: false,
            detail,
        }
    }
}

/// Explains why the split selected the version given by `is_candidate`.
fn predict(split: &Split, ctx: &Exchange, req: &Request, is_candidate: bool) -> Prediction {
    let settings = &split.rollout.settings;
    let share = split.rollout.share();
    // The preview header's name and value are not shown, because they act as a password.
    let is_previewed = settings.preview.as_ref().is_some_and(|preview| {
        let value = req.headers().get(&*preview.header);
        value.is_some_and(|value| value == &*preview.value)
    });
    let expects_candidate = is_previewed || share == Percent::ALL;
    let detail = match settings.sticky.0.as_option() {
        _ if is_candidate && is_previewed => "the request has the preview header".to_owned(),
        _ if split.rollout.serving_step() == Step::Shadow && !is_previewed => {
            "in the step `shadow`, the candidate gets only copies of GET and HEAD requests"
                .to_owned()
        }
        _ if expects_candidate && !is_candidate => {
            "this node has suspended the rollout: see its log".to_owned()
        }
        _ if share == Percent::ALL => "the candidate gets all requests".to_owned(),
        _ if share.0 == 0 => "the candidate has a share of 0%".to_owned(),
        // A random result would differ from one explanation to the next.
        None => {
            let detail = format!("assigned at random: {share} of these requests get the candidate");
            return Prediction::random(detail);
        }
        Some(key) => {
            let has_key = key.hash_of(ctx, req.headers(), req.uri()).is_some();
            let key = if has_key { key } else { &HashKey::ClientIp };
            if !has_key && ctx.client_ip().is_none() {
                let detail = "assigned at random, because the client's IP address is unknown";
                return Prediction::random(detail.to_owned());
            }
            let side = if is_candidate { "within" } else { "outside" };
            format!("the hash of `{key}` is {side} the share of {share}")
        }
    };
    Prediction {
        is_candidate,
        certain: true,
        detail,
    }
}
