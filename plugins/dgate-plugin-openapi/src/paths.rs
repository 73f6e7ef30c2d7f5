//! Matches request paths against path templates, with one lookup per segment.

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::HashMap;

const MAX_SEGMENTS: usize = 64;
/// Limits the values that are validated to find the variables within one segment.
const MAX_SPLIT_ATTEMPTS: usize = 256;
const RESERVED_IN_SEGMENTS: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'/').add(b'?').add(b'#');

/// Decodes percent-encoding. Invalid UTF-8 becomes U+FFFD.
pub(crate) fn decode(text: &str) -> Cow<'_, str> {
    if !text.as_bytes().contains(&b'%') {
        return text.into();
    }
    percent_decode_str(text).decode_utf8_lossy()
}

/// Removes a prefix of whole segments. The result starts with a slash.
pub(crate) fn strip_base<'p>(mut path: &'p str, base: &str) -> Option<&'p str> {
    for expected in base.split('/').filter(|segment| !segment.is_empty()) {
        let (segment, rest) = first_segment(path)?;
        if segment != expected && decode(segment) != decode(expected) {
            return None;
        }
        path = rest;
    }
    Some(if path.is_empty() { "/" } else { path })
}

fn first_segment(path: &str) -> Option<(&str, &str)> {
    let path = path.strip_prefix('/')?;
    Some(path.split_at(path.find('/').unwrap_or(path.len())))
}

/// The path with a trailing slash if it has none, and otherwise without.
pub(crate) fn toggle_trailing_slash(path: &str) -> String {
    match path.strip_suffix('/') {
        Some(shorter) => shorter.to_owned(),
        None => format!("{path}/"),
    }
}

/// A parsed path template, such as `/pets/{id}`.
#[derive(Default)]
pub(crate) struct Template {
    /// For each segment, the literals around its variables. `{name}.json` becomes `["", ".json"]`.
    segments: Vec<Vec<String>>,
    pub(crate) variables: Vec<String>,
    /// The index of the segment whose variable is marked as containing slashes, as in `{path+}`.
    pub(crate) greedy_segment: Option<usize>,
}

impl Template {
    pub(crate) fn parse(source: &str) -> Option<Self> {
        // Some documents distinguish operations by a query or a fragment.
        let path = source
            .split(['?', '#'])
            .next()?
            .trim_end_matches(['{', ' ']);
        let mut template = Self::default();
        for mut rest in path.strip_prefix('/')?.split('/') {
            if let Some(name) = greedy_variable(rest) {
                template.greedy_segment = Some(template.segments.len());
                template.variables.push(name.to_owned());
                template.segments.push(vec![String::new(); 2]);
                continue;
            }
            let mut literals = Vec::new();
            while let Some((literal, after)) = rest.split_once('{') {
                let (name, after) = after.split_once('}')?;
                literals.push(decode(literal).into_owned());
                template
                    .variables
                    .push(name.trim_matches(['*', '+']).to_owned());
                rest = after;
            }
            literals.push(decode(rest).into_owned());
            template.segments.push(literals);
        }
        (template.segments.len() <= MAX_SEGMENTS).then_some(template)
    }

    /// The index of the segment that consists of nothing but this variable.
    pub(crate) fn segment_of(&self, name: &str) -> Option<usize> {
        let mut variables = self.variables.iter();
        self.segments.iter().position(|literals| {
            let last = variables.by_ref().take(literals.len() - 1).last();
            is_whole_segment(literals) && last.is_some_and(|variable| variable == name)
        })
    }

    /// A path that matches the template.
    pub(crate) fn example(&self) -> String {
        let mut path = String::new();
        for literals in &self.segments {
            path.push('/');
            path.extend(utf8_percent_encode(
                &literals.join("1"),
                RESERVED_IN_SEGMENTS,
            ));
        }
        path
    }

    /// Returns the undecoded values of the variables, given the segments that [`PathTree::find`]
    /// has collected. If a segment can be split in several ways, as `12-green-tea` for
    /// `{id}-{slug}`, a split is preferred whose values are all valid.
    pub(crate) fn values<'p>(
        &self,
        segments: &[&'p str],
        is_valid: impl Fn(usize, &str) -> bool,
    ) -> Vec<&'p str> {
        let patterns = self.segments.iter().filter(|literals| literals.len() > 1);
        let mut values = Vec::with_capacity(self.variables.len());
        for (literals, segment) in patterns.zip(segments) {
            if is_whole_segment(literals) {
                values.push(*segment);
                continue;
            }
            let first_index = values.len();
            let accepts = |index, value: &str| is_valid(first_index + index, value);
            let mut attempts = MAX_SPLIT_ATTEMPTS;
            let split = split_segment(literals, segment, &accepts, &mut attempts)
                .or_else(|| first_split(literals, segment));
            values.extend(split.unwrap_or_default());
        }
        values
    }
}

/// The variable's name, if a segment is written in a framework's notation for the rest of a path.
fn greedy_variable(segment: &str) -> Option<&str> {
    const NOTATIONS: [(&str, &str); 8] = [
        ("{", ":path}"),
        ("{", ":.*}"),
        ("{", ":.+}"),
        ("{", "+}"),
        ("{", "*}"),
        ("{", "}*"),
        ("{*", "}"),
        ("{+", "}"),
    ];
    if segment == "{*}" {
        return Some("*");
    }
    NOTATIONS
        .iter()
        .find_map(|(start, end)| segment.strip_prefix(start)?.strip_suffix(end))
        .filter(|name| !name.contains(['{', '}']))
}

