//! The Admin API. All changes go through [`Control`](dgate_control::Control), and this crate stores
//! no state.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It may depend on
//! all other inner crates except `dgate-cli`. The native plugins are passed in as an argument.
//!
//! The table in `endpoints/mod.rs` assigns an access rule, a body type, a response type and a
//! handler to each `dgate-api` endpoint. The compiler checks the types against the handler. Two
//! components read the table:
//!
//! - `router.rs` builds the router. Each request passes through `access.rs` (`admin.allow`,
//!   authentication, audit log) and `serve_api` (`watch_only`, flags, body limit), which rejects
//!   `dry_run` unless the entry uses `with_dry_run()`. The handler receives the request as a
//!   `Call`.
//! - `openapi` writes the OpenAPI document. `openapi/portable.rs` rewrites its schemas to the forms
//!   that generators understand.
//!
//! The other parts:
//!
//! - **Role-based access control.** Each entry has a `RoleRule`, which `permission.rs` enforces
//!   before the body is read. Handlers filter their results with `auth::caller()`. `stream.rs`
//!   streams log and revision events, and rechecks the credential while the stream is open.
//! - **Statistics.** While the Admin API runs, each worker counts its recent requests by route. The
//!   `dgate-figures` thread collects the counts every 5 s, and keeps five minutes of per-route data
//!   plus the history (`traffic`). Rollouts use the same failure categories and percentiles.
//!   `conditions` decides what to report as a problem.
//! - **`sandbox`** runs an unsaved module. It looks up the route in the live router, and builds a
//!   separate engine and upstream that record no metrics. Document writes go to a temporary
//!   overlay.
//! - **`dashboard`** serves the web UI, whose TypeScript source is in `page`. The UI uses only the
//!   public Admin API.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

mod access;
mod audit;
mod auth;
mod backup;
mod blocking;
mod bundle_json;
mod bundle_tree;
mod call;
#[cfg(feature = "tls")]
mod certificates;
mod conditions;
#[cfg(feature = "js")]
mod dashboard;
mod draining;
mod endpoint;
pub(crate) mod endpoints;
mod etag;
mod listener;
mod logs;
mod metrics;
mod openapi;
mod permission;
mod pollers;
mod problem;
mod query;
mod reload;
mod router;
mod running;
#[cfg(feature = "js")]
mod sandbox;
#[cfg(feature = "run")]
mod scheduled_backups;
mod status;
#[cfg(feature = "run")]
mod status_listener;
mod stream;
mod traffic;
mod unread_body;

#[cfg(feature = "tls")]
pub use certificates::{ConfiguredCertificate, expiring as expiring_certificates};
pub use metrics::publish as publish_metrics;
pub use reload::{ReloadOutcome, ReloadRequest};
pub use running::Running;
#[cfg(feature = "run")]
pub use scheduled_backups::ScheduledBackups;
pub use status::{ListenerRole, Status};
#[cfg(feature = "run")]
pub use status_listener::StatusListener;

use access::Policy;
use arc_swap::ArcSwap;
use dgate_core::Registry;
use dgate_gateway::Gateway;
use dgate_model::StartError;
use dgate_model::config::{AdminConfig, AdminTlsConfig, ConfigError, ListenAddr};
use dgate_server::acceptor::Listener;
use dgate_server::{InheritedListeners, Listen};
use dgate_telemetry::metrics::Metrics;
use dgate_telemetry::ring::LogRing;
use listener::TlsIdentity;
use router::router;
use running::warn_of_unsafe_settings;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;

/// Generates the OpenAPI document, including the configuration schemas of these plugins.
pub fn openapi(plugins: &Registry) -> serde_json::Value {
    openapi::document(&endpoints::operations(), plugins)
}

/// The settings of an Admin API that has not started yet.
#[derive(Clone, Debug)]
pub struct Admin {
    address: String,
    pub config: AdminConfig,
    /// The log buffer served at `/api/v1/logs`.
    pub logs: Option<LogRing>,
    /// The plugins that the OpenAPI document describes.
    built_in_plugins: fn() -> Registry,
    /// The configuration file's path, for error messages.
    source: Option<PathBuf>,
    /// Whether the proxy starts by holding requests until it has a valid configuration.
    awaiting_config: bool,
}

impl Admin {
    /// Sets the address. `127.0.0.1:0` selects a free port.
    pub fn new(address: String, built_in_plugins: fn() -> Registry) -> Self {
        Self {
            address,
            built_in_plugins,
            config: AdminConfig::default(),
            logs: None,
            source: None,
            awaiting_config: false,
        }
    }

    /// Sets the log buffer, unless the application has already set one.
    pub fn with_default_log_ring(mut self, lines: LogRing) -> Self {
        self.logs.get_or_insert(lines);
        self
    }

    /// Creates the Admin API from a configuration, resolving relative paths against `base`.
    pub fn configured(
        address: ListenAddr,
        mut config: AdminConfig,
        base: &Path,
        source: Option<&Path>,
        built_in_plugins: fn() -> Registry,
    ) -> Self {
        if let Some(tls) = &mut config.tls {
            tls.cert_file = base.join(&tls.cert_file);
            tls.key_file = base.join(&tls.key_file);
        }
        Self {
            config,
            source: source.map(Path::to_owned),
            ..Self::new(address.to_string(), built_in_plugins)
        }
    }

    /// Makes `/readyz` respond with 503 until [`Running::release`] is called.
    #[cfg(all(feature = "run", feature = "js"))]
    pub fn not_ready_until_released(mut self) -> Self {
        self.awaiting_config = true;
        self
    }

