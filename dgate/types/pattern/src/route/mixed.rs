//! Matches path segments that mix literals and parameters, such as `img-{id}.png`, or that
//! constrain a parameter with a regex.

use std::cmp::Reverse;

use smallvec::SmallVec;

use super::super::path;
use super::super::path_regex::{PathRegex, RegexInput};

/// A segment of literal parts and parameters. Equality ignores the names of the parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MixedSegment {
    /// The literals before, between and after the parameters. Only the first and the last may be
    /// empty.
    pub(super) literals: Vec<String>,
    /// A regex for the whole segment, if any parameter has a regex constraint.
    pub(super) regex: Option<PathRegex>,
    /// The number of parameters with a regex constraint.
    pub(super) regex_parameter_count: usize,
}

/// The precedence criteria, most significant first. The lower rank wins.
#[derive(PartialEq, PartialOrd)]
struct Rank<'a> {
    literal_characters: Reverse<usize>,
    parameters: usize,
    restricted_parameters: Reverse<usize>,
    regex_length: Reverse<usize>,
    literals: &'a [String],
    regex: Option<&'a str>,
}

impl MixedSegment {
    /// The number of parameters in the segment.
    pub fn parameter_count(&self) -> usize {
        self.literals.len() - 1
    }

    /// The regular expression for the whole segment, if a parameter has one.
    pub fn regex(&self) -> Option<&PathRegex> {
        self.regex.as_ref()
    }

    /// Builds an example segment with `value` for every parameter. It may not satisfy regex
    /// constraints.
    pub fn example(&self, value: &str) -> String {
        self.literals.join(value)
    }

    /// Returns whether this segment takes precedence over `other`. The criteria are more literal
    /// characters, fewer parameters, more regex constraints, a longer regex, and finally lexical
    /// order. The result is therefore independent of declaration order.
    pub fn precedes(&self, other: &Self) -> bool {
        self.rank() < other.rank()
    }

    fn rank(&self) -> Rank<'_> {
        let characters = self.literals.iter().map(|literal| {
            let escapes = literal.bytes().filter(|byte| *byte == b'%').count();
            literal.len() - 2 * escapes
        });
        let regex = self.regex.as_ref().map(PathRegex::as_str);
        Rank {
            literal_characters: Reverse(characters.sum()),
            parameters: self.parameter_count(),
            restricted_parameters: Reverse(self.regex_parameter_count),
            regex_length: Reverse(regex.map_or(0, str::len)),
            literals: &self.literals,
            regex,
        }
    }

    /// Matches a segment and appends the parameter values. `values` is unchanged if there is no
    /// match.
    ///
    /// The literals at both ends are matched first. Between them, each literal is matched at its
    /// first occurrence, which leaves the most text for the others. This finds every match without
    /// backtracking, so the time is at most the product of both lengths.
    pub fn capture<'p>(&self, segment: &'p str, values: &mut SmallVec<&'p str, 4>) -> bool {
        let original_len = values.len();
        let matched = self.try_capture(segment, values).is_some();
        if !matched {
            values.truncate(original_len);
        }
        matched
    }

    /// Returns whether a segment matches if letter case is ignored.
    pub fn is_match_ignoring_case(&self, segment: &str) -> bool {
        if let Some(regex) = &self.regex {
            return regex.is_match_ignoring_case(&RegexInput::lowercase(segment));
        }
        let literals = self.literals.iter();
        let folded = Self {
            literals: literals
                .map(|text| path::fold_case(text).into_owned())
                .collect(),
            regex: None,
            regex_parameter_count: 0,
        };
        folded.capture(&path::fold_case(segment), &mut SmallVec::new())
    }

    fn try_capture<'p>(&self, segment: &'p str, values: &mut SmallVec<&'p str, 4>) -> Option<()> {
        if let Some(regex) = &self.regex {
            let subject = RegexInput::new(segment);
            if !regex.has_groups() {
                if !regex.is_match(&subject) {
                    return None;
                }
                values.push(segment);
                return Some(());
            }
            for value in regex.capture(&subject)? {
                if value.is_empty() {
                    return None;
                }
                values.push(value);
            }
            return Some(());
        }
        let (first, others) = self.literals.split_first()?;
        let (last, middle) = others.split_last()?;
        let body = segment.strip_prefix(first.as_str())?;
        let mut remaining = body.strip_suffix(last.as_str())?;
        if is_within_escape(body, remaining.len()) {
            return None;
        }
        for literal in middle {
            let (at, _) = remaining.char_indices().skip(1).find(|(at, _)| {
                remaining[*at..].starts_with(literal.as_str()) && !is_within_escape(remaining, *at)
            })?;
            values.push(&remaining[..at]);
            remaining = &remaining[at + literal.len()..];
        }
        if remaining.is_empty() {
            return None;
        }
        values.push(remaining);
        Some(())
    }
}

/// Whether the position is inside an escape. The literal `0` must not match the end of `%20`.
fn is_within_escape(text: &str, at: usize) -> bool {
    let escape_starts_at =
        |back: usize| at >= back && path::decode_escape(text.as_bytes(), at - back).is_some();
    escape_starts_at(1) || escape_starts_at(2)
}
