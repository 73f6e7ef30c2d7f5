//! Normalizes request paths for matching, and decodes parameters.
//!
//! The router uses only the normalized path, and the upstream gets the original one, so these
//! functions do not change their input. `interpretation` handles paths that servers interpret
//! differently.
//!
//! | request path | [`normalize`] | reason |
//! | --- | --- | --- |
//! | `/users/7` | borrowed | already normal, found in one pass |
//! | `/%75sers/%7Eme` | `/users/~me` | unreserved characters (RFC 3986 §6.2.2.2) |
//! | `/m%c3%bcnchen` | `/m%C3%BCnchen` | hex digits (§6.2.2.1) |
//! | `/a/%2e%2e/b` | `/b` | dot segments (§6.2.2.3), never above the root |
//! | `/a%2Fb//c` | borrowed | an encoded slash does not separate segments; the router treats repeated slashes as one |

use std::borrow::Cow;

/// The bytes that a path may contain unencoded: `pchar` of RFC 3986 §3.3 without `%`, and `/`.
const ALLOWED_UNENCODED: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < 256 {
        table[byte] = is_unreserved(byte as u8)
            || matches!(
                byte as u8,
                b'!' | b'$' | b'&' | b'\'' | b'(' | b')' | b'*' | b'+' | b',' | b';' | b'='
            )
            || matches!(byte as u8, b':' | b'@' | b'/');
        byte += 1;
    }
    table
};

/// The bytes that are [plain](is_plain) at any position.
const ALWAYS_PLAIN: [bool; 256] = {
    let mut table = ALLOWED_UNENCODED;
    table[b';' as usize] = false;
    table[b'.' as usize] = false;
    table
};

/// Normalizes a path for matching (RFC 3986 §6.2.2).
///
/// Unreserved characters are decoded, hex digits of other escapes become upper case, dot segments
/// are removed, and invalid bytes (`ü`, `{`, a space) are encoded. `%2F`, empty segments and
/// invalid escapes (`%zz`) are kept.
///
/// A normalized path does not change when it is normalized again. The empty path becomes `/`. The
/// `*` of `OPTIONS *` is kept and matches no route.
pub fn normalize(path: &str) -> Cow<'_, str> {
    let mut previous = b'/';
    let mut plain = true;
    for &byte in path.as_bytes() {
        if !ALLOWED_UNENCODED[byte as usize] || (byte == b'.' && previous == b'/') {
            plain = false;
            break;
        }
        previous = byte;
    }
    if path == "*" || (path.starts_with('/') && (plain || is_normalized(path))) {
        return Cow::Borrowed(path);
    }
    Cow::Owned(rewrite(path))
}

/// Returns whether a path is *plain*: normalized, and free of percent escapes and `;`. All servers
/// interpret such a path identically, so the router can skip its alternative interpretations.
#[inline]
pub fn is_plain(path: &str) -> bool {
    let ends_plain =
        |pair: &[u8]| ALWAYS_PLAIN[pair[1] as usize] || (pair[1] == b'.' && pair[0] != b'/');
    path.starts_with('/') && path.as_bytes().windows(2).all(ends_plain)
}

/// Whether the original path contains `.` or `..` segments, which may be encoded.
pub fn has_dot_segments(path: &str) -> bool {
    path.split('/').any(is_dot_segment)
}

/// Decodes the value of a parameter. Invalid UTF-8 becomes U+FFFD.
#[inline]
pub fn decode(segment: &str) -> Cow<'_, str> {
    if segment.bytes().any(|byte| byte == b'%') {
        percent_encoding::percent_decode_str(segment).decode_utf8_lossy()
    } else {
        Cow::Borrowed(segment)
    }
}

/// Returns a key that is equal for segments that differ only in letter case. `%C3%9C` (`Ü`) and
/// `%C3%BC` (`ü`) have the same key.
pub fn fold_case(segment: &str) -> Cow<'_, str> {
    if !may_have_uppercase(segment) {
        return Cow::Borrowed(segment);
    }
    // Converting to uppercase first makes `ı` equal to `i`, as in Java and .NET.
    let upper = decode(segment).replace('İ', "I").to_uppercase();
    Cow::Owned(upper.chars().flat_map(char::to_lowercase).collect())
}

/// Returns `false` if [`fold_case`] leaves the text unchanged.
#[inline]
pub fn may_have_uppercase(text: &str) -> bool {
    text.bytes()
        .any(|byte| byte.is_ascii_uppercase() || byte == b'%' || !byte.is_ascii())
}

