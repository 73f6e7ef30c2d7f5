//! The layers that run or skip a conditional entry.
//!
//! A call is decided at the entry's position, and again only for moved access control. Request handlers may run later, so they read
//! the stored decision. Outer layers are entered earlier, so they are entered provisionally, and a
//! skip withholds the response from them.

use super::{CacheEffect, EntryCondition, Subject, Verdict};
use crate::on_request::on_request;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::live_trace;
use dgate_core::pipeline::Answer;
use dgate_core::plugin::AuthenticationObserver;
use dgate_core::{BoxError, BoxFuture, Exchange, Pipeline, PipelineLayer, Request, Response};
use dgate_core::{Error, ErrorKind};
use parking_lot::Mutex;
use std::future::ready;
use std::hash::{DefaultHasher, Hasher};
use std::sync::{Arc, Weak};
use tower_layer::{Layer, layer_fn};

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

/// The decisions of a call, which its descendants inherit.
#[derive(Clone, Default)]
struct Decisions(Vec<Decision>);

#[derive(Clone)]
struct Decision {
    condition: Arc<EntryCondition>,
    /// `None` until the call reaches the entry.
    runs: Option<bool>,
    /// Set if the call has entered the entry's outer layers.
    outer: Option<Weak<Mutex<OuterCall>>>,
}

/// One pass through the outer layers of an entry.
#[derive(Default)]
struct OuterCall {
    runs: Option<bool>,
    /// The client's request, for a decision about groups if the entry is never reached.
    head: Option<http::Request<()>>,
    /// The result that bypasses the layers.
    withheld: Option<Result<Response, BoxError>>,
}

/// For each overtaken entry, the request as it has passed the entry's listed position.
#[derive(Clone, Default)]
struct ListedRequests(Vec<(Arc<EntryCondition>, Arc<http::Request<()>>)>);

impl Decisions {
    fn get(&self, condition: &Arc<EntryCondition>) -> Option<&Decision> {
        let mut all = self.0.iter();
        all.find(|known| Arc::ptr_eq(&known.condition, condition))
    }

    fn set(&mut self, decision: Decision) {
        self.0
            .retain(|known| !Arc::ptr_eq(&known.condition, &decision.condition));
        self.0.push(decision);
    }

    /// Identifies the skipped entries that could have changed a cached response.
    fn cache_variant(&self) -> u64 {
        let relevant = self.0.iter().filter(|decision| {
            decision.runs == Some(false)
                && decision.condition.cache_effect == CacheEffect::ChangesResponses
        });
        relevant.fold(0, |variant, decision| {
            let mut hasher = DefaultHasher::new();
            hasher.write_u64(variant);
            hasher.write_usize(Arc::as_ptr(&decision.condition).addr());
            hasher.finish()
        })
    }
}

fn stored(ctx: &Exchange, condition: &Arc<EntryCondition>) -> Option<Decision> {
    ctx.locals().get::<Decisions>()?.get(condition).cloned()
}

fn store(ctx: &Exchange, decision: Decision) {
    let affects_cache = decision.condition.cache_effect == CacheEffect::ChangesResponses;
    let mut locals = ctx.locals();
    let decisions = locals.get_or_insert_default::<Decisions>();
    decisions.set(decision);
    if affects_cache {
        let variant = decisions.cache_variant();
        drop(locals);
        ctx.set_cache_variant(variant);
    }
}

/// Decides whether an entry runs.
#[derive(Clone, Default)]
pub(crate) struct Gate {
    pub(crate) condition: Option<Arc<EntryCondition>>,
    /// For an exclusive plugin, the conditions of the instances that take precedence. The entry
    /// runs only if all of those are skipped.
    pub(crate) overridden_by: Vec<Arc<EntryCondition>>,
}

impl Gate {
    pub(crate) fn is_always_open(&self) -> bool {
        self.condition.is_none() && self.overridden_by.is_empty()
    }

    /// Returns `false` if the call has skipped the entry.
    fn may_run(&self, ctx: &Exchange) -> bool {
        let is_skipped = |own| stored(ctx, own).is_some_and(|own| own.runs == Some(false));
        !self.is_overridden(ctx) && !self.condition.as_ref().is_some_and(is_skipped)
    }

    fn is_overridden(&self, ctx: &Exchange) -> bool {
        let mut others = self.overridden_by.iter();
        others.any(|other| stored(ctx, other).is_some_and(|other| other.runs == Some(true)))
    }

