//! Decodes a chunked body (RFC 9112 §7.1). All chunks from one read are merged into one frame,
//! which reduces the per-frame overhead of body wrappers.

use super::head;
use crate::body::BoxError;
use crate::headers::HeadText;
use bytes::{Buf, Bytes};
use http::HeaderMap;
use httparse::Status;

/// Maximum size in bytes of a chunk's size line, and of the trailers.
const MAX_FRAMING_BYTES: usize = 64 * 1024;

/// An incremental decoder for the chunked transfer coding.
#[derive(Default)]
pub(super) struct ChunkedDecoder {
    expected: Expected,
    /// An incomplete line, or the trailers so far.
    text: Vec<u8>,
}

/// What comes next in the body.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Expected {
    #[default]
    Size,
    Data(u64),
    /// The CRLF after a chunk's data.
    LineBreak,
    Trailers,
    End,
    Invalid(&'static str),
}

impl ChunkedDecoder {
    /// Returns whether the body is complete, or why it is invalid. `decode` still returns the data
    /// that precedes an error.
    pub(super) fn has_ended(&self) -> Result<bool, &'static str> {
        match self.expected {
            Expected::Invalid(reason) => Err(reason),
            expected => Ok(expected == Expected::End),
        }
    }

    /// Consumes `input` and returns the decoded data. Any bytes after the end of the body remain in
    /// `input`.
    pub(super) fn decode(&mut self, input: &mut Bytes) -> Bytes {
        // The data of a single chunk is not copied.
        let mut first = Bytes::new();
        let mut joined = Vec::new();
        while !input.is_empty() && self.has_ended() == Ok(false) {
            let Expected::Data(remaining) = self.expected else {
                let end = input.iter().position(|b| *b == b'\n');
                let length = end.map_or(input.len(), |at| at + 1);
                self.push_line(&input[..length], end.is_some());
                input.advance(length);
                continue;
            };
            let length = remaining.min(input.len() as u64) as usize;
            if first.is_empty() {
                first = input.slice(..length);
            } else {
                if joined.is_empty() {
                    joined.reserve(first.len() + input.len());
                    joined.extend_from_slice(&first);
                }
                joined.extend_from_slice(&input[..length]);
            }
            input.advance(length);
            self.expected = match remaining - length as u64 {
                0 => Expected::LineBreak,
                remaining => Expected::Data(remaining),
            };
        }
        if input.is_empty() {
            // Release the read buffer. Even an empty slice would keep it allocated while a slow
            // client consumes the merged copy.
            *input = Bytes::new();
        }
        if joined.is_empty() {
            first
        } else {
            joined.into()
        }
    }

    /// Processes a complete or partial line of framing or trailers.
    fn push_line(&mut self, piece: &[u8], complete: bool) {
        let mut text = piece;
        if self.text.len() + text.len() > MAX_FRAMING_BYTES {
            self.expected = Expected::Invalid("a chunk extension or the trailers are too large");
            return;
        }
        if !complete || !self.text.is_empty() || self.expected == Expected::Trailers {
            self.text.extend_from_slice(text);
            text = &self.text;
        }
        self.expected = match self.expected {
            Expected::LineBreak if !b"\r\n".starts_with(text) => {
                Expected::Invalid("a chunk is longer than its declared size")
            }
            _ if !complete => return,
            Expected::LineBreak => Expected::Size,
            Expected::Trailers if !text.ends_with(b"\r\n") => {
                Expected::Invalid("invalid line break in the trailers")
            }
            Expected::Trailers if text == b"\r\n" => Expected::End,
            Expected::Trailers => {
                if text.ends_with(b"\n\r\n") {
                    self.expected = Expected::End;
                }
                return;
            }
            // httparse reads a line without digits as 0.
            _ if !text[0].is_ascii_hexdigit() => Expected::Invalid("invalid chunk size"),
            _ => match httparse::parse_chunk_size(text) {
                Ok(Status::Complete((_, 0))) => Expected::Trailers,
                Ok(Status::Complete((_, size))) => Expected::Data(size),
                _ => Expected::Invalid("invalid chunk size"),
            },
        };
        self.text.clear();
    }

    /// Parses the trailers, if any. Call this after the body has ended.
    pub(super) fn trailers(&mut self) -> Result<Option<HeaderMap>, BoxError> {
        if self.text.is_empty() {
            return Ok(None);
        }
        let text = Bytes::from(std::mem::take(&mut self.text));
        let count = text.split(|b| *b == b'\n').count();
        let mut lines = vec![httparse::EMPTY_HEADER; count.min(head::MAX_HEADERS)];
        match httparse::parse_headers(&text, &mut lines)? {
            Status::Complete((length, lines)) => {
                let text = HeadText::new(&text, length);
                head::header_map(&text, lines, http::Version::HTTP_11).map(Some)
            }
            Status::Partial => Err("invalid trailers".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the frames and the bytes that follow the body.
    fn decode(chunks: &mut ChunkedDecoder, stream: &[u8], size: usize) -> (Vec<Bytes>, Vec<u8>) {
        let mut frames = Vec::new();
        let mut rest = Vec::new();
        for mut input in stream.chunks(size).map(Bytes::copy_from_slice) {
            frames.push(chunks.decode(&mut input));
            rest.extend_from_slice(&input);
        }
        (frames, rest)
    }

    #[test]
    fn decodes_pieces_of_any_size() {
        let stream = b"3\r\none\r\n0A ;a=\"b\"\r\n\r\n0\r\n\r\ntwo\r\n1\r\n!\r\n000\r\nA: 1\r\nB: 2\r\n\r\nmore";
        for size in 1..=stream.len() {
            let mut chunks = ChunkedDecoder::default();
            let (frames, rest) = decode(&mut chunks, stream, size);
            assert_eq!(frames.concat(), b"one\r\n0\r\n\r\ntwo!");
            assert_eq!((chunks.has_ended(), &*rest), (Ok(true), &b"more"[..]));
            assert_eq!(chunks.trailers().unwrap().unwrap()["b"], "2");
        }
    }

    #[test]
    fn rejects_invalid_chunks() {
        let endless = format!("1;{}", "x".repeat(MAX_FRAMING_BYTES));
        for stream in [
            "\r\n\r\n",
            ";a\r\n",
            "-1\r\n",
            "0x1\r\n",
            "1\na",
            "1;a\nb",
            "1\r\nab",
            "1\r\na\n",
            "0\r\n\n",
            "10000000000000000\r\n",
            &endless,
        ] {
            for size in [1, stream.len()] {
                let mut chunks = ChunkedDecoder::default();
                decode(&mut chunks, stream.as_bytes(), size);
                assert!(chunks.has_ended().is_err(), "{stream:?}");
            }
        }
    }
}
