//! A running Admin API, through which the gateway reports its state and applies a new
//! configuration.

use super::Status;
use super::access::Policy;
use arc_swap::ArcSwap;
use dgate_control::Control;
use dgate_model::StartError;
use dgate_model::config::{AdminConfig, ConfigError};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::JoinHandle;

const LOG_TARGET: &str = "dgate::admin::running";

/// A running Admin API. Dropping it closes the listener.
pub struct Running {
    pub(super) address: SocketAddr,
    pub(super) status: Arc<Status>,
    pub(super) policy: Arc<ArcSwap<Policy>>,
    #[cfg(feature = "run")]
    pub(super) tls: ReloadableTls,
    pub(super) task: JoinHandle<()>,
    /// Ends streaming responses, such as log streams, on drop.
    pub(super) _open: watch::Sender<()>,
}

/// The listener's certificate and the settings needed to reload it.
#[cfg(feature = "run")]
pub(super) struct ReloadableTls {
    pub(super) certificate: Arc<super::listener::Certificate>,
    /// The configuration that contains the certificate's file paths.
    pub(super) config: AdminConfig,
    /// The configuration file's path, for error messages.
    pub(super) source: Option<std::path::PathBuf>,
}

impl Running {
    /// The bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Makes `/readyz` report that the gateway is shutting down.
    pub fn set_draining(&self) {
        self.status.set_draining();
    }

    /// Records the result of the latest configuration reload, which `/readyz` reports.
    pub fn set_reload(&self, result: Result<(), String>) {
        self.status.set_reload(result);
    }
}

// Public only for `dgate-program`.
#[doc(hidden)]
impl Running {
    /// Makes `/readyz` report that the proxy has started serving requests.
    #[cfg(all(feature = "run", feature = "js"))]
    pub fn release(&self) {
        self.status.readiness.set_awaits_config(false);
    }

    /// Closes the listener and all connections, and waits until they are closed.
    pub async fn end(mut self) {
        self.task.abort();
        let _ = (&mut self.task).await;
    }

    /// Compiles a new configuration from the file `source` for [`Self::change_policy`].
    ///
    /// # Errors
    /// The configuration is invalid, or has no authentication although the listener is not on a
    /// loopback address.
    fn policy(&self, config: AdminConfig, source: Option<&Path>) -> Result<Policy, StartError> {
        let policy = Policy::new(config, Some(&self.policy.load()), source)?;
        if policy.auth.is_none() && !self.address.ip().to_canonical().is_loopback() {
            let detail = format!(
                "the Admin API listens on {} until a restart: non-loopback addresses require authentication",
                self.address
            );
            return Err(ConfigError::at(source, "/admin/auth", detail).into());
        }
        Ok(policy)
    }

    /// Applies a new configuration to all later requests, if `apply_resources` succeeds. The
    /// listener stays the same. The resources are checked against the new configuration, because
    /// they may contain a route to the Admin API.
    pub fn change_policy(
        &self,
        config: AdminConfig,
        source: Option<&Path>,
        control: &Control,
        apply_resources: impl FnOnce() -> Result<(), StartError>,
    ) -> Result<(), StartError> {
        let open_address = |policy: &Policy| policy.auth.is_none().then_some(self.address);
        let previous = self.policy.load_full();
        let policy = Arc::new(self.policy(config, source)?);
        if policy.auth.is_none() && !previous.auth.is_none() {
            let routes = control.snapshot().load().admin_routes(self.address);
            if let Some(route) = routes.iter().find(|route| !route.may_authenticate) {
                let detail = format!(
                    "{} leads to the Admin API, and would be public: protect or delete it before you remove `admin.auth`",
                    route.warning.key
                );
                return Err(ConfigError::at(source, "/admin/auth", detail).into());
            }
        }
        // Such a route must not work before the authentication does.
        if previous.auth.is_none() {
            self.policy.store(policy.clone());
        }
        control.set_open_admin(open_address(&policy));
        if let Err(error) = apply_resources() {
            control.set_open_admin(open_address(&previous));
            self.policy.store(previous);
            return Err(error);
        }
        if policy.config != previous.config {
            warn_of_unsafe_settings(&policy.config, self.address);
        }
        #[cfg(feature = "cluster")]
        self.status.share_admin_access(policy.auth.is_none());
        self.policy.store(policy);
        Ok(())
    }

    /// Rereads the `admin.tls` files. Calling the returned closure activates the certificate for
    /// new connections.
    #[cfg(feature = "run")]
    pub fn read_certificate(&self) -> Result<impl FnOnce(), StartError> {
        let tls = &self.tls;
        let keys = super::certificate(&tls.config, tls.source.as_deref())?;
        Ok(move || tls.certificate.set(keys))
    }
}

/// Logs warnings about unsafe settings.
pub(super) fn warn_of_unsafe_settings(config: &AdminConfig, address: SocketAddr) {
    for caution in config.warnings(!address.ip().to_canonical().is_loopback()) {
        tracing::warn!(target: LOG_TARGET, "{}", caution.detail);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}