    /// Checks the configuration and its files for errors that a schema cannot express. Opens no
    /// listener.
    pub fn check(&self) -> Result<(), StartError> {
        let source = self.source.as_deref();
        Policy::new(self.config.clone(), None, source)?;
        certificate(&self.config, source).map(drop)
    }

    /// The address to listen on.
    pub fn listen(&self) -> Result<Listen, StartError> {
        Listen::parse(&self.address)
    }

    /// Takes the inherited listener for the address, or opens one.
    pub fn bind(&self, inherited: &mut InheritedListeners) -> Result<Listener, StartError> {
        let address = self.listen()?.address;
        let listener = inherited
            .take(&address)
            .unwrap_or_else(|| Listener::bind(&address));
        listener.map_err(StartError::io(format!("Admin API on {address}")))
    }

    /// Starts the Admin API, on an existing listener if there is one.
    pub async fn start_on(
        self,
        gateway: &Gateway,
        listener: Option<Listener>,
        status: Arc<Status>,
    ) -> Result<Running, StartError> {
        let what = format!("Admin API on {}", self.address);
        let invalid = |text: String| StartError::Io {
            what: what.clone(),
            source: std::io::Error::new(std::io::ErrorKind::InvalidInput, text),
        };
        let address: ListenAddr = self.address.parse().map_err(|e| invalid(format!("{e}")))?;
        let policy = Policy::new(self.config.clone(), None, self.source.as_deref())?;
        let needs_auth = || {
            invalid(
                "an Admin API without authentication (admin.auth) can only listen on loopback addresses"
                    .to_owned(),
            )
        };
        if policy.auth.is_none() && !address.is_loopback() {
            return Err(needs_auth());
        }
        let tls = certificate(&policy.config, self.source.as_deref())?;
        let listener = match listener {
            Some(listener) => listener,
            None => self.bind(&mut InheritedListeners::none())?,
        };
        let address = listener.address().socket_addr();
        // An inherited listener's address may differ from the configured address.
        if policy.auth.is_none() && !address.ip().to_canonical().is_loopback() {
            return Err(needs_auth());
        }
        warn_of_unsafe_settings(&policy.config, address);
        if policy.auth.is_none() {
            gateway.control().set_open_admin(Some(address));
        }
        #[cfg(feature = "cluster")]
        status.share_admin_access(policy.auth.is_none());
        #[cfg(feature = "js")]
        dashboard::announce(&policy.config, address);
        let _entered = gateway.control().context().enter();
        let policy = Arc::new(ArcSwap::from_pointee(policy));
        let (open, closed) = watch::channel(());
        status.readiness.set_awaits_config(self.awaiting_config);
        let logs = self.logs.unwrap_or_default();
        let shared = Shared {
            _monitor: conditions::monitor::start(gateway, &status, &logs),
            gateway: gateway.clone(),
            status: status.clone(),
            is_public: false,
            policy: policy.clone(),
            rejection_log: Arc::default(),
            metrics: Metrics::install(),
            logs,
            built_in_plugins: self.built_in_plugins,
            followers: Default::default(),
            closed,
        };
        status.add_listener(ListenerRole::Admin, listener.address(), tls.is_some());
        status
            .start_traffic_history()
            .map_err(StartError::io(what.clone()))?;
        status.certificate.set(tls);
        let tls = status.certificate.clone();
        let task = tokio::spawn(listener::serve(listener, tls.clone(), None, router(shared)));
        Ok(Running {
            address,
            status,
            policy,
            #[cfg(feature = "run")]
            tls: running::ReloadableTls {
                certificate: tls,
                config: self.config,
                source: self.source,
            },
            task,
            _open: open,
        })
    }
}

/// Reads the files of `admin.tls`. Errors refer to the configuration file `source`.
fn certificate(
    config: &AdminConfig,
    source: Option<&Path>,
) -> Result<Option<TlsIdentity>, StartError> {
    let Some(tls) = &config.tls else {
        return Ok(None);
    };
    let keys = read_tls_identity(tls)
        .map_err(|error| ConfigError::invalid_certificate(source, "/admin/tls", &error))?;
    Ok(Some(keys))
}

#[cfg(feature = "tls")]
fn read_tls_identity(tls: &AdminTlsConfig) -> Result<TlsIdentity, dgate_core::BoxError> {
    use dgate_model::tls::{CertificateUse, certificate_problem};

    let keys = dgate_server::TlsKeys::read(&tls.cert_file, &tls.key_file)?;
    let info = keys.info().cloned();
    Ok(TlsIdentity {
        problem: certificate_problem(keys.chain(), CertificateUse::Server(&[])),
        config: keys.config(),
        info,
    })
}

#[cfg(not(feature = "tls"))]
fn read_tls_identity(_: &AdminTlsConfig) -> Result<TlsIdentity, dgate_core::BoxError> {
    Err("this build has no TLS: build with feature `tls`".into())
}

/// A shutdown signal: `changed()` returns an error once the Admin API is closed.
type Closed = watch::Receiver<()>;

/// The state shared by all requests on one listener.
#[derive(Clone)]
struct Shared {
    gateway: Gateway,
    status: Arc<Status>,
    /// Whether this is the unauthenticated status listener.
    is_public: bool,
    policy: Arc<ArcSwap<Policy>>,
    rejection_log: Arc<audit::RejectionLog>,
    metrics: Metrics,
    logs: LogRing,
    built_in_plugins: fn() -> Registry,
    followers: stream::FollowerLimit,
    closed: Closed,
    _monitor: conditions::monitor::Monitor,
}
