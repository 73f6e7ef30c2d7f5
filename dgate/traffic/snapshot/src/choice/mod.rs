//! The one path on which a request reaches another service than its route's: for
//! `ctx.next(request, {service})`, for plugins such as `traffic-split` and `mirror`, and for a
//! circuit breaker's fallback. The *route's own service* is the one in the route's configuration,
//! and the *chosen service* is the one that is selected instead.
//!
//! ```text
//! route's plugins, modules ──┬─ the route's own service
//!                            └─ undo its transforms ─▶ chosen service's plugins ─▶ chosen service
//! ```
//!
//! The chosen service's plugins run after all handlers, so no module sees an API key that they add.
//! They can choose a further service in the same way.
//!
//! Other hooks than handlers make a *side call*. It can start before the plugins of the route's own
//! service have run, so it passes all plugins of any service, except the entry that makes the call.

mod undo;

pub(crate) use undo::record_changes_of_service;

use super::order::{ChainMember, PluginOrder};
use super::stack::OuterLayers;
use super::upstream;
use crate::entry_condition::Gate;
use crate::on_request::on_request;
use dgate_core::exchange::ServiceChoice;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::{CallRecord, EntryId, ServiceHistory, Shadow, SideCallOrigin};
use dgate_core::internal::hook::enter_chosen_service;
use dgate_core::internal::pipeline::{
    FoundService, Neighbors, ServiceFinder, record_entered_service, with_stack_guard,
};
use dgate_core::pipeline::Answer;
use dgate_core::plugin::{Behavior, PluginInstance};
use dgate_core::{
    BoxError, BoxFuture, Error, ErrorKind, Exchange, Pipeline, PipelineLayer, Request, Response,
    Upstream,
};
use dgate_model::resource::{Kind, Route, Service, Spec, Stored};
use http_body::Body as _;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use tower_layer::Layer;
use undo::ReplacedValues;

/// Maximum nesting depth of service selections. A chosen service's plugins can select another
/// service.
const MAX_DEPTH: usize = 4;

/// Services of one namespace by name.
pub(crate) type ChoosableServices = BTreeMap<Arc<str>, Arc<ChoosableService>>;

/// A service and its plugins, without any route's settings.
pub(crate) struct ChoosableService {
    pub(crate) stored: Arc<Stored>,
    /// The fields that are the same for all routes and calls.
    pub(crate) choice: ServiceChoice,
    pub(crate) upstream: Upstream,
    pub(crate) order: PluginOrder,
    pub(crate) outer: OuterLayers,
    /// Whether the plugins compare a credential with the client's original headers.
    pub(crate) compares_credentials: bool,
}

impl ChoosableService {
    pub(crate) fn spec(&self) -> Option<&Service> {
        match &self.stored.spec {
            Spec::Service(service) => Some(service),
            _ => None,
        }
    }

    /// The name of the circuit breaker's fallback service.
    fn fallback(&self) -> Option<&str> {
        let breaker = self.spec()?.circuit_breaker.as_ref()?;
        breaker.fallback.as_ref()?.service.as_deref()
    }

    /// Whether one of the service's plugins declares that it forwards requests.
    fn forwards_with(&self, plugin: &PluginInstance) -> bool {
        let mut plugins = self.order.plugins().iter().zip(self.order.declarations());
        plugins.any(|(own, declared)| {
            let mut behaviors = declared.role.behaviors.iter();
            Arc::ptr_eq(&own.hooks, &plugin.hooks)
                && behaviors.any(|(_, behavior)| *behavior == Behavior::ForwardsRequests)
        })
    }
}

/// What has selected a service.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Chooser {
    Module,
    Plugin,
    /// A circuit breaker. The fallback service's own fallback is not used.
    Breaker,
}

