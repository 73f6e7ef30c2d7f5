//! Keeps an endpoint's health checks and status reporting active while the endpoint is configured.
//!
//! Requests in flight keep a removed endpoint in memory, so its `Arc` count cannot show when to
//! stop them. Instead, each active version of a service holds one `EndpointRegistration` guard per
//! endpoint. The guards are counted in `listings`, and checks and reporting stop when that count
//! reaches zero.

use super::Endpoint;
use crate::metrics::{self, Names, Seen, Watched};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// A guard that registers an endpoint as part of a current service version until dropped.
pub(super) struct EndpointRegistration(Arc<Endpoint>);

impl EndpointRegistration {
    pub(super) fn new(endpoint: &Arc<Endpoint>, names: Option<Names>) -> Arc<Self> {
        let listing = Arc::new(Self(endpoint.clone()));
        for count in listing.listing_counts() {
            count.fetch_add(1, Relaxed);
        }
        if let Some(state) = &endpoint.state {
            if let Some(health) = &state.health {
                health.start_checks();
            }
            if let Some(names) = names {
                metrics::watch(names, Arc::<Self>::downgrade(&listing));
            }
        }
        listing
    }

    /// Returns the reference counts in the endpoint's health state and metrics, which service
    /// versions share.
    fn listing_counts(&self) -> impl Iterator<Item = &AtomicUsize> {
        let health = self.0.state.iter().flat_map(|state| &state.health);
        let metrics = self.0.metrics.iter().map(|metrics| &metrics.listings);
        health.map(|health| &health.listings).chain(metrics)
    }
}

impl Drop for EndpointRegistration {
    fn drop(&mut self) {
        for count in self.listing_counts() {
            count.fetch_sub(1, Relaxed);
        }
    }
}

impl Watched for EndpointRegistration {
    /// Returns the endpoint's current status, including the reason if it is unhealthy.
    fn seen(&self) -> Seen {
        let Some(state) = &self.0.state else {
            return Seen::default();
        };
        Seen {
            reason: state
                .health
                .as_ref()
                .and_then(|health| health.unhealthy_reason()),
            ..state.seen()
        }
    }
}
