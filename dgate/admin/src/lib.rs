//! The Admin API. All changes go through [`Control`](crate::control::Control), and this module stores no
//! state.

mod access;
mod audit;
mod auth;
mod blocking;
mod call;
#[cfg(feature = "tls")]
mod certificates;
#[cfg(feature = "js")]
mod dashboard;
mod endpoint;
pub(crate) mod endpoints;
mod etag;
mod figures;
mod listener;
mod logs;
pub(crate) mod messages;
mod metrics;
mod openapi;
mod permission;
mod pollers;
mod problem;
mod query;
mod rest;
mod router;
mod running;
#[cfg(feature = "js")]
mod sandbox;
mod status;
#[cfg(feature = "cli")]
mod status_listener;
mod stream;

#[cfg(feature = "cli")]
pub(crate) use certificates::{Configured, expiring as expiring_certificates};
#[cfg(feature = "cli")]
pub(crate) use endpoint::Endpoint;
#[cfg(feature = "cli")]
pub(crate) use logs::Line as LogLine;
#[cfg(feature = "cli")]
pub use logs::LogLayer;
pub use logs::LogRing;
pub use metrics::Metrics;
#[cfg(feature = "telemetry")]
pub(crate) use metrics::{MetricSource, Reading, Sample};
pub use running::Running;
pub(crate) use status::{Role, Status};
#[cfg(feature = "cli")]
pub(crate) use status_listener::StatusListener;

use crate::config::{AdminAuth, AdminConfig, AdminKey, AdminTlsConfig, ConfigError, ListenAddr};
use crate::gateway::{DGate, StartError};
use crate::server::acceptor::Listener;
use crate::server::{Inherited, Listen};
use access::Policy;
use arc_swap::ArcSwap;
use ipnet::IpNet;
use listener::Keys;
use router::router;
use running::warn;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::watch;

/// The start of all paths, except those for monitoring and the OpenAPI document.
pub(crate) const API: &str = "/api/v1";

/// The OpenAPI document.
pub fn openapi() -> serde_json::Value {
    openapi::document(&endpoints::operations())
}

/// The Admin API of a gateway. Without authentication, it listens on loopback addresses only.
///
/// ```
/// use dgate::Admin;
///
/// let admin = Admin::on("0.0.0.0:9080").token("a secret of 16 characters or more");
/// assert!(!format!("{admin:?}").contains("secret"));
/// ```
#[derive(Clone, Debug)]
pub struct Admin {
    address: String,
    config: AdminConfig,
    logs: Option<LogRing>,
    /// The configuration file, for errors in its values.
    source: Option<PathBuf>,
    /// Whether the proxy holds all requests at the start.
    held: bool,
}

impl Admin {
    /// Sets the address. `127.0.0.1:0` selects a free port.
    pub fn on(address: impl Into<String>) -> Self {
        Self {
            address: address.into(),
            config: AdminConfig::default(),
            logs: None,
            source: None,
            held: false,
        }
    }

    /// Requires this key, as a bearer token or in `X-DGate-Key`. It has at least 16 characters.
    pub fn token(self, key: impl Into<String>) -> Self {
        let keys = vec![AdminKey::new("admin", key)];
        self.auth(AdminAuth::Key { keys })
    }

    /// Sets the authentication method.
    pub fn auth(mut self, auth: AdminAuth) -> Self {
        self.config.auth = auth;
        self
    }

    /// Serves HTTPS, with a certificate chain and its key from PEM files.
    pub fn tls(mut self, cert_file: impl Into<PathBuf>, key_file: impl Into<PathBuf>) -> Self {
        self.config.tls = Some(AdminTlsConfig {
            cert_file: cert_file.into(),
            key_file: key_file.into(),
        });
        self
    }

    /// Limits access to these networks.
    pub fn allow(mut self, networks: impl IntoIterator<Item = IpNet>) -> Self {
        self.config.allow = networks.into_iter().collect();
        self
    }

    /// Rejects all writes.
    pub fn watch_only(mut self) -> Self {
        self.config.watch_only = true;
        self
    }

    /// Sets the maximum size of a request body; 64MiB by default.
    pub fn max_body(mut self, size: dgate_core::units::Size) -> Self {
        self.config.max_body = size;
        self
    }

    /// Returns these lines at `/api/v1/logs`. Without them, it has the log of `Builder::run`, or is empty.
    pub fn logs(mut self, lines: LogRing) -> Self {
        self.logs = Some(lines);
        self
    }

    /// Like [`Self::logs`], unless the program has set its own lines.
    pub(crate) fn logs_by_default(mut self, lines: LogRing) -> Self {
        self.logs.get_or_insert(lines);
        self
    }

