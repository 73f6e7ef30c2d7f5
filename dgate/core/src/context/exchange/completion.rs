//! Notifies `request_complete` hooks when a client request has finished.
//!
//! Each hook registers a listener on the exchange, and the trace layer calls the listeners when the
//! response ends. For an upgraded connection (a tunnel), such as a WebSocket, the hooks wait until
//! it closes.

use super::Exchange;
use crate::error::ErrorKind;
use http::StatusCode;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// How a request ended, with the values of the access log.
#[non_exhaustive]
#[derive(Clone, Debug, Default)]
pub struct Completion {
    /// The final status, or 499 if the client disconnected before the response.
    pub status: StatusCode,
    /// The time from the request head to the end of the response, or until the WebSocket closed.
    pub duration: Duration,
    /// The size of the request body.
    pub bytes_in: u64,
    /// The number of response body bytes sent.
    pub bytes_out: u64,
    /// The number of upstream attempts, including retries.
    pub attempts: u32,
    /// The kind of error, even if an error handler replaced the response.
    pub error: Option<ErrorKind>,
    /// The endpoint of the last attempt.
    pub upstream: Option<String>,
}

/// The response details that the trace layer passes to listeners, from which a [`Completion`] is
/// built.
#[derive(Clone, Copy)]
pub(crate) struct ResponseEnd {
    pub(crate) status: StatusCode,
    pub(crate) duration: Duration,
    /// `None` if no access record has measured the request body.
    pub(crate) bytes_in: Option<u64>,
    pub(crate) bytes_out: u64,
    pub(crate) error: Option<ErrorKind>,
}

/// A callback that starts one hook. It receives the request's exchange, the response details, and a
/// guard to hold until the hook finishes.
type Listener = Box<dyn FnOnce(&Exchange, ResponseEnd, Arc<()>) + Send>;

/// The completion hooks of one client request.
#[derive(Default)]
pub(super) struct CompletionState {
    /// Each listener with its ID, which is the memory address of its hooks.
    listeners: Vec<(usize, Listener)>,
    /// Set once the listeners have been called. Its strong count is nonzero while any hook is
    /// running.
    running: Option<Weak<()>>,
    /// Each open tunnel holds a receiver of this channel.
    tunnels: Option<watch::Sender<()>>,
}

impl Exchange {
    /// Adds a listener, unless `id` already has one or the request has ended. Returns whether it is
    /// the request's first listener.
    pub(crate) fn on_completion(&self, id: usize, listener: Listener) -> bool {
        let wants_upgrade = self.wants_upgrade();
        let mut extras = self.extras();
        let state = &mut extras.completion;
        let is_registered = state
            .listeners
            .iter()
            .any(|(listener_id, _)| *listener_id == id);
        if is_registered || state.running.is_some() || self.has_ended() {
            return false;
        }
        if wants_upgrade {
            state.tunnels.get_or_insert_default();
        }
        state.listeners.push((id, listener));
        state.listeners.len() == 1
    }

    /// Whether a completion hook waits for the end of the request.
    #[inline]
    pub(crate) fn has_completion_hook(&self) -> bool {
        self.existing_extras()
            .is_some_and(|extras| !extras.completion.listeners.is_empty())
    }

    /// Calls the listeners. `end` is evaluated only if there are any.
    #[inline]
    pub(crate) fn complete(&self, end: impl FnOnce() -> ResponseEnd) {
        let Some(mut extras) = self.existing_extras() else {
            return;
        };
        let listeners = std::mem::take(&mut extras.completion.listeners);
        if listeners.is_empty() {
            return;
        }
        let running = Arc::new(());
        extras.completion.running = Some(Arc::downgrade(&running));
        drop(extras);
        let end = end();
        for (_, listener) in listeners {
            listener(self, end, running.clone());
        }
    }

    /// Whether the request has ended, and all its completion hooks have finished.
    pub(crate) fn has_completed(&self) -> bool {
        if !self.has_ended() {
            return false;
        }
        let Some(extras) = self.existing_extras() else {
            return true;
        };
        let state = &extras.completion;
        state.listeners.is_empty() && state.running.as_ref().map_or(0, Weak::strong_count) == 0
    }

    /// A token that an upgraded connection holds, so that completion hooks run after it has closed.
    pub(crate) fn tunnel_token(&self) -> Option<watch::Receiver<()>> {
        Some(self.tunnels()?.subscribe())
    }

    /// Makes this request's completion hooks wait for a tunnel that `subrequest` opens.
    pub(crate) fn follow_tunnel_of(&self, subrequest: &Self) {
        if let Some(tunnels) = self.tunnels() {
            subrequest.extras().completion.tunnels = Some(tunnels);
        }
    }

    /// Returns a channel that closes when all [tunnel tokens](Self::tunnel_token) have been
    /// dropped.
    pub(crate) fn tunnels(&self) -> Option<watch::Sender<()>> {
        self.existing_extras()?.completion.tunnels.clone()
    }
}
