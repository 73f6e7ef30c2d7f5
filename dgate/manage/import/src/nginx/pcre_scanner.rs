//! Scans the characters, escapes and character classes of a PCRE pattern.

pub(super) fn take(rest: &mut &str) -> Option<char> {
    let ch = rest.chars().next()?;
    *rest = &rest[ch.len_utf8()..];
    Some(ch)
}

pub(super) fn copy_escape(rest: &mut &str, source: &mut String) {
    match take(rest) {
        Some(plain @ ('/' | '<' | '>' | '_' | ' ')) => source.push(plain),
        Some('v') => source.push_str(r"[\n-\r\x85]"),
        Some('Z') => source.push('$'),
        escaped => {
            source.push('\\');
            source.extend(escaped);
        }
    }
}

/// Copies a character class, escaping syntax that the `regex` crate interprets differently: nested
/// classes, set operators and the hyphen in `[\w-.]`.
pub(super) fn copy_class(rest: &mut &str, source: &mut String) {
    source.push('[');
    if rest.starts_with('^') {
        source.extend(take(rest));
    }
    let start = source.len();
    while let Some(ch) = take(rest) {
        let follows_class = ["\\w", "\\d", "\\s", "-"]
            .iter()
            .any(|end| source.ends_with(end));
        match ch {
            ']' if source.len() > start => return source.push(']'),
            '\\' => copy_escape(rest, source),
            '[' if rest.starts_with(':') && rest.contains(":]") => {
                let (name, after) = rest.split_once(":]").unwrap_or_default();
                source.push_str(&format!("[{name}:]"));
                *rest = after;
            }
            '[' | ']' | '(' | ')' | '&' | '~' => source.extend(['\\', ch]),
            '-' if follows_class => source.push_str("\\-"),
            _ => source.push(ch),
        }
    }
}

/// Returns the characters outside groups, classes and escapes, with their byte offsets. An
/// unmatched `)` is included.
pub(super) fn top_level_chars(source: &str) -> Vec<(usize, char)> {
    let mut chars = Vec::new();
    let mut depth = 0_usize;
    let mut rest = source;
    while let Some(ch) = take(&mut rest) {
        match ch {
            '\\' => _ = take(&mut rest),
            '[' => copy_class(&mut rest, &mut String::new()),
            '(' => depth += 1,
            ')' if depth > 0 => depth -= 1,
            _ if depth == 0 => chars.push((source.len() - rest.len() - ch.len_utf8(), ch)),
            _ => {}
        }
    }
    chars
}
