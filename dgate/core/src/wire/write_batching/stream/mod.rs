//! A TCP stream that buffers small writes and sends them in one batch with the writes of other
//! connections on the same thread.

use super::{FLUSH_IMMEDIATELY, enqueue, flush, recycle_buffer, spare};
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;
use socket2::SockRef;
use std::io::{self, ErrorKind::WouldBlock, IoSlice};
use std::mem::take;
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Waker, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// The buffer limit. Larger writes are sent immediately without copying.
const MAX_BYTES: usize = 16 * 1024;
/// Replaces [`MAX_BYTES`] for HTTP/2. It is the size of the largest segment that the kernel
/// processes in one step.
const MAX_COALESCED_BYTES: usize = 64 * 1024;
/// Maximum number of slices per `writev`; the kernel accepts 1,024.
const MAX_SLICES: usize = 64;

/// A TCP stream that batches small writes with other connections on the same thread. Flushing does
/// not send the batch early, but shutting down the stream does.
#[derive(Debug)]
pub struct BatchedStream {
    read: OwnedReadHalf,
    writer: Arc<SharedWriter>,
    /// The maximum number of bytes to buffer.
    max_bytes: usize,
}

/// A stream's write half, shared between the batch and the connection's task (the owner).
#[derive(Debug)]
pub(super) struct SharedWriter {
    /// `None` only while the stream is dropped.
    write_half: Option<OwnedWriteHalf>,
    buffer: Mutex<WriteBuffer>,
    /// Whether the owner must finish a write that blocked, or collect an error. Written under the
    /// lock, read without it.
    has_deferred_write: AtomicBool,
}

/// Bytes that the stream has accepted but not yet passed to the kernel.
#[derive(Debug, Default)]
struct WriteBuffer {
    bytes: Vec<u8>,
    /// The number of leading bytes already sent.
    sent: usize,
    /// Whether the connection is in a batch.
    queued: bool,
    /// An error to return from the owner's next write or flush. While it is set, `bytes` is empty.
    error: Option<io::Error>,
    owner: Option<Waker>,
}

impl BatchedStream {
    /// Wraps a connected stream.
    pub fn new(stream: TcpStream) -> Self {
        let (read, write) = stream.into_split();
        Self {
            read,
            writer: Arc::new(SharedWriter {
                write_half: Some(write),
                buffer: Mutex::default(),
                has_deferred_write: AtomicBool::new(false),
            }),
            max_bytes: MAX_BYTES,
        }
    }
}

/// Lets several full HTTP/2 frames share a send. h2 writes each DATA frame separately, and copying
/// a frame costs much less than sending it.
pub fn coalesce_frames(stream: &mut BatchedStream) {
    stream.max_bytes = MAX_COALESCED_BYTES;
}

/// Wraps a non-blocking Unix socket in a `TcpStream`. Reads, writes and shutdowns use the same
/// system calls, so connection code handles both without branching. Only TCP options and address
/// queries return errors.
pub fn as_tcp(stream: std::os::unix::net::UnixStream) -> io::Result<TcpStream> {
    TcpStream::from_std(std::os::fd::OwnedFd::from(stream).into())
}

impl AsRef<TcpStream> for BatchedStream {
    fn as_ref(&self) -> &TcpStream {
        self.read.as_ref()
    }
}

impl SharedWriter {
    fn tcp(&self) -> Option<&TcpStream> {
        self.write_half.as_ref().map(AsRef::as_ref)
    }

