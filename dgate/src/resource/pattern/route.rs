//! Parses the path pattern of a route into segments, and matches single segments.

use smallvec::SmallVec;

use super::matcher::PatternError;
use super::path;

/// Maximum number of segments in a pattern. A lookup recurses once per segment.
const MAX_SEGMENTS: usize = 256;

/// The path pattern of a route.
///
/// | text | matches |
/// | --- | --- |
/// | `/users/{id}` | one segment, not empty, as parameter `id` |
/// | `/{month}-{year}`, `/img-{id}.png` | parameters within a segment, none of them empty |
/// | `/files/{*path}` | the rest with its slashes, not empty, as parameter `path` |
/// | `/v/*/x` | any single segment, not empty |
/// | `/api/**` | `/api`, `/api/` and everything below |
///
/// Literal parts are normalized like requests, so `/münchen` equals `/m%C3%BCnchen`. Write the literal characters `{`,
/// `}` and `*` as `%7B`, `%7D` and `%2A`. `/a` differs from `/a/`, and `/a//b` equals `/a/b`.
///
/// If a segment has several parameters, each matches as little as possible, from left to right: for `{a}-{b}`, `1-2-3`
/// gives `1` and `2-3`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    text: String,
    pub(crate) segments: Vec<Segment>,
    pub(crate) rest: Option<Rest>,
    pub(crate) names: Vec<String>,
    prefix: String,
    prefix_segments: usize,
    /// Whether the text contains repeated slashes, which count as one. Another route may have the same path without
    /// them.
    pub(crate) doubled: bool,
}

/// A segment of a pattern. The variants are in order of precedence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Segment {
    Static(String),
    Mixed(Mixed),
    Parameter,
    Star,
}

/// A pattern for all remaining segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Rest {
    /// `{*name}`. It must not be empty.
    Named,
    /// `**`. It may be empty, so it also matches the path before it.
    Any,
}

impl Pattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// The pattern is invalid. The error has the column.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        let Some(body) = text.strip_prefix('/') else {
            return Err(PatternError::new(1, "path must begin with `/`"));
        };
        let mut pattern = Self {
            text: text.to_owned(),
            segments: Vec::new(),
            rest: None,
            names: Vec::new(),
            prefix: String::new(),
            prefix_segments: 0,
            doubled: text.contains("//"),
        };
        let mut column = 2;
        let mut segments = body.split('/').peekable();
        while let Some(segment) = segments.next() {
            if pattern.rest.is_some() {
                return Err(PatternError::new(
                    column - 1,
                    "nothing can follow `**` or a rest parameter",
                ));
            }
            if segment.is_empty() && segments.peek().is_some() {
                column += 1;
                continue;
            }
            if pattern.segments.len() == MAX_SEGMENTS {
                return Err(PatternError::new(column, "more than 256 segments"));
            }
            pattern.push(segment, column)?;
            column += segment.chars().count() + 1;
        }
        for segment in &pattern.segments {
            let Segment::Static(literal) = segment else {
                break;
            };
            pattern.prefix.push('/');
            pattern.prefix.push_str(literal);
            pattern.prefix_segments += 1;
        }
        Ok(pattern)
    }

    /// The pattern as written.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The names of the parameters, in order.
    pub fn parameters(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(String::as_str)
    }

    /// The literal segments before the first parameter or wildcard, normalized. `strip_path` removes them. This is
    /// `/strip/v1` for `/strip/v1/**`, the whole path if it is literal, and empty for `/{id}`.
    pub fn literal_prefix(&self) -> &str {
        &self.prefix
    }

    /// Number of segments in [`Pattern::literal_prefix`].
    pub fn prefix_segments(&self) -> usize {
        self.prefix_segments
    }

    fn push(&mut self, text: &str, column: usize) -> Result<(), PatternError> {
        match text {
            "*" => {
                self.segments.push(Segment::Star);
                return Ok(());
            }
            "**" => {
                self.rest = Some(Rest::Any);
                return Ok(());
            }
            "." | ".." => {
                let problem = "dot segments never match, because they are removed from requests";
                return Err(PatternError::new(column, problem));
            }
            _ => {}
        }
        // There is one literal more than parameters. The first and the last one may be empty.
        let mut literals = vec![String::new()];
        let mut left = text;
        let column_of = |left: &str| column + text[..text.len() - left.len()].chars().count();
        while let Some(first) = left.chars().next() {
            let here = column_of(left);
            let at_last = literals.len() - 1;
            if first == '{' {
                let Some(end) = left.find('}') else {
                    return Err(PatternError::new(
                        here,
                        "brace is not closed within the segment",
                    ));
                };
                let name = &left[1..end];
                left = &left[end + 1..];
                if let Some(name) = name.strip_prefix('*') {
                    if here != column || !left.is_empty() {
                        let problem = "a rest parameter must be a whole segment";
                        return Err(PatternError::new(here, problem));
                    }
                    self.name(name, here + 2)?;
                    self.rest = Some(Rest::Named);
                    return Ok(());
                }
                if at_last > 0 && literals[at_last].is_empty() {
                    let problem = "two parameters need a literal text between them";
                    return Err(PatternError::new(here, problem));
                }
                self.name(name, here + 1)?;
                literals.push(String::new());
                continue;
            }
            let end = left
                .find(['{', '}', '*', '?', '#', '%'])
                .unwrap_or(left.len());
            if end > 0 {
                path::push_normal(&mut literals[at_last], &left[..end]);
                left = &left[end..];
                continue;
            }
            if first == '%' && path::escape(left.as_bytes(), 0).is_some() {
                path::push_normal(&mut literals[at_last], &left[..3]);
                left = &left[3..];
                continue;
            }
            let problem = match first {
                '}' => "brace is not opened; write `%7D` for the character",
                '*' if left.starts_with("**") => "`**` must be a whole segment",
                '*' => "`*` must be a whole segment; use a parameter instead: `{name}`",
                '?' => "a path has no query; use the field `query`",
                '#' => "a path has no fragment",
                _ => "`%` without two hex digits; write `%25` for the character",
            };
            return Err(PatternError::new(here, problem));
        }
        let segment = match literals.as_slice() {
            [literal] if path::has_dot_segments(literal) => {
                let problem = "dot segments never match, because they are removed from requests";
                return Err(PatternError::new(column, problem));
            }
            [literal] => Segment::Static(literal.clone()),
            [before, after] if before.is_empty() && after.is_empty() => Segment::Parameter,
            _ => Segment::Mixed(Mixed { literals }),
        };
        self.segments.push(segment);
        Ok(())
    }

    fn name(&mut self, name: &str, column: usize) -> Result<(), PatternError> {
        if name.is_empty() {
            return Err(PatternError::new(column, "parameter without a name"));
        }
        let known = |character: char| character.is_alphanumeric() || matches!(character, '_' | '-');
        if let Some((at, odd)) = name
            .chars()
            .enumerate()
            .find(|(_, character)| !known(*character))
        {
            let problem = format!("invalid character `{odd}` in a parameter name");
            return Err(PatternError::new(column + at, problem));
        }
        if self.names.iter().any(|other| other == name) {
            return Err(PatternError::new(
                column,
                format!("parameter `{name}` appears twice"),
            ));
        }
        self.names.push(name.to_owned());
        Ok(())
    }
}