fn is_whole_segment(literals: &[String]) -> bool {
    literals == ["", ""]
}

/// A trie of path templates with one level per segment.
#[derive(Default)]
pub(crate) struct PathTree<T> {
    /// The value of the template that ends at this node.
    value: T,
    /// The templates that continue with a variable for several segments.
    greedy: Option<Box<PathTree<T>>>,
    literals: HashMap<String, PathTree<T>>,
    /// Segments with variables, ordered by decreasing literal length.
    patterns: Vec<(Vec<String>, PathTree<T>)>,
}

impl<T: Default> PathTree<T> {
    /// The value for a template, in which the variable of `greedy_segment` may contain slashes.
    pub(crate) fn entry(&mut self, template: &Template, greedy_segment: Option<usize>) -> &mut T {
        let rank = |literals: &[String]| Reverse(literals.iter().map(String::len).sum::<usize>());
        let mut node = self;
        for (position, segment) in template.segments.iter().enumerate() {
            if greedy_segment == Some(position) {
                node = node.greedy.get_or_insert_default();
                continue;
            }
            if let [literal] = &segment[..] {
                node = node.literals.entry(literal.clone()).or_default();
                continue;
            }
            let patterns = &mut node.patterns;
            let found = patterns.binary_search_by(|(pattern, _)| {
                (rank(pattern), pattern).cmp(&(rank(segment), segment))
            });
            let index = found.unwrap_or_else(|index| {
                patterns.insert(index, (segment.clone(), Self::default()));
                index
            });
            node = &mut patterns[index].1;
        }
        &mut node.value
    }

    /// Calls `select` for each matching entry, most specific first, until it returns a result.
    /// `segments` then contains the parts of the path in which that template has variables.
    pub(crate) fn find<'t, 'p, R>(
        &'t self,
        path: &'p str,
        segments: &mut Vec<&'p str>,
        select: &mut impl FnMut(&'t T) -> Option<R>,
    ) -> Option<R> {
        let Some((segment, rest)) = first_segment(path) else {
            return select(&self.value);
        };
        if let Some(child) = self.literals.get(&*decode(segment))
            && let Some(found) = child.find(rest, segments, select)
        {
            return Some(found);
        }
        let mut descend = |child: &'t Self, matched: &'p str, rest: &'p str| {
            segments.push(matched);
            let found = child.find(rest, segments, select);
            if found.is_none() {
                segments.pop();
            }
            found
        };
        for (literals, child) in &self.patterns {
            if matches_segment(literals, segment)
                && let Some(found) = descend(child, segment, rest)
            {
                return Some(found);
            }
        }
        // The shortest value comes first, so that `{path+}/raw` takes precedence over `{path+}`.
        let child = self.greedy.as_deref()?;
        let slashes = path.match_indices('/').skip(1).map(|(at, _)| at);
        // The value never includes a trailing slash. `{path+}` would otherwise match `x/raw/` and
        // the empty rest of a collection's URL, which many upstreams route to other operations.
        let whole_path = (!path.ends_with('/')).then_some(path.len());
        slashes
            .chain(whole_path)
            .filter(|end| *end > 1)
            .find_map(|end| descend(child, &path[1..end], &path[end..]))
    }
}

fn matches_segment(literals: &[String], segment: &str) -> bool {
    if is_whole_segment(literals) {
        return !segment.is_empty();
    }
    first_split(literals, segment).is_some()
}

/// Splits a segment regardless of its values. The first choice for each variable leaves the most
/// text to the others, so no second attempt could succeed.
fn first_split<'p>(literals: &[String], segment: &'p str) -> Option<Vec<&'p str>> {
    let mut attempts = literals.len() - 1;
    split_segment(literals, segment, &|_, _| true, &mut attempts)
}

/// Finds a value for each variable between the literals. It works from the end, so that
/// `{name}.{type}` first splits `a.b.json` at the last dot.
fn split_segment<'p>(
    literals: &[String],
    text: &'p str,
    accepts: &impl Fn(usize, &str) -> bool,
    attempts: &mut usize,
) -> Option<Vec<&'p str>> {
    let (last, others) = literals.split_last()?;
    let rest = strip_literal(text, last)?;
    let Some(previous) = others.last() else {
        return rest.is_empty().then(Vec::new);
    };
    let index = others.len() - 1;
    for (at, _) in rest.char_indices().rev() {
        let (start, value) = rest.split_at(at);
        // Only the first variable has no other value before its literal.
        if strip_literal(start, previous).is_none_or(|before| before.is_empty() != (index == 0)) {
            continue;
        }
        *attempts = attempts.checked_sub(1)?;
        if accepts(index, value)
            && let Some(mut values) = split_segment(others, start, accepts, attempts)
        {
            values.push(value);
            return Some(values);
        }
    }
    None
}

/// Removes a suffix, any byte of which may be percent-encoded.
fn strip_literal<'p>(text: &'p str, literal: &str) -> Option<&'p str> {
    let mut rest = text.as_bytes();
    for byte in literal.bytes().rev() {
        rest = match rest.split_last_chunk::<3>() {
            Some((before, escape)) if percent_encoding::percent_decode(escape).eq([byte]) => before,
            _ => rest.strip_suffix(&[byte])?,
        };
    }
    text.get(..rest.len())
}
