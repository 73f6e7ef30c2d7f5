//! Lets a route's JavaScript modules select the upstream service at request time, with
//! `ctx.next(request, {service})`. The *route's own service* is the one in the route's
//! configuration, and the *chosen service* is the one that a module selects instead.
//!
//! ```text
//! route's plugins, modules ──┬─ the route's own service
//!                            └─ undo its transforms ─▶ chosen service's plugins ─▶ chosen service
//! ```
//!
//! The chosen service's plugins run after all handlers, so no module sees an API key that they add.
//! All routes in a namespace share one [`ChoosableServices`], and a stack is assembled for each
//! call.
//!
//! Other hooks than handlers make a *side call*. It can start before the plugins of the route's own
//! service have run, so it passes all plugins of any service, except the entry that makes the call.

mod undo;

pub(crate) use undo::{record_changes, record_handler_changes};

use super::order::PluginOrder;
use super::stack::OuterLayers;
use super::upstream;
use crate::on_request::on_request;
use dgate_core::exchange::ServiceChoice;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::{EntryId, SideCallOrigin};
use dgate_core::internal::hook::enter_chosen_service;
use dgate_core::internal::pipeline::{FoundService, ServiceFinder, with_stack_guard};
use dgate_core::pipeline::Answer;
use dgate_core::plugin::PluginInstance;
use dgate_core::{
    BoxError, BoxFuture, Error, ErrorKind, Exchange, Pipeline, Request, Response, Upstream,
};
use dgate_model::resource::{Route, Service, Spec, Stored};
use http_body::Body as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use tower_layer::Layer;

/// Maximum nesting depth of service selections. A chosen service's module plugins can select
/// another service.
const MAX_DEPTH: u8 = 4;

/// A request extension with the current nesting depth.
#[derive(Clone, Default)]
struct Depth(u8);

impl Depth {
    /// Counts one more selection, and returns the new depth.
    #[inline]
    fn increment(req: &mut Request) -> u8 {
        let Self(depth) = req.extensions_mut().get_or_insert_default::<Self>();
        *depth += 1;
        *depth
    }
}

/// The services of a namespace by name.
pub(crate) type ChoosableServices = BTreeMap<Arc<str>, Arc<ChoosableService>>;

/// A service and its plugins, without any route's settings.
pub(crate) struct ChoosableService {
    pub(crate) stored: Arc<Stored>,
    /// See [`ServiceChoice::version`].
    pub(crate) version: u64,
    pub(crate) upstream: Upstream,
    pub(crate) fallback: Option<Upstream>,
    pub(crate) order: PluginOrder,
    pub(crate) outer: OuterLayers,
    /// Whether one of the service's plugins changes request bodies, which cannot be undone.
    pub(crate) changes_body: bool,
}

impl ChoosableService {
    pub(crate) fn spec(&self) -> Option<&Service> {
        match &self.stored.spec {
            Spec::Service(service) => Some(service),
            _ => None,
        }
    }

    /// Returns the service's upstream and fallback with the route's settings applied.
    fn upstream_for(&self, route: Option<&Route>, prefixes: &Arc<[Box<str>]>) -> Pipeline {
        let with_route_settings = |shared: &Upstream| match route {
            Some(route) => upstream::for_route(shared, route, prefixes),
            None => shared.clone(),
        };
        let mut primary = with_route_settings(&self.upstream);
        if let Some(fallback) = &self.fallback {
            primary = primary.with_fallback(with_route_settings(fallback));
        }
        primary.pipeline()
    }
}

/// The entries that are waiting for a call. A service's stack leaves them out, so that its plugins
/// can call it without recursion.
#[derive(Clone, Copy, Default)]
pub(crate) struct Callers<'a> {
    side_call: Option<&'a SideCallOrigin>,
    handlers: &'a [EntryId],
}

impl<'a> Callers<'a> {
    pub(crate) fn new(ctx: &'a Exchange, handlers: &'a [EntryId]) -> Self {
        Self {
            side_call: SideCallOrigin::of(ctx),
            handlers,
        }
    }

    fn includes(self, plugin: &PluginInstance) -> bool {
        let Some(entry) = plugin.hooks.entry_id() else {
            return false;
        };
        self.handlers.contains(&entry)
            || self.side_call.is_some_and(|origin| origin.includes(entry))
    }
}

/// Returns the service lookup for a route's modules. `prefixes` contains the prefixes that
/// `strip_path` removes.
pub(crate) fn finder(
    services: Arc<ChoosableServices>,
    route: Arc<Stored>,
    prefixes: Arc<[Box<str>]>,
) -> ServiceFinder {
    ServiceFinder::new(move |ctx, name, skipped| {
        let Spec::Route(route) = &route.spec else {
            return None;
        };
        find(
            &services,
            name,
            Some(route),
            &prefixes,
            Callers::new(ctx, skipped),
        )
    })
}

