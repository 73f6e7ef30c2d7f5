//! The public builder for configuring and starting a gateway's Admin API.

use crate::built_in_plugins;
use crate::gateway::DGate;
use dgate_admin::Running;
use dgate_core::units::Size;
use dgate_model::StartError;
use dgate_model::config::{
    AdminAuth, AdminConfig, AdminKey, AdminTlsConfig, ConfigError, ListenAddr,
};
use dgate_telemetry::ring::LogRing;
use ipnet::IpNet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Returns the Admin API's OpenAPI document.
pub fn openapi() -> serde_json::Value {
    dgate_admin::openapi(&built_in_plugins())
}

/// A builder for a gateway's Admin API. Whatever it does not set comes from the `admin` section of
/// the gateway's configuration. Without authentication, the API can listen only on loopback
/// addresses.
///
/// ```
/// # use dgate_program as dgate;
/// use dgate::Admin;
///
/// let admin = Admin::on("0.0.0.0:9080").token("a secret of 16 characters or more");
/// assert!(!format!("{admin:?}").contains("secret"));
/// ```
#[derive(Clone, Debug)]
pub struct Admin {
    address: String,
    auth: Option<AdminAuth>,
    tls: Option<AdminTlsConfig>,
    allow: Option<Vec<IpNet>>,
    is_watch_only: bool,
    max_body: Option<Size>,
    pub(crate) logs: Option<LogRing>,
}

impl Admin {
    /// Creates an Admin API that will listen on `address`. Use `127.0.0.1:0` to select a free port.
    pub fn on(address: impl Into<String>) -> Self {
        Self {
            address: address.into(),
            auth: None,
            tls: None,
            allow: None,
            is_watch_only: false,
            max_body: None,
            logs: None,
        }
    }

    /// Requires clients to send this key as a bearer token or in `X-DGate-Key`. The key must be at
    /// least 16 characters long.
    pub fn token(self, key: impl Into<String>) -> Self {
        let keys = vec![AdminKey::new("admin", key)];
        self.auth(AdminAuth::Key { keys })
    }

    /// Sets the authentication method.
    pub fn auth(mut self, auth: AdminAuth) -> Self {
        self.auth = Some(auth);
        self
    }

    /// Serves HTTPS, with a certificate chain and its key from PEM files.
    pub fn tls(mut self, cert_file: impl Into<PathBuf>, key_file: impl Into<PathBuf>) -> Self {
        // A relative path would start at the folder of the configuration file.
        let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path);
        self.tls = Some(AdminTlsConfig::new(
            absolute(cert_file.into()),
            absolute(key_file.into()),
        ));
        self
    }

    /// Limits access to these networks.
    pub fn allow(mut self, networks: impl IntoIterator<Item = IpNet>) -> Self {
        self.allow = Some(networks.into_iter().collect());
        self
    }

    /// Rejects all writes.
    pub fn watch_only(mut self) -> Self {
        self.is_watch_only = true;
        self
    }

    /// Sets the maximum size of a request body; 64MiB by default.
    pub fn max_body(mut self, size: Size) -> Self {
        self.max_body = Some(size);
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
        self.logs = Some(lines);
        self
    }

    /// Starts the Admin API.
    ///
    /// # Errors
    /// Fails if a file cannot be read, if the address is invalid or cannot be bound, or if a
    /// non-loopback address is used without authentication.
    pub async fn start(self, gateway: &DGate) -> Result<Running, StartError> {
        self.check()?;
        let built = &gateway.0;
        let mut config = built.admin.clone();
        self.apply_to(&mut config);
        let mut admin = dgate_admin::Admin::configured(
            self.address()?,
            config,
            &built.base_dir,
            built.source.as_deref(),
            built_in_plugins,
        );
        admin.logs = self.logs;
        admin.start_on(&built.gateway, None, Arc::default()).await
    }

    /// Checks these settings alone, so that their errors do not point to the configuration file.
    pub(crate) fn check(&self) -> Result<(), StartError> {
        let mut config = AdminConfig::default();
        self.apply_to(&mut config);
        let address = self.address()?;
        dgate_admin::Admin::configured(address, config, Path::new(""), None, built_in_plugins)
            .check()
    }

    pub(crate) fn address(&self) -> Result<ListenAddr, ConfigError> {
        let address = &self.address;
        address.parse::<ListenAddr>().map_err(|error| {
            ConfigError::at(
                None,
                "/admin/listen",
                format!("`Admin::on({address:?})`: {error}"),
            )
        })
    }

    /// Overrides the settings that were set in code, except for the address.
    pub(crate) fn apply_to(&self, config: &mut AdminConfig) {
        if let Some(auth) = &self.auth {
            config.auth = auth.clone();
        }
        if let Some(tls) = &self.tls {
            config.tls = Some(tls.clone());
        }
        if let Some(networks) = &self.allow {
            config.allow.clone_from(networks);
        }
        config.watch_only |= self.is_watch_only;
        config.max_body = self.max_body.unwrap_or(config.max_body);
    }

    /// The names of the settings that were set in code.
    pub(crate) fn overridden_settings(&self) -> Vec<&'static str> {
        let all = [
            Some("admin.listen"),
            self.auth.is_some().then_some("admin.auth"),
            self.tls.is_some().then_some("admin.tls"),
            self.allow.is_some().then_some("admin.allow"),
            self.is_watch_only.then_some("admin.watch_only"),
            self.max_body.is_some().then_some("admin.max_body"),
        ];
        all.into_iter().flatten().collect()
    }
}
