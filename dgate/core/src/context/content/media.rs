//! Matches `Content-Type` values against configured media type patterns, and detects streaming
//! types.

use super::content_type::ContentType;
use http::HeaderValue;

/// A list of media types, such as `text/html`. Each entry may contain one `*` wildcard, as in
/// `text/*` or `application/*+json`.
///
/// ```
/// use dgate_core::content::MediaTypes;
/// let types = MediaTypes::parse(["application/*+json"]).unwrap();
/// assert!(types.contains(&"Application/Problem+JSON; charset=utf-8".parse().unwrap()));
/// ```
#[derive(Clone, Debug)]
pub struct MediaTypes(Vec<Pattern>);

#[derive(Clone, Debug)]
enum Pattern {
    Exact(Box<str>),
    /// A pattern split at its `*`.
    Wildcard {
        prefix: Box<str>,
        suffix: Box<str>,
    },
}

impl Pattern {
    fn parse(text: &str) -> Option<Self> {
        let text = if text == "*/*" { "*" } else { text };
        if text != "*" {
            let (kind, subtype) = text.split_once('/')?;
            if !is_name(kind) || !is_name(subtype) {
                return None;
            }
        }
        let Some((prefix, suffix)) = text.split_once('*') else {
            return Some(Self::Exact(text.into()));
        };
        if suffix.contains('*') {
            return None;
        }
        Some(Self::Wildcard {
            prefix: prefix.into(),
            suffix: suffix.into(),
        })
    }

    fn matches(&self, name: &[u8]) -> bool {
        match self {
            Self::Exact(text) => name.eq_ignore_ascii_case(text.as_bytes()),
            Self::Wildcard { prefix, suffix } => {
                let Some((start, rest)) = name.split_at_checked(prefix.len()) else {
                    return false;
                };
                let end = &rest[rest.len().saturating_sub(suffix.len())..];
                start.eq_ignore_ascii_case(prefix.as_bytes())
                    && end.eq_ignore_ascii_case(suffix.as_bytes())
            }
        }
    }
}

/// Returns whether `text` is a valid type or subtype in a pattern.
fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$&^_.+-*".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}

impl MediaTypes {
    /// Parses a list of media type patterns.
    ///
    /// # Errors
    /// Returns the index of the invalid entry and an error message.
    pub fn parse(list: impl IntoIterator<Item: AsRef<str>>) -> Result<Self, (usize, &'static str)> {
        const EXPECTED: &str =
            "expected a media type without parameters, such as `text/html` or `text/*`";
        let mut patterns = Vec::new();
        for (index, text) in list.into_iter().enumerate() {
            let pattern = Pattern::parse(text.as_ref()).ok_or((index, EXPECTED))?;
            patterns.push(pattern);
        }
        Ok(Self(patterns))
    }

    /// Returns whether a `Content-Type` value matches the list, ignoring case and parameters.
    /// If the value lists several types, one match is enough.
    pub fn contains(&self, value: &HeaderValue) -> bool {
        ContentType::in_line(value)
            .map(ContentType::name)
            .any(|name| self.0.iter().any(|pattern| pattern.matches(name)))
    }
}

/// Marks a response as served by the `files` plugin.
#[derive(Clone, Copy, Debug)]
pub struct FromFiles;

/// Returns whether a `Content-Type` value, or the first entry of an `Accept` value, is a streaming
/// media type such as `text/event-stream`.
pub fn is_stream(value: &HeaderValue) -> bool {
    let starts_with = |name: &str| {
        let start = value.as_bytes().get(..name.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(name.as_bytes()))
    };
    starts_with("text/event-stream")
        || starts_with("multipart/x-mixed-replace")
        || crate::grpc::Variant::from_content_type(value).is_some()
}
