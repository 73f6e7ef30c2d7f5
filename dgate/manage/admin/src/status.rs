//! The state of the process that health checks and `GET /api/v1/status` report, such as its readiness. The Admin API
//! and the status listener share it.

use super::figures::History;
use super::listener::Certificate;
use super::pollers::ReadinessPollers;
use super::problem::ApiError;
use super::reload::ReloadRequest;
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

/// Lists the signals of the telemetry whose last export has failed, each with its cause.
type ExportFailures = Box<dyn Fn() -> Vec<(Signal, String)> + Send>;

/// Describes a storage directory that the configuration does not use, if there is one.
type UnusedStorageCheck = Box<dyn Fn() -> Option<String> + Send + Sync>;

#[derive(Default)]
pub struct Status {
    pub(super) draining: AtomicBool,
    /// The proxy holds all requests, because it has nothing to serve yet.
    pub(super) held: AtomicBool,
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
    /// The last result for a large configuration.
    pub(super) resource_health: Mutex<Option<Arc<ResourceHealth>>>,
    pub(super) owner_reports: Mutex<BTreeMap<String, OwnerReport>>,
    pub(super) server: ServerConditions,
    /// The task that reads the conditions, which the listeners own.
    pub(super) monitor: Mutex<Weak<JoinSet<()>>>,
    /// Every condition that the monitor has seen, by code, and whether it is still raised.
    pub(super) known_conditions: Mutex<BTreeMap<(&'static str, Severity), bool>>,
    listeners: Mutex<Vec<Listener>>,
    /// The addresses of the proxy that have HTTP/3.
    http3: Vec<String>,
    history: OnceLock<Arc<History>>,
    pollers: ReadinessPollers,
    /// Set once if the process is part of a cluster.
    #[cfg(feature = "cluster")]
    node: OnceLock<Arc<Node>>,
}

/// What an owner cannot apply.
pub(super) struct OwnerReport {
    pub(super) at: Instant,
    pub(super) count: usize,
    /// The first ones.
    pub(super) problems: Vec<String>,
    /// The time within which its controller has promised the next report.
    pub(super) lost_after: Option<Duration>,
}

impl OwnerReport {
    /// A controller that is gone cannot take back its report.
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
    /// In the past while a backup is being made, or fails.
    pub(super) next_at: OffsetDateTime,
    /// Why the last try has failed.
    pub(super) error: Option<String>,
}

/// The parts of the status whose cost grows with the configuration.
pub(super) struct ResourceHealth {
    pub(super) at: Instant,
    pub(super) revision: u64,
    pub(super) resources: ResourceCounts,
    pub(super) endpoints_down: Shortened<EndpointDown>,
    pub(super) open_circuits: Shortened<OpenCircuit>,
    pub(super) certificates: Shortened<CertificateAlert>,
    /// Those of the complete lists.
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
    /// The status of a process with this proxy.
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

    /// Makes the Admin API report on this node, and change its cluster.
    #[cfg(feature = "cluster")]
    pub fn set_node(&self, node: Arc<Node>) {
        let _ = self.node.set(node);
    }

    /// Tells the other nodes whether the Admin API lacks authentication.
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

    /// Starts to collect the figures of recent requests. Only the Admin API needs them.
    pub(super) fn keep_history(&self) -> std::io::Result<()> {
        let _ = self.history.set(History::shared()?);
        Ok(())
    }

    pub(super) fn history(&self) -> Result<&Arc<History>, ApiError> {
        self.history
            .get()
            .ok_or_else(|| ApiError::not_found("only the Admin API has figures"))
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

    /// Starts or ends the report on the export of telemetry.
    pub fn set_export_failures(&self, failures: Option<ExportFailures>) {
        *self.export_failures.lock() = failures;
    }

    /// The number of addresses that polled `/readyz` at the time `at`, and still think that the gateway is ready.
    pub fn unaware_pollers(&self, at: Instant) -> usize {
        self.pollers.unaware(at)
    }

    /// A function that takes the status of the response, and notes it if the request is for `/readyz`.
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
                status.pollers.note(peer.ip(), is_ready, Instant::now());
            }
        }
    }
}
