//! Replaces the environment of modules outside a gateway: `dgate module run` receives their log.
//! `dgate module test` and the tries of the Admin API also answer their `fetch` calls.

use super::custom_metrics::{CustomSeries, Measurement};
use dgate_core::{BoxFuture, Exchange, Request, Response};
use dgate_model::resource::NetPermission;
use std::cell::Cell;
use url::Url;

/// The environment of modules, as described at the top of this file.
pub trait HostEnvironment: Send + Sync + 'static {
    /// Takes the request of a `fetch` and answers it without checking permissions. An error becomes the message of a
    /// `TypeError`. `None` leaves the request to the network.
    fn fetch(&self, _: &Url, _: &mut Request) -> Option<BoxFuture<Result<Response, String>>> {
        None
    }

    /// Decides on a TCP connection, or on a lookup if there is no port.
    fn socket(&self, _host: &str, _port: Option<u16>) -> SocketRule {
        SocketRule::Permissions
    }

    /// Receives console output and exceptions of modules.
    fn log(&self, record: LogRecord);

    /// Called for each measurement of `dgate/metrics`.
    fn measure(&self, _: &CustomSeries, _: Measurement<'_>) {}

    /// Called after each change of `ctx.log`.
    fn log_fields_changed(&self, _: &Exchange) {}

    /// Called when a hook starts. Work passed to `waitUntil` belongs to it.
    fn began(&self) {}

    /// Called when a hook and all its work passed to `waitUntil` have ended.
    fn ended(&self) {}

    /// Whether the modules leave no trace in the log and the metrics of the process, in which others serve traffic.
    fn is_isolated(&self) -> bool {
        false
    }
}

/// Whether a module may reach a host over TCP.
pub enum SocketRule {
    /// `permissions.net` decides, as in a gateway.
    Permissions,
    /// These entries allow it. They stand in for `permissions.net` of a module that has none.
    Permitted(Vec<NetPermission>),
    /// It may not. The text says what to do.
    Refused(String),
}

/// A log entry of a module.
#[derive(Clone, Debug)]
pub struct LogRecord {
    /// `debug`, `info`, `warn` or `error`.
    pub level: &'static str,
    /// Empty for the top level, which all modules of a group run together.
    pub module: String,
    /// Exceptions include their source positions.
    pub message: String,
    pub request_id: String,
    /// Whether this is an exception and not console output.
    pub failure: bool,
}

impl LogRecord {
    /// The level for a method of `console`.
    pub(crate) fn level_of(method: &str) -> &'static str {
        match method {
            "error" => "error",
            "warn" => "warn",
            "debug" | "trace" => "debug",
            _ => "info",
        }
    }
}

thread_local! { static QUIET: Cell<bool> = const { Cell::new(false) }; }

/// Runs `work`, and drops the console output of the modules that it loads on this thread.
pub fn quietly<T>(work: impl FnOnce() -> T) -> T {
    /// The thread is reused, also after a panic.
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            QUIET.set(self.0);
        }
    }
    let _restore = Restore(QUIET.replace(true));
    work()
}

/// Logs console output that belongs to no hook.
pub(crate) fn log_while_loading(
    isolated: Option<&dyn HostEnvironment>,
    namespace: Option<&str>,
    level: &str,
    text: String,
) {
    match isolated {
        Some(host_environment) => host_environment.log(LogRecord {
            level: LogRecord::level_of(level),
            module: String::new(),
            message: text,
            request_id: String::new(),
            failure: false,
        }),
        None if QUIET.get() => {}
        None if matches!(level, "warn" | "error") => {
            tracing::warn!(target: "dgate::module", namespace, "while a module is loaded: {text}")
        }
        None => {
            tracing::info!(target: "dgate::module", namespace, "while a module is loaded: {text}")
        }
    }
}
