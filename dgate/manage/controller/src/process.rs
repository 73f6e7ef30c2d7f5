//! Process-level support: standard output, shutdown signals, deduplicated error logging and the
//! hostname.

use std::io::{ErrorKind, Write};
use tokio::signal::unix::{SignalKind, signal};

pub(crate) fn print(text: &str) -> Result<(), String> {
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(format!("cannot write the output: {error}"))
        }
        _ => Ok(()),
    }
}

/// Waits for SIGTERM or SIGINT.
pub(crate) async fn stop_signal() -> Result<(), String> {
    let mut terminate = signal(SignalKind::terminate())
        .map_err(|error| format!("cannot handle signals: {error}"))?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    Ok(())
}

/// Logs an error once, however often it repeats.
#[derive(Default)]
pub(crate) struct FailureLog(Option<String>);

impl FailureLog {
    pub(crate) fn record(&mut self, result: Result<(), String>) {
        let failure = result.err();
        if let Some(cause) = failure.as_ref().filter(|_| failure != self.0) {
            tracing::warn!("{cause}");
        }
        self.0 = failure;
    }

    /// The last result, if it was an error.
    pub(crate) fn cause(&self) -> Option<String> {
        self.0.clone()
    }

    /// Whether the last result was an error.
    pub(crate) fn is_failing(&self) -> bool {
        self.0.is_some()
    }
}

pub(crate) fn hostname() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}