/// Maps `part`, a slice of the normalized path `normal`, back to the original path `original`,
/// which must not contain dot segments.
pub fn as_sent<'s>(original: &'s str, normal: &str, part: &str) -> Option<&'s str> {
    let start = part.as_ptr().addr().checked_sub(normal.as_ptr().addr())?;
    let mut original_offset = 0;
    let mut normal_offset = 0;
    // Walks both paths up to an offset in `normal`, and returns the offset in `original`.
    let mut advance_to = |target: usize| {
        while normal_offset < target {
            original_offset += decode_escape(original.as_bytes(), original_offset).map_or(1, |_| 3);
            normal_offset += decode_escape(normal.as_bytes(), normal_offset).map_or(1, |_| 3);
        }
        original_offset
    };
    let original_start = advance_to(start);
    let original_end = advance_to(start + part.len());
    original.get(original_start..original_end)
}

/// Decodes a name or value of a query string. `+` becomes a space.
pub fn decode_query(text: &str) -> Cow<'_, str> {
    dgate_core::query::decode(text)
}

/// Appends the normalized form of a string without `/`. The caller handles dot segments.
pub(super) fn push_normalized(out: &mut String, text: &str) {
    let bytes = text.as_bytes();
    // Number of hex digits that would complete an earlier, invalid `%`. Decoding `%32` in `%%32e`
    // would create `%2e`, which the upstream would read as a dot that DGate has not checked.
    let mut missing_digits = 0;
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        if let Some(value) = decode_escape(bytes, at) {
            if is_unreserved(value) && !(missing_digits > 0 && value.is_ascii_hexdigit()) {
                out.push(char::from(value));
            } else {
                push_escaped(out, value);
            }
            missing_digits = 0;
            at += 3;
            continue;
        }
        if byte == b'%' {
            out.push('%');
            missing_digits = 2;
        } else if ALLOWED_UNENCODED[byte as usize] {
            out.push(char::from(byte));
            missing_digits = if byte.is_ascii_hexdigit() {
                i32::max(missing_digits - 1, 0)
            } else {
                0
            };
        } else {
            push_escaped(out, byte);
            missing_digits = 0;
        }
        at += 1;
    }
}

/// Decodes the `%XX` escape at `at`, if there is one.
pub(super) fn decode_escape(bytes: &[u8], at: usize) -> Option<u8> {
    let [b'%', high, low, ..] = bytes.get(at..)? else {
        return None;
    };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    Some((digit(*high)? * 16 + digit(*low)?) as u8)
}

const fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~')
}

pub(super) fn is_dot_segment(segment: &str) -> bool {
    // The longest dot segment, `%2e%2e`, has six bytes.
    if segment.is_empty() || segment.len() > 6 {
        return false;
    }
    let Some(rest) = strip_dot(segment) else {
        return false;
    };
    rest.is_empty() || strip_dot(rest).is_some_and(str::is_empty)
}

/// Strips a leading dot, which may be percent-encoded.
fn strip_dot(text: &str) -> Option<&str> {
    text.strip_prefix('.')
        .or_else(|| text.strip_prefix("%2e"))
        .or_else(|| text.strip_prefix("%2E"))
}

/// Whether a path with escapes or dots is already normalized, so that `/a%20b` needs no allocation.
/// The result may be `false` for unusual paths (`%%32`) that are normalized.
fn is_normalized(path: &str) -> bool {
    let bytes = path.as_bytes();
    let has_normal_bytes =
        bytes
            .iter()
            .enumerate()
            .all(|(at, &byte)| match decode_escape(bytes, at) {
                Some(value) => {
                    !is_unreserved(value)
                        && !bytes[at + 1..at + 3].iter().any(u8::is_ascii_lowercase)
                }
                None => byte == b'%' || ALLOWED_UNENCODED[byte as usize],
            });
    has_normal_bytes && !has_dot_segments(path)
}

fn rewrite(path: &str) -> String {
    let mut out = String::with_capacity(path.len() + 16);
    let mut segments = path.strip_prefix('/').unwrap_or(path).split('/').peekable();
    while let Some(segment) = segments.next() {
        let start = out.len();
        if is_dot_segment(segment) {
            // A segment of length 1 or 3 is `.` or `%2e`. All others are two dots.
            if !matches!(segment.len(), 1 | 3) {
                out.truncate(out.rfind('/').unwrap_or(0));
            }
            if segments.peek().is_none() {
                out.push('/');
            }
            continue;
        }
        out.push('/');
        push_normalized(&mut out, segment);
        debug_assert!(
            !is_dot_segment(&out[start + 1..]),
            "dot segments are found before decoding"
        );
    }
    out
}

