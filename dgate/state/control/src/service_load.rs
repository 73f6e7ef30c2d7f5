//! Reports a service's requests in flight and endpoint states on this node, by the URLs in its
//! configuration.

use super::Control;
use dgate_core::internal::metrics::{MAX_LISTED_STREAMS, busy_endpoints};
use dgate_model::resource::{Key, Kind, Spec};
use dgate_snapshot::endpoint_states::{EndpointStates, EndpointStatus, OpenStream};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A service's requests in flight on one node. Cluster nodes exchange this value.
#[derive(Serialize, Deserialize)]
pub struct ServiceLoad {
    /// The revision that serves new requests.
    pub revision: u64,
    /// The requests by normalized URL, across all addresses of the URL. Idle URLs are omitted.
    pub requests: BTreeMap<String, u64>,
    /// The oldest open streams by normalized URL, oldest first.
    pub streams: BTreeMap<String, Vec<OpenStream>>,
    /// The states of the service's endpoints.
    pub endpoints: Vec<EndpointStatus>,
}

impl Control {
    /// Returns the service's requests in flight, including requests of earlier revisions.
    pub fn service_load(&self, namespace: &str, service: &str) -> ServiceLoad {
        let _entered = self.context.enter();
        let revision = self.snapshot().load().revision();
        let mut requests = BTreeMap::new();
        let mut streams: BTreeMap<String, Vec<OpenStream>> = BTreeMap::new();
        for load in busy_endpoints() {
            if *load.names[0] == *namespace
                && *load.names[1] == *service
                && let Some(url) = load.url
            {
                *requests.entry(url.clone()).or_insert(0) += load.requests;
                let oldest = streams.entry(url).or_default();
                oldest.extend(load.streams.into_iter().map(|stream| OpenStream {
                    client: stream.client,
                    route: stream.route.as_deref().map(str::to_owned),
                    age_seconds: stream.started.elapsed().as_secs(),
                }));
                oldest.sort_by_key(|stream| Reverse(stream.age_seconds));
                oldest.truncate(MAX_LISTED_STREAMS);
            }
        }
        let state = self.state();
        let stored = state.get(&Key::new(Kind::Service, namespace, service));
        let endpoints = match stored.map(|stored| &stored.spec) {
            Some(Spec::Service(service)) => EndpointStates::read().of_service(service),
            _ => Vec::new(),
        };
        ServiceLoad {
            revision,
            requests,
            streams,
            endpoints,
        }
    }
}
