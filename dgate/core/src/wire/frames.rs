//! Works around the h2 crate's limit on empty DATA frames, for both client and upstream
//! connections.
//!
//! RFC 9113 allows such frames, and some peers send one with each message. h2 closes a connection
//! at its 101st empty frame, failing all requests on it, and the limit is not configurable.
//! [`TolerantStream`] rewrites these frames to an unknown type, which h2 ignores. The rewriting is
//! rate limited, so h2 still detects and stops a flood.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// How long h2 ignores in-flight frames for a stream that the gateway has reset. Later frames count
/// as connection errors. h2's default of one second is too short for a slow link with full buffers.
pub const RESET_STREAM_DURATION: Duration = Duration::from_secs(10);
/// The number of reset streams that h2 remembers, at a few hundred bytes each. One client can
/// cancel more than h2's default of 50 simultaneously.
pub const MAX_RESET_STREAMS: usize = 4096;

/// The length of the preface that a client sends before its first frame.
const PREFACE_LENGTH: usize = 24;
/// The length of a frame header.
const HEADER_LENGTH: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
/// An unassigned frame type.
const UNKNOWN: u8 = 0xff;
const END_STREAM: u8 = 1;
/// The number of empty frames allowed per non-empty HEADERS or DATA frame.
const CREDIT_PER_FRAME: u16 = 2;
/// Number of empty frames that are allowed each second without other traffic, for heartbeats.
const CREDIT_PER_SECOND: u16 = 100;
/// The maximum credit that a peer can accumulate.
const MAX_CREDIT: u16 = 1000;

/// An HTTP/2 transport that hides a limited number of empty DATA frames from h2.
#[derive(Debug)]
pub struct TolerantStream<S> {
    stream: S,
    frames: FrameScanner,
}

impl<S> TolerantStream<S> {
    /// Wraps a connection from a client. The connection preface must not have been read yet.
    pub fn from_client(stream: S) -> Self {
        let mut tolerant = Self::to_server(stream);
        tolerant.frames.skip = PREFACE_LENGTH;
        tolerant
    }

    /// Wraps a new connection to a server.
    pub fn to_server(stream: S) -> Self {
        let frames = FrameScanner::default();
        Self { stream, frames }
    }
}

/// Tracks frame boundaries in the received bytes.
#[derive(Debug, Default)]
struct FrameScanner {
    header: [u8; HEADER_LENGTH],
    /// Number of bytes in `header`.
    filled: usize,
    /// Number of bytes before the next header.
    skip: usize,
    /// Number of empty frames that may still be hidden.
    credit: u16,
    refilled: Option<Instant>,
}

impl FrameScanner {
    fn hide_empty_frames(&mut self, bytes: &mut [u8]) {
        let mut at = 0;
        loop {
            let skipped = self.skip.min(bytes.len() - at);
            self.skip -= skipped;
            at += skipped;
            let filled_before = self.filled;
            let taken = (HEADER_LENGTH - self.filled).min(bytes.len() - at);
            if taken == 0 {
                return;
            }
            self.header[filled_before..filled_before + taken]
                .copy_from_slice(&bytes[at..at + taken]);
            self.filled += taken;
            let [high, middle, low, kind, flags, ..] = self.header;
            let length = u32::from_be_bytes([0, high, middle, low]) as usize;
            // A frame split between its type and flags is not rewritten. That is rare enough to
            // stay within h2's limit.
            let has_type_and_flags = filled_before <= 3 && self.filled > 4;
            if has_type_and_flags
                && length == 0
                && kind == DATA
                && flags & END_STREAM == 0
                && self.take_credit()
            {
                bytes[at + 3 - filled_before] = UNKNOWN;
            }
            at += taken;
            if self.filled == HEADER_LENGTH {
                self.filled = 0;
                self.skip = length;
                if length > 0 && matches!(kind, DATA | HEADERS) {
                    self.credit = (self.credit + CREDIT_PER_FRAME).min(MAX_CREDIT);
                }
            }
        }
    }

    /// Consumes the credit for one empty frame. Returns false if none is left.
    fn take_credit(&mut self) -> bool {
        if self.credit == 0 {
            let now = Instant::now();
            if self.refilled.is_some_and(|at| (now - at).as_secs() == 0) {
                return false;
            }
            self.credit = CREDIT_PER_SECOND;
            self.refilled = Some(now);
        }
        self.credit -= 1;
        true
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TolerantStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        self.frames
            .hide_empty_frames(&mut buf.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TolerantStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, length: u8) -> Vec<u8> {
        let mut frame = vec![0, 0, length, kind, flags, 0, 0, 0, 1];
        frame.resize(HEADER_LENGTH + usize::from(length), 0);
        frame
    }

    #[test]
    fn changes_only_empty_frames_that_end_no_stream() {
        let with = |kind| [frame(DATA, 0, 20), frame(kind, 0, 0), frame(DATA, 1, 0)].concat();
        for cut in 0..with(DATA).len() {
            let mut frames = FrameScanner::default();
            let mut bytes = with(DATA);
            let (first, second) = bytes.split_at_mut(cut);
            frames.hide_empty_frames(first);
            frames.hide_empty_frames(second);
            let before_flags = cut == HEADER_LENGTH + 20 + 4;
            assert_eq!(bytes, with(if before_flags { DATA } else { UNKNOWN }));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn hides_heartbeats_but_no_flood() {
        let mut frames = FrameScanner::default();
        for _ in 0..3 {
            let mut bytes = frame(DATA, 0, 0).repeat(1000);
            frames.hide_empty_frames(&mut bytes);
            let hidden = bytes.iter().filter(|byte| **byte == UNKNOWN).count();
            assert_eq!(hidden, usize::from(CREDIT_PER_SECOND));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
    }
}
