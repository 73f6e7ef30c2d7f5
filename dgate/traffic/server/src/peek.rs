//! Peeks at a connection's first bytes without consuming them.

use socket2::SockRef;
use std::io;
use std::mem::MaybeUninit;
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A client that sends nothing for this long is assumed to use a server-first protocol.
const SERVER_FIRST_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the peer neither sends nor closes for a second.
pub(super) async fn is_silent(stream: &TcpStream) -> bool {
    timeout(SERVER_FIRST_TIMEOUT, stream.peek(&mut [0]))
        .await
        .is_err()
}

/// Waits until more than `peeked_len` bytes are available. Returns `false` if the peer closes
/// first.
///
/// This is not cancel safe. After cancellation, the runtime no longer reports the socket as
/// readable, so the connection must be closed.
pub(super) async fn has_more_than(stream: &TcpStream, peeked_len: usize) -> io::Result<bool> {
    let mut buffer = vec![MaybeUninit::uninit(); peeked_len + 1];
    loop {
        let is_closed = stream.ready(Interest::READABLE).await?.is_read_closed();
        // After `WouldBlock`, the socket is not ready until further bytes arrive.
        let peek_more = || match SockRef::from(stream).peek(&mut buffer)? {
            available if available > peeked_len || is_closed => Ok(available > peeked_len),
            _ => Err(io::ErrorKind::WouldBlock.into()),
        };
        match stream.try_io(Interest::READABLE, peek_more) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => return result,
        }
    }
}
