//! Notifies `request_complete` hooks when a client request has finished.
//!
//! Each hook registers a listener on the exchange, and the trace layer calls the listeners when the
//! response ends. For an upgraded connection (a tunnel), such as a WebSocket, the hooks wait until
//! it closes.

use crate::error::ErrorKind;
use crate::exchange::Exchange;
use crate::wire::counted::{ByteCounts, CountedIo};
use http::StatusCode;
use parking_lot::{Mutex, MutexGuard};
use std::net::IpAddr;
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
    /// The number of bytes that the client sent over a WebSocket or another upgraded connection,
    /// including frame headers. `None` if the connection was not upgraded.
    pub socket_bytes_in: Option<u64>,
    /// Like [`Self::socket_bytes_in`], for the bytes that were sent to the client.
    pub socket_bytes_out: Option<u64>,
    /// The number of upstream attempts, including retries.
    pub attempts: u32,
    /// The kind of error, even if an error handler replaced the response.
    pub error: Option<ErrorKind>,
    /// The endpoint whose response the client received, or else that of the last attempt.
    pub upstream: Option<String>,
    /// The client's IP address, masked or omitted as `log.client` specifies.
    pub client: Option<IpAddr>,
    /// The request's path, with secrets redacted.
    pub path: String,
    /// The request's `User-Agent`, with secrets redacted.
    pub user_agent: Option<String>,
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

/// A callback that starts one hook. It receives the hook's call, the response details, and a
/// guard to hold until the hook finishes.
type Listener = Box<dyn FnOnce(&Exchange, ResponseEnd, Arc<()>) + Send>;

struct RegisteredListener {
    /// The memory address of the hooks.
    id: usize,
    /// The call that passed the hook. It refers back to the client request, which is safe because
    /// every request that has listeners also has a record that calls them when it is dropped.
    call: Exchange,
    listener: Listener,
}

/// A channel of which each open tunnel holds a receiver. Its value is the traffic of the client's
/// connection, once that has been upgraded.
type Tunnels = watch::Sender<Option<Arc<ByteCounts>>>;

/// Delays a request's completion hooks while its tunnel is open, and counts the tunnel's bytes.
pub struct TunnelToken {
    /// Set if the request has completion hooks.
    hooks: Option<(Tunnels, watch::Receiver<Option<Arc<ByteCounts>>>)>,
    pub(crate) counts: Arc<ByteCounts>,
}

impl TunnelToken {
    /// Wraps the client's upgraded connection, so that its bytes are counted.
    pub(super) fn count<T>(&self, client: T) -> CountedIo<T> {
        if let Some((tunnels, _)) = &self.hooks {
            tunnels.send_replace(Some(self.counts.clone()));
        }
        CountedIo::new(client, self.counts.clone())
    }
}

/// The completion hooks of one client request.
#[derive(Default)]
pub struct CompletionHooks(Mutex<CompletionState>);

#[derive(Default)]
struct CompletionState {
    listeners: Vec<RegisteredListener>,
    /// Set once the listeners have been called. Its strong count is nonzero while any hook is
    /// running.
    running: Option<Weak<()>>,
    tunnels: Option<Tunnels>,
}

impl CompletionHooks {
    fn state(ctx: &Exchange) -> MutexGuard<'_, CompletionState> {
        ctx.slots().get_or_default::<Self>().0.lock()
    }

    #[inline]
    fn existing(ctx: &Exchange) -> Option<MutexGuard<'_, CompletionState>> {
        Some(ctx.slots().get::<Self>()?.0.lock())
    }

    /// Adds a listener for this call, unless `id` already has one or the request has ended. Returns
    /// whether it is the request's first listener.
    pub(crate) fn register(ctx: &Exchange, id: usize, listener: Listener) -> bool {
        let wants_upgrade = ctx.wants_upgrade();
        let mut state = Self::state(ctx);
        let is_registered = state.listeners.iter().any(|known| known.id == id);
        if is_registered || state.running.is_some() || ctx.has_ended() {
            return false;
        }
        if wants_upgrade {
            state.tunnels.get_or_insert_default();
        }
        let call = ctx.clone();
        state
            .listeners
            .push(RegisteredListener { id, call, listener });
        state.listeners.len() == 1
    }

    /// Assigns a listener to a call that has returned, which supersedes earlier calls.
    pub(crate) fn move_to(ctx: &Exchange, id: usize) {
        let mut state = Self::state(ctx);
        let known = state.listeners.iter_mut().find(|known| known.id == id);
        let superseded = known.map(|known| std::mem::replace(&mut known.call, ctx.clone()));
        // The call's values may run any code when they are dropped.
        drop(state);
        drop(superseded);
    }

    /// Whether a completion hook waits for the end of the request.
    #[inline]
    pub(crate) fn exist(ctx: &Exchange) -> bool {
        Self::existing(ctx).is_some_and(|state| !state.listeners.is_empty())
    }

    /// Calls the listeners. `end` is evaluated only if there are any.
    #[inline]
    pub(crate) fn start(ctx: &Exchange, end: impl FnOnce() -> ResponseEnd) {
        let Some(mut state) = Self::existing(ctx) else {
            return;
        };
        let listeners = std::mem::take(&mut state.listeners);
        if listeners.is_empty() {
            return;
        }
        let running = Arc::new(());
        state.running = Some(Arc::downgrade(&running));
        drop(state);
        let end = end();
        for RegisteredListener { call, listener, .. } in listeners {
            listener(&call, end, running.clone());
        }
    }

    /// Whether the request has ended, and all its completion hooks have finished.
    pub fn have_finished(ctx: &Exchange) -> bool {
        if !ctx.has_ended() {
            return false;
        }
        let Some(state) = Self::existing(ctx) else {
            return true;
        };
        state.listeners.is_empty() && state.running.as_ref().map_or(0, Weak::strong_count) == 0
    }

    /// A token that an upgraded connection holds, so that completion hooks run after it has closed.
    pub fn tunnel_token(ctx: &Exchange) -> TunnelToken {
        TunnelToken {
            hooks: Self::tunnels(ctx).map(|tunnels| (tunnels.clone(), tunnels.subscribe())),
            counts: Arc::default(),
        }
    }

    /// Makes this request's completion hooks wait for a tunnel that `subrequest` opens.
    pub(crate) fn follow_tunnel_of(ctx: &Exchange, subrequest: &Exchange) {
        if let Some(tunnels) = Self::tunnels(ctx) {
            Self::state(subrequest).tunnels = Some(tunnels);
        }
    }

    /// Returns a channel that closes when all [tunnel tokens](Self::tunnel_token) have been
    /// dropped.
    pub(crate) fn tunnels(ctx: &Exchange) -> Option<Tunnels> {
        Self::existing(ctx)?.tunnels.clone()
    }
}