/// A segment of literal parts and parameters. Equality ignores the names of the parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mixed {
    /// There is one literal more than parameters. Only the first and the last one may be empty.
    literals: Vec<String>,
}

impl Mixed {
    /// The number of parameters in the segment.
    pub(crate) fn parameter_count(&self) -> usize {
        self.literals.len() - 1
    }

    /// Whether this segment has precedence over another one: more literal characters, then fewer parameters, then the
    /// text. The order therefore does not depend on that of the declarations.
    pub(crate) fn precedes(&self, other: &Self) -> bool {
        let rank = |mixed: &Self| {
            let characters = mixed.literals.iter().map(|literal| {
                let escapes = literal.bytes().filter(|byte| *byte == b'%').count();
                literal.len() - 2 * escapes
            });
            (usize::MAX - characters.sum::<usize>(), mixed.literals.len())
        };
        (rank(self), &self.literals) < (rank(other), &other.literals)
    }

    /// Matches a segment, and appends the values of the parameters. Otherwise `values` is unchanged.
    ///
    /// The literals at both ends are matched first. Between them, each literal is matched at its first occurrence,
    /// which leaves the most text for the others. This finds every match without backtracking, so the time is at most
    /// the product of both lengths.
    pub(crate) fn capture<'p>(
        &self,
        segment: &'p str,
        values: &mut SmallVec<[&'p str; 4]>,
    ) -> bool {
        let mark = values.len();
        let matched = self.try_capture(segment, values).is_some();
        if !matched {
            values.truncate(mark);
        }
        matched
    }

    fn try_capture<'p>(&self, segment: &'p str, values: &mut SmallVec<[&'p str; 4]>) -> Option<()> {
        let (first, others) = self.literals.split_first()?;
        let (last, middle) = others.split_last()?;
        let body = segment.strip_prefix(first.as_str())?;
        let mut left = body.strip_suffix(last.as_str())?;
        if is_within_escape(body, left.len()) {
            return None;
        }
        for literal in middle {
            let (at, _) = left.char_indices().skip(1).find(|(at, _)| {
                left[*at..].starts_with(literal.as_str()) && !is_within_escape(left, *at)
            })?;
            values.push(&left[..at]);
            left = &left[at + literal.len()..];
        }
        if left.is_empty() {
            return None;
        }
        values.push(left);
        Some(())
    }
}