    /// Creates the Admin API from a configuration. Relative paths in it start at `base`.
    pub(crate) fn configured(
        address: ListenAddr,
        mut config: AdminConfig,
        base: &Path,
        source: Option<&Path>,
    ) -> Self {
        if let Some(tls) = &mut config.tls {
            tls.cert_file = base.join(&tls.cert_file);
            tls.key_file = base.join(&tls.key_file);
        }
        Self {
            config,
            source: source.map(Path::to_owned),
            ..Self::on(address.to_string())
        }
    }

    /// Makes `/readyz` answer 503 until [`Running::release`].
    #[cfg(all(feature = "cli", feature = "js"))]
    pub(crate) fn held(mut self) -> Self {
        self.held = true;
        self
    }

    /// Checks the configuration and its files for errors that a schema cannot express. Opens no listener.
    pub(crate) fn check(&self) -> Result<(), StartError> {
        let source = self.source.as_deref();
        Policy::new(self.config.clone(), None, source)?;
        certificate(&self.config, source).map(drop)
    }

    /// Takes the inherited listener for the address, or opens one.
    pub(crate) fn bind(&self, inherited: &mut Inherited) -> Result<Listener, StartError> {
        let address = Listen::parse(&self.address)?.address;
        let listener = inherited
            .take(&address)
            .unwrap_or_else(|| Listener::bind(&address));
        listener.map_err(StartError::io(format!("Admin API on {address}")))
    }

    /// Starts the Admin API.
    ///
    /// # Errors
    /// The address is invalid, cannot be bound, or is not a loopback address although there is no authentication. Or a
    /// file cannot be read.
    pub async fn start(self, gateway: &DGate) -> Result<Running, StartError> {
        self.start_on(gateway, None, Arc::default()).await
    }

    /// Starts the Admin API, on an existing listener if there is one.
    pub(crate) async fn start_on(
        self,
        gateway: &DGate,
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
        let exposed = || {
            invalid(
                "an Admin API without authentication (admin.auth) can only listen on loopback addresses"
                    .to_owned(),
            )
        };
        if policy.auth.is_none() && !address.is_loopback() {
            return Err(exposed());
        }
        let tls = certificate(&policy.config, self.source.as_deref())?;
        let listener = listener.map_or_else(|| self.bind(&mut Inherited::none()), Ok)?;
        let address = listener.address().socket_addr();
        // An inherited listener may have another address than the configured one.
        if policy.auth.is_none() && !address.ip().to_canonical().is_loopback() {
            return Err(exposed());
        }
        warn(&policy.config, address);
        #[cfg(feature = "js")]
        dashboard::announce(&policy.config, address);
        // Starts the metrics with the gateway, not with its first request.
        dgate_core::metrics::since();
        let policy = Arc::new(ArcSwap::from_pointee(policy));
        let (open, closed) = watch::channel(());
        status.held.store(self.held, Relaxed);
        let shared = Shared {
            gateway: gateway.clone(),
            status: status.clone(),
            is_public: false,
            policy: policy.clone(),
            refusals: Arc::default(),
            metrics: Metrics::install(),
            logs: self.logs.unwrap_or_default(),
            followers: Default::default(),
            closed,
        };
        status.add_listener(Role::Admin, listener.address(), tls.is_some());
        status
            .keep_history()
            .map_err(StartError::io(what.clone()))?;
        status.certificate.set(tls);
        let tls = status.certificate.clone();
        let task = tokio::spawn(listener::serve(listener, tls.clone(), None, router(shared)));
        Ok(Running {
            address,
            status,
            policy,
            #[cfg(feature = "cli")]
            tls: (tls, self.config, self.source),
            task,
            _open: open,
        })
    }
}

/// Reads the files of `admin.tls`. Errors refer to the configuration file `source`.
fn certificate(config: &AdminConfig, source: Option<&Path>) -> Result<Option<Keys>, StartError> {
    let Some(tls) = &config.tls else {
        return Ok(None);
    };
    let invalid = |error| ConfigError::of_certificate(source, "/admin/tls", &tls.key_file, error);
    Ok(Some(keys(tls).map_err(invalid)?))
}

#[cfg(feature = "tls")]
fn keys(tls: &AdminTlsConfig) -> Result<Keys, dgate_core::BoxError> {
    let keys = crate::server::TlsKeys::read(&tls.cert_file, &tls.key_file)?;
    let not_after = keys.not_after();
    Ok((keys.config(), not_after))
}

#[cfg(not(feature = "tls"))]
fn keys(_: &AdminTlsConfig) -> Result<Keys, dgate_core::BoxError> {
    Err("this build has no TLS: build with feature `tls`".into())
}

/// Returns an error once the Admin API is closed.
type Closed = watch::Receiver<()>;

#[derive(Clone)]
struct Shared {
    gateway: DGate,
    status: Arc<Status>,
    /// Whether this is the status listener, which anybody can ask.
    is_public: bool,
    policy: Arc<ArcSwap<Policy>>,
    refusals: Arc<audit::Refusals>,
    metrics: Metrics,
    logs: LogRing,
    followers: stream::Followers,
    closed: Closed,
}
