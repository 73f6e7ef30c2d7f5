//! Finds the regular expressions of a long list that may match a string, without trying each one.
//!
//! The expressions are divided into groups with one automaton each, so that patterns such as
//! `^.+\.shop\.example$`, which all stay possible while the string is read, cannot make the states
//! of an automaton too large to cache.

use regex::bytes::{RegexSet, RegexSetBuilder};
use std::ops::Range;

/// Maximum size in bytes of the states that one thread caches for one group. The cache grows only
/// with the strings that are searched.
const STATE_CACHE_SIZE: usize = 8 << 20;

/// A prefilter for a list of regular expressions.
#[derive(Clone, Debug, Default)]
pub struct RegexFilter {
    groups: Vec<Group>,
}

#[derive(Clone, Debug)]
struct Group {
    positions: Range<usize>,
    /// For ASCII strings. `None` for a single expression, or if the automaton would be too large.
    set: Option<RegexSet>,
}

impl RegexFilter {
    /// The number of expressions that share an automaton.
    pub const GROUP_SIZE: usize = 256;

    /// Compiles the sources of the expressions.
    pub fn new(sources: &[impl AsRef<str>]) -> Self {
        let mut groups = Vec::new();
        for chunk in sources.chunks(Self::GROUP_SIZE) {
            let mut set = None;
            if chunk.len() > 1 {
                // With Unicode, each `\w` would add hundreds of states.
                set = RegexSetBuilder::new(chunk.iter().map(|source| for_ascii(source.as_ref())))
                    .unicode(false)
                    .dfa_size_limit(STATE_CACHE_SIZE)
                    .build()
                    .ok();
            }
            let start = groups.len() * Self::GROUP_SIZE;
            let positions = start..start + chunk.len();
            groups.push(Group { positions, set });
        }
        Self { groups }
    }

    /// Visits the position of every expression that matches `text`, and possibly of others.
    pub fn visit_candidates(&self, text: &[u8], mut visit: impl FnMut(usize)) {
        for group in &self.groups {
            match &group.set {
                Some(set) if text.is_ascii() => {
                    let matches = set.matches(text);
                    if matches.matched_any() {
                        for offset in matches {
                            visit(group.positions.start + offset);
                        }
                    }
                }
                _ => group.positions.clone().for_each(&mut visit),
            }
        }
    }
}

/// Returns an expression that matches at least the ASCII strings that `source` matches.
fn for_ascii(source: &str) -> &str {
    const UNICODE_ESCAPES: [&str; 5] = [r"\p", r"\P", r"\u", r"\U", r"\x"];
    if source.is_ascii() && !UNICODE_ESCAPES.iter().any(|text| source.contains(text)) {
        source
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_only_expressions_that_cannot_match() {
        let mut sources: Vec<_> = (0..300).map(|shop| format!(r"^\w+\.s{shop}$")).collect();
        sources[5] = "(?i)\u{212a}".to_owned();
        let filter = RegexFilter::new(&sources);
        let candidates = |text: &str| {
            let mut found = Vec::new();
            filter.visit_candidates(text.as_bytes(), |position| found.push(position));
            found
        };
        assert_eq!(candidates("www.s7"), [5, 7]);
        assert_eq!(candidates("www.s299"), [5, 299]);
        assert_eq!(candidates("é.s7").len(), 300);
    }
}
