//! The state of the process that health checks and `GET /api/v1/status` report, such as its
//! readiness. The Admin API and the status listener share it.

use super::listener::Certificate;
use super::pollers::ReadinessPollers;
use super::problem::ApiError;
use super::reload::ReloadRequest;
use super::traffic::TrafficHistory;
use axum::extract::Request;
use dgate_api::messages::{
    CertificateAlert, EndpointDown, OpenCircuit, OpenListener, ResourceCounts, Shortened,
};
#[cfg(feature = "cluster")]
use dgate_cluster::{AdminAccess, Cluster, Node};
use dgate_core::condition::{Condition, Severity};
use dgate_model::config::Signal;
use dgate_server::{Server, ServerConditions};
use http::StatusCode;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};
use time::OffsetDateTime;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Returns each telemetry signal that failed its last export, with the cause.
type ExportFailures = Box<dyn Fn() -> Vec<(Signal, String)> + Send>;

/// Describes a storage directory that the configuration does not use, if there is one.
type UnusedStorageCheck = Box<dyn Fn() -> Option<String> + Send + Sync>;

#[derive(Default)]
pub struct Status {
    pub(super) draining: AtomicBool,
    /// Whether the proxy is holding requests until it has a valid configuration.
    pub(super) awaiting_config: AtomicBool,
    /// The error of the last reload.
    pub(super) reload: Mutex<Option<String>>,
    /// Set if the process can reload its configuration file.
    pub(super) reloader: OnceLock<mpsc::Sender<ReloadRequest>>,
    pub(super) unused_storage: OnceLock<UnusedStorageCheck>,
    /// Set if the gateway makes backups on a schedule.
    pub(super) backups: Mutex<Option<BackupProgress>>,
    /// Set while the gateway exports telemetry.
    pub(super) export_failures: Mutex<Option<ExportFailures>>,
    /// The certificate of the Admin API.
    pub(super) certificate: Arc<Certificate>,
    /// The cached resource health, used only for large configurations.
    pub(super) resource_health: Mutex<Option<Arc<ResourceHealth>>>,
    pub(super) owner_reports: Mutex<BTreeMap<String, OwnerReport>>,
    pub(super) server: ServerConditions,
    /// The condition monitor's task. The listeners hold the strong references.
    pub(super) monitor: Mutex<Weak<JoinSet<()>>>,
    /// Every condition that the monitor has seen, by code, and whether it is still raised.
    pub(super) known_conditions: Mutex<BTreeMap<(&'static str, Severity), bool>>,
    listeners: Mutex<Vec<Listener>>,
    /// The proxy addresses that serve HTTP/3.
    http3: Vec<String>,
    history: OnceLock<Arc<TrafficHistory>>,
    pollers: ReadinessPollers,
    /// Set once if the process is part of a cluster.
    #[cfg(feature = "cluster")]
    node: OnceLock<Arc<Node>>,
}

/// A controller's report of the resources that it could not apply.
pub(super) struct OwnerReport {
    pub(super) at: Instant,
    pub(super) count: usize,
    /// The first few problems. `count` is the total.
    pub(super) problems: Vec<String>,
    /// The controller is considered lost if no new report arrives within this time.
    pub(super) lost_after: Option<Duration>,
}

impl OwnerReport {
    /// Reports without `lost_after` expire, because a stopped controller cannot withdraw its
    /// report.
    const LIFETIME: Duration = Duration::from_secs(5 * 60);

    pub(super) fn is_current(&self) -> bool {
        self.lost_after.is_some() || self.at.elapsed() < Self::LIFETIME
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.lost_after
            .is_some_and(|time| self.at.elapsed() >= time)
    }

