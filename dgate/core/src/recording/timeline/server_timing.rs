//! Formats spans as a `Server-Timing` header (<https://www.w3.org/TR/server-timing/>), and makes
//! the response uncacheable.

use super::span::Span;
use http::header::CACHE_CONTROL;
use http::{HeaderMap, HeaderName, HeaderValue};
use std::cmp::Reverse;

const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");

/// The maximum header value length. By default, nginx accepts only 4 KiB of response headers in
/// total.
const MAX_LENGTH: usize = 2048;
/// Bytes reserved for the `omitted` and `total` entries.
const RESERVED: usize = 64;
const MAX_DESCRIPTION: usize = 96;

/// A span with its `Server-Timing` metric name and description.
#[derive(Default)]
pub(super) struct Entry {
    pub(super) metric: &'static str,
    pub(super) description: String,
    pub(super) span: Span,
}

impl Entry {
    pub(super) fn new(metric: &'static str, description: &str) -> Self {
        Self {
            metric,
            description: description.to_owned(),
            span: Span::default(),
        }
    }

    /// Adds a word to the description.
    pub(super) fn describe(&mut self, word: &str) {
        if !self.description.is_empty() {
            self.description.push(' ');
        }
        self.description.push_str(word);
    }

    fn nanos(&self) -> u64 {
        self.span.end.saturating_sub(self.span.start)
    }

    fn text(&self) -> String {
        let metric = self.metric;
        let time = millis(self.nanos());
        // Commas and semicolons are valid in quotes, but simple parsers split at them.
        let sanitize = |c: char| match c {
            '"' | '\\' | ',' | ';' => '_',
            ' '..='~' => c,
            _ => '_',
        };
        let description = self.description.chars().take(MAX_DESCRIPTION);
        match &*description.map(sanitize).collect::<String>() {
            "" => format!("{metric};dur={time}, "),
            description => format!("{metric};desc=\"{description}\";dur={time}, "),
        }
    }
}

/// Formats the entries in start order, followed by the total time. If the value would be too long,
/// the shortest spans are omitted.
pub(super) fn value<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    dropped: u32,
    total_nanos: u64,
) -> String {
    let mut formatted_entries: Vec<_> = entries.map(|entry| (entry, entry.text())).collect();
    let span_count = formatted_entries.len() + dropped as usize;
    formatted_entries.sort_by_key(|(entry, _)| Reverse(entry.nanos()));
    let mut size = RESERVED;
    formatted_entries.retain(|(_, text)| {
        size += text.len();
        size <= MAX_LENGTH
    });
    formatted_entries.sort_by_key(|(entry, _)| entry.span.start);
    let omitted = span_count - formatted_entries.len();
    let mut value: String = formatted_entries
        .into_iter()
        .map(|(_, text)| text)
        .collect();
    if omitted > 0 {
        value += &format!("omitted;desc=\"{omitted}\", ");
    }
    value + &format!("total;dur={}", millis(total_nanos))
}

fn millis(nanos: u64) -> String {
    format!("{}.{:03}", nanos / 1_000_000, nanos / 1000 % 1000)
}

/// Appends `value` after any `Server-Timing` headers from the upstream, and sets
/// `Cache-Control: no-store`.
pub(super) fn add(headers: &mut HeaderMap, value: &str) {
    crate::cache_overrides::remove(headers);
    let directives = headers.get_all(CACHE_CONTROL).iter();
    let has_no_transform = directives
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
        .any(|directive| directive.trim_ascii().eq_ignore_ascii_case(b"no-transform"));
    let control = HeaderValue::from_static(if has_no_transform {
        "no-store, no-transform"
    } else {
        "no-store"
    });
    if headers.try_insert(CACHE_CONTROL, control).is_ok()
        && let Ok(value) = HeaderValue::from_bytes(value.as_bytes())
    {
        // Fails only if the map is full.
        let _ = headers.try_append(SERVER_TIMING, value);
    }
}
