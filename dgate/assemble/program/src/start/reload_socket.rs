//! The socket over which `dgate reload PID` starts a reload and gets its result, which SIGHUP
//! cannot return.
//!
//! It is an abstract Unix socket that is named after the process, so it needs no setting, no file
//! and no Admin API. A connection is itself the request, so the gateway reads nothing. As with a
//! signal, only root and the gateway's own user can trigger a reload. A second socket requests a
//! [replacement](super::replace) of the process in the same way.

use super::notify::abstract_address;
use super::replace::{POLL_INTERVAL, is_running};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

const LOG_TARGET: &str = "dgate::start::reload_socket";

/// The write timeout for a result, and the delay after a failed `accept`.
const IO_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum size of a result in bytes.
const MAX_OUTCOME_BYTES: u64 = 1 << 20;

/// What a connection asks for.
#[derive(Clone, Copy)]
pub(crate) enum Action {
    Reload,
    Replace,
}

impl Action {
    fn socket_kind(self) -> &'static str {
        match self {
            Self::Reload => "reload",
            Self::Replace => "replace",
        }
    }
}

/// The address of the socket of this kind that belongs to process `pid`.
pub(super) fn named_after(kind: &str, pid: u32) -> io::Result<net::SocketAddr> {
    abstract_address(socket_name(kind, pid).as_bytes())
}

fn socket_name(kind: &str, pid: u32) -> String {
    // Include the PID namespace, because containers that share a network namespace also share
    // abstract socket names, and each has its own PID 1.
    let pid_namespace =
        std::fs::metadata("/proc/self/ns/pid").map_or(0, |namespace| namespace.ino());
    format!("dgate-{kind}-{pid_namespace}-{pid}")
}

/// The server side of the socket: the listener and the gateway's user ID, or `None` if binding
/// failed.
pub(super) struct ReloadSocket(Option<(UnixListener, u32)>);

impl ReloadSocket {
    /// Returns a socket that gets no requests.
    pub(super) fn closed() -> Self {
        Self(None)
    }

    /// Opens the socket. Failure is not fatal, because another gateway in this process may already
    /// have bound the name.
    pub(super) fn open(action: Action) -> Self {
        let open = || -> io::Result<_> {
            let address = named_after(action.socket_kind(), std::process::id())?;
            let listener = net::UnixListener::bind_addr(&address)?;
            listener.set_nonblocking(true)?;
            let user = UnixStream::pair()?.0.peer_cred()?.uid();
            Ok((UnixListener::from_std(listener)?, user))
        };
        let opened = open().inspect_err(|error| {
            tracing::warn!(target: LOG_TARGET, %error, "`dgate reload` cannot reach this gateway: use SIGHUP");
        });
        Self(opened.ok())
    }

    pub(super) fn is_open(&self) -> bool {
        self.0.is_some()
    }

    /// Waits for an authorized client. This method is cancel safe.
    pub(super) async fn next_request(&self) -> WaitingClient {
        let Some((listener, user)) = &self.0 else {
            return std::future::pending().await;
        };
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(IO_TIMEOUT).await;
                continue;
            };
            let peer = stream.peer_cred();
            if peer.is_ok_and(|peer| [0, *user].contains(&peer.uid())) {
                return WaitingClient(stream);
            }
        }
    }
}

/// A client that waits for the result of a reload.
pub(super) struct WaitingClient(UnixStream);

impl WaitingClient {
    /// Completes when the client has stopped waiting. This method is cancel safe.
    pub(super) async fn disconnected(&mut self) {
        let _ = tokio::io::copy(&mut self.0, &mut tokio::io::sink()).await;
    }

    pub(super) async fn respond(mut self, outcome: &(impl Serialize + Sync)) {
        let json = serde_json::to_vec(outcome).unwrap_or_default();
        // The result is also logged, so a disconnected client can be ignored.
        let _ = tokio::time::timeout(IO_TIMEOUT, self.0.write_all(&json)).await;
    }
}

/// The client side of a request. Dropping it cancels a replacement that has not begun.
pub(crate) struct Request {
    stream: UnixStream,
    user: u32,
}

impl Request {
    /// Requests an action from the gateway in process `pid`. Needs a runtime.
    ///
    /// # Errors
    /// The process is not a running gateway.
    pub(crate) fn send(action: Action, pid: u32) -> io::Result<Self> {
        let stream = net::UnixStream::connect_addr(&named_after(action.socket_kind(), pid)?)?;
        stream.set_nonblocking(true)?;
        let stream = UnixStream::from_std(stream)?;
        // Verify the peer, because any process can bind an abstract socket name.
        let peer = stream.peer_cred()?;
        if peer.pid() != pid.try_into().ok() {
            return Err(io::Error::other("its socket is bound by another process"));
        }
        let user = peer.uid();
        Ok(Self { stream, user })
    }

    /// The gateway's user ID.
    pub(crate) fn user(&self) -> u32 {
        self.user
    }

    /// Waits for the result.
    ///
    /// # Errors
    /// The process has exited, or belongs to another user.
    pub(crate) async fn result<T: DeserializeOwned>(self) -> io::Result<T> {
        let mut json = Vec::new();
        let mut stream = self.stream.take(MAX_OUTCOME_BYTES);
        stream.read_to_end(&mut json).await?;
        serde_json::from_slice(&json)
            .map_err(|_| io::Error::other("the process has exited, or belongs to another user"))
    }
}

/// Waits until the gateway in process `pid` has completed its startup. Returns `false` if it exits.
///
/// # Errors
/// The list of sockets cannot be read.
pub(crate) async fn wait_until_serving(pid: u32) -> io::Result<bool> {
    // A connection would start a reload, so look the socket up instead.
    let line_end = format!(" @{}\n", socket_name(Action::Reload.socket_kind(), pid));
    while is_running(pid) {
        if String::from_utf8_lossy(&std::fs::read("/proc/net/unix")?).contains(&line_end) {
            return Ok(true);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}
