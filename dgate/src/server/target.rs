//! Encodes request targets for hyper. curl, older browsers and other clients send a few characters unencoded that most
//! servers accept but hyper rejects.
//!
//! | a client sends | hyper gets |
//! | --- | --- |
//! | `/by_name?key="ann"` | `/by_name?key=%22ann%22` |
//! | ``/a`b<c>`` | `/a%60b%3Cc%3E` |
//! | `/caf\xE9`, which is Latin-1 | `/caf%E9` |
//!
//! This is not possible for HTTP/2, where these characters end the stream.

use std::io::Write;

/// The position of the next byte in a request line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Line {
    Method,
    Path,
    Query,
    /// After the request line, or at an unknown position.
    Over,
}

impl Line {
    /// Processes the next bytes. Returns them with an encoded target if hyper would reject the original.
    #[inline]
    pub(super) fn read(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        if *self == Self::Over {
            return None;
        }
        let end = memchr::memchr(b'\n', bytes);
        let line = &bytes[..end.unwrap_or(bytes.len())];
        // Without a branch per byte, so that the compiler can use vector instructions.
        let doubtful = |b: &u8| matches!(b, b'"' | b'<' | b'>' | b'`' | 0x80..);
        if end.is_some() && !line.iter().fold(false, |found, b| found | doubtful(b)) {
            *self = Self::Over;
            return None;
        }
        self.encode(bytes, line.len())
    }

    #[cold]
    fn encode(&mut self, bytes: &[u8], end: usize) -> Option<Vec<u8>> {
        let (line, rest) = bytes.split_at(end);
        if *self == Self::Method {
            // Bytes that arrived together with the previous request may be in the middle of a head.
            let method = line.split(|b| *b == b' ').next().unwrap_or_default();
            if method.len() == line.len() || !method.iter().all(u8::is_ascii_uppercase) {
                *self = Self::Over;
                return None;
            }
        }
        // A UTF-8 character may span two chunks.
        let begun = line.iter().take_while(|b| matches!(b, 0x80..=0xBF));
        let whole = &line[begun.count().min(3)..];
        let utf8 = std::str::from_utf8(whole).map_or_else(|e| e.error_len().is_none(), |_| true);
        let mut encoded = Vec::with_capacity(bytes.len() + 16);
        for &byte in line {
            let refused = match (*self, byte) {
                (Self::Path | Self::Query, 0x80..) => !utf8,
                (Self::Path, b'<' | b'>' | b'`') | (Self::Query, b'<' | b'>' | b'"') => true,
                _ => false,
            };
            *self = match (*self, byte) {
                (Self::Method, b' ') => Self::Path,
                (Self::Path, b'?') => Self::Query,
                (Self::Path | Self::Query, b' ') => Self::Over,
                (place, _) => place,
            };
            if refused {
                let _ = write!(encoded, "%{byte:02X}"); // writing to a `Vec` cannot fail
            } else {
                encoded.push(byte);
            }
        }
        if !rest.is_empty() {
            *self = Self::Over;
        }
        (encoded.len() > line.len()).then(|| [&encoded, rest].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes that hyper gets for these chunks.
    fn read(pieces: &[&[u8]]) -> Vec<u8> {
        let mut line = Line::Method;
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
            for at in "GET /".len()..whole.len() {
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