/// What a call has passed before it selects a service.
#[derive(Default)]
pub(crate) struct Callers<'a> {
    side_call: Option<&'a SideCallOrigin>,
    /// The entries that are waiting for the call. A service's stack leaves them out, so that its
    /// plugins can call it without recursion.
    handlers: &'a [EntryId],
    history: Option<Arc<ServiceHistory>>,
    is_mirrored: bool,
}

impl<'a> Callers<'a> {
    pub(crate) fn new(ctx: &'a Exchange, handlers: &'a [EntryId]) -> Self {
        Self {
            side_call: SideCallOrigin::of(ctx),
            handlers,
            history: ctx.call_var(),
            is_mirrored: Shadow::is_mirrored(ctx),
        }
    }

    fn includes(&self, plugin: &PluginInstance) -> bool {
        let Some(entry) = plugin.hooks.entry_id() else {
            return false;
        };
        self.handlers.contains(&entry)
            || self.side_call.is_some_and(|origin| origin.includes(entry))
    }

    fn entered(&self) -> &[ServiceChoice] {
        match &self.history {
            Some(history) => &history.entered,
            None => &[],
        }
    }

    /// Whether the call comes directly from the route's chain.
    fn is_route(&self) -> bool {
        self.side_call.is_none() && self.entered().is_empty()
    }
}

