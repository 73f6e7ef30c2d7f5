//! Builds a route's [`RouteInfo`], the metadata that hooks, logs and metrics use. `routes.rs`
//! builds the route's layer stack.

use super::super::choice::{Chooser, RouteServices};
use super::super::order::PluginOrder;
use super::super::router::Pattern;
use super::super::upstream;
use super::error_counters;
use super::references::ReferencedServices;
use super::services::service_details;
use dgate_core::Upstream;
use dgate_core::exchange::RouteInfo;
use dgate_core::internal::upstream::ReferencedService;
use dgate_core::layer::PingLayer;
use dgate_core::layer::trace::policy::RouteSampling;
use dgate_core::metrics::RouteMetrics;
use dgate_model::config::PluginUse;
use dgate_model::resource::rollout::Percent;
use dgate_model::resource::{Key, Namespace, Route, Service};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The default of `timeouts.request`.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// A route with its namespace and its service.
pub(super) struct RouteSpecs<'a> {
    pub(super) namespace: &'a Namespace,
    pub(super) service: Option<&'a Service>,
    pub(super) route: &'a Route,
}

impl<'a> RouteSpecs<'a> {
    /// The lists of plugins that apply to the route, from the least to the most specific one.
    pub(super) fn plugin_lists(&self, global: &'a [PluginUse]) -> [&'a [PluginUse]; 4] {
        [
            global,
            &self.namespace.plugins,
            self.service.map_or(&[], |service| &*service.plugins),
            &self.route.plugins,
        ]
    }

    /// Creates a `RouteInfo` with the fields that come directly from the resources.
    pub(super) fn route_info(&self, key: &Key, paths: &[Pattern]) -> RouteInfo {
        let route = self.route;
        let mut info = RouteInfo::default();
        info.namespace = key.namespace.as_str().into();
        info.name = route.name.as_str().into();
        info.namespace_tags.clone_from(&self.namespace.tags);
        info.tags.clone_from(&route.tags);
        info.paths = route.effective_paths().into_owned();
        info.internals.parameters = paths
            .iter()
            .flat_map(Pattern::parameters)
            .map(str::to_owned)
            .collect();
        info.internals.parameters.shrink_to_fit();
        info.max_body = route.max_body.map(|size| size.bytes());
        info.internals.trace_sample = route.trace_sample.map(Percent::ratio);
        info.internals.access_log = route
            .access_log
            .map(|log| RouteSampling::new(log.sample().map(|share| share.0)));
        let mut request_timeout = route.timeouts.request;
        if let Some(service) = self.service {
            let details = service_details(service);
            info.service_tags = details.tags;
            info.sticky_cookie.clone_from(&service.load_balancer.sticky);
            info.service_urls = details.urls;
            info.service_backups = details.backups;
            request_timeout = request_timeout.or(service.timeouts.request);
        }
        info.body_timeout = match request_timeout {
            Some(limit) => limit.get().map(Into::into),
            None => Some(BODY_TIMEOUT),
        };
        info.idle_timeout = upstream::idle_timeout(route, self.service);
        info
    }
}

pub(super) fn route_metrics(
    info: &RouteInfo,
    service: Option<&Service>,
    order: &PluginOrder,
) -> RouteMetrics {
    let features = error_counters::RouteFeatures {
        plugins: !order.plugins().is_empty(),
        authentication: order.authenticates(),
        modules: !order.all_modules().is_empty(),
    };
    RouteMetrics::new(info.namespace.clone(), info.name.clone())
        .to_service(info.service.clone().unwrap_or_default())
        .expecting(&error_counters::likely_kinds(service, features))
}

/// Stores the services that plugins reference in `info`. `choosable` contains those that can receive
/// a client's request.
pub(super) fn add_referenced_services(
    info: &mut RouteInfo,
    services: &ReferencedServices,
    choosable: Option<&RouteServices>,
    with_route_settings: impl Fn(&Upstream) -> Upstream,
) {
    if services.is_empty() {
        return;
    }
    // `dgate-core` downcasts to this type.
    let mut all = BTreeMap::<String, ReferencedService>::new();
    for (name, service) in services {
        let upstream = Upstream::clone(&service.upstream);
        let choice = choosable.and_then(|choosable| choosable.choice(name));
        let stack = match choosable {
            Some(choosable) if choice.is_some() => choosable.forward_to(name, Chooser::Plugin),
            _ => with_route_settings(&upstream).pipeline(),
        };
        let service = ReferencedService {
            upstream,
            stack,
            choice,
        };
        all.insert(name.clone(), service);
    }
    info.internals.referenced_services = Some(Arc::new(all));
}

/// Returns the layer for the route's `timeouts.ping` setting, falling back to each reachable
/// service's setting. Returns `None` if pings are disabled.
pub(super) fn ping_layer(route: &Route, services: &[&Service]) -> Option<PingLayer> {
    if let Some(route_ping) = route.timeouts.ping {
        return Some(PingLayer::new(route_ping.get()?.into()));
    }
    let mut intervals = BTreeMap::new();
    for service in services {
        if let Some(interval) = service.timeouts.ping.and_then(|ping| ping.get()) {
            intervals.insert(service.name.as_str().into(), interval.into());
        }
    }
    (!intervals.is_empty()).then(|| PingLayer::by_service(intervals))
}