fn push_escaped(out: &mut String, byte: u8) {
    out.push_str(percent_encoding::percent_encode_byte(byte));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalizes_paths_as_in_rfc_3986() {
        for (original, expected) in [
            ("/a/../b/x", "/b/x"),
            ("/b/./x", "/b/x"),
            ("/a/%2e%2e/b/x", "/b/x"),
            ("/a/x/z/%2E./../y", "/a/y"),
            ("/../b/x", "/b/x"),
            ("/b/..", "/"),
            ("/b/.", "/b/"),
            ("/a/b/%2E", "/a/b/"),
            ("/a//../b", "/a/b"),
            ("/a/./", "/a/"),
            ("/..", "/"),
            ("/../../..", "/"),
            ("/a/b/c/./../../g", "/a/g"),
            ("/%75sers/%7Eme", "/users/~me"),
            ("/m%c3%bcnchen", "/m%C3%BCnchen"),
            ("/münchen", "/m%C3%BCnchen"),
            ("/a b|{c}", "/a%20b%7C%7Bc%7D"),
            ("/open/..%2fclosed", "/open/..%2Fclosed"),
            ("/%252e%252e/x", "/%252e%252e/x"),
            ("/%%32e%%32e/x", "/%%32e%%32e/x"),
            ("/%2%35", "/%2%35"),
            ("/%zz%41", "/%zzA"),
            ("/%", "/%"),
            ("/%4", "/%4"),
            ("", "/"),
            ("a", "/a"),
            ("*", "*"),
        ] {
            let normal = normalize(original);
            assert_eq!(normal, expected, "{original}");
            assert_eq!(normalize(&normal), expected, "{original} twice");
        }
    }

    #[test]
    fn does_not_copy_normalized_paths() {
        for path in [
            "/",
            "/a/b",
            "//a//",
            "/.well-known/x",
            "/...",
            "/a.b",
            "/a%20b",
            "/a%2Fb",
            "/%zz",
            "*",
        ] {
            assert!(matches!(normalize(path), Cow::Borrowed(_)), "{path}");
        }
    }

    #[test]
    fn finds_plain_paths() {
        for path in ["/", "//", "/a.b/c.", "/a..b/@:"] {
            assert!(is_plain(path), "{path}");
        }
        for path in ["", "*", "a/b", "/.", "/a/.b", "/a;b", "/%41", "/a b", "/ü"] {
            assert!(!is_plain(path), "{path}");
        }
    }

    #[test]
    fn finds_dot_segments() {
        for path in [
            "/.",
            "/..",
            "/a/../b",
            "/a/%2e",
            "/%2E%2e/x",
            "/.%2e",
            "/%2e.",
        ] {
            assert!(has_dot_segments(path), "{path}");
        }
        for path in [
            "/",
            "/a.b/c",
            "/...",
            "/.a",
            "/..%2F",
            "/%2e%2e%2e",
            "/%252e",
            "/a..",
            "/%2",
        ] {
            assert!(!has_dot_segments(path), "{path}");
        }
    }

    #[test]
    fn normalizes_random_paths_in_one_pass() {
        let mut seed = 7_u64;
        let pieces = [
            "/", "/", ".", "..", "%2e", "%2E", "%", "2", "e", "%32", "%25", "%65", "a", "%2f", "ü",
            "%c3",
        ];
        for _ in 0..50_000 {
            let mut path = String::from("/");
            for _ in 0..8 {
                seed = seed
                    .wrapping_mul(6364136223846793005)
                    .wrapping_add(1442695040888963407);
                path.push_str(pieces[(seed >> 33) as usize % pieces.len()]);
            }
            let once = normalize(&path).into_owned();
            assert_eq!(normalize(&once), once, "{path}");
            assert!(once.starts_with('/') && !has_dot_segments(&once), "{path}");
        }
    }

    #[test]
    fn decodes_values() {
        assert_eq!(decode("a%2Fb%20%C3%BC"), "a/b ü");
        assert_eq!(decode("x/y/z.txt"), "x/y/z.txt");
        assert_eq!(decode("%zz%4+"), "%zz%4+");
        assert_eq!(decode("%ff!"), "\u{fffd}!");
        assert_eq!(decode_query("full%20view+x%2B"), "full view x+");
    }
}
