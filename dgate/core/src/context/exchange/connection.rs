//! Gives request processing access to the client's connection, to send interim (1xx) responses and
//! to store per-connection state, such as NTLM-authenticated upstream connections.
//!
//! A listener implements the [`ClientConnection`] trait for each connection that it accepts, and owns that
//! connection's state in a `ConnectionState` value. Requests reach both through the weak handle in
//! [`Client::connection`](super::Client::connection).

use super::interim;
use http::{HeaderMap, StatusCode, Version};
use std::any::Any;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};

/// The interface through which a listener exposes a client connection.
pub trait ClientConnection: Send + Sync + 'static {
    /// Sends an interim response (1xx) for the current request. `false` if that is not possible.
    fn send_interim_response(&self, status: StatusCode, headers: &HeaderMap) -> bool;
    /// Returns the per-connection state, which is dropped with the connection.
    fn connection_state(&self) -> &ConnectionState;
    /// Whether the client has closed its sending side.
    fn has_ended(&self) -> bool {
        false
    }
    /// The address to which the client has connected.
    // Used by `dgate-server`.
    #[doc(hidden)]
    fn destination(&self) -> Option<SocketAddr> {
        None
    }
    /// Records that the current request has been sent upstream. Called only if the response is
    /// slow.
    // Used by `dgate-server`.
    #[doc(hidden)]
    fn mark_forwarded(&self) {}
    /// Returns a guard that delays graceful shutdown, even after the connection closes.
    // Used by `dgate-server`.
    #[doc(hidden)]
    fn shutdown_guard(&self) -> Option<Box<dyn Send>> {
        None
    }
    /// Returns a token that delays graceful shutdown while a module works after its response. It
    /// takes no lock.
    // Used by `dgate-server`.
    #[doc(hidden)]
    fn background_token(&self) -> Option<Arc<()>> {
        None
    }
}

/// A weak reference to the client connection that a request arrived on.
#[derive(Clone)]
pub struct Connection {
    link: Weak<dyn ClientConnection>,
    version: Version,
    /// The request's stream ID in HTTP/2 and HTTP/3.
    stream: u32,
    had_connection_state: bool,
}

// A `ClientConnection` contains only flags and a queue, which remain valid if a handler panics.
impl std::panic::UnwindSafe for Connection {}
impl std::panic::RefUnwindSafe for Connection {}

impl Connection {
    /// Creates a connection handle for a request with the given HTTP version.
    pub fn new<L: ClientConnection>(link: &Arc<L>, version: Version) -> Self {
        let weak = Arc::downgrade(link);
        Self {
            had_connection_state: link.connection_state().0.get().is_some(),
            link: weak,
            version,
            stream: interim::running_stream(),
        }
    }

    /// The HTTP version of the request.
    pub fn version(&self) -> Version {
        self.version
    }

    /// Whether per-connection upstream state already existed when the request began.
    pub(crate) fn had_connection_state(&self) -> bool {
        self.had_connection_state
    }

    /// Whether the client supports interim responses, which HTTP/1.0 does not (RFC 9110 §15.2).
    pub(crate) fn accepts_interim(&self) -> bool {
        self.version >= Version::HTTP_11
    }

    /// Whether the client has closed its sending side.
    pub(crate) fn has_ended(&self) -> bool {
        self.link.upgrade().is_some_and(|link| link.has_ended())
    }

    /// The address to which the client has connected, while the connection is open.
    pub(crate) fn destination(&self) -> Option<SocketAddr> {
        self.link.upgrade()?.destination()
    }

    /// Notifies the listener that the current request has been sent upstream.
    pub(crate) fn mark_forwarded(&self) {
        if let Some(link) = self.link.upgrade() {
            link.mark_forwarded();
        }
    }

    /// Returns a guard that delays graceful shutdown until it is dropped.
    pub(crate) fn shutdown_guard(&self) -> Option<Box<dyn Send>> {
        self.link.upgrade()?.shutdown_guard()
    }

    /// Sends an interim response to the client, if possible. Only 103 is supported over HTTP/2 and
    /// HTTP/3.
    pub(crate) fn send_interim(&self, status: StatusCode, headers: &HeaderMap) -> bool {
        if self.version >= Version::HTTP_2 {
            let address = (self.link.as_ptr().addr(), self.stream);
            return status == StatusCode::EARLY_HINTS && interim::queue(address, headers);
        }
        self.accepts_interim()
            && self
                .link
                .upgrade()
                .is_some_and(|link| link.send_interim_response(status, headers))
    }

    /// Calls `use_state` with the per-connection state. Returns `None` if there is no state of type
    /// `T`, or if the connection cannot store state.
    pub(crate) fn with_existing_state<T: Any, R>(
        &self,
        use_state: impl FnOnce(&T) -> R,
    ) -> Option<R> {
        let link = self.stateful_link()?;
        let state = link.connection_state().0.get()?;
        state.downcast_ref().map(use_state)
    }

    /// Like [`Self::with_existing_state`], but it creates the state if there is none.
    pub(crate) fn with_state_or_default<T, R>(&self, use_state: impl FnOnce(&T) -> R) -> Option<R>
    where
        T: Any + Default + Send + Sync,
    {
        let link = self.stateful_link()?;
        let state = link
            .connection_state()
            .0
            .get_or_init(|| Box::new(T::default()));
        state.downcast_ref().map(use_state)
    }

    /// Returns `None` if the connection is closed or uses HTTP/2 or later, where several users'
    /// requests may share a connection.
    fn stateful_link(&self) -> Option<Arc<dyn ClientConnection>> {
        if self.version >= Version::HTTP_2 {
            return None;
        }
        self.link.upgrade()
    }
}

impl super::Exchange {
    /// See [`ClientConnection::background_token`]. Returns `None` once the client connection is gone.
    pub(crate) fn background_token(&self) -> Option<Arc<()>> {
        let connection = self.client().connection.as_ref()?;
        connection.link.upgrade()?.background_token()
    }
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection")
            .field("version", &self.version)
            .finish_non_exhaustive()
    }
}

/// Opaque state that the upstream client in `dgate-core` stores for each client connection.
#[derive(Default)]
pub struct ConnectionState(OnceLock<Box<dyn Any + Send + Sync>>);

impl std::fmt::Debug for ConnectionState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Belongings")
            .field(&self.0.get().is_some())
            .finish()
    }
}
