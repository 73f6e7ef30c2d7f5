//! URL pattern matching for `_redirects`, `_headers` and `run_worker_first`, and the line reader
//! that both file formats share.

use dgate_model::config::text::numbered_lines;
use regex::{Captures, Regex};
use url::{Position, Url};

/// Maximum length of a line, as on Cloudflare.
const MAX_LINE: usize = 2000;

/// The maximum number of individual warnings about ignored lines, per file.
const MAX_WARNINGS: usize = 20;

/// The maximum length of a value after placeholder expansion. Clients control the substituted
/// values, and a line can contain hundreds of placeholders.
const MAX_EXPANDED_BYTES: usize = 16 * 1024;

const HTTPS: &str = "https://";

/// A pattern that matches a whole percent-encoded path, or `https://host/path`.
pub(super) struct Pattern(Regex);

/// The values of the placeholders in a match.
pub(super) struct PlaceholderValues<'a>(Captures<'a>);

impl Pattern {
    /// A pattern in which `*` matches any text.
    pub(super) fn glob(text: &str) -> Option<Self> {
        // Files are served under the encoded form of their paths, which the pattern must cover too.
        let part = |part: &str| {
            let encoded = super::pages::encode(part);
            format!("(?:{}|{})", regex::escape(part), regex::escape(&encoded))
        };
        let parts: Vec<_> = text.split('*').map(part).collect();
        Regex::new(&format!("^{}$", parts.join(".*")))
            .ok()
            .map(Self)
    }

    /// A pattern with one `*`, which is `:splat`, and with placeholders such as `:id` for one
    /// segment or label.
    pub(super) fn with_placeholders(text: &str) -> Result<Self, &'static str> {
        let path_length = split_host(text).map_or(text.len(), |(_, path)| path.len());
        let mut source = String::from("^");
        let mut rest = text;
        while let Some(next) = rest.chars().next() {
            if let Some(name) = placeholder(rest) {
                let class = if rest.len() > path_length {
                    "[^/.]"
                } else {
                    "[^/]"
                };
                source.extend(["(?<", name, ">", class, "+)"]);
                rest = &rest[1 + name.len()..];
                continue;
            }
            let (literal, after) = rest.split_at(next.len_utf8());
            match next {
                '*' => source.push_str("(?<splat>.*)"),
                _ => source.push_str(&regex::escape(literal)),
            }
            rest = after;
        }
        source.push('$');
        let regex = Regex::new(&source)
            .map_err(|_| "a pattern can have `*` and each placeholder only once");
        regex.map(Self)
    }

    pub(super) fn is_match(&self, text: &str) -> bool {
        self.0.is_match(text)
    }

    pub(super) fn values<'a>(&self, text: &'a str) -> Option<PlaceholderValues<'a>> {
        self.0.captures(text).map(PlaceholderValues)
    }
}

impl PlaceholderValues<'_> {
    /// Expands the pattern's placeholders in `template`. Returns `None` if the result exceeds
    /// [`MAX_EXPANDED_BYTES`] bytes.
    pub(super) fn expand(&self, template: &str) -> Option<String> {
        let mut expanded = String::new();
        let mut rest = template;
        while let Some(at) = rest.find(':') {
            let (before, from_colon) = rest.split_at(at);
            let name = placeholder(from_colon).unwrap_or_default();
            let (raw_text, after) = from_colon.split_at(1 + name.len());
            let value = self.0.name(name).map(|value| value.as_str());
            expanded.extend([before, value.unwrap_or(raw_text)]);
            rest = after;
            if expanded.len() + rest.len() > MAX_EXPANDED_BYTES {
                return None;
            }
        }
        Some(expanded + rest)
    }
}

/// Returns the name of the placeholder at the start of `text`.
fn placeholder(text: &str) -> Option<&str> {
    let after = text.strip_prefix(':')?;
    let mut names = after.split(|next: char| !next.is_ascii_alphanumeric() && next != '_');
    names
        .next()
        .filter(|name| name.starts_with(|first: char| first.is_ascii_alphabetic()))
}

/// Returns whether `text` contains `*` or a placeholder.
pub(super) fn is_dynamic(text: &str) -> bool {
    let mut colons = text.match_indices(':');
    text.contains('*') || colons.any(|(at, _)| placeholder(&text[at..]).is_some())
}

/// Splits an `https://` URL into its host and the remainder.
pub(super) fn split_host(text: &str) -> Option<(&str, &str)> {
    let rest = text.strip_prefix(HTTPS)?;
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    Some(rest.split_at(end)).filter(|(host, _)| !host.is_empty())
}

/// Percent-encodes a rule's URL as browsers do, and truncates it at `end`. Returns `None` unless it
/// starts with `/` or `https://`.
pub(super) fn normalize(text: &str, end: Position) -> Option<String> {
    let (origin, path) = match split_host(text) {
        Some((host, path)) => (format!("{HTTPS}{host}"), path),
        None if text.starts_with('/') => (String::new(), text),
        None => return None,
    };
    let url = Url::parse(&format!("{HTTPS}host{path}")).ok()?;
    Some(origin + &url[Position::BeforePath..end])
}

/// A line of `_redirects` or `_headers`.
#[derive(Clone, Copy)]
pub(super) struct Line<'a> {
    /// The line without surrounding whitespace.
    pub(super) text: &'a str,
    /// The length of the leading whitespace in bytes.
    pub(super) indentation: usize,
}

impl<'a> Line<'a> {
    /// Returns the line's text, or an error if it is too long.
    pub(super) fn within_limit(self) -> Result<&'a str, &'static str> {
        if self.text.len() > MAX_LINE {
            return Err("it is longer than 2000 bytes");
        }
        Ok(self.text)
    }
}

/// Calls `read` for each line that is not a comment. An error becomes a warning, and the line is
/// ignored.
pub(super) fn read_lines(
    file: &str,
    text: &str,
    warnings: &mut Vec<String>,
    mut read: impl FnMut(Line<'_>) -> Result<(), &'static str>,
) {
    let mut ignored_count = 0;
    for (number, raw_text) in numbered_lines(text) {
        let line = Line {
            text: raw_text.trim(),
            indentation: raw_text.len() - raw_text.trim_start().len(),
        };
        if line.text.is_empty() || line.text.starts_with('#') {
            continue;
        }
        let Err(reason) = read(line) else {
            continue;
        };
        ignored_count += 1;
        if ignored_count <= MAX_WARNINGS {
            warnings.push(format!("line {number} of `{file}` is ignored: {reason}"));
        }
    }
    if ignored_count > MAX_WARNINGS {
        warnings.push(format!(
            "{ignored_count} lines of `{file}` are ignored in total: correct the first ones to see the others"
        ));
    }
}
