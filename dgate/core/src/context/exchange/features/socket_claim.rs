//! Lets a module step between a WebSocket client and the tunnel or inner module that has accepted
//! the handshake.
//!
//! Whoever responds with 101 takes the client's upgrade as a [`ClaimedUpgrade`], and waits for the
//! connection. Until the response has been sent, an outer module can [divert](SocketClaim::divert)
//! that claim: its owner then gets an in-memory pipe, and the client's upgrade is pending again.

use super::completion::TunnelToken;
use crate::exchange::Exchange;
use http::HeaderMap;
use http::header::{SEC_WEBSOCKET_EXTENSIONS, SEC_WEBSOCKET_PROTOCOL};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};

/// The size of a pipe's buffer in each direction.
const PIPE_CAPACITY: usize = 16 * 1024;

/// The client's connection after the handshake, or a pipe to a module.
pub trait ClientIo: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ClientIo for T {}

/// The client's side of an upgrade that has been accepted.
pub struct ClaimedUpgrade(Arc<Claim>);

/// A module's view of an accepted WebSocket handshake.
#[derive(Clone)]
pub struct SocketClaim(Arc<Claim>);

struct Claim {
    state: Mutex<ClaimState>,
    /// The module's end of the pipe, until the module takes it.
    pipe: Mutex<Option<DuplexStream>>,
    negotiated: HeaderMap,
}

enum ClaimState {
    Waiting(OnUpgrade, Option<Waker>),
    Diverted(DuplexStream),
    Ended,
}

/// The claim on a client request's upgrade. There is at most one, because a claim takes the upgrade.
#[derive(Default)]
struct CurrentClaim(Mutex<Weak<Claim>>);

impl ClaimedUpgrade {
    /// Takes the client's pending upgrade, if any. `handshake` contains the headers of the 101
    /// response if it opens a WebSocket. Other protocols cannot be diverted.
    pub fn take(ctx: &Exchange, handshake: Option<&HeaderMap>) -> Option<Self> {
        let claim = Arc::new(Claim {
            state: Mutex::new(ClaimState::Waiting(ctx.take_upgrade()?, None)),
            pipe: Mutex::default(),
            negotiated: handshake.map(negotiated_headers).unwrap_or_default(),
        });
        if handshake.is_some() {
            SocketClaim(claim.clone()).set_current(ctx);
        }
        Some(Self(claim))
    }

    /// Waits until the response has been sent, or a module has diverted the claim. Returns `None` if
    /// the client has disconnected or received another response. `token` counts the bytes of the
    /// client's connection, but not those of a pipe.
    pub async fn open(self, token: &TunnelToken) -> Option<Box<dyn ClientIo>> {
        poll_fn(|cx| self.poll_open(cx, token)).await
    }

    /// Polls the upgrade under the lock, so that it never has two owners.
    fn poll_open(
        &self,
        cx: &mut Context<'_>,
        token: &TunnelToken,
    ) -> Poll<Option<Box<dyn ClientIo>>> {
        let mut state = self.0.state.lock();
        if let ClaimState::Waiting(upgrade, waker) = &mut *state {
            *waker = Some(cx.waker().clone());
            let result = ready!(Pin::new(upgrade).poll(cx));
            *state = ClaimState::Ended;
            return Poll::Ready(match result {
                Ok(connection) => Some(Box::new(token.count(TokioIo::new(connection)))),
                Err(error) => {
                    tracing::debug!(%error, "the client disconnected before the upgrade completed");
                    None
                }
            });
        }
        Poll::Ready(match std::mem::replace(&mut *state, ClaimState::Ended) {
            ClaimState::Diverted(pipe) => Some(Box::new(pipe)),
            ClaimState::Waiting(..) | ClaimState::Ended => None,
        })
    }
}

impl Drop for ClaimedUpgrade {
    fn drop(&mut self) {
        *self.0.state.lock() = ClaimState::Ended;
    }
}

impl SocketClaim {
    /// Returns the claim that is waiting for the client's connection, if any.
    pub fn current(ctx: &Exchange) -> Option<Self> {
        let claim = Self(ctx.slots().get::<CurrentClaim>()?.0.lock().upgrade()?);
        claim.is_waiting().then_some(claim)
    }

    pub(crate) fn set_current(&self, ctx: &Exchange) {
        *ctx.slots().get_or_default::<CurrentClaim>().0.lock() = Arc::downgrade(&self.0);
    }

    /// Whether the claim's owner is still going to get the client's connection.
    pub fn is_waiting(&self) -> bool {
        matches!(*self.0.state.lock(), ClaimState::Waiting(..))
    }

    /// The `Sec-WebSocket-Protocol` and `Sec-WebSocket-Extensions` that the claim's owner has chosen.
    pub fn negotiated(&self) -> &HeaderMap {
        &self.0.negotiated
    }

    /// Connects the claim's owner to a pipe, and returns the client's upgrade to the exchange. Has no
    /// effect unless this is the exchange's [current](Self::current) claim.
    pub fn divert(&self, ctx: &Exchange) {
        if !Self::current(ctx).is_some_and(|current| Arc::ptr_eq(&current.0, &self.0)) {
            return;
        }
        let mut state = self.0.state.lock();
        let previous = std::mem::replace(&mut *state, ClaimState::Ended);
        let ClaimState::Waiting(upgrade, waker) = previous else {
            *state = previous;
            return;
        };
        let (owner_end, module_end) = tokio::io::duplex(PIPE_CAPACITY);
        *state = ClaimState::Diverted(owner_end);
        *self.0.pipe.lock() = Some(module_end);
        ctx.request().upgrade.set(Some(upgrade));
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Takes the module's end of the pipe, after [`Self::divert`]. If no module takes it, the pipe
    /// closes with the last handle to the claim.
    pub fn take_pipe(&self) -> Option<DuplexStream> {
        self.0.pipe.lock().take()
    }
}

fn negotiated_headers(handshake: &HeaderMap) -> HeaderMap {
    let mut negotiated = HeaderMap::new();
    for name in [SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_EXTENSIONS] {
        for value in handshake.get_all(&name) {
            // Fails only if the map is full.
            let _ = negotiated.try_append(&name, value.clone());
        }
    }
    negotiated
}
