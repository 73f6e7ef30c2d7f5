//! The protocol that a client speaks: agreed on in the TLS handshake, or recognized by the first bytes.

/// What an HTTP/2 client with prior knowledge sends first (RFC 9113 §3.4).
const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// How a connection begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Begin {
    Http1,
    Http2,
    /// The client closed the connection without a request.
    Nothing,
}

/// What is known before the first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expect {
    Http1,
    Http2,
    /// The preface decides.
    Either,
}

/// The protocol of a connection that began with `bytes`; `None` when more are needed.
pub(super) fn protocol(bytes: &[u8], expect: Expect) -> Option<Begin> {
    match expect {
        _ if bytes.is_empty() => None,
        Expect::Http1 => Some(Begin::Http1),
        Expect::Http2 => Some(Begin::Http2),
        Expect::Either if bytes.starts_with(PREFACE) => Some(Begin::Http2),
        Expect::Either if PREFACE.starts_with(bytes) => None,
        Expect::Either => Some(Begin::Http1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_preface_decides_as_soon_as_it_can() {
        assert_eq!(protocol(b"", Expect::Either), None);
        assert_eq!(protocol(b"PRI * HT", Expect::Either), None);
        assert_eq!(protocol(b"PRO", Expect::Either), Some(Begin::Http1));
        assert_eq!(protocol(PREFACE, Expect::Either), Some(Begin::Http2));
        assert_eq!(protocol(b"P", Expect::Http2), Some(Begin::Http2));
    }
}