/// Returns the handlers among a route's plugins that issue a token for one service, as
/// `upstream-jwt` does. A service's own plugins are left out, because their tokens are reverted.
pub(crate) fn token_issuers(plugins: &[ChainMember<'_>]) -> Arc<[PipelineLayer]> {
    plugins
        .iter()
        .filter(|member| member.settings.issues_tokens)
        .filter(|member| member.listing.owner != Some(Kind::Service))
        .map(|member| {
            let gate = Gate {
                condition: member.condition.cloned(),
                ..Gate::default()
            };
            gate.follow(member.plugged.handler_layer(Neighbors::default()))
        })
        .collect()
}

/// The services that one route can choose, with the settings that it applies to them.
#[derive(Clone)]
pub(crate) struct RouteServices {
    pub(crate) services: Arc<ChoosableServices>,
    /// `None` for a scheduled job, or for a route that is defined in code.
    pub(crate) route: Option<Arc<Stored>>,
    /// The prefixes that `strip_path` removes.
    pub(crate) prefixes: Arc<[Box<str>]>,
    /// See [`token_issuers`].
    pub(crate) token_issuers: Arc<[PipelineLayer]>,
    /// The services' plugins that repeat a `forward-auth` of the route. A mirrored request skips
    /// them, because the original has passed that check, and a copy must not renew a session.
    pub(crate) repeated_checks: Arc<[PluginInstance]>,
}

impl RouteServices {
    /// For callers that have no route settings.
    #[cfg(feature = "js")]
    pub(crate) fn without_route(services: Arc<ChoosableServices>) -> Self {
        Self {
            services,
            route: None,
            prefixes: Arc::default(),
            token_issuers: Arc::default(),
            repeated_checks: Arc::default(),
        }
    }

    fn route(&self) -> Option<&Route> {
        match &self.route.as_ref()?.spec {
            Spec::Route(route) => Some(route),
            _ => None,
        }
    }

    /// Returns the service lookup for the route's modules.
    pub(crate) fn into_finder(self) -> ServiceFinder {
        ServiceFinder::new(move |ctx, name, skipped| {
            self.find(name, Chooser::Module, &Callers::new(ctx, skipped))
        })
    }

    /// Returns a stack that sends each request to the named service.
    pub(crate) fn forward_to(&self, name: &str, chooser: Chooser) -> Pipeline {
        Pipeline::of(Forward {
            services: self.clone(),
            name: name.into(),
            chooser,
            from_route: OnceLock::new(),
            mirrored_from_route: OnceLock::new(),
        })
    }

    /// Describes the selection of a service whose plugins have not run.
    pub(crate) fn choice(&self, name: &str) -> Option<ServiceChoice> {
        let service = self.services.get(name)?;
        let mut choice = service.choice.clone();
        choice.awaits_plugins = !service.order.plugins().is_empty();
        choice.idle_timeout = match self.route() {
            Some(route) => upstream::idle_timeout(route, service.spec()),
            None => upstream::service_idle_timeout(service.spec()),
        };
        Some(choice)
    }

    /// Returns the service's upstream and fallback with the route's settings applied.
    fn upstream(&self, service: &ChoosableService, chooser: Chooser) -> Pipeline {
        let mut upstream = match self.route() {
            Some(route) => upstream::for_route(&service.upstream, route, &self.prefixes),
            None => service.upstream.clone(),
        };
        if chooser != Chooser::Breaker
            && let Some(fallback) = service.fallback()
        {
            upstream = upstream.with_fallback_stack(self.forward_to(fallback, Chooser::Breaker));
        }
        upstream.pipeline()
    }

    fn is_repeated_check(&self, plugin: &PluginInstance) -> bool {
        let mut checks = self.repeated_checks.iter();
        checks.any(|check| Arc::ptr_eq(&check.hooks, &plugin.hooks))
    }

    /// Assembles the stack for one call to a service.
    pub(crate) fn find(
        &self,
        name: &str,
        chooser: Chooser,
        callers: &Callers<'_>,
    ) -> Option<FoundService> {
        let service = self.services.get(name)?;
        let mut choice = self.choice(name)?;
        let mut stack = self.upstream(service, chooser);
        let route_service = self.route().and_then(|route| route.service.as_deref());
        let is_route_service = route_service == Some(name);
        // The plugins of the route's own service are part of the route's chain.
        if is_route_service && callers.is_route() {
            choice.awaits_plugins = false;
            return Some(FoundService { choice, stack });
        }
        // This runs after the service's plugins, which may need the same credential.
        stack = on_request(|ctx, req| ctx.remove_credentials_of_other_calls(req.headers_mut()))
            .layer(stack);
        choice.skipped_entries = callers.handlers.to_vec();
        // A request that returns to a service, as from a canary whose circuit is open, must not be
        // split or mirrored again.
        let has_returned = is_route_service && callers.side_call.is_none()
            || callers.entered().iter().any(|other| *other.name == *name);
        let is_skipped = |plugin: &PluginInstance| {
            callers.includes(plugin)
                || has_returned && service.forwards_with(plugin)
                || callers.is_mirrored && self.is_repeated_check(plugin)
        };
        stack = service
            .outer
            .around(service.order.around_service(stack, is_skipped));
        // The route may have issued its tokens for an earlier service, so they are issued again.
        if callers.side_call.is_none() {
            for issuer in self.token_issuers.iter().rev() {
                stack = issuer.layer(stack);
            }
        }
        // The plugins add to the depth of the caller's chain, and may call further services.
        if choice.awaits_plugins {
            stack = with_stack_guard(stack);
        }
        let mut entry = ChosenServiceEntry {
            choice: choice.clone(),
            chooser,
            depth: callers.entered().len() + 1,
            route_service: route_service.and_then(|own| self.services.get(own).cloned()),
            inner: stack,
        };
        // The chosen service's plugins run next, so a cache among them may respond.
        entry.choice.awaits_plugins = false;
        let stack = Pipeline::of(entry);
        Some(FoundService { choice, stack })
    }
}

/// Sends requests to a service that the configuration names. Services can name each other, so the
/// stack is assembled when a request needs it.
struct Forward {
    services: RouteServices,
    name: Box<str>,
    chooser: Chooser,
    /// The stack for requests that come directly from the route's chain.
    from_route: OnceLock<Option<FoundService>>,
    /// Like `from_route`, for mirrored requests.
    mirrored_from_route: OnceLock<Option<FoundService>>,
}

impl Forward {
    fn service_for(&self, ctx: &Exchange) -> Option<FoundService> {
        let callers = Callers::new(ctx, &[]);
        let assemble = || self.services.find(&self.name, self.chooser, &callers);
        if !callers.is_route() {
            return assemble();
        }
        let saved = if callers.is_mirrored {
            &self.mirrored_from_route
        } else {
            &self.from_route
        };
        saved.get_or_init(assemble).clone()
    }
}

impl Answer for Forward {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let Some(service) = self.service_for(&ctx) else {
            return fail(format!("service `{}` is unknown", self.name));
        };
        CallRecord::begin(&ctx, Some(&service.choice));
        service.stack.answer_in(ctx, req)
    }
}

