//! Reads and writes the bytes of HTTP/1.1 connections, on both sides of the gateway.
//!
//! Reads go into buffers of the thread. A connection has no buffer of its own, so a silent one takes little memory, and
//! the few buffers in use stay in the processor's cache.

use bytes::Bytes;
use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};

/// Number of buffers of each size that a thread keeps. Messages in progress hold their own.
const MAX_FREE_BUFFERS: usize = 32;

thread_local! {
    /// The unused buffers of each [`ReadSize`].
    static FREE: RefCell<[Vec<Box<[u8]>>; 2]> = const { RefCell::new([Vec::new(), Vec::new()]) };
}

/// The maximum size of one read.
#[derive(Clone, Copy, Debug)]
pub enum ReadSize {
    /// For the start of a request, which is rarely more than the first flight of TCP.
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

    /// Smaller reads are copied. Otherwise, code that collects a slow body would keep a whole buffer for each of them.
    pub const fn copy_threshold(self) -> usize {
        self.bytes() / 4
    }
}

/// Reads once. The result is empty at the end of the stream.
#[inline]
pub fn poll_read(
    stream: &mut (impl AsyncRead + Unpin),
    size: ReadSize,
    cx: &mut Context<'_>,
) -> Poll<io::Result<Bytes>> {
    let free = FREE.with_borrow_mut(|free| free[size as usize].pop());
    let mut buffer = PooledBuffer {
        bytes: free.unwrap_or_else(|| vec![0; size.bytes()].into()),
        size,
        filled: 0,
    };
    let mut read = ReadBuf::new(&mut buffer.bytes);
    ready!(Pin::new(stream).poll_read(cx, &mut read))?;
    buffer.filled = read.filled().len();
    Poll::Ready(Ok(if buffer.filled < size.copy_threshold() {
        Bytes::copy_from_slice(buffer.as_ref())
    } else {
        Bytes::from_owner(buffer)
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

/// A buffer that returns to [`FREE`].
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
        // The thread-local storage of an ending thread is already gone.
        let _ = FREE.try_with(|free| {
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

    #[test]
    fn a_read_keeps_its_bytes_while_later_ones_use_the_buffers() {
        let mut cx = Context::from_waker(Waker::noop());
        for size in [ReadSize::Small, ReadSize::Large] {
            for length in [1, size.copy_threshold(), size.bytes() + 1] {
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