    /// Builds the stack at the entry's position, which makes the decision.
    pub(crate) fn decide(&self, running: Pipeline, skipping: Pipeline) -> Pipeline {
        let outer = self.condition.iter().flat_map(|own| &own.outer);
        let with_outer = outer
            .rev()
            .fold(running.clone(), |inner, layer| layer.layer(inner));
        let gate = self.clone();
        from_fn(move |ctx, req| {
            if gate.is_overridden(&ctx) {
                return skipping.answer_in(ctx, req);
            }
            let Some(condition) = &gate.condition else {
                return running.answer_in(ctx, req);
            };
            let Some(verdict) = condition.verdict_for_call(&ctx, &req) else {
                return Box::pin(ready(Err(condition.evasion_error().into())));
            };
            if let Verdict::Skipped(reason) = verdict {
                live_trace::trace_skipped(&ctx, &condition.name, &reason);
            }
            let outer = stored(&ctx, condition).and_then(|decision| decision.outer);
            // A cache must see the client's credentials before other plugins remove them.
            let is_too_late = outer.is_none() && condition.cache_effect == CacheEffect::IsCache;
            let runs = !verdict.is_skipped() && !is_too_late;
            if let Some(call) = outer.as_ref().and_then(Weak::upgrade) {
                call.lock().runs = Some(runs);
            }
            let stack = match (runs, &outer) {
                (false, _) => &skipping,
                (true, Some(_)) => &running,
                // The request matches only because an earlier entry has changed it.
                (true, None) => &with_outer,
            };
            let decision = Decision {
                condition: condition.clone(),
                runs: Some(runs),
                outer,
            };
            store(&ctx, decision);
            stack.answer_in(ctx, req)
        })
    }

    /// Decides again for the calls that have skipped the entry. All others go on to `inner`.
    pub(crate) fn retry(&self, running: Pipeline, inner: Pipeline) -> Pipeline {
        let deciding = self.decide(running, inner.clone());
        let gate = self.clone();
        let applies_now = move |ctx: &Exchange, req: &Request| {
            let is_skipped = |own: &Arc<EntryCondition>| {
                let verdict = own.verdict_for_call(ctx, req);
                verdict.is_some_and(Verdict::is_skipped)
            };
            !gate.may_run(ctx) && !gate.condition.as_ref().is_some_and(is_skipped)
        };
        depending_on(applies_now, deciding, inner)
    }

    /// Makes a layer that runs after the entry's position follow the decision.
    pub(crate) fn follow(
        &self,
        layer: impl Layer<Pipeline, Service = Pipeline> + Send + Sync + 'static,
    ) -> PipelineLayer {
        if self.is_always_open() {
            return PipelineLayer::new(layer);
        }
        let gate = self.clone();
        PipelineLayer::new(layer_fn(move |inner: Pipeline| {
            depending_on_any([&gate], |runs| {
                if runs {
                    layer.layer(inner.clone())
                } else {
                    inner.clone()
                }
            })
        }))
    }
}

/// Builds `stack(true)` for the calls that run one of the entries, and `stack(false)` for the
/// others.
pub(crate) fn depending_on_any<'a>(
    gates: impl IntoIterator<Item = &'a Gate>,
    stack: impl Fn(bool) -> Pipeline,
) -> Pipeline {
    let gates: Vec<Gate> = gates.into_iter().cloned().collect();
    if gates.is_empty() {
        return stack(false);
    }
    if gates.iter().any(Gate::is_always_open) {
        return stack(true);
    }
    depending_on(
        move |ctx, _| gates.iter().any(|gate| gate.may_run(ctx)),
        stack(true),
        stack(false),
    )
}

/// Sends the calls that satisfy `predicate` to `matching`, and all others to `other`.
fn depending_on(
    predicate: impl Fn(&Exchange, &Request) -> bool + Send + Sync + 'static,
    matching: Pipeline,
    other: Pipeline,
) -> Pipeline {
    from_fn(move |ctx, req| {
        if predicate(&ctx, &req) {
            matching.answer_in(ctx, req)
        } else {
            other.answer_in(ctx, req)
        }
    })
}

impl EntryCondition {
    /// Returns a layer for the listed position of an entry that runs later. The entries that
    /// overtake it may belong to a team, which must not be able to exempt a request by modifying it.
    pub(crate) fn at_listed_position(self: &Arc<Self>) -> PipelineLayer {
        let condition = self.clone();
        on_request(move |ctx, req| {
            let listed = (condition.clone(), Arc::new(copy_head(req)));
            let mut locals = ctx.locals();
            let all = locals.get_or_insert_default::<ListedRequests>();
            all.0.push(listed);
        })
    }

    fn listed_request(self: &Arc<Self>, ctx: &Exchange) -> Option<Arc<http::Request<()>>> {
        let all = ctx.call_var::<ListedRequests>()?;
        let (_, head) = all.0.iter().rfind(|(own, _)| Arc::ptr_eq(own, self))?;
        Some(head.clone())
    }

