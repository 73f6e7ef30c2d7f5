//! The audit log. Every write, failed authentication and forbidden read emits an event with the
//! target `dgate::audit`. Events for failed authentication and forbidden reads are rate limited.

use dgate_core::layer::trace::policy::client_field;
use dgate_core::query;
use http::{Method, StatusCode, Uri};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Maximum number of rejections logged per [`WINDOW`].
const MAX_REJECTIONS: u32 = 10;
const WINDOW: Duration = Duration::from_secs(1);
/// Longer comments are truncated in the log.
const MAX_COMMENT_CHARS: usize = 200;

/// The audit record for a write. It is logged on drop, so the write is recorded even if the client
/// disconnects.
pub(super) struct WriteRecord {
    pub(super) author: String,
    /// The `message` query parameter. It is logged because document writes and cache purges create
    /// no revision to store it in.
    pub(super) comment: Option<String>,
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) peer: SocketAddr,
    pub(super) dry_run: bool,
    /// `None` until there is a response.
    pub(super) status: Option<StatusCode>,
    pub(super) revision: Option<u64>,
    pub(super) is_heartbeat: bool,
}

/// A response extension that suppresses the audit record for a controller's unchanged report, which
/// arrives every few seconds.
#[derive(Clone, Copy)]
pub(super) struct Heartbeat;

/// Whether a request may change something.
pub(super) fn is_write(method: &Method) -> bool {
    !matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS)
}

/// Returns the `message` query parameter, truncated for the log.
pub(super) fn comment(uri: &Uri) -> Option<String> {
    let message =
        query::parameters(uri.query()?).find(|parameter| parameter.name() == "message")?;
    Some(message.value().chars().take(MAX_COMMENT_CHARS).collect())
}

impl Drop for WriteRecord {
    fn drop(&mut self) {
        if self.is_heartbeat {
            return;
        }
        let message = if self.dry_run {
            "dry run"
        } else if self.status.is_some() {
            "write call"
        } else {
            "write call, client disconnected"
        };
        // A dry run creates no revision.
        let revision = if self.dry_run { None } else { self.revision };
        tracing::info!(
            target: "dgate::audit",
            // Logged as a quoted string, because a token's issuer controls the value.
            who = self.author,
            method = %self.method,
            path = self.path,
            status = self.status.map(|s| s.as_u16()),
            revision,
            peer = client_field(self.peer),
            comment = self.comment,
            "{message}"
        );
    }
}

/// Logs up to [`MAX_REJECTIONS`] rejected requests per [`WINDOW`], and counts the rest.
#[derive(Default)]
pub(super) struct RejectionLog(parking_lot::Mutex<CurrentWindow>);

#[derive(Default)]
struct CurrentWindow {
    began: Option<Instant>,
    logged: u32,
    /// The number of rejections since the last logged one, including in earlier windows.
    suppressed: u64,
}

impl RejectionLog {
    /// Logs a failed authentication, subject to the rate limit.
    pub(super) fn log_unauthenticated(
        &self,
        peer: SocketAddr,
        method: &Method,
        path: &str,
        reason: &str,
    ) {
        if let Some(suppressed) = self.take_log_slot() {
            tracing::warn!(target: "dgate::audit", peer = client_field(peer), %method, path, reason, suppressed, "authentication refused");
        }
    }

    /// Logs a read that the caller's role forbids, subject to the rate limit.
    pub(super) fn log_forbidden(&self, peer: SocketAddr, method: &Method, path: &str, who: &str) {
        if let Some(suppressed) = self.take_log_slot() {
            tracing::warn!(target: "dgate::audit", who, peer = client_field(peer), %method, path, suppressed, "read refused");
        }
    }

    /// Returns the number of rejections suppressed since the last logged one, or `None` if the rate
    /// limit is reached.
    fn take_log_slot(&self) -> Option<u64> {
        let mut window = self.0.lock();
        if window.began.is_none_or(|began| began.elapsed() >= WINDOW) {
            window.began = Some(Instant::now());
            window.logged = 0;
        }
        if window.logged >= MAX_REJECTIONS {
            window.suppressed += 1;
            return None;
        }
        window.logged += 1;
        Some(std::mem::take(&mut window.suppressed))
    }
}
