//! Enumerates the ways in which upstream servers may interpret a path. If DGate and an upstream
//! disagreed, a request could bypass a route's access control.
//!
//! | request path | some servers read | |
//! | --- | --- | --- |
//! | `/admin%2Fx`, `/admin%5Cx`, `/admin\x` | `/admin/x` | [`SLASH`], `BACKSLASH` |
//! | `/admin;v=1/x` | `/admin/x` | [`PARAMETERS`] |
//! | `/%2561dmin/x` | `/admin/x` | `DECODED_TWICE` |
//! | `/%40admin/x` | `/@admin/x` | [`RESERVED`] |
//! | `/x/..;/admin`, `/x//../admin` | `/admin` | [`is_ambiguous`] |
//!
//! Each such server behavior is a bit flag, and an interpretation is a combination of flags. These
//! functions are only used for the rare paths that contain escapes, dot segments or `;`, and are
//! therefore not [plain](super::path::is_plain).

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use std::borrow::Cow;

use super::path::{decode_escape, is_dot_segment, normalize, push_normalized};

/// An encoded slash separates segments.
pub const SLASH: u8 = 1;
/// A backslash separates segments, as on Windows.
pub(crate) const BACKSLASH: u8 = 2;
/// The text after a `;` does not belong to the segment, as in Java.
pub const PARAMETERS: u8 = 4;
/// Escapes are decoded twice.
pub(crate) const DECODED_TWICE: u8 = 8;
/// Percent-encoded reserved characters are equivalent to their literal forms.
pub const RESERVED: u8 = 16;

/// The characters for [`RESERVED`]: the `pchar` characters (RFC 3986 §3.3) that normalization does
/// not decode, except `;`.
const DELIMITERS: &str = "!$&'()*+,=:@";

/// A possible interpretation of a path.
pub struct Interpretation {
    /// The normalized path.
    pub path: String,
    /// Whether it contained dot segments.
    pub had_dot_segments: bool,
    /// Whether the dot segments lead above the root or are [ambiguous](is_ambiguous).
    pub is_unresolvable: bool,
}

/// Returns a path's alternative interpretations, each as a combination of the flags above.
pub fn alternatives(path: &str) -> impl Iterator<Item = u8> {
    let decoded = decode_percent_signs(path);
    let mut all = if decoded.len() < path.len() {
        DECODED_TWICE
    } else {
        0
    };
    for (at, byte) in decoded.bytes().enumerate() {
        all |= match decode_escape(decoded.as_bytes(), at).unwrap_or(byte) {
            b'/' if byte == b'%' => SLASH,
            b'\\' => BACKSLASH,
            b';' => PARAMETERS,
            value if byte == b'%' && DELIMITERS.contains(char::from(value)) => RESERVED,
            _ => 0,
        };
    }
    // Yield every non-empty subset of the applicable flags.
    (1..=all).filter(move |flags| flags & !all == 0)
}

/// Applies one of the path's [alternative interpretations](alternatives).
pub fn interpret(path: &str, flags: u8) -> Interpretation {
    let path = match flags & DECODED_TWICE {
        0 => Cow::Borrowed(path),
        _ => decode_percent_signs(path),
    };
    let mut text = String::with_capacity(path.len());
    // False while skipping a segment's `;` parameters.
    let mut is_in_name = true;
    let mut remaining = &*path;
    while let Some(first) = remaining.chars().next() {
        let value = decode_escape(remaining.as_bytes(), 0);
        let (part, rest) = remaining.split_at(value.map_or(first.len_utf8(), |_| 3));
        remaining = rest;
        match value.map_or(first, char::from) {
            '/' if value.is_none() || flags & SLASH != 0 => {
                text.push('/');
                is_in_name = true;
            }
            '\\' if flags & BACKSLASH != 0 => {
                text.push('/');
                is_in_name = true;
            }
            ';' if flags & PARAMETERS != 0 => is_in_name = false,
            value if is_in_name && flags & RESERVED != 0 && DELIMITERS.contains(value) => {
                text.push(value)
            }
            _ if is_in_name => text.push_str(part),
            _ => {}
        }
    }
    let dots = text.split('/').any(is_dot_segment);
    Interpretation {
        had_dot_segments: dots,
        is_unresolvable: dots && (traverses_above_root(&text) || is_ambiguous(&text)),
        path: normalize(&merge_slashes(&text)).into_owned(),
    }
}

