//! Copies the bytes of one direction, for [tunnels](mod@super::tunnel) and [streams](mod@super::relay). They decide what
//! an end or an error means.

use bytes::{Buf, Bytes};
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// One direction of a connection. Bytes pass through memory of the thread, so a silent connection has no buffer.
#[derive(Default)]
pub(super) struct Direction {
    /// What the receiver had no room for. Nothing is read until it is sent.
    pub(super) unsent: Bytes,
    pub(super) unflushed: bool,
    /// Set when bytes are read or written.
    pub(super) moved: bool,
    pub(super) stage: Stage,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Stage {
    #[default]
    Open,
    Closing,
    Closed,
}

/// The result of [`Direction::pass`]. The last three begin to close the direction.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Passed {
    /// The sender is silent.
    Nothing,
    Bytes,
    /// The sender has finished.
    End,
    SenderFailed,
    ReceiverFailed,
}

impl Direction {
    /// Sends what waits, and then the end if it is due. Returns whether the next bytes can be read.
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

    /// Sends what waits.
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
            self.moved = true;
        }
        // An empty slice would keep its buffer.
        self.unsent = Bytes::new();
        if self.unflushed {
            ready!(Pin::new(to).poll_flush(cx))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Reads once into `room`, shows the bytes to `inspect`, and writes them.
    pub(super) fn pass(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
        room: &mut [MaybeUninit<u8>],
        cx: &mut Context<'_>,
        inspect: impl FnOnce(&[u8]),
    ) -> Passed {
        let mut buffer = ReadBuf::uninit(room);
        let Poll::Ready(result) = Pin::new(from).poll_read(cx, &mut buffer) else {
            return Passed::Nothing;
        };
        let read = buffer.filled();
        if result.is_err() || read.is_empty() {
            self.stage = Stage::Closing;
            return match result {
                // Many TLS clients finish without `close_notify`.
                Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Passed::SenderFailed,
                _ => Passed::End,
            };
        }
        inspect(read);
        self.unflushed = true;
        self.moved = true;
        match Pin::new(to).poll_write(cx, read) {
            Poll::Ready(Ok(written)) => self.unsent = Bytes::copy_from_slice(&read[written..]),
            Poll::Pending => self.unsent = Bytes::copy_from_slice(read),
            Poll::Ready(Err(_)) => {
                self.stage = Stage::Closing;
                return Passed::ReceiverFailed;
            }
        }
        Passed::Bytes
    }
}
