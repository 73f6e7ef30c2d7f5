//! The events that stop a gateway or reload its configuration: Unix signals, or a future from the
//! application.

use dgate_core::BoxFuture;
use futures_util::future::Shared;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The argument of `Builder::with_graceful_shutdown`. It is shared because a builder can be cloned.
pub(super) type ShutdownFuture = Shared<BoxFuture<()>>;

/// The source of one event.
pub(crate) enum Trigger {
    Signal(Signal),
    Future(ShutdownFuture),
    Never,
}

impl Trigger {
    /// Waits for the event. It is cancel safe, and returns `None` if the runtime has stopped.
    pub(crate) async fn recv(&mut self) -> Option<()> {
        match self {
            Self::Signal(signal) => return signal.recv().await,
            Self::Future(future) => future.clone().await,
            Self::Never => std::future::pending::<()>().await,
        }
        Some(())
    }
}

/// SIGTERM, SIGINT and SIGHUP, or their replacements.
pub(crate) struct Signals {
    pub(crate) term: Trigger,
    pub(crate) int: Trigger,
    #[cfg(feature = "cli")]
    pub(crate) hangup: Trigger,
}

impl Signals {
    /// Installs handlers for all three signals.
    #[cfg(feature = "cli")]
    pub(crate) fn new() -> std::io::Result<Self> {
        Ok(Self {
            hangup: Trigger::Signal(signal(SignalKind::hangup())?),
            ..Self::without_reload()?
        })
    }

    /// Installs handlers for SIGTERM and SIGINT.
    pub(super) fn without_reload() -> std::io::Result<Self> {
        Ok(Self {
            term: Trigger::Signal(signal(SignalKind::terminate())?),
            int: Trigger::Signal(signal(SignalKind::interrupt())?),
            #[cfg(feature = "cli")]
            hangup: Trigger::Never,
        })
    }

    /// Installs no handlers. The future replaces SIGTERM.
    pub(super) fn from_future(shutdown: ShutdownFuture) -> Self {
        Self {
            term: Trigger::Future(shutdown),
            int: Trigger::Never,
            #[cfg(feature = "cli")]
            hangup: Trigger::Never,
        }
    }
}