/// Whether servers interpret the dot segments of a path differently. This concerns `..` after a
/// double slash, which removes either the empty segment or the one before it, and `..;`, which is
/// either a name or `..`.
pub fn is_ambiguous(path: &str) -> bool {
    // Look for `;` only within the first six bytes, the length of the longest dot segment
    // (`%2e%2e`).
    let is_dots_with_semicolon = |segment: &str| {
        let ends = |at: usize| {
            let byte = segment.as_bytes().get(at).copied();
            byte == Some(b';') || decode_escape(segment.as_bytes(), at) == Some(b';')
        };
        (1..=6).any(|at| ends(at) && segment.get(..at).is_some_and(is_dot_segment))
    };
    if path.split('/').any(is_dots_with_semicolon) {
        return true;
    }
    path.contains("//")
        && path.split('/').any(is_dot_segment)
        && merge_slashes(&normalize(path)) != normalize(&merge_slashes(path))
}

/// Whether dot segments lead above the root.
pub fn traverses_above_root(path: &str) -> bool {
    let mut depth = 0_usize;
    for segment in path.split('/').filter(|segment| !segment.is_empty()) {
        if !is_dot_segment(segment) {
            depth += 1;
            continue;
        }
        // A segment of length 1 or 3 is `.` or `%2e`.
        if matches!(segment.len(), 1 | 3) {
            continue;
        }
        if depth == 0 {
            return true;
        }
        depth -= 1;
    }
    false
}

/// Normalizes a path whose dot segments are ordinary names, as in S3 keys. Leading dot segments are
/// removed, because no name starts with them.
pub fn normalize_keeping_dots(path: &str) -> String {
    let mut segments = path.split('/').filter(|segment| !segment.is_empty());
    let mut out = String::with_capacity(path.len());
    let first = segments.by_ref().find(|segment| !is_dot_segment(segment));
    for segment in first.into_iter().chain(segments) {
        out.push('/');
        push_normalized(&mut out, segment);
    }
    if out.is_empty() || path.ends_with('/') {
        out.push('/');
    }
    out
}

/// Normalizes the first segments of a path, and merges repeated slashes between them. The rest is
/// unchanged.
pub fn with_normalized_prefix(path: &str, segments: usize) -> Cow<'_, str> {
    let mut out = String::new();
    let mut remaining = path;
    for _ in 0..segments {
        let name = remaining.trim_start_matches('/');
        let end = name.find('/').unwrap_or(name.len());
        out.push('/');
        push_normalized(&mut out, &name[..end]);
        remaining = &name[end..];
    }
    if path.starts_with(&out) && path.len() == out.len() + remaining.len() {
        return Cow::Borrowed(path);
    }
    Cow::Owned(out + remaining)
}

/// Implements the `normalize_path` setting as nginx does: decodes the path, removes repeated
/// slashes and dot segments, and encodes it again. This is idempotent.
pub fn normalize_fully(path: &str) -> String {
    const ENCODED: &AsciiSet = &CONTROLS
        .add(b' ')
        .add(b'"')
        .add(b'#')
        .add(b'%')
        .add(b'<')
        .add(b'>')
        .add(b'?')
        .add(b'\\')
        .add(b'^')
        .add(b'`')
        .add(b'{')
        .add(b'|')
        .add(b'}');
    // nginx encodes a path only if it has decoded something.
    if !path.contains('%') {
        return resolve_segments(path);
    }
    let decoded = Vec::from_iter(percent_decode_str(path));
    resolve_segments(&percent_encode(&decoded, ENCODED).to_string())
}

/// Removes empty segments and unencoded dot segments.
fn resolve_segments(path: &str) -> String {
    let mut names = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => _ = names.pop(),
            name => names.push(name),
        }
    }
    if matches!(path.rsplit('/').next(), Some("" | "." | "..")) {
        names.push("");
    }
    format!("/{}", names.join("/"))
}

