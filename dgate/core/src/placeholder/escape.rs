//! Escapes placeholder values for their output context, to prevent injection by clients.

use crate::content::essence;
use http::{HeaderName, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode_byte};

/// Everything except the unreserved characters of RFC 3986 §2.3.
pub(super) const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The output context of a [`Template`](super::Template), which determines how placeholder values
/// are escaped.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Escape {
    /// Plain text. Values are not escaped.
    None,
    /// Escapes for a header value. Control characters are percent-encoded, and `"` and `\` are
    /// backslash-escaped inside double quotes.
    Header,
    /// Escapes for a header with attributes, such as `Set-Cookie` or `Link`. Also percent-encodes
    /// `;`, `<` and `>`.
    Attributes,
    /// Escapes for HTML or XML.
    Html,
    /// Escapes for a JSON or JavaScript string literal.
    Json,
    /// Escapes for an absolute or relative URL. Values in the path or query cannot change the host.
    Url,
    /// Escapes for a request path. In this context, `{NAME}` always refers to a path parameter.
    Path,
}

impl Escape {
    /// Returns the escaping mode for values of the named header.
    pub fn of_header(name: &HeaderName) -> Self {
        match *name {
            header::LOCATION | header::CONTENT_LOCATION => Self::Url,
            header::COOKIE
            | header::SET_COOKIE
            | header::LINK
            | header::CONTENT_SECURITY_POLICY => Self::Attributes,
            _ => Self::Header,
        }
    }

    /// Returns the escaping mode for a body with the given `Content-Type`.
    pub fn from_content_type(content_type: &str) -> Self {
        let media_type = essence(content_type).to_ascii_lowercase();
        match &*media_type {
            script if script.ends_with("json") || script.ends_with("script") => Self::Json,
            markup if markup.ends_with("html") || markup.ends_with("xml") => Self::Html,
            // A type with a placeholder, such as `text/{query.format}`, may become `text/html`.
            text if text.starts_with("text/") && !text.contains('{') => Self::None,
            // Browsers may sniff an unknown type as HTML.
            _ => Self::Html,
        }
    }

    /// Escapes and appends a value. URL encoding is handled separately, in `url.rs`.
    pub(super) fn push(self, out: &mut Vec<u8>, value: &[u8], quoting: Quoting) {
        match self {
            Self::None | Self::Url | Self::Path => out.extend(value),
            Self::Header | Self::Attributes => self.push_to_header(out, value, quoting),
            Self::Html => push_to_html(out, value),
            Self::Json => push_to_json_string(out, value),
        }
    }

    fn push_to_header(self, out: &mut Vec<u8>, value: &[u8], quoting: Quoting) {
        for &byte in value {
            match byte {
                b';' | b'<' | b'>' if self == Self::Attributes => {
                    out.extend(percent_encode_byte(byte).as_bytes())
                }
                b'"' | b'\\' if quoting == Quoting::InsideQuotes => out.extend([b'\\', byte]),
                ..b' ' | 0x7f => out.extend(percent_encode_byte(byte).as_bytes()),
                _ => out.push(byte),
            }
        }
    }
}

/// Whether a placeholder is inside double quotes in its template, as in `filename="{query.name}"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quoting {
    OutsideQuotes,
    InsideQuotes,
}

impl Quoting {
    /// Returns the quoting state after `text`, given that `self` is the state before it.
    pub(super) fn after(self, text: &str) -> Self {
        if text.matches('"').count().is_multiple_of(2) {
            return self;
        }
        match self {
            Self::OutsideQuotes => Self::InsideQuotes,
            Self::InsideQuotes => Self::OutsideQuotes,
        }
    }
}

/// Escapes text for HTML or XML. The result is safe between tags and in a quoted attribute.
pub fn escape_html(text: &str) -> String {
    let mut escaped = Vec::with_capacity(text.len());
    push_to_html(&mut escaped, text.as_bytes());
    String::from_utf8_lossy(&escaped).into_owned()
}

fn push_to_html(out: &mut Vec<u8>, value: &[u8]) {
    for byte in String::from_utf8_lossy(value).bytes() {
        match byte {
            b'&' => out.extend(b"&amp;"),
            b'<' => out.extend(b"&lt;"),
            b'>' => out.extend(b"&gt;"),
            b'"' => out.extend(b"&quot;"),
            b'\'' => out.extend(b"&#39;"),
            _ => out.push(byte),
        }
    }
}

fn push_to_json_string(out: &mut Vec<u8>, value: &[u8]) {
    for byte in String::from_utf8_lossy(value).bytes() {
        match byte {
            b'"' | b'\\' => out.extend([b'\\', byte]),
            // JavaScript also has single quotes, backticks and `${…}`, and `</script>` would
            // terminate an inline script.
            ..b' ' | b'\'' | b'`' | b'$' | b'<' => {
                out.extend(format!("\\u{byte:04x}").as_bytes());
            }
            _ => out.push(byte),
        }
    }
}
