//! Encodes request targets for hyper. curl, older browsers and other clients send a few characters
//! unencoded that most servers accept but hyper rejects.
//!
//! | a client sends | hyper gets |
//! | --- | --- |
//! | `/by_name?key="ann"` | `/by_name?key=%22ann%22` |
//! | ``/a`b<c>`` | `/a%60b%3Cc%3E` |
//! | `/caf\xE9`, which is Latin-1 | `/caf%E9` |
//!
//! This is not possible for HTTP/2, where these characters end the stream.

use std::io::Write;
use std::mem::take;

/// The position of the next byte in a request line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinePart {
    /// The position is uncertain: either a new request starts here, or hyper already buffered the
    /// start of a pipelined request along with the previous one.
    MaybeStart,
    Method,
    Path,
    Query,
    /// After the request line, or at an unknown position.
    Outside,
}

/// Percent-encodes the target in one request line. The result is independent of read boundaries.
#[derive(Debug)]
pub(super) struct TargetEncoder {
    part: LinePart,
    /// The start of a UTF-8 character that the next read may complete, followed by zeros.
    partial_char: [u8; 3],
    /// How many of the next bytes are encoded already.
    already_encoded: usize,
}

impl TargetEncoder {
    pub(super) fn at(part: LinePart) -> Self {
        Self {
            part,
            partial_char: [0; 3],
            already_encoded: 0,
        }
    }

    /// Records that the last `count` encoded bytes did not fit into hyper's buffer and will be read
    /// again.
    pub(super) fn put_back(&mut self, count: usize) {
        self.already_encoded = count;
    }

    /// Processes the next input. Returns a replacement, which may be empty, or `None` if the input
    /// can be used unchanged.
    #[inline]
    pub(super) fn read(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        if self.part == LinePart::Outside {
            return None;
        }
        let end = memchr::memchr(b'\n', bytes);
        let line = &bytes[..end.unwrap_or(bytes.len())];
        // Without a branch per byte, so that the compiler can use vector instructions.
        let may_need_escape = |b: &u8| matches!(b, b'"' | b'<' | b'>' | b'`' | 0x80..);
        let has_partial_char = self.partial_char[0] != 0;
        let needs_check = || {
            line.iter()
                .fold(has_partial_char, |found, b| found | may_need_escape(b))
        };
        if end.is_some() && !needs_check() {
            self.part = LinePart::Outside;
            return None;
        }
        self.encode(bytes, line.len())
    }

    #[cold]
    fn encode(&mut self, bytes: &[u8], end: usize) -> Option<Vec<u8>> {
        let (line, rest) = bytes.split_at(end);
        let (done, line) = line.split_at(self.already_encoded.min(end));
        self.already_encoded -= done.len();
        if self.already_encoded > 0 {
            return None;
        }
        if self.part == LinePart::MaybeStart {
            let method = line.iter().take_while(|b| b.is_ascii_uppercase()).count();
            let after = &line[method..];
            let is_target =
                after == b" " || after.starts_with(b" /") || after.starts_with(b" http");
            self.part = if method > 0 && is_target {
                LinePart::Method
            } else {
                LinePart::Outside
            };
        }
        let partial_char = take(&mut self.partial_char).into_iter().filter(|b| *b != 0);
        let line: Vec<u8> = partial_char.chain(line.iter().copied()).collect();
        let mut encoded = done.to_vec();
        let mut chunks = line.utf8_chunks().peekable();
        while let Some(chunk) = chunks.next() {
            for byte in chunk.valid().bytes() {
                self.push(&mut encoded, byte, true);
            }
            let invalid = chunk.invalid();
            let may_continue = chunks.peek().is_none()
                && rest.is_empty()
                && matches!(self.part, LinePart::Path | LinePart::Query)
                && str::from_utf8(invalid).is_err_and(|error| error.error_len().is_none());
            match self.partial_char.get_mut(..invalid.len()) {
                Some(partial_char) if may_continue => partial_char.copy_from_slice(invalid),
                _ => invalid
                    .iter()
                    .for_each(|byte| self.push(&mut encoded, *byte, false)),
            }
        }
        if !rest.is_empty() {
            self.part = LinePart::Outside;
        }
        if encoded == bytes[..end] {
            return None;
        }
        Some([&encoded, rest].concat())
    }