/// Replaces repeated slashes by one.
fn merge_slashes(path: &str) -> Cow<'_, str> {
    if !path.contains("//") {
        return Cow::Borrowed(path);
    }
    let mut out = String::with_capacity(path.len());
    for character in path.chars() {
        if character != '/' || !out.ends_with('/') {
            out.push(character);
        }
    }
    Cow::Owned(out)
}

/// Replaces `%25` by `%` until no `%25` is left.
fn decode_percent_signs(path: &str) -> Cow<'_, str> {
    let mut parts = path.split("%25");
    let mut out = parts.next().unwrap_or_default().to_owned();
    if out.len() == path.len() {
        return Cow::Borrowed(path);
    }
    for part in parts {
        out.push('%');
        out.push_str(part.trim_start_matches("25"));
    }
    Cow::Owned(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn interpretations(path: &str) -> Vec<String> {
        let all = alternatives(path).map(|flags| interpret(path, flags).path);
        let mut all: Vec<String> = all.filter(|other| *other != normalize(path)).collect();
        all.sort();
        all.dedup();
        all
    }

    #[test]
    fn finds_all_interpretations_of_a_path() {
        for (path, expected) in [
            ("/a%20b/%C3%BC", &[][..]),
            ("/admin%2Fx", &["/admin/x"]),
            ("/admin%2fx", &["/admin/x"]),
            ("/x%2F..%2Fadmin", &["/admin"]),
            ("/admin%5cx", &["/admin/x"]),
            ("/x/..\\admin", &["/admin"]),
            ("/admin;v=1/x", &["/admin/x"]),
            ("/admin%3Bv/x", &["/admin/x"]),
            ("/%2561dmin", &["/admin"]),
            ("/%40a%2b%3F", &["/@a+%3F"]),
            ("/%252561dmin", &["/admin"]),
            ("/a;b%2Fc", &["/a", "/a/c", "/a;b/c"]),
            ("/ü;ü/%2F", &["/%C3%BC/", "/%C3%BC/%2F", "/%C3%BC;%C3%BC/"]),
        ] {
            assert_eq!(interpretations(path), expected, "{path}");
        }
    }

    #[test]
    fn finds_ambiguous_dot_segments() {
        for path in [
            "/x//../admin",
            "/x/..;/admin",
            "/x/%2e.;v=1/a",
            "/.;/a",
            "/x/..%3b/a",
            "/a//..",
        ] {
            assert!(is_ambiguous(path), "{path}");
        }
        for path in [
            "/x/..//admin",
            "//a/../b",
            "//../a",
            "/a..;b",
            "/a;b=..",
            "/a//./b",
            "/..",
            "/...",
        ] {
            assert!(!is_ambiguous(path), "{path}");
        }
    }

    #[test]
    fn finds_dot_segments_that_lead_above_the_root() {
        for path in ["/..", "/a/../../b", "/a//%2e%2e/..", "/./.."] {
            assert!(traverses_above_root(path), "{path}");
        }
        for path in ["/", "/a/..", "/a/b/../../c", "/a/./b/../.."] {
            assert!(!traverses_above_root(path), "{path}");
        }
    }

    #[test]
    fn literal_paths_keep_dot_segments() {
        for (path, expected) in [
            ("/b/a/../c", "/b/a/../c"),
            ("/b//%2e%2E/%63/", "/b/../c/"),
            ("/../b/x", "/b/x"),
            ("/..", "/"),
        ] {
            assert_eq!(normalize_keeping_dots(path), expected, "{path}");
        }
    }

    #[test]
    fn normalizes_only_the_first_segments() {
        for (path, segments, expected) in [
            ("/api/a//%62", 1, "/api/a//%62"),
            ("//%61pi//v1//%62", 2, "/api/v1//%62"),
            ("/api", 1, "/api"),
            ("//api/", 1, "/api/"),
            ("//x", 0, "//x"),
        ] {
            assert_eq!(with_normalized_prefix(path, segments), expected, "{path}");
        }
    }
}
