//! Reports the HTTP/2 streams that h2 rejects or resets internally.
//!
//! h2 does not expose these streams, so [`ResetReporter`] scans the frames that are sent to the
//! client.

use super::info::ConnInfo;
use super::report::Reason;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The length of a frame header.
const HEADER_LENGTH: usize = 9;
/// The length of RST_STREAM with its error code.
const RESET_LENGTH: usize = HEADER_LENGTH + 4;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;

/// Wraps an HTTP/2 connection's socket and inspects outgoing frames.
pub(super) struct ResetReporter<S> {
    stream: S,
    info: Arc<ConnInfo>,
    /// The first bytes of the current frame, which may span several writes.
    start: [u8; RESET_LENGTH],
    /// Number of valid bytes in `start`.
    filled: usize,
    /// Number of bytes before the next frame.
    skip: usize,
    /// The last stream that got status 431. A reset may follow it.
    oversized_stream: u32,
}

impl<S> ResetReporter<S> {
    pub(super) fn new(stream: S, info: Arc<ConnInfo>) -> Self {
        Self {
            stream,
            info,
            start: [0; RESET_LENGTH],
            filled: 0,
            skip: 0,
            oversized_stream: 0,
        }
    }

    /// Inspects the header of each frame in the written bytes, and skips its payload.
    fn scan_frames(&mut self, mut bytes: &[u8]) {
        while let Some(rest) = bytes.get(self.skip..).filter(|rest| !rest.is_empty()) {
            self.skip = 0;
            let filled_before = self.filled;
            match rest.first_chunk() {
                Some(start) if filled_before == 0 => {
                    self.start = *start;
                    self.filled = RESET_LENGTH;
                }
                _ => {
                    self.filled = (filled_before + rest.len()).min(RESET_LENGTH);
                    self.start[filled_before..self.filled]
                        .copy_from_slice(&rest[..self.filled - filled_before]);
                }
            }
            // A frame header contains a 24-bit length, the type, the flags and a 32-bit stream ID
            // (RFC 9113 §4.1).
            let [high, middle, low, kind, _, a, b, c, d, code @ ..] = self.start;
            let needed = if kind == RST_STREAM {
                RESET_LENGTH
            } else {
                HEADER_LENGTH
            };
            if self.filled < needed {
                return;
            }
            let id = u32::from_be_bytes([a, b, c, d]);
            // A response on a stream that the handler never saw comes from h2 itself, which
            // generates only 431.
            if kind == HEADERS && id > self.info.state.last_stream() {
                self.oversized_stream = id;
                Reason::StreamHeaders.report_for(self.info.peer);
            } else if kind == RST_STREAM && id != self.oversized_stream {
                self.report(u32::from_be_bytes(code).into());
            }
            let length = u32::from_be_bytes([0, high, middle, low]) as usize;
            self.filled = 0;
            self.skip = (HEADER_LENGTH + length).saturating_sub(filled_before);
            bytes = rest;
        }
        self.skip -= bytes.len();
    }

    #[cold]
    fn report(&self, code: h2::Reason) {
        let reason = match code {
            h2::Reason::REFUSED_STREAM => Reason::MaxStreams,
            h2::Reason::PROTOCOL_ERROR
            | h2::Reason::FLOW_CONTROL_ERROR
            | h2::Reason::FRAME_SIZE_ERROR => Reason::StreamProtocol,
            // Other codes either end a request, which is logged separately, or respond to a late
            // frame.
            _ => return,
        };
        reason.report_error(self.info.peer, &format_args!("{code:?}"));
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ResetReporter<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ResetReporter<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, buf))?;
        self.scan_frames(&buf[..written.min(buf.len())]);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, bufs))?;
        let mut left = written;
        for buf in bufs {
            let sent = left.min(buf.len());
            self.scan_frames(&buf[..sent]);
            left -= sent;
        }
        Poll::Ready(Ok(written))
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

    #[test]
    fn follows_frames_in_any_pieces() {
        let frame = |kind, id, length: u8| {
            let mut frame = vec![0, 0, length, kind, 0, 0, 0, 0, id];
            frame.resize(HEADER_LENGTH + usize::from(length), 0);
            frame
        };
        let frames = [(4, 0, 0), (0, 1, 40), (RST_STREAM, 1, 4), (HEADERS, 3, 2)];
        let bytes = frames.map(|(kind, id, n)| frame(kind, id, n)).concat();
        let peer = "127.0.0.1:1".parse().unwrap();
        for piece in 1..=bytes.len() {
            let mut resets =
                ResetReporter::new((), Arc::new(ConnInfo::new(peer, peer, None, None)));
            bytes
                .chunks(piece)
                .for_each(|chunk| resets.scan_frames(chunk));
            assert_eq!(
                (resets.filled, resets.skip, resets.oversized_stream),
                (0, 0, 3)
            );
        }
    }
}
