//! Finds message boundaries in a gRPC body. Each message is prefixed with a flags byte and a
//! four-byte length.
//!
//! A status sent after a partial message is lost: gRPC-Web clients read it as part of the message,
//! and some gRPC clients report an internal error instead. Messages are therefore buffered until
//! complete, which costs no latency because clients cannot use a partial message.

use bytes::{BufMut, Bytes, BytesMut};
use http::HeaderMap;
use std::mem::take;

const PREFIX: usize = 5;
/// The flag that marks a gRPC-Web trailers frame.
const TRAILERS: u8 = 0x80;
/// The maximum size of a buffered message. Larger messages are streamed.
pub(super) const MAX_BUFFERED_MESSAGE: usize = 1024 * 1024;

/// Tracks message boundaries and buffers the current incomplete message.
#[derive(Default)]
pub(crate) struct MessageFramer {
    prefix: [u8; PREFIX],
    /// The number of bytes in `prefix`. 0 between two messages.
    prefix_len: usize,
    /// The number of payload bytes still expected, once the prefix is complete.
    remaining: usize,
    /// Whether the message is longer than [`MAX_BUFFERED_MESSAGE`].
    exceeds_buffer_limit: bool,
    has_trailers: bool,
    buffered: BytesMut,
}

impl MessageFramer {
    /// Consumes the next body chunk and returns the bytes that can be forwarded now. Complete
    /// messages are not copied.
    pub(crate) fn push(&mut self, mut data: Bytes) -> Bytes {
        let rest = data.split_off(self.follow(&data));
        if !data.is_empty() && !self.buffered.is_empty() {
            self.buffered.extend_from_slice(&data);
            data = take(&mut self.buffered).freeze();
        }
        self.buffered.extend_from_slice(&rest);
        data
    }

    /// Advances over a body chunk without buffering it. Returns how many of its bytes can be
    /// forwarded immediately.
    pub(crate) fn follow(&mut self, data: &[u8]) -> usize {
        let mut offset = 0;
        let mut ready = 0;
        while let Some(&byte) = data.get(offset) {
            if self.prefix_len < PREFIX {
                self.prefix[self.prefix_len] = byte;
                self.prefix_len += 1;
                offset += 1;
                if self.prefix_len < PREFIX {
                    continue;
                }
                let [_, length @ ..] = self.prefix;
                self.remaining = u32::from_be_bytes(length) as usize;
                self.exceeds_buffer_limit = self.remaining > MAX_BUFFERED_MESSAGE;
            }
            let taken = self.remaining.min(data.len() - offset);
            offset += taken;
            self.remaining -= taken;
            if self.remaining == 0 {
                self.prefix_len = 0;
                self.has_trailers |= self.prefix[0] & TRAILERS != 0;
            }
            if self.remaining == 0 || self.exceeds_buffer_limit {
                ready = offset;
            }
        }
        ready
    }

    /// Whether the input so far ends mid-message.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.prefix_len != 0
    }

    /// Whether part of the incomplete message has already been forwarded.
    pub(crate) fn is_partly_sent(&self) -> bool {
        self.is_incomplete() && self.buffered.is_empty()
    }

    /// Whether a gRPC-Web trailers frame has been seen.
    pub(crate) fn has_trailers(&self) -> bool {
        self.has_trailers
    }

    /// Takes the buffered part of the incomplete message.
    pub(crate) fn take_buffered(&mut self) -> Bytes {
        take(&mut self.buffered).freeze()
    }
}

/// Encodes trailers as the final frame of a gRPC-Web body.
pub(crate) fn trailer_frame(trailers: &HeaderMap) -> Bytes {
    let lines = || {
        // Some clients would take a space after the colon as part of the value.
        let lines = trailers.iter();
        lines.flat_map(|(name, value)| [name.as_str().as_bytes(), b":", value.as_bytes(), b"\r\n"])
    };
    let length: usize = lines().map(<[u8]>::len).sum();
    let mut frame = BytesMut::with_capacity(PREFIX + length);
    frame.put_u8(TRAILERS);
    frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    lines().for_each(|part| frame.put_slice(part));
    frame.freeze()
}
