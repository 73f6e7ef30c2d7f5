//! Computes and caches the health of endpoints, circuit breakers and certificates. These are the
//! parts of the status response that get more expensive as the configuration grows.

use super::{Components, resources, shortened, truncate_detail};
use crate::auth::Caller;
use crate::status::ResourceHealth;
use dgate_api::messages::{EndpointDown, OpenCircuit, ResourceCounts};
use dgate_core::Target;
use dgate_core::internal::metrics::{unreachable_endpoints, unresolved_hosts};
use dgate_core::metrics::{Names, Seen, watched};
use dgate_model::resource::{Key, Kind, Spec, State};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Above this number of resources, the result is cached for [`MAX_AGE`], so that the cost does not
/// grow with the number of open dashboards.
const CACHE_THRESHOLD: usize = 500;
const MAX_AGE: Duration = Duration::from_secs(5);

/// Returns the health of the resources that the caller can read, from the cache if possible.
pub(crate) fn current(node: &Components, state: &State, caller: &Caller) -> Arc<ResourceHealth> {
    if !caller.can_read_all_namespaces() {
        return compute(node, state, caller);
    }
    let mut cached = node.status.resource_health.lock();
    let is_current = |cached: &&Arc<ResourceHealth>| {
        cached.revision == state.revision() && cached.at.elapsed() < MAX_AGE
    };
    if let Some(cached) = cached.as_ref().filter(is_current) {
        return cached.clone();
    }
    let resource_health = compute(node, state, caller);
    let is_large = state.all().nth(CACHE_THRESHOLD).is_some();
    *cached = is_large.then(|| resource_health.clone());
    resource_health
}

#[cfg_attr(not(feature = "tls"), allow(unused_variables))]
fn compute(node: &Components, state: &State, caller: &Caller) -> Arc<ResourceHealth> {
    let count = |kind| {
        state
            .of_kind(kind)
            .filter(|(key, _)| caller.can_read(key))
            .count()
    };
    let states = watched();
    let mut endpoints = endpoints_down(&states);
    let mut circuits = open_circuits(&states);
    endpoints.retain(|entry| caller.can_read_namespace(&entry.namespace));
    circuits.retain(|entry| caller.can_read_namespace(&entry.namespace));
    #[cfg(feature = "tls")]
    let certificates = super::certificates::alerts(node, caller);
    #[cfg(not(feature = "tls"))]
    let certificates = Vec::new();
    let mut streams_without_listener = node.gateway.control().stream_port_warnings();
    streams_without_listener.retain(|warning| caller.can_read(&warning.key));
    let found = [
        // These warnings need no filtering: they occur only without authentication, when every
        // caller can read all routes.
        resources::check_admin_routes(&node.gateway.control().admin_route_warnings()),
        resources::check_redirects(&unserved_redirects(node, state, caller)),
        resources::check_stream_ports(&streams_without_listener),
        resources::check_endpoints(&endpoints),
        resources::check_circuits(&circuits),
        resources::check_certificates(&certificates),
    ];
    Arc::new(ResourceHealth {
        at: Instant::now(),
        revision: state.revision(),
        resources: ResourceCounts {
            namespaces: count(Kind::Namespace),
            routes: count(Kind::Route),
            services: count(Kind::Service),
            modules: count(Kind::Module),
        },
        endpoints_down: shortened(endpoints),
        open_circuits: shortened(circuits),
        certificates: shortened(certificates),
        problems: found.into_iter().flatten().collect(),
    })
}

/// Returns the domains that redirect to HTTPS although there is no HTTPS listener.
fn unserved_redirects(node: &Components, state: &State, caller: &Caller) -> Vec<Key> {
    if !node.gateway.control().snapshot().load().lacks_https() {
        return Vec::new();
    }
    let redirects = |spec: &Spec| matches!(spec, Spec::Domain(domain) if domain.redirect_https);
    let domains = state.of_kind(Kind::Domain);
    let unserved = domains.filter(|(key, stored)| caller.can_read(key) && redirects(&stored.spec));
    unserved.map(|(key, _)| key.clone()).collect()
}

/// Lists the endpoints that are down, alphabetically. A health check result takes precedence over
/// `unreachable`.
pub(crate) fn endpoints_down(states: &[(Names, Seen)]) -> Vec<EndpointDown> {
    let mut down = BTreeMap::new();
    for failure in unreachable_endpoints() {
        down.insert(failure.names, ("unreachable", Some(failure.reason)));
    }
    for (names, observed) in states {
        if let Some(state) = observed.health.filter(|state| *state != "healthy") {
            let last_failure = down.remove(names).and_then(|(_, reason)| reason);
            down.insert(
                names.clone(),
                (state, observed.reason.clone().or(last_failure)),
            );
        }
    }
    let mut unresolved: BTreeMap<_, _> = unresolved_hosts()
        .into_iter()
        .map(|failure| (failure.names, failure.reason))
        .collect();
    // Requests to an unresolved host usually fail too, so its endpoints are merged into its item.
    down.retain(|names, (state, _)| {
        let Some(reason) = host_metric_key(names).and_then(|host| unresolved.get_mut(&host)) else {
            return true;
        };
        reason.push_str(&format!("; {} is {state}", names[2]));
        false
    });
    for (names, reason) in unresolved {
        down.insert(names, ("unresolved", Some(reason)));
    }
    let items = down.into_iter().map(|(names, (state, reason))| {
        let [namespace, service, url] = names.each_ref().map(ToString::to_string);
        EndpointDown {
            namespace,
            service,
            url,
            state: state.to_owned(),
            reason: reason.map(truncate_detail),
        }
    });
    items.collect()
}

/// Replaces the endpoint label in a metric key with its hostname. The label is the URL, followed by
/// any resolved IP address.
fn host_metric_key([namespace, service, label]: &Names) -> Option<Names> {
    let target = Target::service_endpoint(label.split(' ').next()?).ok()?;
    Some([namespace.clone(), service.clone(), target.host().into()])
}

/// Lists the open circuits, followed by the half-open circuits.
pub(crate) fn open_circuits(states: &[(Names, Seen)]) -> Vec<OpenCircuit> {
    let open = states.iter().filter_map(|(names, observed)| {
        let state = observed.breaker.filter(|state| *state != "closed")?;
        let [namespace, service, url] = names.each_ref().map(ToString::to_string);
        Some(OpenCircuit {
            namespace,
            service,
            url: Some(url).filter(|url| !url.is_empty()),
            state: state.to_owned(),
        })
    });
    let mut open: Vec<_> = open.collect();
    open.sort_by_key(|circuit| circuit.state != "open");
    open
}
