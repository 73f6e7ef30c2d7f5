//! Detects whether a client uses HTTP/1 or HTTP/2, from ALPN or the connection's first bytes.

/// What an HTTP/2 client with prior knowledge sends first (RFC 9113 §3.4).
const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The result of protocol detection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DetectedProtocol {
    Http1,
    Http2,
    /// The client closed the connection without a request.
    Nothing,
}

/// The protocol implied by ALPN or by an earlier request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpectedProtocol {
    Http1,
    Http2,
    /// Unknown, so the input is checked for the HTTP/2 preface.
    Either,
}

/// Detects the protocol from a connection's first bytes. Returns `None` if more bytes are needed.
pub(super) fn protocol(bytes: &[u8], expect: ExpectedProtocol) -> Option<DetectedProtocol> {
    match expect {
        _ if bytes.is_empty() => None,
        ExpectedProtocol::Http1 => Some(DetectedProtocol::Http1),
        ExpectedProtocol::Http2 => Some(DetectedProtocol::Http2),
        ExpectedProtocol::Either if bytes.starts_with(PREFACE) => Some(DetectedProtocol::Http2),
        ExpectedProtocol::Either if PREFACE.starts_with(bytes) => None,
        ExpectedProtocol::Either => Some(DetectedProtocol::Http1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_preface_decides_as_soon_as_it_can() {
        assert_eq!(protocol(b"", ExpectedProtocol::Either), None);
        assert_eq!(protocol(b"PRI * HT", ExpectedProtocol::Either), None);
        assert_eq!(
            protocol(b"PRO", ExpectedProtocol::Either),
            Some(DetectedProtocol::Http1)
        );
        assert_eq!(
            protocol(PREFACE, ExpectedProtocol::Either),
            Some(DetectedProtocol::Http2)
        );
        assert_eq!(
            protocol(b"P", ExpectedProtocol::Http2),
            Some(DetectedProtocol::Http2)
        );
    }
}
