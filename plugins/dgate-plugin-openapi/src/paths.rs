//! Matches request paths against path templates, with one lookup per segment.

use percent_encoding::percent_decode_str;
use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::HashMap;

const MAX_SEGMENTS: usize = 64;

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

/// A parsed path template, such as `/pets/{id}`.
pub(crate) struct Template {
    /// For each segment, the literals around its variables. `{name}.json` becomes `["", ".json"]`.
    segments: Vec<Vec<String>>,
    pub(crate) variables: Vec<String>,
    /// Whether a last variable, written as `{path+}` or `{*path}`, matches all further segments.
    has_catch_all: bool,
}

impl Template {
    pub(crate) fn parse(source: &str) -> Option<Self> {
        // Some documents distinguish operations by a query or a fragment.
        let path = source
            .split(['?', '#'])
            .next()?
            .trim_end_matches(['{', ' ']);
        let mut template = Self {
            segments: Vec::new(),
            variables: Vec::new(),
            has_catch_all: false,
        };
        for mut rest in path.strip_prefix('/')?.split('/') {
            let is_greedy = rest.starts_with("{*") || rest.ends_with("+}");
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
            template.has_catch_all = is_greedy && literals == ["", ""];
            template.segments.push(literals);
        }
        if template.has_catch_all {
            template.segments.pop();
        }
        (template.segments.len() <= MAX_SEGMENTS).then_some(template)
    }
}

/// A trie of path templates with one level per segment.
#[derive(Default)]
pub(crate) struct PathTree<T> {
    /// The value of the template that ends at this node.
    value: T,
    /// The value of the template that continues with a catch-all variable.
    catch_all: T,
    literals: HashMap<String, PathTree<T>>,
    /// Segments with variables, ordered by decreasing literal length.
    patterns: Vec<(Vec<String>, PathTree<T>)>,
}

impl<T: Default> PathTree<T> {
    pub(crate) fn entry(&mut self, template: &Template) -> &mut T {
        let rank = |literals: &[String]| Reverse(literals.iter().map(String::len).sum::<usize>());
        let mut node = self;
        for segment in &template.segments {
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
        if template.has_catch_all {
            &mut node.catch_all
        } else {
            &mut node.value
        }
    }

    /// Calls `select` for each matching entry, most specific first, until it returns a result.
    /// `variables` then contains the undecoded values of that template's variables.
    pub(crate) fn find<'t, 'p, R>(
        &'t self,
        path: &'p str,
        variables: &mut Vec<&'p str>,
        select: &mut impl FnMut(&'t T) -> Option<R>,
    ) -> Option<R> {
        let Some((segment, rest)) = first_segment(path) else {
            return select(&self.value);
        };
        let count = variables.len();
        if let Some(child) = self.literals.get(&*decode(segment))
            && let Some(found) = child.find(rest, variables, select)
        {
            return Some(found);
        }
        for (literals, child) in &self.patterns {
            if capture_variables(literals, segment, variables).is_some()
                && let Some(found) = child.find(rest, variables, select)
            {
                return Some(found);
            }
            variables.truncate(count);
        }
        let found = select(&self.catch_all)?;
        variables.push(&path[1..]);
        Some(found)
    }
}

/// Matches a segment from its end, so that `{name}.{type}` splits `a.b.json` at the last dot.
fn capture_variables<'p>(
    literals: &[String],
    segment: &'p str,
    variables: &mut Vec<&'p str>,
) -> Option<()> {
    let (last, others) = literals.split_last()?;
    let mut rest = strip_literal(segment, last)?;
    let position = variables.len();
    for (index, literal) in others.iter().enumerate().rev() {
        let mut splits = rest
            .char_indices()
            .filter_map(|(at, _)| Some((strip_literal(&rest[..at], literal)?, &rest[at..])));
        let (before, value) = if index == 0 {
            splits.next()?
        } else {
            splits.next_back()?
        };
        variables.insert(position, value);
        rest = before;
    }
    rest.is_empty().then_some(())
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
