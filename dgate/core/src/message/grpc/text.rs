//! Streaming base64 encoding and decoding for `application/grpc-web-text` bodies.
//!
//! Senders add padding whenever they flush, so any four-character group may be padded.

use bytes::Bytes;
use data_encoding::BASE64;

/// An incremental base64 encoder.
#[derive(Default)]
pub(crate) struct Encoder {
    /// Up to two bytes that do not fill a group.
    rest: Vec<u8>,
}

impl Encoder {
    /// Encodes the complete groups, and keeps the other bytes for the next call.
    pub(crate) fn push(&mut self, data: &[u8]) -> Bytes {
        self.encode(data, 3)
    }

    /// Encodes everything, with padding.
    pub(crate) fn flush(&mut self, data: &[u8]) -> Bytes {
        self.encode(data, 1)
    }

    /// Encodes the longest prefix whose length is a multiple of `unit` bytes, and buffers the rest.
    fn encode(&mut self, data: &[u8], unit: usize) -> Bytes {
        let input = [self.rest.as_slice(), data].concat();
        let (complete_groups, rest) = input.split_at(input.len() - input.len() % unit);
        self.rest = rest.to_vec();
        BASE64.encode(complete_groups).into()
    }
}

/// An incremental base64 decoder.
#[derive(Default)]
pub(crate) struct Decoder {
    /// Up to three characters that do not fill a group.
    rest: Vec<u8>,
}

impl Decoder {
    /// Decodes all complete groups, or returns `None` if the input is invalid. Whitespace is
    /// skipped, because the `base64` command inserts line breaks.
    pub(crate) fn push(&mut self, text: &[u8]) -> Option<Bytes> {
        let mut input = std::mem::take(&mut self.rest);
        input.reserve(text.len());
        input.extend(text.iter().filter(|byte| !byte.is_ascii_whitespace()));
        self.rest = input.split_off(input.len() - input.len() % 4);
        BASE64.decode(&input).ok().map(Bytes::from)
    }

    /// Whether the input so far ends in the middle of a group.
    pub(crate) fn is_incomplete(&self) -> bool {
        !self.rest.is_empty()
    }
}
