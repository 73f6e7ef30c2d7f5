//! Converts service and route fields into upstream settings.
//!
//! The builder is assembled in stages. Request explanations need only `forwarding_builder`, the
//! Admin API's sandbox uses `client_builder` to connect, and `compile/services.rs` adds stateful
//! features such as health checks.

use dgate_core::Upstream;
use dgate_core::internal::upstream::{HttpsProxy, InvalidProxy};
use dgate_core::upstream::UpstreamBuilder;
use dgate_model::resource::{Key, Kind, MissingResource, Route, Service, Spec, State, is_default};
use std::sync::Arc;
use std::time::Duration;

/// The default of `timeouts.idle`.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the route's `timeouts.idle`, falling back to the service's. `None` means no limit.
pub(crate) fn idle_timeout(route: &Route, service: Option<&Service>) -> Option<Duration> {
    match route.timeouts.idle {
        Some(limit) => limit.get().map(Into::into),
        None => service_idle_timeout(service),
    }
}

/// Returns the service's `timeouts.idle` or the default. `None` means no limit.
pub(crate) fn service_idle_timeout(service: Option<&Service>) -> Option<Duration> {
    match service.and_then(|service| service.timeouts.idle) {
        Some(limit) => limit.get().map(Into::into),
        None => Some(IDLE_TIMEOUT),
    }
}

/// Returns a builder with the request and response rewriting rules, but no endpoints.
pub(crate) fn forwarding_builder(service: &Service) -> UpstreamBuilder {
    let mut builder = Upstream::builder()
        // Explanations and sandbox runs also use this builder, and must not appear in statistics.
        .unmonitored()
        .preserve_host(service.preserve_host)
        .rewrite_location(service.rewrite_location.unwrap_or_default())
        .disable_query_params(service.disable_query_params)
        .hide_client(service.hide_client)
        .hide_dgate_headers(service.hide_dgate_headers);
    for (from, to) in &service.cookie_path {
        builder = builder.cookie_path(from, to);
    }
    for (from, to) in &service.cookie_domain {
        builder = builder.cookie_domain(from, to);
    }
    builder
}

/// Extends `forwarding_builder` with the endpoints, protocol and timeouts. The caller adds TLS and
/// the outbound proxy, which need secrets.
pub fn client_builder(service: &Service) -> UpstreamBuilder {
    let mut builder = forwarding_builder(service)
        .timeouts(&service.timeouts)
        .protocol(service.protocol)
        .proxy_protocol(service.proxy_protocol)
        .header_case(service.header_case);
    if let Some(size) = service.request_buffer {
        builder = builder.request_buffer(size.bytes());
    }
    for endpoint in &service.urls {
        builder = if endpoint.is_backup() {
            builder.backup(endpoint.url(), endpoint.weight())
        } else {
            builder.weighted(endpoint.url(), endpoint.weight())
        };
    }
    builder
}

/// Returns the service's outbound proxy with the password from its secret, or `None` if connections
/// are direct.
///
/// # Errors
/// A field of `outbound_proxy` is invalid, or the secret does not exist.
pub fn outbound_proxy(
    service: &Service,
    state: &State,
) -> Result<Option<Arc<HttpsProxy>>, InvalidProxy> {
    let Some(settings) = &service.outbound_proxy else {
        return Ok(None);
    };
    let proxy = settings.build(|name| {
        let stored = state.get(&Key::new(Kind::Secret, &*service.namespace, name));
        match stored.map(|stored| &stored.spec) {
            Some(Spec::Secret(secret)) => Ok(secret.data.clone().unwrap_or_default()),
            _ => Err(MissingResource::new(Kind::Secret, &service.namespace, name).to_string()),
        }
    })?;
    Ok(proxy.map(Arc::new))
}

/// Applies a route's settings to a service's upstream. `prefixes` contains the prefixes that
/// `strip_path` removes.
pub fn for_route(service: &Upstream, route: &Route, prefixes: &Arc<[Box<str>]>) -> Upstream {
    // Routes without overrides share the service's stack.
    let mut upstream = service.clone();
    if route.preserve_host.is_some() || !is_default(&route.timeouts) {
        upstream = upstream.for_route(0, route.preserve_host, &route.timeouts);
    }
    if !prefixes.is_empty() {
        upstream = upstream.strip_prefix(prefixes.clone());
    }
    upstream
}
