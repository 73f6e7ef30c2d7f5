//! The public builder for configuring and starting a gateway's Admin API.

use crate::built_in_plugins;
use crate::gateway::DGate;
use dgate_admin::Running;
use dgate_model::StartError;
use dgate_model::config::{AdminAuth, AdminKey, AdminTlsConfig};
use dgate_telemetry::ring::LogRing;
use ipnet::IpNet;
use std::path::PathBuf;
use std::sync::Arc;

/// Returns the Admin API's OpenAPI document.
pub fn openapi() -> serde_json::Value {
    dgate_admin::openapi(&built_in_plugins())
}

/// A builder for a gateway's Admin API. Without authentication, the API can listen only on loopback
/// addresses.
///
/// ```
/// # use dgate_program as dgate;
/// use dgate::Admin;
///
/// let admin = Admin::on("0.0.0.0:9080").token("a secret of 16 characters or more");
/// assert!(!format!("{admin:?}").contains("secret"));
/// ```
#[derive(Clone)]
pub struct Admin(pub(crate) dgate_admin::Admin);

impl Admin {
    /// Creates an Admin API that will listen on `address`. Use `127.0.0.1:0` to select a free port.
    pub fn on(address: impl Into<String>) -> Self {
        Self(dgate_admin::Admin::new(address.into(), built_in_plugins))
    }

    /// Requires clients to send this key as a bearer token or in `X-DGate-Key`. The key must be at
    /// least 16 characters long.
    pub fn token(self, key: impl Into<String>) -> Self {
        let keys = vec![AdminKey::new("admin", key)];
        self.auth(AdminAuth::Key { keys })
    }

    /// Sets the authentication method.
    pub fn auth(mut self, auth: AdminAuth) -> Self {
        self.0.config.auth = auth;
        self
    }

    /// Serves HTTPS, with a certificate chain and its key from PEM files.
    pub fn tls(mut self, cert_file: impl Into<PathBuf>, key_file: impl Into<PathBuf>) -> Self {
        self.0.config.tls = Some(AdminTlsConfig::new(cert_file.into(), key_file.into()));
        self
    }

    /// Limits access to these networks.
    pub fn allow(mut self, networks: impl IntoIterator<Item = IpNet>) -> Self {
        self.0.config.allow = networks.into_iter().collect();
        self
    }

    /// Rejects all writes.
    pub fn watch_only(mut self) -> Self {
        self.0.config.watch_only = true;
        self
    }

    /// Sets the maximum size of a request body; 64MiB by default.
    pub fn max_body(mut self, size: dgate_core::units::Size) -> Self {
        self.0.config.max_body = size;
        self
    }

    /// Sets the log buffer that `/api/v1/logs` serves. By default, the endpoint serves the log set
    /// up by `Builder::run`, or is empty.
    ///
    /// ```
    /// # mod dgate { pub use dgate_program::Admin; pub use dgate_telemetry::ring as admin; }
    /// use dgate::{Admin, admin::LogRing};
    /// let lines = LogRing::default();
    /// // Add `lines.layer()` to your subscriber. Otherwise, `/api/v1/logs` is empty.
    /// let admin = Admin::on("127.0.0.1:9080").logs(lines.clone());
    /// ```
    pub fn logs(mut self, lines: LogRing) -> Self {
        self.0.logs = Some(lines);
        self
    }

    /// Starts the Admin API.
    ///
    /// # Errors
    /// Fails if a file cannot be read, if the address is invalid or cannot be bound, or if a
    /// non-loopback address is used without authentication.
    pub async fn start(self, gateway: &DGate) -> Result<Running, StartError> {
        self.0.start_on(&gateway.0, None, Arc::default()).await
    }
}

impl std::fmt::Debug for Admin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}
