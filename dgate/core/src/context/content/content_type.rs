//! Parses `Content-Type`. When two layers of an application each set the header, a message has
//! several lines, or one line with a comma-separated list.

use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue};

/// One media type with its parameters.
#[derive(Clone, Copy)]
pub(crate) struct ContentType<'a>(pub(crate) &'a [u8]);

impl<'a> ContentType<'a> {
    pub(crate) fn in_headers(headers: &'a HeaderMap) -> impl Iterator<Item = Self> {
        headers
            .get_all(CONTENT_TYPE)
            .into_iter()
            .flat_map(Self::in_line)
    }

    pub(super) fn in_line(line: &'a HeaderValue) -> impl Iterator<Item = Self> {
        let mut is_quoted = false;
        let mut is_escaped = false;
        let items = line.as_bytes().split(move |byte| {
            if std::mem::take(&mut is_escaped) {
                return false;
            }
            is_escaped = is_quoted && *byte == b'\\';
            is_quoted ^= *byte == b'"';
            !is_quoted && *byte == b','
        });
        items
            .map(<[u8]>::trim_ascii)
            .filter(|item| !item.is_empty())
            .map(Self)
    }

    /// The type and subtype, without parameters.
    pub(crate) fn name(self) -> &'a [u8] {
        let name = self.0.split(|byte| *byte == b';').next();
        name.unwrap_or_default().trim_ascii()
    }

    pub(crate) fn is_json(self) -> bool {
        let name = self.name();
        name.eq_ignore_ascii_case(b"application/json")
            || name.eq_ignore_ascii_case(b"text/json")
            || name
                .last_chunk::<5>()
                .is_some_and(|suffix| suffix.eq_ignore_ascii_case(b"+json"))
    }

    /// The values of all `charset` parameters. This includes text inside another parameter's
    /// quotes, because some servers read a charset there.
    pub(super) fn charsets(self) -> impl Iterator<Item = &'a [u8]> {
        self.0.split(|byte| *byte == b';').filter_map(|parameter| {
            let mut parts = parameter.splitn(2, |byte| *byte == b'=');
            if !parts.next()?.trim_ascii().eq_ignore_ascii_case(b"charset") {
                return None;
            }
            match parts.next()?.trim_ascii() {
                [b'"', value @ .., b'"'] => Some(value),
                value => Some(value),
            }
        })
    }
}

/// Returns a media type without its parameters: `text/html` for `text/html; charset=utf-8`. The
/// case is unchanged.
pub fn essence(media_type: &str) -> &str {
    media_type.split(';').next().unwrap_or_default().trim()
}

/// Returns a message's media type, with its parameters. A repeated type counts once. Returns `None`
/// if `Content-Type` is missing or lists different types.
pub fn media_type(headers: &HeaderMap) -> Option<HeaderValue> {
    let mut types = ContentType::in_headers(headers);
    let first = types.next()?;
    if !types.all(|other| other.name().eq_ignore_ascii_case(first.name())) {
        return None;
    }
    HeaderValue::from_bytes(first.0).ok()
}
