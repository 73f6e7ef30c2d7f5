//! Suspends a TLS handshake while its certificate is issued on demand.
//!
//! The handshake requests [admission](super::admission) for its server name, which stores a
//! `Demand` record. The leader orders a certificate for that record, and the handshake resumes when
//! the certificate becomes available.

use super::Acme;
use super::names::ManagedName;
use dgate_core::BoxFuture;
use dgate_model::config::{AcmeConfig, OnDemandConfig};
use dgate_model::tls::ServerCertificate;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

/// The maximum number of waiting handshakes per node.
pub(super) const MAX_WAITING: usize = 1024;

/// Runtime state for the `on_demand` setting.
pub(super) struct OnDemand {
    pub(super) config: OnDemandConfig,
    requests: mpsc::Sender<AdmissionRequest>,
    waiting: Semaphore,
}

/// A handshake's request to admit its server name.
pub(super) struct AdmissionRequest {
    pub(super) name: String,
    pub(super) managed_name: ManagedName,
    /// Signals admission. Dropping the sender rejects the request.
    pub(super) admitted: oneshot::Sender<()>,
}

impl OnDemand {
    pub(super) fn from_config(
        config: &AcmeConfig,
        requests: mpsc::Sender<AdmissionRequest>,
    ) -> Option<Self> {
        Some(Self {
            config: config.on_demand.clone()?,
            requests,
            waiting: Semaphore::new(MAX_WAITING),
        })
    }
}

/// Records the outcome of an admission request in the metrics.
pub(super) fn record_outcome(result: &'static str) {
    metrics::counter!("dgate_certificate_demands_total", "result" => result).increment(1);
}

impl Acme {
    /// Returns a future for the handshake to await if `name` has no certificate but is eligible for
    /// one on demand.
    #[inline]
    pub fn demand(
        self: &Arc<Self>,
        name: &str,
        default: impl FnOnce() -> Option<ServerCertificate>,
    ) -> Option<BoxFuture<()>> {
        self.on_demand.as_ref()?;
        let name = name.trim_end_matches('.');
        if self.has_certificate(name) {
            return None;
        }
        let snapshot = self.control.snapshot().load();
        let managed_name = self.view.load().names.on_demand(name, &snapshot)?;
        if default().is_some_and(|default| default.is_current() && default.is_for(name)) {
            return None;
        }
        Some(Box::pin(
            self.clone()
                .wait_within_limits(name.to_owned(), managed_name),
        ))
    }

    fn has_certificate(&self, name: &str) -> bool {
        self.find(name, None)
            .is_some_and(|served| served.is_current())
    }

    async fn wait_within_limits(self: Arc<Self>, name: String, managed_name: ManagedName) {
        let Some(on_demand) = &self.on_demand else {
            return;
        };
        let Ok(_permit) = on_demand.waiting.try_acquire() else {
            return record_outcome("limited");
        };
        let wait_for_certificate = timeout(
            on_demand.config.timeout.get(),
            self.wait_for_certificate(on_demand, &name, managed_name),
        );
        tokio::select! {
            biased;
            _ = wait_for_certificate => {}
            // A reload has replaced this instance.
            () = on_demand.requests.closed() => {}
        }
    }

    /// Waits until the certificate is available or can no longer be issued before the timeout.
    async fn wait_for_certificate(
        &self,
        on_demand: &OnDemand,
        name: &str,
        managed_name: ManagedName,
    ) {
        let deadline = dgate_control::clock::now() + on_demand.config.timeout.get();
        let mut views = self.refreshed.subscribe();
        if self.records.demands.get(name).is_none() {
            let (admitted, decision) = oneshot::channel();
            let request = AdmissionRequest {
                name: name.to_owned(),
                managed_name: managed_name.clone(),
                admitted,
            };
            if on_demand.requests.try_send(request).is_err() {
                return record_outcome("limited");
            }
            if decision.await.is_err() {
                return;
            }
        }
        while !self.has_certificate(name) {
            let is_withdrawn = self.records.demands.get(name).is_none();
            let plan = self.plan(name, &managed_name);
            let is_paused = plan.failed.is_some() && plan.due > Some(deadline);
            if is_withdrawn || is_paused || views.changed().await.is_err() {
                return;
            }
        }
    }
}
