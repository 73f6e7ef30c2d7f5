//! Waits for the first byte of a new connection, before TLS or HTTP starts.

use super::timers::DRAIN_GRACE;
use crate::acceptor::{EVICTION_DELAY_UNUSED, Permit};
use crate::drain::Guard;
use crate::report::Reason;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::task::Poll;
use tokio::net::TcpStream;
use tokio::time::sleep;

/// Peeks at the first byte. Returns `None` if the client closes the connection, as TCP health
/// checks do. Also returns `None` if the connection stays unused, like a browser's preconnect,
/// during shutdown or at the connection limit.
pub(crate) async fn first_byte(
    stream: &TcpStream,
    guard: &Guard,
    permit: &Permit,
    peer: SocketAddr,
) -> Option<u8> {
    let mut first = [0];
    let drained = async {
        guard.draining().await;
        sleep(DRAIN_GRACE).await;
    };
    let evicted = async {
        // Boxed, because it would otherwise enlarge the task for the connection's entire lifetime.
        Box::pin(sleep(EVICTION_DELAY_UNUSED)).await;
        let eviction_handle = poll_fn(|cx| Poll::Ready(permit.mark_evictable(cx.waker()))).await;
        poll_fn(|_| {
            if eviction_handle.is_evicted() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
        Reason::IdleEviction.report_for(peer);
    };
    let read = tokio::select! {
        biased;
        read = stream.peek(&mut first) => read.ok()?,
        () = drained => 0,
        () = evicted => 0,
    };
    (read > 0).then_some(first[0])
}