    fn push(&mut self, encoded: &mut Vec<u8>, byte: u8, is_utf8: bool) {
        use LinePart::{Method, Outside, Path, Query};
        let needs_escape = match (self.part, byte) {
            (Path | Query, 0x80..) => !is_utf8,
            (Path, b'<' | b'>' | b'`') | (Query, b'<' | b'>' | b'"') => true,
            _ => false,
        };
        self.part = match (self.part, byte) {
            (Method, b'A'..=b'Z') => Method,
            (Method, b' ') => Path,
            (Path, b'?') => Query,
            (Method, _) | (Path | Query, b' ') => Outside,
            (part, _) => part,
        };
        if needs_escape {
            let _ = write!(encoded, "%{byte:02X}"); // writing to a `Vec` cannot fail
        } else {
            encoded.push(byte);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes that hyper gets for these chunks.
    fn read(pieces: &[&[u8]]) -> Vec<u8> {
        let mut line = TargetEncoder::at(LinePart::Method);
        let read = |piece: &&[u8]| line.read(piece).unwrap_or_else(|| piece.to_vec());
        pieces.iter().flat_map(read).collect()
    }

    #[test]
    fn encodes_only_rejected_characters_of_the_target() {
        let end = " HTTP/1.1\r\nETag: \"a\"\r\n\r\n";
        for (sent, expected) in [
            ("/v?key=\"ann\"", "/v?key=%22ann%22"),
            ("/\"a\"`b<c>?{}|^`ü", "/\"a\"%60b%3Cc%3E?{}|^`ü"),
            ("/plain?a=b", "/plain?a=b"),
        ] {
            let whole = format!("GET {sent}{end}");
            let expected = format!("GET {expected}{end}");
            assert_eq!(read(&[whole.as_bytes()]), expected.as_bytes());
            for at in 1..whole.len() {
                let (one, two) = whole.as_bytes().split_at(at);
                assert_eq!(read(&[one, two]), expected.as_bytes(), "{at}");
            }
        }
        assert_eq!(
            read(&[b"GET /caf\xe9 HTTP/1.1\r\n"]),
            b"GET /caf%E9 HTTP/1.1\r\n"
        );
    }

    #[test]
    fn encodes_invalid_utf8_wherever_it_is_cut() {
        let sent = b"GET /\x80\xf0\x9f\x98\x80\xf0\x9f?\xe9 HTTP/1.1\r\n";
        for size in 1..=sent.len() {
            let pieces: Vec<_> = sent.chunks(size).collect();
            assert_eq!(
                read(&pieces),
                "GET /%80\u{1f600}%F0%9F?%E9 HTTP/1.1\r\n".as_bytes(),
                "{size}"
            );
        }
    }

    #[test]
    fn keeps_the_rest_of_a_header() {
        for piece in [" <a>\r\n", "A <b>\r\n", " /<a>\r\n"] {
            assert_eq!(
                TargetEncoder::at(LinePart::MaybeStart).read(piece.as_bytes()),
                None
            );
        }
        let encoded = TargetEncoder::at(LinePart::MaybeStart)
            .read(b"GET /<")
            .unwrap();
        assert_eq!(encoded, b"GET /%3C");
    }

    #[test]
    fn encodes_a_target_that_arrives_after_its_method() {
        let mut line = TargetEncoder::at(LinePart::MaybeStart);
        assert_eq!(line.read(b"GET "), None);
        let encoded = line.read(b"/<a> HTTP/1.1\r\n").unwrap();
        assert_eq!(encoded, b"/%3Ca%3E HTTP/1.1\r\n");
    }

    #[test]
    fn keeps_other_lines_unchanged() {
        for piece in [
            &b"\"a\" /b?\"\r\n"[..],
            b": \"a\", \"b\"\r\n",
            b"GE\"T /\"?\" HTTP/1.1\r\n",
        ] {
            assert_eq!(read(&[piece]), piece);
        }
    }
}