/// Removes the values intended for other services before the chosen service's plugins run.
struct ChosenServiceEntry {
    choice: ServiceChoice,
    chooser: Chooser,
    /// The number of nested selections, including this one.
    depth: usize,
    route_service: Option<Arc<ChoosableService>>,
    inner: Pipeline,
}

impl ChosenServiceEntry {
    /// Removes everything from the request that was meant for an earlier service: the values that
    /// its plugins set, its target and its `fetch_upstream` hooks.
    fn leave_earlier_services(&self, ctx: &Exchange, req: &mut Request) {
        let replaced = match self.chooser {
            Chooser::Module => ReplacedValues::Restore,
            Chooser::Plugin | Chooser::Breaker => ReplacedValues::Withhold,
        };
        match self.side_caller(ctx) {
            Some(caller) => undo::undo_all(&caller, req),
            None => undo::undo_for(&self.choice.name, ctx, req, replaced),
        }
        enter_chosen_service(ctx, self.depth > 1, |name| {
            self.is_route_service_plugin(name)
        });
    }

    /// The exchange of the hook that starts a side call with this selection.
    fn side_caller(&self, ctx: &Exchange) -> Option<Exchange> {
        SideCallOrigin::of(ctx)
            .filter(|_| self.depth == 1)?
            .caller()
    }

    /// Returns another service whose plugin may have written to the request's body.
    fn body_changed_by(&self, ctx: &Exchange, req: &Request) -> Option<Arc<str>> {
        if req.body().is_end_stream() {
            return None;
        }
        let Some(caller) = self.side_caller(ctx) else {
            return undo::body_changed_by(ctx, |service| *service != *self.choice.name);
        };
        // A chosen service's plugins decide themselves what they send in a side call.
        let own = &self.route_service.as_ref()?.choice.name;
        undo::body_changed_by(&caller, |service| {
            *service == **own && *own != self.choice.name
        })
    }

    fn is_route_service_plugin(&self, name: &str) -> bool {
        let Some(service) = &self.route_service else {
            return false;
        };
        let plugins = service.order.plugins();
        plugins.iter().any(|plugin| plugin.hooks.name() == name)
    }
}

impl Answer for ChosenServiceEntry {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        if let Some(original) = self.body_changed_by(&ctx, &req) {
            return fail(format!(
                "a plugin of service `{original}` changes the body, so the request cannot be sent to another service: list that plugin on the route, or remove `service` from the route and choose it with `ctx.next`"
            ));
        }
        let side_call_depth = SideCallOrigin::of(&ctx).map_or(0, SideCallOrigin::depth);
        if self.depth.max(side_call_depth) > MAX_DEPTH {
            return fail(format!(
                "calls of `ctx.next` with a service are nested deeper than {MAX_DEPTH} levels: check for a loop"
            ));
        }
        self.leave_earlier_services(&ctx, &mut req);
        record_entered_service(&ctx, self.choice.clone());
        req.extensions_mut().insert(self.choice.clone());
        self.inner.answer_in(ctx, req)
    }
}

#[cold]
fn fail(cause: String) -> BoxFuture<Result<Response, BoxError>> {
    let error = Error::new(ErrorKind::Internal).with_cause(cause);
    Box::pin(std::future::ready(Err(error.into())))
}
