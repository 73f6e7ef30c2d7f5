//! Collects health, certificate and traffic data for one page of search results. The dashboard's
//! lists poll this data, so its size depends on the page rather than on the entire configuration.

use super::stats::endpoint_rows;
use crate::Shared;
use crate::auth::Caller;
use crate::call::ApiResult;
use crate::conditions::resource_health::{endpoints_down, open_circuits};
use crate::traffic::Resource;
use dgate_api::messages::{ListState, ListedService, ResourceSummary};
use dgate_core::metrics::{Subject, tallies, watched};
use dgate_model::resource::{Key, Kind, Spec, State};
use dgate_snapshot::endpoint_states::{EndpointStates, summarize};
use std::collections::BTreeSet;

/// Maximum number of hosts listed per namespace.
const MAX_NAMESPACE_HOSTS: usize = 100;

/// Collects the runtime state for `items`, which must already be filtered by the caller's
/// permissions.
#[cfg_attr(not(feature = "tls"), allow(unused_variables))]
pub(super) fn collect(
    shared: &Shared,
    state: &State,
    caller: &Caller,
    items: &[ResourceSummary],
) -> ApiResult<ListState> {
    let history = shared.status.history()?;
    history.catch_up();
    if items
        .iter()
        .any(|item| item.kind == Kind::Module.singular())
    {
        history.catch_up_with_modules();
    }
    let mut list_state = ListState::default();
    let mut services = BTreeSet::new();
    for item in items {
        let Some((namespace, name)) = item.key.split_once('/') else {
            continue;
        };
        match (Kind::parse(item.kind), &item.access) {
            (Some(Kind::Service), _) => {
                services.insert((namespace, name));
                let service = Resource::Service([namespace.into(), name.into()]);
                if let Some(stats) = history.resource_stats(&service) {
                    list_state.service_traffic.insert(item.key.clone(), stats);
                }
            }
            #[cfg(feature = "js")]
            (Some(Kind::Module), _) => {
                let module = Resource::Module([namespace.into(), name.into()]);
                if let Some(stats) = history.resource_stats(&module) {
                    list_state.module_traffic.insert(item.key.clone(), stats);
                }
                let key = Key::new(Kind::Module, namespace, name);
                let groups = super::exceptions::latest(shared.gateway.control(), &key);
                if let Some(group) = groups.into_iter().find(|group| group.is_live) {
                    list_state.module_exceptions.insert(item.key.clone(), group);
                }
            }
            (Some(Kind::Route), Some(route)) => {
                let names = route.to.iter().filter_map(|to| to.strip_prefix("service "));
                services.extend(names.map(|service| (namespace, service)));
                if route.hosts.is_empty() {
                    let hosts = list_state.namespace_hosts.entry(namespace.to_owned());
                    hosts.or_insert_with(|| namespace_hosts(state, namespace));
                }
                if let Some(stats) = history.route_stats(&[namespace.into(), name.into()]) {
                    list_state.traffic.insert(item.key.clone(), stats);
                }
            }
            _ => {}
        }
    }
    if !services.is_empty() {
        add_services(&mut list_state, state, &services);
    }
    #[cfg(feature = "tls")]
    {
        let names = certificate_names(&list_state, state, items);
        if !names.is_empty() {
            list_state.certificates = crate::certificates::certificate_statuses(&shared.gateway);
            list_state.certificates.retain(|entry| {
                names.contains(&entry.name) && caller.can_read_namespace(&entry.namespace)
            });
        }
        list_state.has_default_certificate = shared.gateway.default_certificate().is_some();
    }
    Ok(list_state)
}

/// Returns the host patterns routed to a namespace, up to `MAX_NAMESPACE_HOSTS`.
fn namespace_hosts(state: &State, namespace: &str) -> Vec<String> {
    let domains = state.of_kind_in_namespace(Kind::Domain, namespace);
    let patterns = domains.filter_map(|(_, stored)| match &stored.spec {
        Spec::Domain(domain) if !domain.certificate_only => Some(&domain.patterns),
        _ => None,
    });
    patterns
        .flatten()
        .take(MAX_NAMESPACE_HOSTS)
        .cloned()
        .collect()
}

/// Adds the services with these namespaces and names, and the state of their endpoints.
fn add_services(list_state: &mut ListState, state: &State, services: &BTreeSet<(&str, &str)>) {
    let endpoint_states = EndpointStates::read();
    for &(namespace, name) in services {
        let key = Key::new(Kind::Service, namespace, name);
        // The service may exist only in a rollout.
        let Some(Spec::Service(spec)) = state.get(&key).map(|stored| &stored.spec) else {
            continue;
        };
        let checks = spec.health_check.as_ref();
        let summary = summarize(&endpoint_states.of_service(spec));
        // If every endpoint has weight 0, none is drained.
        let uses_weights = spec.urls.iter().any(|entry| entry.weight() > 0);
        let drained = spec
            .urls
            .iter()
            .filter(|entry| uses_weights && entry.weight() == 0);
        let service = ListedService {
            drained: drained.map(|entry| entry.url().to_owned()).collect(),
            urls: spec
                .urls
                .iter()
                .map(|entry| entry.url().to_owned())
                .collect(),
            has_active_checks: checks.is_some_and(|checks| checks.active.is_some()),
            state: summary.state,
            severity: summary.severity,
            summary: summary.text,
        };
        list_state.services.insert(key.path(), service);
    }
    let is_listed = |namespace: &str, service: &str| services.contains(&(namespace, service));
    let mut states = watched();
    states.retain(|([namespace, service, _], _)| is_listed(namespace, service));
    list_state.open_circuits = open_circuits(&states);
    list_state.endpoints_down = endpoints_down(&endpoint_states);
    list_state
        .endpoints_down
        .retain(|entry| is_listed(&entry.namespace, &entry.service));
    let mut counts = tallies(Subject::Endpoint);
    counts.retain(|([namespace, service, _], _)| is_listed(namespace, service));
    list_state.endpoints = endpoint_rows(counts, &states.into_iter().collect());
}

/// Returns the items' lowercase hostnames and the wildcard names that would cover them.
#[cfg(feature = "tls")]
fn certificate_names(
    list_state: &ListState,
    state: &State,
    items: &[ResourceSummary],
) -> BTreeSet<String> {
    let mut hosts: Vec<_> = list_state.namespace_hosts.values().flatten().collect();
    for item in items {
        if let Some(route) = &item.access {
            hosts.extend(&route.hosts);
        } else if item.kind == Kind::Domain.singular()
            && let Some((namespace, name)) = item.key.split_once('/')
            && let Some(stored) = state.get(&Key::new(Kind::Domain, namespace, name))
            && let Spec::Domain(domain) = &stored.spec
        {
            hosts.extend(&domain.patterns);
        }
    }
    let mut names = BTreeSet::new();
    for host in hosts {
        let host = host.to_ascii_lowercase();
        if let Some((_, parent)) = host.split_once('.') {
            names.insert(format!("*.{parent}"));
        }
        names.extend([host, "*".to_owned()]);
    }
    names
}
