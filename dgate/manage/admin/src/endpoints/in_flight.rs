//! `GET /api/v1/in-flight`: a service's requests in flight on every node, for `dgate drain`.

use crate::auth::caller;
use crate::call::{ApiResult, Call};
use crate::problem::ApiError;
use dgate_api::messages::{InFlightQuery, NodeInFlight, ServiceInFlight, UrlInFlight};
use dgate_control::ServiceLoad;
use dgate_core::Target;
use dgate_model::resource::{Key, Kind, Service, Spec};

pub(super) async fn get(call: Call<InFlightQuery>) -> ApiResult<ServiceInFlight> {
    let Call { shared, query, .. } = call;
    let namespace = query.namespace.as_deref().unwrap_or("default");
    let name = query.service.as_str();
    let key = Key::new(Kind::Service, namespace, name);
    caller().require_visible(&key)?;
    let control = shared.gateway.control();
    let state = control.state();
    let Some(Spec::Service(service)) = state.get(&key).map(|stored| &stored.spec) else {
        return Err(ApiError::not_found(format!("{key} does not exist")));
    };
    let local_load = Some(control.service_load(namespace, name));
    #[cfg(feature = "cluster")]
    if let Some(cluster) = shared.status.cluster() {
        let mut loads = cluster.service_load_of_others(namespace, name).await;
        loads.push((cluster.identity().0, local_load));
        loads.sort_by_key(|(id, _)| *id);
        let nodes = loads
            .into_iter()
            .map(|(id, load)| describe(Some(id), load, service))
            .collect();
        return Ok(ServiceInFlight { nodes });
    }
    let nodes = vec![describe(None, local_load, service)];
    Ok(ServiceInFlight { nodes })
}

fn describe(node: Option<u64>, load: Option<ServiceLoad>, service: &Service) -> NodeInFlight {
    let Some(mut load) = load else {
        let error = "it does not respond, or runs a release before 3.4";
        return NodeInFlight {
            node,
            revision: None,
            error: Some(error.to_owned()),
            endpoints: Vec::new(),
        };
    };
    let mut endpoints = Vec::new();
    for endpoint in &service.urls {
        let target = Target::service_endpoint(endpoint.url()).ok();
        let requests = target.and_then(|target| load.requests.remove(&target.to_string()));
        endpoints.push(UrlInFlight {
            url: endpoint.url().to_owned(),
            requests: requests.unwrap_or(0),
        });
    }
    endpoints.extend(
        load.requests
            .into_iter()
            .map(|(url, requests)| UrlInFlight { url, requests }),
    );
    NodeInFlight {
        node,
        revision: Some(load.revision),
        error: None,
        endpoints,
    }
}
