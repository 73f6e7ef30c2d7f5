//! Avoids redundant socket polls by h2.
//!
//! h2 reads all available requests but returns them one at a time, reading and flushing the socket
//! again before each. A [`PollCachingStream`] caches the results of those calls until the
//! connection is polled again.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The socket's results during the current poll of the connection.
#[derive(Default)]
pub(super) struct CachedPollResults {
    /// A read returned `Pending`, so the waker is already registered.
    is_read_pending: AtomicBool,
    is_flushed: AtomicBool,
}

impl CachedPollResults {
    /// Must be called at the start of each poll of the connection.
    pub(super) fn clear(&self) {
        self.is_read_pending.store(false, Relaxed);
        self.is_flushed.store(false, Relaxed);
    }
}

/// Wraps an HTTP/2 connection's socket, and skips reads and flushes whose results are cached.
pub(super) struct PollCachingStream<S> {
    stream: S,
    cache: Arc<CachedPollResults>,
}

impl<S> PollCachingStream<S> {
    pub(super) fn new(stream: S, cache: Arc<CachedPollResults>) -> Self {
        Self { stream, cache }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PollCachingStream<S> {
    #[inline]
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.cache.is_read_pending.load(Relaxed) {
            return Poll::Pending;
        }
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        let cache = &self.cache;
        cache.is_read_pending.store(read.is_pending(), Relaxed);
        // A TLS read may produce output that needs flushing.
        cache.is_flushed.store(false, Relaxed);
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PollCachingStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.cache.is_flushed.store(false, Relaxed);
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.cache.is_flushed.store(false, Relaxed);
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    #[inline]
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.cache.is_flushed.load(Relaxed) {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.cache.is_flushed.store(true, Relaxed);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    #[tokio::test]
    async fn reads_again_in_the_next_poll() {
        let (near, mut far) = duplex(8);
        let cache = Arc::new(CachedPollResults::default());
        let mut near = PollCachingStream::new(near, cache.clone());
        assert!(near.read_u8().now_or_never().is_none());
        far.write_u8(7).await.unwrap();
        assert!(near.read_u8().now_or_never().is_none());
        cache.clear();
        assert_eq!(near.read_u8().await.unwrap(), 7);
    }
}