/// Whether the position is inside an escape. The literal `0` must not match the end of `%20`.
fn is_within_escape(text: &str, at: usize) -> bool {
    let begins = |back: usize| at >= back && path::escape(text.as_bytes(), at - back).is_some();
    begins(1) || begins(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_a_column() {
        for (text, column, problem) in [
            ("", 1, "begin"),
            ("users", 1, "begin"),
            ("/users/{id", 8, "not closed"),
            ("/users/{id/x}", 8, "not closed"),
            ("/users/id}", 10, "not opened"),
            ("/ü/{}", 5, "without a name"),
            ("/{*}", 4, "without a name"),
            ("/{id}/x/{id}", 10, "twice"),
            ("/{a}/{*a}", 8, "twice"),
            ("/{*p}/x", 6, "follow"),
            ("/a/**/x", 6, "follow"),
            ("/a/**/", 6, "follow"),
            ("/x-{*p}", 4, "whole segment"),
            ("/{*p}.png", 2, "whole segment"),
            ("/{a}{b}", 5, "between"),
            ("/a**", 3, "whole segment"),
            ("/img-*.png", 6, "whole segment"),
            ("/a?b=c", 3, "query"),
            ("/a#b", 3, "fragment"),
            ("/a/%zz", 4, "hex"),
            ("/a/../b", 4, "dot"),
            ("/a/%2e", 4, "dot"),
            ("/{id:[0-9]+}", 5, "`:`"),
        ] {
            let error = Pattern::parse(text).unwrap_err();
            assert!(error.problem().contains(problem), "{text}: {error}");
            assert_eq!(error.column(), column, "{text}: {error}");
        }
        assert!(Pattern::parse(&"/x".repeat(MAX_SEGMENTS)).is_ok());
        assert!(Pattern::parse(&"/x".repeat(MAX_SEGMENTS + 1)).is_err());
    }

    #[test]
    fn prefixes_are_whole_literal_segments() {
        for (text, prefix, segments) in [
            ("/strip/v1/**", "/strip/v1", 2),
            ("/cut/{id}/rest", "/cut", 1),
            ("/files/{*path}", "/files", 1),
            ("/both/img-{id}.png", "/both", 1),
            ("/münchen/*", "/m%C3%BCnchen", 1),
            ("/exact/path", "/exact/path", 2),
            ("/a/", "/a/", 2),
            ("/", "/", 1),
            ("/**", "", 0),
            ("/{id}", "", 0),
        ] {
            let pattern = Pattern::parse(text).unwrap();
            assert_eq!(
                (pattern.literal_prefix(), pattern.prefix_segments()),
                (prefix, segments)
            );
        }
    }

    #[test]
    fn parameters_within_a_segment_match_as_little_as_possible() {
        for (text, segment, expected) in [
            ("/{m}-{y}", "03-2024", Some(&["03", "2024"][..])),
            ("/{m}-{y}", "1-2-3", Some(&["1", "2-3"])),
            ("/{m}-{y}", "--", None),
            ("/{m}-{y}", "---", Some(&["-", "-"])),
            ("/{m}-{y}", "03-", None),
            ("/{m}-{y}", "-2024", None),
            ("/{m}-{y}", "032024", None),
            ("/img-{id}.png", "img-7.png", Some(&["7"])),
            ("/img-{id}.png", "img-.png", None),
            ("/img-{id}.png", "img-a.png.png", Some(&["a.png"])),
            ("/{a}-{b}.png", "x-y.png.png", Some(&["x", "y.png"])),
            ("/{a}aa{b}", "aaaa", Some(&["a", "a"])),
            ("/a{x}a", "a", None),
            ("/a{x}a", "aa", None),
            ("/{x}0", "%20", None),
            ("/{x}0", "%200", Some(&["%20"])),
            ("/{a}2{b}", "%20x", None),
            ("/{a}2{b}", "%202x", Some(&["%20", "x"])),
            ("/{a}%2f{b}", "a%2Fb", Some(&["a", "b"])),
            ("/{a}-{b}", "ü-ü", Some(&["ü", "ü"])),
        ] {
            let pattern = Pattern::parse(text).unwrap();
            let [Segment::Mixed(mixed)] = pattern.segments.as_slice() else {
                panic!("{text}")
            };
            let mut values = SmallVec::new();
            let matched = mixed.capture(segment, &mut values);
            assert_eq!(
                matched.then_some(values.as_slice()),
                expected,
                "{text} on {segment}"
            );
            assert!(matched || values.is_empty());
        }
    }
}
