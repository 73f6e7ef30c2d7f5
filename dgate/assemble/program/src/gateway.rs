//! The public gateway type, which applications mount, call or serve. It wraps `dgate-gateway`'s
//! implementation so that this crate can add methods that depend on higher-level crates.

use crate::control::Control;
use bytes::Bytes;
use dgate_core::{BoxError, BoxFuture, Response};
use dgate_gateway::Gateway;
#[cfg(feature = "admin")]
use dgate_model::config::AdminConfig;
use std::convert::Infallible;
#[cfg(feature = "admin")]
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tower_service::Service;

/// How long dropping a gateway may block while its counts are saved.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An API gateway. Cloning only increments a reference count.
///
/// The gateway is a tower `Service` whose error type is `Infallible`, so you can use it as an axum
/// `fallback_service` or call it in tests without a socket.
///
/// Dropping the last clone saves the counts of quotas and budgets, which can block the thread for
/// up to two seconds.
///
/// ```no_run
/// # use dgate_program as dgate;
/// # async fn run() -> dgate::Result<()> {
/// dgate::DGate::builder().proxy("/**", "http://127.0.0.1:9000").serve("0.0.0.0:8080").await
/// # }
/// ```
#[derive(Clone)]
pub struct DGate(pub(crate) Arc<Built>);

/// What the clones of a [`DGate`] share.
pub(crate) struct Built {
    pub(crate) gateway: Gateway,
    /// The configured settings for `Admin::start`.
    #[cfg(feature = "admin")]
    pub(crate) admin: AdminConfig,
    /// The folder for relative paths in `admin`.
    #[cfg(feature = "admin")]
    pub(crate) base_dir: PathBuf,
    /// The configuration file, for error messages.
    #[cfg(feature = "admin")]
    pub(crate) source: Option<PathBuf>,
}

impl Drop for Built {
    fn drop(&mut self) {
        save_counts(self.gateway.control());
    }
}

/// Waits until the storage and Redis have the counts, or else leaves the usage in files for the next
/// process. Blocks the thread, because the application's runtime may have ended.
fn save_counts(control: &dgate_control::Control) {
    let _entered = control.context().enter();
    let quota = control.quota();
    let has_storage = control.ledger().unsaved_files().is_some();
    let has_records = || {
        let plugins = control.plugin_host();
        quota.metering().table.has_unsaved_changes()
            || plugins.is_some_and(|host| host.has_unsaved_changes())
    };
    let can_send_counters = || {
        let redis = quota.store();
        redis.is_some_and(|redis| redis.has_unsent_changes() && redis.failure().is_none())
    };
    let started_at = Instant::now();
    while (has_storage && has_records() || can_send_counters())
        && started_at.elapsed() < SAVE_TIMEOUT
    {
        std::thread::sleep(POLL_INTERVAL);
    }
    control.end_deferring();
}

impl DGate {
    /// Returns the control plane, which changes routes, services and other resources.
    pub fn control(&self) -> Control {
        Control(self.0.gateway.control().clone())
    }
}

/// Returns the implementation behind a gateway, for DGate's own tests. `dgate` does not export
/// this function.
pub fn inner_gateway(gateway: &DGate) -> &Gateway {
    &gateway.0.gateway
}

impl<B> Service<http::Request<B>> for DGate
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, req: http::Request<B>) -> Self::Future {
        // A request may be counted after its caller has dropped the last clone, as `oneshot` does.
        let built = self.0.clone();
        let response = built.gateway.clone().call(req);
        Box::pin(async move {
            let response = response.await;
            drop(built);
            response
        })
    }
}

impl std::fmt::Debug for DGate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.gateway.fmt(f)
    }
}