/// Assembles the stack for one call to a service. `route` is `None` for a scheduled job.
pub(crate) fn find(
    services: &ChoosableServices,
    name: &str,
    route: Option<&Route>,
    prefixes: &Arc<[Box<str>]>,
    callers: Callers<'_>,
) -> Option<FoundService> {
    let (name, service) = services.get_key_value(name)?;
    let mut choice = ServiceChoice::new(name.clone(), service.version);
    choice.idle_timeout = match route {
        Some(route) => upstream::idle_timeout(route, service.spec()),
        None => upstream::service_idle_timeout(service.spec()),
    };
    let mut stack = service.upstream_for(route, prefixes);
    let route_service_name = route.and_then(|route| route.service.as_deref());
    // The plugins of the route's own service are part of the route's chain.
    if route_service_name == Some(name) && callers.side_call.is_none() {
        return Some(FoundService { choice, stack });
    }
    choice.awaits_plugins = !service.order.plugins().is_empty();
    // This runs after the service's plugins, which may need the same credential.
    stack = on_request(|ctx, req| ctx.remove_credentials_of_other_calls(req.headers_mut()))
        .layer(stack);
    choice.skipped_entries = callers.handlers.to_vec();
    let is_caller = |plugin: &PluginInstance| callers.includes(plugin);
    stack = service
        .outer
        .around(service.order.around_service(stack, is_caller));
    // The plugins add to the depth of the caller's chain, and may call further services.
    if choice.awaits_plugins {
        stack = with_stack_guard(stack);
    }
    let changes_body = |original: &&str| {
        services
            .get(*original)
            .is_some_and(|original| original.changes_body)
    };
    let entry = ChosenServiceEntry {
        body_changed_by: route_service_name
            .filter(|original| **original != **name)
            .filter(changes_body)
            .map(str::to_owned),
        route_service: route_service_name
            .and_then(|original| services.get(original))
            .cloned(),
        inner: stack,
    };
    let stack = Pipeline::of(entry);
    Some(FoundService { choice, stack })
}

/// Removes the values intended for the route's own service before the chosen service's plugins run.
struct ChosenServiceEntry {
    /// The route's own service, if its plugins change bodies.
    body_changed_by: Option<String>,
    route_service: Option<Arc<ChoosableService>>,
    inner: Pipeline,
}

impl ChosenServiceEntry {
    /// Removes everything from the request that was meant for the route's own service: the values
    /// that its plugins set, its target and its `fetch_upstream` hooks.
    #[inline]
    fn leave_route_service(&self, ctx: &Exchange, req: &mut Request, is_nested: bool) {
        let caller = SideCallOrigin::of(ctx).and_then(SideCallOrigin::caller);
        undo::undo_changes(caller.as_ref().unwrap_or(ctx), req);
        enter_chosen_service(ctx, is_nested, |name| self.is_route_service_plugin(name));
    }

    #[inline]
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
        let origin = SideCallOrigin::of(&ctx);
        if let Some(original) = &self.body_changed_by
            && origin.is_none_or(|origin| may_carry_changed_body(origin, &req))
        {
            return fail(format!(
                "a plugin of service `{original}` changes the body, so the request cannot be sent to another service: remove `service` from the route, and choose it with `ctx.next`"
            ));
        }
        let depth = Depth::increment(&mut req);
        if depth > MAX_DEPTH || origin.is_some_and(|origin| origin.depth() > MAX_DEPTH.into()) {
            return fail(format!(
                "calls of `ctx.next` with a service are nested deeper than {MAX_DEPTH} levels: check for a loop"
            ));
        }
        self.leave_route_service(&ctx, &mut req, depth > 1);
        // The chosen service's plugins run next, so a cache among them may respond.
        if let Some(choice) = req.extensions_mut().get_mut::<ServiceChoice>() {
            choice.awaits_plugins = false;
        }
        self.inner.answer_in(ctx, req)
    }
}

/// Whether a side call has a body, and starts after the plugins of the route's own service.
fn may_carry_changed_body(origin: &SideCallOrigin, req: &Request) -> bool {
    let caller = origin.caller();
    !req.body().is_end_stream() && caller.is_some_and(|caller| undo::has_changes(&caller))
}

#[cold]
fn fail(cause: String) -> BoxFuture<Result<Response, BoxError>> {
    let error = Error::new(ErrorKind::Internal).with_cause(cause);
    Box::pin(std::future::ready(Err(error.into())))
}
