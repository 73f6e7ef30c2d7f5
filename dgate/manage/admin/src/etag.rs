//! ETags and conditional requests (RFC 9110 sections 8.8.3 and 13).
//!
//! An ETag is the revision of a resource or a document, such as `"7"`. Without storage,
//! numbering restarts with the process, so the ETag also includes a run ID: `"7-1f0c99ab"`.
//! `If-Match` still accepts the bare number, because clients build it from the `revision` field.

use super::problem::ApiError;
use dgate_control::Control;
use http::header::{self, HeaderMap, HeaderName};

/// Creates and compares the tags of one gateway.
pub(super) struct EntityTags {
    /// The run ID suffix. Empty if the gateway has persistent storage.
    suffix: String,
}

/// The condition in `If-Match`.
pub(super) enum IfMatch {
    /// `*`: the resource must exist.
    Any,
    /// One of these revisions. Other tags cannot match, and neither can weak ones
    /// (section 13.1.1).
    OneOf(Vec<u64>),
}

impl EntityTags {
    pub(super) fn new(control: &Control) -> Self {
        let suffix = if control.ledger().is_in_memory() {
            format!("-{:08x}", control.ledger().run_id())
        } else {
            String::new()
        };
        Self { suffix }
    }

    /// The value of `ETag` for a revision.
    pub(super) fn header(&self, number: u64) -> String {
        format!("\"{number}{}\"", self.suffix)
    }

    /// Reads `If-Match`, if it exists.
    ///
    /// # Errors
    /// The value is neither `*` nor a list of entity tags.
    pub(super) fn if_match(&self, headers: &HeaderMap) -> Result<Option<IfMatch>, ApiError> {
        let Some(text) = joined_lines(headers, header::IF_MATCH) else {
            return Ok(None);
        };
        let detail = "If-Match must be `*` or revisions in quotes, as in ETag: \"7\"";
        let list = TagList::parse(&text).ok_or_else(|| ApiError::malformed(detail))?;
        let number = |tag: &Tag<'_>| {
            if tag.is_weak {
                return None;
            }
            let text = tag.text.strip_suffix(&self.suffix).unwrap_or(tag.text);
            // Tags are compared as text, so `07` differs from `7`.
            text.parse::<u64>().ok().filter(|n| n.to_string() == text)
        };
        Ok(Some(match list {
            TagList::Any => IfMatch::Any,
            TagList::Tags(tags) => IfMatch::OneOf(tags.iter().filter_map(number).collect()),
        }))
    }

    /// Whether `If-None-Match` matches this revision. Uses weak comparison (section
    /// 13.1.2), because compressing proxies weaken ETags. An invalid header is ignored.
    pub(super) fn matches_if_none_match(&self, number: u64, headers: &HeaderMap) -> bool {
        let text = joined_lines(headers, header::IF_NONE_MATCH).unwrap_or_default();
        let current = format!("{number}{}", self.suffix);
        TagList::parse(&text).is_some_and(|list| match list {
            TagList::Any => true,
            TagList::Tags(tags) => tags.iter().any(|tag| tag.text == current),
        })
    }
}

/// Multiple header lines form one list (section 5.3).
fn joined_lines(headers: &HeaderMap, name: HeaderName) -> Option<String> {
    let lines = headers.get_all(name).iter();
    let lines: Vec<_> = lines
        .map(|line| String::from_utf8_lossy(line.as_bytes()))
        .collect();
    if lines.is_empty() {
        return None;
    }
    Some(lines.join(","))
}

/// The value of `If-Match` or `If-None-Match`.
enum TagList<'a> {
    Any,
    Tags(Vec<Tag<'a>>),
}

struct Tag<'a> {
    is_weak: bool,
    /// The tag's value, without quotes.
    text: &'a str,
}

impl<'a> TagList<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        if text.trim_matches([' ', '\t']) == "*" {
            return Some(Self::Any);
        }
        let mut tags = Vec::new();
        // List elements may be empty.
        let mut rest = text.trim_start_matches([' ', '\t', ',']);
        while !rest.is_empty() {
            let (is_weak, quoted) = match rest.strip_prefix("W/") {
                Some(quoted) => (true, quoted),
                None => (false, rest),
            };
            let (text, after) = quoted.strip_prefix('"')?.split_once('"')?;
            if text.contains(|c: char| c <= ' ' || c == '\x7f') {
                return None;
            }
            let after = after.trim_start_matches([' ', '\t']);
            if !(after.is_empty() || after.starts_with(',')) {
                return None;
            }
            tags.push(Tag { is_weak, text });
            rest = after.trim_start_matches([' ', '\t', ',']);
        }
        if tags.is_empty() {
            return None;
        }
        Some(Self::Tags(tags))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_if_match() {
        let suffix = "-ab".to_owned();
        let tags = EntityTags { suffix };
        for (text, wanted) in [
            ("*", "any"),
            (" * ", "any"),
            ("\"7\"", "[7]"),
            ("\"7-ab\"", "[7]"),
            ("\"7-cd\"", "[]"),
            ("\"7\", \"2126\"", "[7, 2126]"),
            (",\"7\" ,, \"8\",", "[7, 8]"),
            ("W/\"7\"", "[]"),
            ("\"a,b\", \"7\"", "[7]"),
            ("\"+7\"", "[]"),
            ("\"07\"", "[]"),
            ("\"\"", "[]"),
            ("7", "invalid"),
            ("", "invalid"),
            (",", "invalid"),
            ("\"7", "invalid"),
            ("\"7\" \"8\"", "invalid"),
            ("\"7\", *", "invalid"),
            ("\"a b\"", "invalid"),
            ("w/\"7\"", "invalid"),
        ] {
            let headers = HeaderMap::from_iter([(header::IF_MATCH, text.parse().unwrap())]);
            let read = match tags.if_match(&headers) {
                Ok(Some(IfMatch::Any)) => "any".to_owned(),
                Ok(Some(IfMatch::OneOf(numbers))) => format!("{numbers:?}"),
                Ok(None) | Err(_) => "invalid".to_owned(),
            };
            assert_eq!(read, wanted, "{text}");
        }
    }
}
