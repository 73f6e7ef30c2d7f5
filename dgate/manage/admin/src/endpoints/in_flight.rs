//! `GET /api/v1/in-flight`: a service's endpoint states, and its requests in flight on every node.

use crate::auth::caller;
use crate::call::{ApiResult, Call};
use crate::draining::{NodeLoad, load_of_all_nodes};
use crate::problem::ApiError;
use dgate_api::messages::{
    DrainProgress, InFlightQuery, NodeInFlight, ServiceInFlight, UrlInFlight,
};
use dgate_core::Target;
use dgate_model::resource::{Key, Kind, Service, Spec};
use dgate_snapshot::endpoint_states::EndpointStates;

pub(super) async fn get(call: Call<InFlightQuery>) -> ApiResult<ServiceInFlight> {
    let Call { shared, query, .. } = call;
    let namespace = query.namespace.as_deref().unwrap_or("default");
    let key = Key::new(Kind::Service, namespace, query.service.as_str());
    caller().require_visible(&key)?;
    let state = shared.gateway.control().state();
    let stored = state
        .get(&key)
        .map(|stored| (&stored.spec, stored.revision));
    let Some((Spec::Service(service), revision)) = stored else {
        return Err(ApiError::not_found(format!("{key} does not exist")));
    };
    let mut endpoints = EndpointStates::read().of_service(service);
    let loads = load_of_all_nodes(&shared, service).await.into_iter();
    let mut nodes: Vec<_> = loads.map(|load| describe(load, service)).collect();
    nodes.sort_by_key(|node| node.node);
    for endpoint in &mut endpoints {
        if endpoint.weight == 0 {
            endpoint.drain = Some(drain_progress(service, revision, &nodes, &endpoint.url));
        }
    }
    Ok(ServiceInFlight {
        nodes,
        endpoints: Some(endpoints),
    })
}

/// An endpoint is drained only when every node has applied the service's `revision` and is idle.
fn drain_progress(
    service: &Service,
    revision: u64,
    nodes: &[NodeInFlight],
    url: &str,
) -> DrainProgress {
    let pending = nodes.iter().filter_map(|node| node.pending(url, revision));
    let pending = pending.collect::<Vec<_>>().join("; ");
    let (state, detail) = if service.urls.iter().all(|endpoint| endpoint.weight() == 0) {
        (
            "weight_ignored",
            "all endpoints have weight 0, so they all receive requests",
        )
    } else if !pending.is_empty() {
        ("draining", pending.as_str())
    } else if service.load_balancer.sticky.is_some() {
        (
            "sticky_only",
            "only clients with a sticky session still use it",
        )
    } else {
        ("drained", "no requests in flight")
    };
    DrainProgress {
        state: state.to_owned(),
        detail: detail.to_owned(),
    }
}

fn describe(NodeLoad { node, load }: NodeLoad, service: &Service) -> NodeInFlight {
    let Some(mut load) = load else {
        let error = "it does not respond";
        return NodeInFlight {
            node,
            revision: None,
            error: Some(error.to_owned()),
            endpoints: Vec::new(),
        };
    };
    let mut endpoints = Vec::new();
    for endpoint in &service.urls {
        let target = Target::service_endpoint(endpoint.url());
        let normalized = target.map(|target| target.to_string()).unwrap_or_default();
        endpoints.push(UrlInFlight {
            url: endpoint.url().to_owned(),
            requests: load.requests.remove(&normalized).unwrap_or(0),
            streams: load.streams.remove(&normalized).unwrap_or_default(),
        });
    }
    for (url, requests) in load.requests {
        endpoints.push(UrlInFlight {
            streams: load.streams.remove(&url).unwrap_or_default(),
            url,
            requests,
        });
    }
    NodeInFlight {
        node,
        revision: Some(load.revision),
        error: None,
        endpoints,
    }
}