    /// Attempts one non-blocking write of the buffered bytes followed by `more`.
    fn try_write(&self, buffer: &WriteBuffer, more: &[IoSlice<'_>]) -> io::Result<usize> {
        let Some(tcp) = self.tcp() else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        let rest = &buffer.bytes[buffer.sent..];
        match more {
            [] => tcp.try_write(rest),
            [only] if rest.is_empty() => tcp.try_write(only),
            _ if rest.is_empty() => tcp.try_write_vectored(more),
            _ => {
                let mut all = SmallVec::<IoSlice<'_>, MAX_SLICES>::new();
                all.push(IoSlice::new(rest));
                all.extend(more.iter().take(MAX_SLICES - 1).copied());
                tcp.try_write_vectored(&all)
            }
        }
    }

    /// Sends the buffered bytes. Called when the batch is flushed.
    pub(super) fn send(&self) {
        let mut buffer = self.buffer.lock();
        buffer.queued = false;
        let write_error = loop {
            if buffer.sent == buffer.bytes.len() {
                self.clear(&mut buffer);
                return;
            }
            match self.try_write(&buffer, &[]) {
                Ok(0) => break io::ErrorKind::WriteZero.into(),
                Ok(sent) => buffer.sent += sent,
                Err(error) => break error,
            }
        };
        if write_error.kind() != WouldBlock {
            self.fail(&mut buffer, write_error);
        }
        self.has_deferred_write.store(true, Relaxed);
        if let Some(owner) = &buffer.owner {
            owner.wake_by_ref();
        }
    }

    /// Sends the buffered bytes with `MSG_MORE`, so that the last packet can also carry the FIN.
    #[cfg(target_os = "linux")]
    fn send_before_shutdown(&self, buffer: &mut WriteBuffer) -> io::Result<()> {
        let rest = &buffer.bytes[buffer.sent..];
        let Some(tcp) = self.tcp().filter(|_| !rest.is_empty()) else {
            return Ok(());
        };
        match SockRef::from(tcp).send_with_flags(rest, libc::MSG_MORE | libc::MSG_NOSIGNAL) {
            Ok(sent) => buffer.sent += sent,
            Err(error) if error.kind() == WouldBlock => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Sends all buffered bytes.
    fn poll_send(&self, buffer: &mut WriteBuffer, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while buffer.sent < buffer.bytes.len() {
            let sent = ready!(self.poll_write(buffer, &[], cx))?;
            buffer.sent += sent;
        }
        self.clear(buffer);
        Poll::Ready(Ok(()))
    }

    /// Returns a deferred error or resumes a blocked write, if there is one.
    fn poll_deferred_write(
        &self,
        buffer: &mut WriteBuffer,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.has_deferred_write.load(Relaxed) {
            return Poll::Ready(Ok(()));
        }
        if let Some(error) = buffer.error.take() {
            self.has_deferred_write.store(false, Relaxed);
            return Poll::Ready(Err(error));
        }
        self.poll_send(buffer, cx)
    }

    /// Resets the buffer after it was sent or after an error.
    fn clear(&self, buffer: &mut WriteBuffer) {
        self.has_deferred_write.store(false, Relaxed);
        buffer.sent = 0;
        let bytes = take(&mut buffer.bytes);
        // Do not recycle large buffers, because a slow connection could take one and hold it for a
        // long time.
        if (1..MAX_COALESCED_BYTES).contains(&bytes.capacity()) {
            recycle_buffer(bytes);
        }
    }

    fn fail(&self, buffer: &mut WriteBuffer, error: io::Error) {
        self.clear(buffer);
        buffer.error = Some(error);
        self.has_deferred_write.store(true, Relaxed);
    }

    /// Like [`Self::try_write`], but waits until the socket is writable.
    fn poll_write(
        &self,
        buffer: &WriteBuffer,
        more: &[IoSlice<'_>],
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        loop {
            match self.try_write(buffer, more) {
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Err(error) if error.kind() == WouldBlock => match self.tcp() {
                    Some(tcp) => ready!(tcp.poll_write_ready(cx))?,
                    None => return Poll::Ready(Err(error)),
                },
                written => return Poll::Ready(written),
            }
        }
    }

    /// Buffers the bytes and adds the connection to the batch. Sends them immediately if batching
    /// is disabled.
    fn queue(
        self: &Arc<Self>,
        mut buffer: MutexGuard<'_, WriteBuffer>,
        bufs: &[IoSlice<'_>],
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if buffer.bytes.capacity() == 0
            && let Some(spare) = spare()
        {
            buffer.bytes = spare;
        }
        for buf in bufs {
            buffer.bytes.extend_from_slice(buf);
        }
        if buffer.queued {
            return Poll::Ready(Ok(()));
        }
        match enqueue(self) {
            Some(full) => {
                buffer.queued = true;
                match &mut buffer.owner {
                    Some(owner) => owner.clone_from(cx.waker()),
                    none => *none = Some(cx.waker().clone()),
                }
                drop(buffer);
                if full {
                    flush();
                }
                Poll::Ready(Ok(()))
            }
            None => {
                // A later poll sends what the kernel does not accept now.
                let sent = self.poll_send(&mut buffer, cx);
                if sent.is_pending() {
                    self.has_deferred_write.store(true, Relaxed);
                    return Poll::Ready(Ok(()));
                }
                sent
            }
        }
    }
}

impl Drop for SharedWriter {
    fn drop(&mut self) {
        // Closing the socket is enough. Dropping the half would first shut it down, which costs
        // another system call.
        if let Some(write_half) = self.write_half.take() {
            write_half.forget();
        }
    }
}

impl AsyncRead for BatchedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Resume blocked writes here too, because an idle connection is polled only for reads.
        if self.writer.has_deferred_write.load(Relaxed) {
            let mut buffer = self.writer.buffer.lock();
            if let Poll::Ready(Err(error)) = self.writer.poll_deferred_write(&mut buffer, cx) {
                self.writer.fail(&mut buffer, error);
            }
        }
        Pin::new(&mut self.read).poll_read(cx, buf)
    }
}

impl AsyncWrite for BatchedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let total = bufs.iter().map(|b| b.len()).sum();
        let writer = &self.writer;
        let mut buffer = writer.buffer.lock();
        ready!(writer.poll_deferred_write(&mut buffer, cx))?;
        if total == 0 {
            return Poll::Ready(Ok(0));
        }
        let buffered_len = buffer.bytes.len();
        if buffered_len + total <= self.max_bytes {
            if buffered_len + total > MAX_BYTES {
                // Growing in steps would copy the frames again.
                buffer.bytes.reserve_exact(self.max_bytes - buffered_len);
            }
            return writer.queue(buffer, bufs, cx).map_ok(|()| total);
        }
        loop {
            let unsent = buffer.bytes.len() - buffer.sent;
            let written = ready!(writer.poll_write(&buffer, bufs, cx))?;
            if written <= unsent {
                // None of the new bytes were written.
                buffer.sent += written;
                continue;
            }
            if unsent > 0 {
                writer.clear(&mut buffer);
            }
            return Poll::Ready(Ok(written - unsent));
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flush_immediately = FLUSH_IMMEDIATELY.get();
        if !flush_immediately && !self.writer.has_deferred_write.load(Relaxed) {
            return Poll::Ready(Ok(()));
        }
        let mut buffer = self.writer.buffer.lock();
        ready!(self.writer.poll_deferred_write(&mut buffer, cx))?;
        if flush_immediately {
            return self.writer.poll_send(&mut buffer, cx);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffer = self.writer.buffer.lock();
        ready!(self.writer.poll_deferred_write(&mut buffer, cx))?;
        #[cfg(target_os = "linux")]
        self.writer.send_before_shutdown(&mut buffer)?;
        ready!(self.writer.poll_send(&mut buffer, cx))?;
        Poll::Ready(SockRef::from(self.read.as_ref()).shutdown(Shutdown::Write))
    }
}

#[cfg(test)]
mod tests;