    pub(super) fn repeats(&self, earlier: &Self) -> bool {
        self.count == earlier.count
            && self.problems == earlier.problems
            && self.lost_after == earlier.lost_after
    }
}

/// The state of the scheduled backups.
#[derive(Clone)]
pub(super) struct BackupProgress {
    pub(super) newest: Option<OffsetDateTime>,
    /// When the next backup is due. This is in the past while a backup is running or failing.
    pub(super) next_at: OffsetDateTime,
    /// Why the last attempt failed.
    pub(super) error: Option<String>,
}

/// The parts of the status that are expensive to compute for a large configuration.
pub(super) struct ResourceHealth {
    pub(super) at: Instant,
    pub(super) revision: u64,
    pub(super) resources: ResourceCounts,
    pub(super) endpoints_down: Shortened<EndpointDown>,
    pub(super) open_circuits: Shortened<OpenCircuit>,
    pub(super) certificates: Shortened<CertificateAlert>,
    /// The conditions, computed before the lists were truncated.
    pub(super) problems: Vec<Condition>,
}

struct Listener {
    role: ListenerRole,
    address: String,
    tls: bool,
}

/// What a listener serves.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListenerRole {
    Proxy,
    Stream,
    Admin,
    #[cfg(feature = "run")]
    Status,
    #[cfg(all(feature = "run", feature = "cluster"))]
    Cluster,
}

impl Status {
    /// Creates the status and registers the server's listeners.
    pub fn for_server(server: &Server) -> Arc<Self> {
        let status = Arc::new(Self {
            server: server.conditions(),
            http3: server.with_http3().map(ToString::to_string).collect(),
            ..Self::default()
        });
        for (address, tls) in server.listeners() {
            status.add_listener(ListenerRole::Proxy, address, tls);
        }
        for address in server.stream_listeners() {
            status.add_listener(ListenerRole::Stream, address, false);
        }
        status
    }

    /// Attaches the cluster node, which enables the cluster status and membership endpoints.
    #[cfg(feature = "cluster")]
    pub fn set_node(&self, node: Arc<Node>) {
        let _ = self.node.set(node);
    }

    /// Advertises to the other nodes whether the Admin API is unauthenticated.
    #[cfg(feature = "cluster")]
    pub(super) fn share_admin_access(&self, is_open: bool) {
        let Some(node) = self.node.get() else {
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
        self.node.get().map(|node| node.cluster())
    }

    pub fn add_listener(&self, role: ListenerRole, address: impl Display, tls: bool) {
        let mut listeners = self.listeners.lock();
        listeners.push(Listener {
            role,
            address: address.to_string(),
            tls,
        });
        listeners.sort_by_key(|listener| listener.role);
    }

    pub(super) fn listeners(&self) -> Vec<OpenListener> {
        let describe = |Listener { role, address, tls }: &Listener| {
            let http1 = "http/1.1";
            let http2 = if *tls { "h2" } else { "h2c" };
            let (role, protocols) = match role {
                ListenerRole::Proxy if self.http3.contains(address) => {
                    ("proxy", vec![http1, http2, "h3"])
                }
                ListenerRole::Proxy => ("proxy", vec![http1, http2]),
                ListenerRole::Stream => ("stream", vec!["tcp"]),
                ListenerRole::Admin => ("admin", vec![http1]),
                #[cfg(feature = "run")]
                ListenerRole::Status => ("status", vec![http1]),
                #[cfg(all(feature = "run", feature = "cluster"))]
                ListenerRole::Cluster => ("cluster", vec![http2]),
            };
            OpenListener {
                role: role.to_owned(),
                address: address.clone(),
                tls: *tls,
                protocols: protocols.into_iter().map(str::to_owned).collect(),
            }
        };
        self.listeners.lock().iter().map(describe).collect()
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
        self.draining.store(true, Relaxed);
    }

    /// Sets the result of the last reload of the configuration file.
    pub fn set_reload(&self, result: Result<(), String>) {
        *self.reload.lock() = result.err();
    }

    /// Enables `POST /api/v1/reload`, and returns its requests.
    pub fn accept_reloads(&self) -> mpsc::Receiver<ReloadRequest> {
        let (sender, requests) = mpsc::channel(1);
        let _ = self.reloader.set(sender);
        requests
    }

    /// Enables the notice about unused storage.
    pub fn set_unused_storage_check(&self, check: UnusedStorageCheck) {
        let _ = self.unused_storage.set(check);
    }

    /// Sets or removes the callback that reports telemetry export failures.
    pub fn set_export_failures(&self, failures: Option<ExportFailures>) {
        *self.export_failures.lock() = failures;
    }

    /// Counts the clients that were polling `/readyz` at `at` and still consider the gateway ready.
    pub fn unaware_pollers(&self, at: Instant) -> usize {
        self.pollers.count_sending_traffic(at)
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
                status.pollers.record(peer.ip(), is_ready, Instant::now());
            }
        }
    }
}
