//! The state of the process that health checks and `GET /api/v1/status` report, such as its
//! readiness. The Admin API and the status listener share it.
//!
//! Each part that changes while the gateway runs has its own type and its own lock. What the
//! process supports, such as reloads or a cluster, is fixed before the [`Status`] is shared.

mod backups;
mod condition_history;
mod health_cache;
mod listeners;
mod owner_reports;
mod readiness;

pub(crate) use health_cache::ResourceHealth;
pub use listeners::ListenerRole;
pub(crate) use owner_reports::{MAX_OWNERS, OwnerReport, ReportOutcome};

use super::listener::Certificate;
use super::problem::ApiError;
use super::reload::ReloadRequest;
use super::traffic::TrafficHistory;
use axum::extract::Request;
#[cfg(feature = "cluster")]
use dgate_cluster::{AdminAccess, Cluster, Node};
use dgate_model::config::Signal;
use dgate_server::{Server, ServerConditions};
use http::StatusCode;
use parking_lot::Mutex;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use tokio::sync::mpsc;

/// Returns each telemetry signal that failed its last export, with the cause.
type ExportFailures = Box<dyn Fn() -> Vec<(Signal, String)> + Send>;

/// Describes a storage directory that the configuration does not use, if there is one.
type UnusedStorageCheck = Box<dyn Fn() -> Option<String> + Send + Sync>;

#[derive(Default)]
pub struct Status {
    // Fixed at startup.
    pub(super) server: ServerConditions,
    /// Set if the process can reload its configuration file.
    pub(super) reloader: Option<mpsc::Sender<ReloadRequest>>,
    pub(super) unused_storage: Option<UnusedStorageCheck>,
    /// Whether the process is `dgate dev`, which has neither storage nor replicas.
    pub(super) is_development: bool,
    /// Set if the process is part of a cluster.
    #[cfg(feature = "cluster")]
    node: Option<Arc<Node>>,

    // Updated while the gateway runs.
    pub(super) readiness: readiness::Readiness,
    pub(super) listeners: listeners::Listeners,
    pub(super) backups: backups::BackupStatus,
    pub(super) owner_reports: owner_reports::OwnerReports,
    pub(super) resource_health: health_cache::HealthCache,
    pub(super) conditions: condition_history::ConditionHistory,
    /// The certificate of the Admin API.
    pub(super) certificate: Arc<Certificate>,
    reload_error: Mutex<Option<String>>,
    /// Set while the gateway exports telemetry.
    export_failures: Mutex<Option<ExportFailures>>,
    /// Set when the Admin API starts.
    history: OnceLock<Arc<TrafficHistory>>,
}

impl Status {
    /// Creates the status of a process that has only this server.
    pub fn new(server: &Server) -> Self {
        Self {
            server: server.conditions(),
            listeners: listeners::Listeners::from_server(server),
            ..Self::default()
        }
    }

    /// Enables `POST /api/v1/reload`, which sends its requests to `reloader`.
    pub fn with_reloader(mut self, reloader: mpsc::Sender<ReloadRequest>) -> Self {
        self.reloader = Some(reloader);
        self
    }

    /// Disables the notices about storage and replicas.
    pub fn for_development(mut self) -> Self {
        self.is_development = true;
        self
    }

    /// Enables the notice about unused storage.
    pub fn with_unused_storage_check(mut self, check: UnusedStorageCheck) -> Self {
        self.unused_storage = Some(check);
        self
    }

    /// Enables the cluster status and membership endpoints.
    #[cfg(feature = "cluster")]
    pub fn with_node(mut self, node: Arc<Node>) -> Self {
        self.node = Some(node);
        self
    }

    /// Advertises to the other nodes whether the Admin API is unauthenticated.
    #[cfg(feature = "cluster")]
    pub(super) fn share_admin_access(&self, is_open: bool) {
        let Some(node) = &self.node else {
            return;
        };
        node.set_admin_access(if is_open {
            AdminAccess::Open
        } else {
            AdminAccess::Authenticated
        });
    }

    /// The cluster that the process is part of.
    #[cfg(feature = "cluster")]
    pub fn cluster(&self) -> Option<Arc<Cluster>> {
        self.node.as_ref().map(|node| node.cluster())
    }

    pub fn add_listener(&self, role: ListenerRole, address: impl Display, tls: bool) {
        self.listeners.add(role, address, tls);
    }

    /// Starts collecting recent traffic statistics, which only the Admin API needs.
    pub(super) fn start_traffic_history(&self) -> std::io::Result<()> {
        let _ = self.history.set(TrafficHistory::shared()?);
        Ok(())
    }

    pub(super) fn history(&self) -> Result<&Arc<TrafficHistory>, ApiError> {
        self.history
            .get()
            .ok_or_else(|| ApiError::not_found("statistics are only available on the Admin API"))
    }

    /// Makes `/readyz` report that the gateway is shutting down.
    pub fn set_draining(&self) {
        self.readiness.set_draining();
    }

    /// Sets the result of the last reload of the configuration file.
    pub fn set_reload(&self, result: Result<(), String>) {
        *self.reload_error.lock() = result.err();
    }

    /// Returns the error of the last reload, if it failed.
    pub(super) fn reload_error(&self) -> Option<String> {
        self.reload_error.lock().clone()
    }

    /// Sets or removes the callback that reports telemetry export failures.
    pub fn set_export_failures(&self, failures: Option<ExportFailures>) {
        *self.export_failures.lock() = failures;
    }

    /// Returns each telemetry signal that failed its last export, with the cause.
    pub(super) fn export_failures(&self) -> Vec<(Signal, String)> {
        let callback = self.export_failures.lock();
        callback.as_ref().map_or_else(Vec::new, |read| read())
    }

    /// Counts the clients that were polling `/readyz` at `at` and still consider the gateway ready.
    pub fn unaware_pollers(&self, at: Instant) -> usize {
        self.readiness.unaware_pollers(at)
    }

    /// Returns a callback that records the response status if the request is for `/readyz`.
    pub(super) fn readiness_poll_recorder(
        self: &Arc<Self>,
        req: &Request,
        peer: SocketAddr,
    ) -> impl FnOnce(StatusCode) + Send + use<> {
        let polled = (req.uri().path() == "/readyz").then(|| self.clone());
        move |code| {
            if let Some(status) = polled
                && matches!(code, StatusCode::OK | StatusCode::SERVICE_UNAVAILABLE)
            {
                let is_ready = code == StatusCode::OK;
                status.readiness.record_poll(peer.ip(), is_ready);
            }
        }
    }
}
