//! One-way byte copying for [tunnels](mod@super::tunnel) and [TCP streams](mod@super::relay). The
//! callers decide how to handle EOF and errors.

use bytes::{Buf, Bytes};
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The copy state for one direction of a connection. The caller supplies the read buffer, so an
/// idle connection owns none.
#[derive(Default)]
pub(super) struct Direction {
    /// Bytes that the receiver has not accepted yet. Reading is suspended until they are written.
    pub(super) unsent: Bytes,
    pub(super) unflushed: bool,
    /// Set when bytes are read or written.
    pub(super) made_progress: bool,
    pub(super) stage: Stage,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Stage {
    #[default]
    Open,
    Closing,
    Closed,
}

/// The result of [`Direction::copy_once`]. EOF and failures start closing the direction.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum CopyOutcome {
    /// No data is ready to read.
    Pending,
    Bytes,
    /// The sender closed its write side.
    Eof,
    SenderFailed,
    ReceiverFailed,
}

impl Direction {
    /// Flushes pending bytes and, if closing, shuts down the writer. Returns whether more bytes can
    /// be read.
    pub(super) fn send(
        &mut self,
        to: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> bool {
        if self.stage == Stage::Closed {
            return false;
        }
        match self.poll_flush(to, cx) {
            Poll::Pending => return false,
            Poll::Ready(Ok(())) => {}
            Poll::Ready(Err(_)) => {
                *self = Self {
                    stage: Stage::Closing,
                    ..Self::default()
                }
            }
        }
        if self.stage == Stage::Closing && Pin::new(to).poll_shutdown(cx).is_ready() {
            self.stage = Stage::Closed;
        }
        self.stage == Stage::Open
    }

    /// Writes and flushes the pending bytes.
    pub(super) fn poll_flush(
        &mut self,
        to: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            self.unflushed = true;
            match ready!(Pin::new(&mut *to).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.unsent.advance(written),
            }
            self.made_progress = true;
        }
        // Release the allocation, which an empty slice would keep alive.
        self.unsent = Bytes::new();
        if self.unflushed {
            ready!(Pin::new(to).poll_flush(cx))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Reads once into `scratch`, passes the bytes to `inspect`, and writes them.
    pub(super) fn copy_once(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
        scratch: &mut [MaybeUninit<u8>],
        cx: &mut Context<'_>,
        inspect: impl FnOnce(&[u8]),
    ) -> CopyOutcome {
        let mut buffer = ReadBuf::uninit(scratch);
        let Poll::Ready(result) = Pin::new(from).poll_read(cx, &mut buffer) else {
            return CopyOutcome::Pending;
        };
        let read = buffer.filled();
        if result.is_err() || read.is_empty() {
            self.stage = Stage::Closing;
            return match result {
                // Many TLS clients finish without `close_notify`.
                Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                    CopyOutcome::SenderFailed
                }
                _ => CopyOutcome::Eof,
            };
        }
        inspect(read);
        self.unflushed = true;
        self.made_progress = true;
        match Pin::new(to).poll_write(cx, read) {
            Poll::Ready(Ok(written)) => self.unsent = Bytes::copy_from_slice(&read[written..]),
            Poll::Pending => self.unsent = Bytes::copy_from_slice(read),
            Poll::Ready(Err(_)) => {
                self.stage = Stage::Closing;
                return CopyOutcome::ReceiverFailed;
            }
        }
        CopyOutcome::Bytes
    }
}
