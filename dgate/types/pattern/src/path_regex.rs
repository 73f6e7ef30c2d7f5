//! Regular expressions in route paths. As in nginx, they match the decoded path with repeated
//! slashes merged. `%2F` and `%25` stay encoded, so a slash always separates segments.
//!
//! Matching is byte-based, so `\d` and `\w` are ASCII. `.` also matches a line break, so that `%0A`
//! cannot bypass `~^/admin/.*$`.

use std::borrow::Cow;

use regex::bytes::{Regex, RegexBuilder, RegexSet, RegexSetBuilder};

use super::matcher::{PatternError, REGEX_SIZE, regex_error};
use super::path::{decode_escape, may_have_uppercase};

/// A compiled regex. Equality compares the source.
#[derive(Debug, Clone)]
pub struct PathRegex {
    regex: Regex,
    /// The indexes of the capture groups that are parameters. If this is empty, the whole input is
    /// the parameter.
    groups: Vec<usize>,
    /// The regex with the flag `i`. `None` if it has no uppercase letter, because it then ignores
    /// case when the input is lowercase.
    ignoring_case: Option<Box<Regex>>,
}

impl PartialEq for PathRegex {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for PathRegex {}

impl PathRegex {
    fn new(regex: Regex, groups: Vec<usize>) -> Self {
        let source = regex.as_str();
        let mut ignoring_case = None;
        if may_have_uppercase(source) || source.contains("\\x") {
            ignoring_case = compile(&format!("(?i){source}"), 0).ok().map(Box::new);
        }
        Self {
            regex,
            groups,
            ignoring_case,
        }
    }

    /// Compiles a regex that may match anywhere in a path. Named groups become parameters. `column`
    /// is the regex's position in the pattern, for errors.
    pub(super) fn unanchored(text: &str, column: usize) -> Result<Self, PatternError> {
        let regex = compile(&source(text, column)?, column)?;
        let names = regex.capture_names().enumerate();
        let groups = names.filter_map(|(at, name)| name.map(|_| at)).collect();
        Ok(Self::new(regex, groups))
    }

    /// Compiles a regex for a whole segment or the rest of a path. Parameters lie between the
    /// literals, and each may be constrained by a regex from [`source`].
    pub(super) fn anchored(
        literals: &[String],
        parameters: &[Option<String>],
        column: usize,
    ) -> Result<Self, PatternError> {
        let has_no_literals = literals.iter().all(String::is_empty);
        let mut text = String::from("^");
        for (at, literal) in literals.iter().enumerate() {
            text.extend(
                RegexInput::new(literal)
                    .bytes
                    .iter()
                    .map(|byte| format!("\\x{byte:02X}")),
            );
            match parameters
                .get(at)
                .map(|source| source.as_deref().unwrap_or(".+?"))
            {
                Some(source) if has_no_literals => text += &format!("(?:{source})"),
                Some(source) => text += &format!("(?<dgate_{at}>{source})"),
                None => text.push('$'),
            }
        }
        let regex = compile(&text, column)?;
        let names = regex.capture_names().enumerate();
        let groups = names.filter(|(_, name)| name.is_some_and(|name| name.starts_with("dgate_")));
        let groups = groups.map(|(at, _)| at).collect();
        Ok(Self::new(regex, groups))
    }

    /// Compiles several regexes into one automaton. Returns `None` if it would be too large.
    pub fn set<'r>(all: impl Iterator<Item = &'r Self>) -> Option<RegexSet> {
        compile_set(all.map(Self::as_str))
    }

    /// Like [`Self::set`], for lowercase input whose original case must not matter.
    pub fn set_ignoring_case<'r>(all: impl Iterator<Item = &'r Self>) -> Option<RegexSet> {
        compile_set(all.map(|regex| regex.for_lowercase().as_str()))
    }

    fn for_lowercase(&self) -> &Regex {
        self.ignoring_case.as_deref().unwrap_or(&self.regex)
    }

    pub fn as_str(&self) -> &str {
        self.regex.as_str()
    }

    /// The names of the groups, in order.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.regex.capture_names().flatten()
    }

    pub fn has_groups(&self) -> bool {
        !self.groups.is_empty()
    }

    pub fn is_match(&self, subject: &RegexInput<'_>) -> bool {
        self.regex.is_match(&subject.bytes)
    }

    /// Returns `false` if matching a lowercase path is the same as ignoring case.
    pub fn may_have_uppercase(&self) -> bool {
        self.ignoring_case.is_some()
    }

    /// Like [`Self::is_match`], but ignores the case of ASCII letters in the regex. The input must be
    /// [lowercase](RegexInput::lowercase).
    pub fn is_match_ignoring_case(&self, lowercase: &[u8]) -> bool {
        self.for_lowercase().is_match(lowercase)
    }

    /// Returns the parameter values, still percent-encoded. A group that did not participate in the
    /// match yields an empty string.
    pub fn capture<'p>(&self, subject: &RegexInput<'p>) -> Option<impl Iterator<Item = &'p str>> {
        let captures = self.regex.captures(&subject.bytes)?;
        let path_offset = |at: usize| subject.offsets.get(at).copied().unwrap_or(at);
        let value = move |group: &usize| {
            let matched = captures.get(*group)?;
            let range = path_offset(matched.start())..path_offset(matched.end());
            subject.path.get(range)
        };
        let groups = self.groups.iter();
        Some(groups.map(move |group| value(group).unwrap_or("")))
    }
}

