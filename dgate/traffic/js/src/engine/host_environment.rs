//! Lets tools intercept a module's interactions with its host. `dgate module run` captures logs,
//! while `dgate module test` and Admin API test runs also mock `fetch`.

use super::custom_metrics::{CustomSeries, Measurement};
use dgate_core::{BoxFuture, Exchange, Request, Response};
use dgate_model::broadcast::Hub;
use dgate_model::resource::NetPermission;
use std::cell::Cell;
use std::sync::Arc;
use url::Url;

/// Callbacks that observe or replace a module's logging, metrics and network access.
pub trait HostEnvironment: Send + Sync + 'static {
    /// Intercepts a `fetch`, bypassing permission checks. An error becomes a `TypeError` message.
    /// Return `None` to send the request over the network.
    fn fetch(&self, _: &Url, _: &mut Request) -> Option<BoxFuture<Result<Response, String>>> {
        None
    }

    /// Returns the policy for a TCP connection, or for a DNS lookup if there is no port.
    fn socket(&self, _host: &str, _port: Option<u16>) -> SocketRule {
        SocketRule::Permissions
    }

    /// Receives console output and exceptions of modules.
    fn log(&self, record: LogRecord);

    /// Called for each unhandled promise rejection, with its description and stack trace.
    fn unhandled_rejection(&self, _module: &str, _description: &str) {}

    /// Called for each measurement of `dgate/metrics`.
    fn measure(&self, _: &CustomSeries, _: Measurement<'_>) {}

    /// Called after each change of `ctx.log`.
    fn log_fields_changed(&self, _: &Exchange) {}

    /// Called when a hook starts. Work passed to `waitUntil` counts as part of the hook, but an open
    /// WebSocket or response stream does not. A hook starts again if these call `waitUntil` later.
    fn hook_started(&self) {}

    /// Called when a hook and all its work passed to `waitUntil` have ended.
    fn hook_ended(&self) {}

    /// Whether `requestComplete` counts as started from the end of the response, although it then
    /// waits for its task, and for the request's WebSocket to close.
    fn counts_waiting_hooks(&self) -> bool {
        true
    }

    /// Returns a token that is kept until a request to the document store has finished.
    fn store_request_token(&self) -> Option<Arc<()>> {
        None
    }

    /// Returns the broadcast channels that the modules join, if the tool uses them too.
    fn broadcasts(&self) -> Option<Arc<Hub>> {
        None
    }

    /// Whether to exclude the modules from the process's logs and metrics, because the process also
    /// serves live traffic.
    fn is_isolated(&self) -> bool {
        false
    }
}

/// Whether a module may reach a host over TCP.
pub enum SocketRule {
    /// `permissions.net` decides, as in a gateway.
    Permissions,
    /// These entries apply, in place of a missing `permissions.net`.
    Permitted(Vec<NetPermission>),
    /// Access is denied, with a message that explains how to allow it.
    Denied(String),
}

/// A log entry of a module.
#[derive(Clone, Debug)]
pub struct LogRecord {
    /// `debug`, `info`, `warn` or `error`.
    pub level: &'static str,
    /// The module name. Empty for top-level code, because a group's modules are evaluated together.
    pub module: String,
    /// Exceptions include their source positions.
    pub message: String,
    pub request_id: String,
    /// Whether this is an exception and not console output.
    pub failure: bool,
}

impl LogRecord {
    /// Maps a `console` method to a log level.
    pub(crate) fn level_for_method(method: &str) -> &'static str {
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
    /// Restores the flag even after a panic, because the thread is reused.
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            QUIET.set(self.0);
        }
    }
    let _restore = Restore(QUIET.replace(true));
    work()
}

/// Whether this thread runs in [`quietly`].
pub(crate) fn is_quiet() -> bool {
    QUIET.get()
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
            level: LogRecord::level_for_method(level),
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
