//! Tracks an attempt's progress through DNS, connect, TLS and send, so that an outer timeout can
//! report which phase it interrupted.

use crate::error::{Error, ErrorKind};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

/// How far an upstream request has progressed, in chronological order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    NotStarted,
    Dns,
    /// Connecting to an outbound proxy.
    Proxy,
    /// The outbound proxy is connecting to the endpoint.
    Tunnel,
    Connect,
    Tls,
    /// The connection is established, but HTTP/2 may still be exchanging its settings.
    Established,
    /// The request was handed to a newly opened connection.
    SentOnNew,
    /// The request was handed to a pooled connection.
    SentOnReused,
}

impl Stage {
    const ALL: [Self; 9] = [
        Self::NotStarted,
        Self::Dns,
        Self::Proxy,
        Self::Tunnel,
        Self::Connect,
        Self::Tls,
        Self::Established,
        Self::SentOnNew,
        Self::SentOnReused,
    ];

    pub(crate) fn is_connecting(self) -> bool {
        (Self::Dns..=Self::Established).contains(&self)
    }

    /// The `connection` field of logs and traces.
    pub(crate) fn connection(self) -> Option<&'static str> {
        match self {
            Self::NotStarted => None,
            Self::SentOnReused => Some("reused"),
            _ => Some("new"),
        }
    }

    /// The `failed_in` field of logs and traces.
    pub(crate) fn phase(self, is_uploading: bool) -> Option<&'static str> {
        Some(match self {
            Self::NotStarted => return None,
            Self::Dns => "dns",
            Self::Proxy | Self::Tunnel | Self::Connect | Self::Established => "connect",
            Self::Tls => "tls",
            Self::SentOnNew | Self::SentOnReused if is_uploading => "upload",
            Self::SentOnNew | Self::SentOnReused => "response",
        })
    }

    /// Converts a timeout that interrupted this stage to a connect timeout that names the stage.
    pub(crate) fn connect_timeout(self, timeout: &Error) -> Error {
        let limit = timeout.error_chain().unwrap_or_default();
        let cause = match self {
            Self::Proxy => {
                return proxy_error(format!("connecting to the proxy timed out: {limit}"));
            }
            Self::Tunnel => format!("the outbound proxy did not open a tunnel: {limit}"),
            Self::Tls => format!("TLS handshake timed out: {limit}"),
            Self::Established => format!("HTTP/2 handshake timed out: {limit}"),
            _ => limit,
        };
        Error::new(ErrorKind::ConnectTimeout)
            .with_setting_of(timeout)
            .with_cause(cause)
    }
}

/// Creates the error for a failure of the outbound proxy, which says nothing about the endpoint.
pub(super) fn proxy_error(reason: String) -> Error {
    Error::from_setting(
        ErrorKind::OutboundProxy,
        "the outbound proxy",
        reason.clone(),
    )
    .with_cause(reason)
}

/// A [`Stage`] that a future updates and its owner reads.
#[derive(Default)]
pub(crate) struct StageCell(AtomicU8);

impl StageCell {
    #[inline]
    pub(crate) fn set(&self, stage: Stage) {
        self.0.store(stage as u8, Relaxed);
    }

    pub(crate) fn get(&self) -> Stage {
        let index = usize::from(self.0.load(Relaxed));
        Stage::ALL.get(index).copied().unwrap_or(Stage::NotStarted)
    }
}

/// The stage of the connection that a request is waiting for, which may outlive the request.
#[derive(Default)]
pub(super) struct OpeningStage {
    pub(super) this_request: Arc<StageCell>,
    /// Set while the request waits for an HTTP/2 connection that another request is opening.
    pub(super) joined: Mutex<Option<Arc<StageCell>>>,
}

impl OpeningStage {
    pub(super) fn get(&self) -> Stage {
        let joined = self.joined.lock();
        joined.as_ref().unwrap_or(&self.this_request).get()
    }
}

/// A guard that stores the result of `from` in `to` when dropped, so that the last stage is
/// recorded even if a timeout cancels the future.
pub(crate) struct StageReportGuard<'a, F: Fn() -> Stage> {
    pub(crate) from: F,
    pub(crate) to: &'a StageCell,
}

impl<F: Fn() -> Stage> Drop for StageReportGuard<'_, F> {
    fn drop(&mut self) {
        self.to.set((self.from)());
    }
}
