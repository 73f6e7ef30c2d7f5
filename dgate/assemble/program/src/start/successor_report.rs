//! Tells `dgate reload --replace` why the new process cannot start.
//!
//! The command listens on an abstract socket that is named after the old process. The new process
//! connects when it starts, and writes its startup error, if any. The old process is not involved,
//! so it may be of an earlier release.

use super::reload_socket::named_after;
use dgate_model::StartError;
use std::io::{self, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;

const SOCKET_KIND: &str = "successor";

/// Fits into the socket's buffer, because the command reads only after the process has exited.
const MAX_REPORT_BYTES: usize = 32 << 10;

const IO_TIMEOUT: Duration = Duration::from_secs(1);

/// How many connections of other users the command skips.
const MAX_CONNECTIONS: usize = 64;

/// The command's side.
pub(crate) struct ReportListener(UnixListener);

impl ReportListener {
    /// Listens for the successor of process `pid`.
    pub(crate) fn open(pid: u32) -> io::Result<Self> {
        let listener = UnixListener::bind_addr(&named_after(SOCKET_KIND, pid)?)?;
        listener.set_nonblocking(true)?;
        Ok(Self(listener))
    }

    /// Returns the connection of a successor that runs as `user`, if one has started. Needs a
    /// runtime.
    pub(crate) fn accept(&self, user: u32) -> Option<ReportChannel> {
        let waiting = self.0.incoming().map_while(Result::ok);
        waiting
            .take(MAX_CONNECTIONS)
            .find_map(|stream| ReportChannel::with_peer(stream, user).ok())
    }
}

/// A connection between the command and the new process.
pub(crate) struct ReportChannel(UnixStream);

impl ReportChannel {
    /// Connects to the command that replaces process `predecessor`. Needs a runtime.
    pub(super) fn connect(predecessor: u32) -> io::Result<Self> {
        let stream = UnixStream::connect_addr(&named_after(SOCKET_KIND, predecessor)?)?;
        Self::with_peer(stream, rustix::process::geteuid().as_raw())
    }

    /// Requires the peer to be root or `user`, because any process can use an abstract name.
    fn with_peer(stream: UnixStream, user: u32) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        let stream = tokio::net::UnixStream::from_std(stream)?;
        if ![0, user].contains(&stream.peer_cred()?.uid()) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let stream = stream.into_std()?;
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        stream.set_write_timeout(Some(IO_TIMEOUT))?;
        Ok(Self(stream))
    }

    pub(super) fn send(mut self, error: &StartError) {
        let mut text = error.to_string().into_bytes();
        text.truncate(MAX_REPORT_BYTES);
        // The error is also logged, so a command that has gone can be ignored.
        let _ = self.0.write_all(&text);
    }

    /// Returns the error of a process that has exited. It is empty if the process was killed.
    pub(crate) fn receive(self) -> String {
        let mut text = Vec::new();
        let _ = self.0.take(MAX_REPORT_BYTES as u64).read_to_end(&mut text);
        String::from_utf8_lossy(&text).into_owned()
    }
}