/// A normalized path or path segment, decoded for regex matching.
pub struct RegexInput<'p> {
    path: &'p str,
    pub bytes: Cow<'p, [u8]>,
    /// Maps each decoded byte, and the end, to its offset in `path`. Empty if decoding changed
    /// nothing.
    offsets: Vec<usize>,
}

impl<'p> RegexInput<'p> {
    pub fn new(path: &'p str) -> Self {
        let mut subject = Self {
            path,
            bytes: path.as_bytes().into(),
            offsets: Vec::new(),
        };
        if !path.contains('%') && !path.contains("//") {
            return subject;
        }
        let mut bytes = Vec::with_capacity(path.len());
        let mut at = 0;
        while let Some(&byte) = path.as_bytes().get(at) {
            let decoded = decoded_at(path, at);
            if byte != b'/' || bytes.last() != Some(&b'/') {
                bytes.push(decoded.unwrap_or(byte));
                subject.offsets.push(at);
            }
            at += decoded.map_or(1, |_| 3);
        }
        subject.offsets.push(path.len());
        subject.bytes = bytes.into();
        subject
    }

    /// Decodes a path, and converts its ASCII letters to lowercase.
    pub fn lowercase(path: &'p str) -> Vec<u8> {
        Self::new(path).bytes.to_ascii_lowercase()
    }
}

fn decoded_at(text: &str, at: usize) -> Option<u8> {
    decode_escape(text.as_bytes(), at).filter(|byte| !matches!(byte, b'/' | b'%'))
}

/// Validates a regex, and rewrites percent escapes such as `%20` to match the decoded bytes.
pub(super) fn source(text: &str, column: usize) -> Result<String, PatternError> {
    if text.is_empty() {
        return Err(PatternError::new(column, "the regular expression is empty"));
    }
    compile(text, column)?;
    let mut source = String::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let length = decode_escape(rest.as_bytes(), 0).map_or(first.len_utf8(), |_| 3);
        match decoded_at(rest, 0) {
            Some(byte) => source += &format!("\\x{byte:02X}"),
            None if first == '%' => source += &rest[..length].to_ascii_uppercase(),
            // Drop the backslash of `\%`, so that the percent escape is rewritten next. Keep it if
            // it is the second half of an escaped backslash.
            None if rest.starts_with("\\%") && !ends_in_open_escape(&source) => {}
            None => source.push(first),
        }
        rest = &rest[length..];
    }
    Ok(source)
}

/// Whether the last character is a backslash that escapes the next one.
fn ends_in_open_escape(source: &str) -> bool {
    let backslashes = source.bytes().rev().take_while(|byte| *byte == b'\\');
    backslashes.count() % 2 == 1
}

fn compile_set<'s>(sources: impl Iterator<Item = &'s str>) -> Option<RegexSet> {
    RegexSetBuilder::new(sources)
        .unicode(false)
        .dot_matches_new_line(true)
        .build()
        .ok()
}

fn compile(text: &str, column: usize) -> Result<Regex, PatternError> {
    let mut builder = RegexBuilder::new(text);
    builder.unicode(false).dot_matches_new_line(true);
    builder.size_limit(REGEX_SIZE).dfa_size_limit(REGEX_SIZE);
    builder.build().map_err(|error| {
        let error = regex_error(error);
        let hint = match error.problem() {
            problem if problem.contains("look-around") => ": give the exception a route of its own",
            unicode if unicode.contains("Unicode not allowed") => {
                ": write `(?u)` before a class with such characters"
            }
            _ => "",
        };
        PatternError::new(
            (column + error.column()).saturating_sub(2),
            [error.problem(), hint].concat(),
        )
    })
}

/// Returns whether a path pattern contains a regular expression.
pub fn has_regex(pattern: &str) -> bool {
    let mut parameters = pattern
        .split('{')
        .skip(1)
        .filter_map(|after| after.split('}').next());
    pattern.starts_with('~') || parameters.any(|inner| inner.contains(':'))
}

/// Finds the brace that closes the one at the start of `text`. In `{name:regex}`, the regex may
/// contain slashes and nested braces.
pub(super) fn closing_brace(text: &str) -> Option<usize> {
    let colon = text.find([':', '}', '/'])?;
    if !text[colon..].starts_with(':') {
        return text[colon..].starts_with('}').then_some(colon);
    }
    let mut open_braces = 0;
    let mut open_classes = 0;
    let mut bytes = text.bytes().enumerate().skip(colon);
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'\\' => drop(bytes.next()),
            b'[' => open_classes += 1,
            // `]` is an ordinary character at the start of a class.
            b']' if open_classes > 0
                && !text[..at].ends_with("[^")
                && (!text[..at].ends_with('[') || text[..at].ends_with("\\[")) =>
            {
                open_classes -= 1
            }
            b'{' if open_classes == 0 => open_braces += 1,
            b'}' if open_classes == 0 && open_braces == 0 => return Some(at),
            b'}' if open_classes == 0 => open_braces -= 1,
            _ => {}
        }
    }
    None
}
