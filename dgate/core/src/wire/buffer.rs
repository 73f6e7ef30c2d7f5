//! Read buffer pooling and header serialization for HTTP/1.1, shared by the listeners and the
//! upstream client.
//!
//! Reads use thread-local buffers. Connections own no buffers, so idle ones use little memory, and
//! the few buffers in use stay in the CPU cache.

use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};

/// Number of buffers of each size that a thread keeps. Messages in progress hold their own.
const MAX_FREE_BUFFERS: usize = 32;

thread_local! {
    /// The unused buffers of each [`ReadSize`].
    static FREE_BUFFERS: RefCell<[Vec<Box<[u8]>>; 2]> = const { RefCell::new([Vec::new(), Vec::new()]) };
    /// The limit that [`with_read_limit`] has set.
    static READ_LIMIT: Cell<usize> = const { Cell::new(usize::MAX) };
    /// Counts this thread's outstanding [`OutstandingBuffer`]s. It is an `Arc` because another
    /// thread may drop a buffer.
    static OUTSTANDING_BUFFERS: Arc<()> = Arc::default();
}

/// The maximum size of one read.
#[derive(Clone, Copy, Debug)]
pub enum ReadSize {
    /// For the start of a request, which rarely exceeds TCP's initial congestion window.
    Small,
    /// For bodies and responses.
    Large,
}

impl ReadSize {
    const fn bytes(self) -> usize {
        match self {
            Self::Small => 32 * 1024,
            Self::Large => 128 * 1024,
        }
    }

    /// Whether a read of this length is copied instead of keeping its buffer. A partly filled
    /// buffer saves the copy as long as buffers return quickly, but wastes memory when they
    /// accumulate behind slow receivers.
    #[inline]
    fn should_copy(self, length: usize) -> bool {
        let quarter = self.bytes() / 4;
        length < quarter
            || (length < 3 * quarter
                && OUTSTANDING_BUFFERS.with(Arc::strong_count) > MAX_FREE_BUFFERS)
    }
}

/// Limits each read during `work` to `limit` bytes, which must not be 0. Use it when the data would
/// only wait for a slow receiver: the rest stays in the socket, where TCP flow control slows the
/// sender down.
pub fn with_read_limit(limit: usize, work: impl FnOnce()) {
    let previous = READ_LIMIT.replace(limit);
    work();
    READ_LIMIT.set(previous);
}

/// Reads once. The result is empty at the end of the stream.
#[inline]
pub fn poll_read(
    stream: &mut (impl AsyncRead + Unpin),
    size: ReadSize,
    cx: &mut Context<'_>,
) -> Poll<io::Result<Bytes>> {
    let free = FREE_BUFFERS.with_borrow_mut(|free| free[size as usize].pop());
    let mut buffer = PooledBuffer {
        bytes: free.unwrap_or_else(|| vec![0; size.bytes()].into()),
        size,
        filled: 0,
    };
    let limit = READ_LIMIT.get().min(buffer.bytes.len());
    let mut read = ReadBuf::new(&mut buffer.bytes[..limit]);
    ready!(Pin::new(stream).poll_read(cx, &mut read))?;
    buffer.filled = read.filled().len();
    Poll::Ready(Ok(if size.should_copy(buffer.filled) {
        Bytes::copy_from_slice(buffer.as_ref())
    } else {
        Bytes::from_owner(OutstandingBuffer {
            buffer,
            _count_guard: OUTSTANDING_BUFFERS.with(Arc::clone),
        })
    }))
}

/// Adds a header line. With `title_case`, the name is written like `Content-Type`.
#[inline(always)]
pub fn put_header(text: &mut Vec<u8>, name: &str, value: &[u8], title_case: bool) {
    let start = text.len();
    text.extend_from_slice(name.as_bytes());
    if title_case {
        capitalize(&mut text[start..]);
    }
    text.extend_from_slice(b": ");
    text.extend_from_slice(value);
    text.extend_from_slice(b"\r\n");
}

#[inline(never)]
fn capitalize(name: &mut [u8]) {
    name.split_mut(|b| *b == b'-')
        .filter_map(<[u8]>::first_mut)
        .for_each(u8::make_ascii_uppercase);
}

/// Parses a length of at most 18 digits, without a sign.
#[inline]
pub fn parse_length(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }
    let mut length = 0;
    for digit in digits {
        if !digit.is_ascii_digit() || length >= 10u64.pow(17) {
            return None;
        }
        length = length * 10 + u64::from(digit - b'0');
    }
    Some(length)
}

/// A pooled buffer that backs a `Bytes` value.
struct OutstandingBuffer {
    buffer: PooledBuffer,
    _count_guard: Arc<()>,
}

impl AsRef<[u8]> for OutstandingBuffer {
    fn as_ref(&self) -> &[u8] {
        self.buffer.as_ref()
    }
}

/// A buffer that returns to [`FREE_BUFFERS`] when dropped.
struct PooledBuffer {
    bytes: Box<[u8]>,
    size: ReadSize,
    filled: usize,
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..self.filled]
    }
}

impl Drop for PooledBuffer {
    #[inline]
    fn drop(&mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        // Use `try_with` because the pool may already be destroyed during thread exit.
        let _ = FREE_BUFFERS.try_with(|free| {
            let free = &mut free.borrow_mut()[self.size as usize];
            if free.len() < MAX_FREE_BUFFERS {
                free.push(bytes);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;

    fn read(length: usize) -> Bytes {
        let mut cx = Context::from_waker(Waker::noop());
        let sent = vec![0; length];
        match poll_read(&mut &sent[..], ReadSize::Large, &mut cx) {
            Poll::Ready(result) => result.unwrap(),
            Poll::Pending => panic!("a slice is always ready"),
        }
    }

    #[test]
    fn partly_filled_buffers_do_not_accumulate() {
        let outstanding = || OUTSTANDING_BUFFERS.with(Arc::strong_count) - 1;
        let held: Vec<_> = (0..2 * MAX_FREE_BUFFERS).map(|_| read(50_000)).collect();
        assert_eq!(outstanding(), MAX_FREE_BUFFERS);
        let _full = read(ReadSize::Large.bytes());
        drop(held);
        assert_eq!(outstanding(), 1);
    }

    #[test]
    fn a_read_limit_ends_with_its_scope() {
        with_read_limit(10, || assert_eq!(read(100).len(), 10));
        assert_eq!(read(100).len(), 100);
    }

    #[test]
    fn a_read_keeps_its_bytes_while_later_ones_use_the_buffers() {
        let mut cx = Context::from_waker(Waker::noop());
        for size in [ReadSize::Small, ReadSize::Large] {
            for length in [1, size.bytes() / 2, size.bytes() + 1] {
                let reads = [1, 2].map(|byte| {
                    let sent = vec![byte; length];
                    poll_read(&mut &sent[..], size, &mut cx).map(Result::unwrap)
                });
                let expected = [1, 2].map(|byte| vec![byte; length.min(size.bytes())]);
                assert_eq!(reads, expected.map(Bytes::from).map(Poll::Ready));
            }
        }
    }
}
