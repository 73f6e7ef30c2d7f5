//! The base64 of `application/grpc-web-text`, for bodies that arrive in parts.
//!
//! A sender pads its text whenever it flushes, so padding can follow any group of four characters.

use bytes::Bytes;
use data_encoding::BASE64;

/// Encodes a body.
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

    fn encode(&mut self, data: &[u8], unit: usize) -> Bytes {
        let all = [self.rest.as_slice(), data].concat();
        let (now, rest) = all.split_at(all.len() - all.len() % unit);
        self.rest = rest.to_vec();
        BASE64.encode(now).into()
    }
}

/// Decodes a body.
#[derive(Default)]
pub(crate) struct Decoder {
    /// Up to three characters that do not fill a group.
    rest: Vec<u8>,
}

impl Decoder {
    /// Decodes the complete groups. It skips white space, because the program `base64` writes line breaks. `None` if the
    /// text is invalid.
    pub(crate) fn push(&mut self, text: &[u8]) -> Option<Bytes> {
        let mut all = std::mem::take(&mut self.rest);
        all.reserve(text.len());
        all.extend(text.iter().filter(|byte| !byte.is_ascii_whitespace()));
        self.rest = all.split_off(all.len() - all.len() % 4);
        BASE64.decode(&all).ok().map(Bytes::from)
    }

    /// Whether the text so far ends inside a group.
    pub(crate) fn is_incomplete(&self) -> bool {
        !self.rest.is_empty()
    }
}