    /// An overtaken entry is skipped only if it is also skipped at its listed position. Returns `None` if
    /// the path [evades](Self::is_evaded_by) the condition.
    fn verdict_for_call<'a>(
        self: &'a Arc<Self>,
        ctx: &Exchange,
        req: &Request,
    ) -> Option<Verdict<'a>> {
        let verdict = self.verdict_unless_evaded(&Subject::new(ctx, req))?;
        if verdict.is_skipped()
            && let Some(head) = self.listed_request(ctx)
        {
            return self.verdict_unless_evaded(&Subject::new(ctx, &*head));
        }
        Some(verdict)
    }

    fn verdict_unless_evaded(&self, subject: &Subject<'_>) -> Option<Verdict<'_>> {
        let verdict = self.verdict(subject);
        let is_evaded = matches!(verdict, Verdict::Uncertain) && self.is_evaded_by(subject.path);
        (!is_evaded).then_some(verdict)
    }

    /// The error for a path that [evades](Self::is_evaded_by) the condition.
    pub(crate) fn evasion_error(&self) -> Error {
        let reason = format!(
            "servers disagree whether it matches the condition of plugin `{}`",
            self.name
        );
        Error::new(ErrorKind::BadRequest)
            .with_detail("the path can be read in two ways: check its letter case, and send it without `..`, `;` and encoded slashes")
            .with_cause(reason)
    }

    /// Returns one layer that contains the entry's [outer layers](Self::outer).
    pub(crate) fn outer_layer(self: &Arc<Self>) -> PipelineLayer {
        let condition = self.clone();
        PipelineLayer::new(layer_fn(move |inner| condition.around_route(inner)))
    }

    fn around_route(self: &Arc<Self>, inner: Pipeline) -> Pipeline {
        let layers = self.outer.iter().rev();
        let running = layers.fold(self.withholding(inner.clone()), |inner, layer| {
            layer.layer(inner)
        });
        let condition = self.clone();
        from_fn(move |ctx, req| {
            let subject = Subject::new(&ctx, &req).before_authentication();
            let mut decision = Decision {
                condition: condition.clone(),
                runs: None,
                outer: None,
            };
            if condition.verdict(&subject).is_skipped() {
                store(&ctx, decision);
                return inner.answer_in(ctx, req);
            }
            let call = Arc::new(Mutex::new(OuterCall {
                head: condition.reads_groups().then(|| copy_head(&req)),
                ..OuterCall::default()
            }));
            decision.outer = Some(Arc::downgrade(&call));
            store(&ctx, decision);
            let response = running.answer_in(ctx, req);
            Box::pin(async move {
                let result = response.await;
                let withheld = call.lock().withheld.take();
                withheld.unwrap_or(result)
            })
        })
    }

    /// Gives the outer layers an empty response if the entry turns out to be skipped.
    fn withholding(self: &Arc<Self>, inner: Pipeline) -> Pipeline {
        let condition = self.clone();
        from_fn(move |ctx, req| {
            let call = stored(&ctx, &condition).and_then(|decision| decision.outer?.upgrade());
            let Some(call) = call else {
                return inner.answer_in(ctx, req);
            };
            let response = inner.answer_in(ctx.clone(), req);
            let condition = condition.clone();
            Box::pin(async move {
                let result = response.await;
                let mut call = call.lock();
                let is_skipped = match (call.runs, &call.head) {
                    (Some(runs), _) => !runs,
                    (None, Some(head)) => condition.verdict(&Subject::new(&ctx, head)).is_skipped(),
                    (None, None) => false,
                };
                if !is_skipped {
                    return result;
                }
                call.withheld = Some(result);
                let mut empty = Response::new(dgate_core::Body::empty());
                *empty.status_mut() = http::StatusCode::NO_CONTENT;
                Ok(empty)
            })
        })
    }

    /// Limits an entry's observer of failed authentication to the requests that match without a
    /// consumer.
    pub(crate) fn observer(
        self: &Arc<Self>,
        observer: AuthenticationObserver,
    ) -> AuthenticationObserver {
        let gate = Gate {
            condition: Some(self.clone()),
            overridden_by: Vec::new(),
        };
        let condition = self.clone();
        let before = gate.follow(observer.before);
        let deciding = layer_fn(move |inner: Pipeline| {
            let stack = before.layer(inner);
            let condition = condition.clone();
            from_fn(move |ctx, req| {
                let verdict = condition.verdict_for_call(&ctx, &req);
                let decision = Decision {
                    runs: Some(!verdict.is_some_and(Verdict::is_skipped)),
                    outer: stored(&ctx, &condition).and_then(|decision| decision.outer),
                    condition: condition.clone(),
                };
                store(&ctx, decision);
                stack.answer_in(ctx, req)
            })
        });
        AuthenticationObserver::new(PipelineLayer::new(deciding), gate.follow(observer.after))
    }
}

fn copy_head(req: &Request) -> http::Request<()> {
    let mut head = http::Request::new(());
    head.method_mut().clone_from(req.method());
    head.uri_mut().clone_from(req.uri());
    head.headers_mut().clone_from(req.headers());
    head
}

fn from_fn(
    answer: impl Fn(Exchange, Request) -> ResponseFuture + Send + Sync + 'static,
) -> Pipeline {
    struct FromFn<F>(F);
    impl<F: Fn(Exchange, Request) -> ResponseFuture + Send + Sync + 'static> Answer for FromFn<F> {
        fn answer(&self, mut req: Request) -> ResponseFuture {
            self.answer_in(Exchange::ensure(&mut req), req)
        }

        fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
            (self.0)(ctx, req)
        }
    }
    Pipeline::of(FromFn(answer))
}
