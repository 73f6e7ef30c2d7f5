//! Builds a gateway and runs it as a process: listeners, Admin API, reloads and signals.
//!
//! Every call that opens listeners goes from `running.rs` through `run.rs` and `servers.rs` to
//! `shutdown.rs`. `overrides.rs` contains the differences between the calls.
//!
//! Storage is always opened from the configuration (`storage.rs`), even in embedding applications,
//! because its directory, key, history and lock belong together and `dgate storage rotate-key` must
//! locate them in the same way.

mod builder;
#[cfg(feature = "cli")]
mod certificates;
#[cfg(all(feature = "cli", feature = "cluster"))]
mod cluster;
pub(crate) mod counters;
#[cfg(feature = "cli")]
pub(crate) mod demo;
#[cfg(feature = "cli")]
mod expiry;
pub(crate) mod listeners;
#[cfg(feature = "cli")]
mod notify;
mod optional_parts;
#[cfg(feature = "cli")]
mod orphans;
#[cfg(feature = "cli")]
mod out_of_service;
mod overrides;
pub(crate) mod prepare;
#[cfg_attr(not(feature = "cli"), path = "process_without_cli.rs")]
mod process;
#[cfg(feature = "tls")]
mod random;
#[cfg(feature = "cli")]
mod rehearsal;
#[cfg(feature = "cli")]
pub(crate) mod reload;
#[cfg(feature = "cli")]
pub(crate) mod reload_socket;
#[cfg(feature = "cli")]
mod reloader;
#[cfg(feature = "cli")]
pub(crate) mod replace;
#[cfg(feature = "tls")]
mod reset_secret;
mod route_match;
mod run;
mod running;
mod servers;
#[cfg(feature = "cli")]
mod serving;
pub(crate) mod shutdown;
pub(crate) mod signals;
#[cfg(feature = "cli")]
mod site;
#[cfg(feature = "cli")]
mod status_endpoints;
mod storage;
mod streams;
#[cfg(feature = "cli")]
pub(crate) mod successor_report;
#[cfg(feature = "telemetry")]
mod telemetry;
#[cfg(feature = "cli")]
pub(crate) mod warnings;
#[cfg(feature = "cli")]
mod watch;

pub use builder::Builder;
#[cfg(all(feature = "cli", feature = "js"))]
pub(crate) use builder::Isolation;
pub use route_match::RouteMatch;
pub use running::RunningGateway;
pub(crate) use storage::open as open_storage;

use dgate_core::internal::gateway::GatewayContext;
use dgate_model::StartError;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use tracing::subscriber::NoSubscriber;

/// The typical main-thread stack size. Compiling modules needs more than the default for spawned
/// threads.
const STACK_SIZE: usize = 8 * 1024 * 1024;

/// Runs blocking work on a detached thread, so that it cannot delay process exit. Panics propagate
/// to the caller.
pub(crate) async fn run_on_detached_thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, StartError> {
    let (done, result) = tokio::sync::oneshot::channel();
    // The caller may have stopped waiting.
    thread(name)
        .spawn(move || drop(done.send(catch_unwind(AssertUnwindSafe(work)))))
        .map_err(StartError::io("start"))?;
    match result.await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(panic)) => resume_unwind(panic),
        Err(error) => Err(StartError::io("start")(std::io::Error::other(error))),
    }
}

/// Like [`run_on_detached_thread`], but blocks the caller.
fn in_scoped_thread<T: Send>(name: &str, work: impl FnOnce() -> T + Send) -> Result<T, StartError> {
    std::thread::scope(|scope| {
        let thread = thread(name).spawn_scoped(scope, work);
        let result = thread.map_err(StartError::io("start"))?.join();
        Ok(result.unwrap_or_else(|panic| resume_unwind(panic)))
    })
}

/// Logs a warning for the application's developer, or prints it to stderr if no `tracing`
/// subscriber is installed.
fn warn_developer(message: &str, detail: &str) {
    if tracing::dispatcher::get_default(|log| log.is::<NoSubscriber>()) {
        eprintln!("dgate: warning: {detail}");
    } else {
        tracing::warn!(target: "dgate::start::builder", %detail, "{message}");
    }
}

fn thread(name: &str) -> std::thread::Builder {
    std::thread::Builder::new()
        .name(name.to_owned())
        .stack_size(STACK_SIZE)
}

/// The runtime for the Admin API and signals. The workers have their own.
pub(crate) fn control_runtime() -> Result<tokio::runtime::Runtime, StartError> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    GatewayContext::current().attach_to(&mut runtime);
    runtime
        .worker_threads(1)
        .thread_name("dgate-control")
        .enable_all()
        .build()
        .map_err(StartError::io("failed to start the async runtime"))
}
