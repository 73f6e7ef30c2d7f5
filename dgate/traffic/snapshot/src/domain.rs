//! Finds the domain for the host of a request.
//!
//! | pattern | matches | does not match |
//! | --- | --- | --- |
//! | `api.example.com` | that host | |
//! | `*.example.com` | `a.example.com`, `a.b.example.com` | `example.com`, because of the dot |
//! | `api.*` | `api.test`, `api.co.uk` | `xapi.test` |
//! | `*shop*` | `myshop.test`, `shop` | |
//! | `/^x[0-9]\.test$/` | `x1.test` | `xy.test` |
//! | `*` | every host, and requests without one | |
//!
//! The pattern with the highest priority wins, then exact before wildcard before regex, then the
//! longest pattern, then the first key. Matching ignores case, the port, a trailing dot and the
//! brackets around IPv6 addresses. A `*` matches any string, including dots and the empty string.

use std::collections::{HashMap, HashSet};

use crate::router::HostSet;
pub use dgate_pattern::host::DomainPattern;
use dgate_pattern::host::{Kind, normalize_host};

/// The result of [`DomainPattern::rank`]. More specific patterns sort first.
pub(crate) type Rank = (u8, std::cmp::Reverse<usize>);

/// A lookup table that matches host names against a snapshot's domain patterns.
///
/// A lookup costs one hash for the exact hosts, one for each label for patterns like
/// `*.example.com`, and one search in the automata of the other patterns.
#[derive(Debug)]
pub struct DomainTable<T> {
    index: PatternIndex,
    /// In the order of precedence.
    values: Vec<T>,
}

impl<T> Default for DomainTable<T> {
    fn default() -> Self {
        Self {
            index: PatternIndex::default(),
            values: Vec::new(),
        }
    }
}

/// The positions of each pattern's values, in ascending order.
#[derive(Debug, Default)]
struct PatternIndex {
    exact: HashMap<String, Vec<usize>>,
    /// The patterns like `*.example.com`, without their star.
    suffixes: HashMap<String, Vec<usize>>,
    longest_suffix: usize,
    others: HashMap<String, Vec<usize>>,
    other_patterns: HostSet,
}

impl PatternIndex {
    /// The lowest accepted position among the patterns that match.
    fn find(&self, host: &str, predicate: &impl Fn(&usize) -> bool) -> Option<usize> {
        let mut best = None::<usize>;
        let mut consider = |positions: Option<&Vec<usize>>| {
            let limit = best.unwrap_or(usize::MAX);
            let mut positions = positions.into_iter().flatten().copied();
            best = positions.find(|at| *at < limit && predicate(at)).or(best);
        };
        consider(self.exact.get(host));
        // Bound the suffix length, so that a host with thousands of dots cannot force thousands of
        // lookups.
        let starts = host.len().saturating_sub(self.longest_suffix)..host.len();
        for suffix in starts.filter_map(|at| host.get(at..).filter(|rest| rest.starts_with('.'))) {
            consider(self.suffixes.get(suffix));
        }
        self.other_patterns
            .visit_matching(host, |pattern| consider(self.others.get(pattern.as_str())));
        best
    }
}

impl<T> DomainTable<T> {
    /// Builds the table from entries of a pattern, a priority, a domain key and the value to return
    /// on a match. The key is used to report conflicts and as the final tiebreaker.
    ///
    /// # Errors
    /// Returns every pattern that two different keys use at the same priority. A single key may
    /// repeat a pattern.
    pub fn build(
        mut entries: Vec<(DomainPattern, i32, String, T)>,
    ) -> Result<Self, Vec<DomainConflict>> {
        entries.sort_by(|(a, a_priority, a_key, _), (b, b_priority, b_key, _)| {
            let order = b_priority
                .cmp(a_priority)
                .then_with(|| a.rank().cmp(&b.rank()));
            order
                .then_with(|| a.text.cmp(&b.text))
                .then_with(|| a_key.cmp(b_key))
        });
        let mut conflicts = Vec::new();
        // Equal patterns are now adjacent. The second sort below restores the key as the tiebreaker
        // between patterns of equal rank.
        for pair in entries.windows(2) {
            let [(a, a_priority, first, _), (b, b_priority, second, _)] = pair else {
                continue;
            };
            if a.text == b.text && a_priority == b_priority && first != second {
                conflicts.push(DomainConflict {
                    pattern: a.text.clone(),
                    priority: *a_priority,
                    first: first.clone(),
                    second: second.clone(),
                });
            }
        }
        if !conflicts.is_empty() {
            return Err(conflicts);
        }
        entries.sort_by(|(a, a_priority, a_key, _), (b, b_priority, b_key, _)| {
            let order = b_priority
                .cmp(a_priority)
                .then_with(|| a.rank().cmp(&b.rank()));
            order
                .then_with(|| a_key.cmp(b_key))
                .then_with(|| a.text.cmp(&b.text))
        });
        let mut index = PatternIndex::default();
        let mut values = Vec::with_capacity(entries.len());
        let mut other_patterns = Vec::new();
        let mut priorities = Vec::with_capacity(entries.len());
        for (pattern, priority, _, value) in entries {
            let positions = match &pattern.kind {
                Kind::Exact => index.exact.entry(pattern.text.clone()).or_default(),
                Kind::Wildcard {
                    core,
                    before: true,
                    after: false,
                } if core.starts_with('.') => {
                    index.longest_suffix = index.longest_suffix.max(core.len());
                    index.suffixes.entry(core.clone()).or_default()
                }
                _ => {
                    let positions = index.others.entry(pattern.text.clone()).or_default();
                    if positions.is_empty() {
                        other_patterns.push(pattern.clone());
                    }
                    positions
                }
            };
            // If a key repeats a pattern at one priority, the first entry counts.
            if positions
                .last()
                .is_none_or(|last| priorities.get(*last) != Some(&priority))
            {
                positions.push(values.len());
            }
            priorities.push(priority);
            values.push(value);
        }
        index.other_patterns.update(&HashSet::new(), other_patterns);
        Ok(Self { index, values })
    }

    /// Returns the value for the pattern that best matches `host`, ignoring any port and letter
    /// case.
    pub fn find(&self, host: &str) -> Option<&T> {
        self.find_if(host, |_| true)
    }

    /// The values of all patterns, in the order of precedence.
    pub(super) fn values(&self) -> &[T] {
        &self.values
    }

    /// The value of the best matching pattern that is accepted.
    pub(super) fn find_if(&self, host: &str, predicate: impl Fn(&T) -> bool) -> Option<&T> {
        if self.values.is_empty() {
            return None;
        }
        let host = normalize_host(host);
        let predicate = |index: &usize| self.values.get(*index).is_some_and(&predicate);
        self.values.get(self.index.find(&host, &predicate)?)
    }
}

/// A conflict between two domains that use the same pattern at the same priority.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "domains `{first}` and `{second}` have the same pattern `{pattern}` at priority {priority}"
)]
pub struct DomainConflict {
    /// The pattern, in lower case.
    pub pattern: String,
    /// The priority that both domains use.
    pub priority: i32,
    /// The key of the conflicting domain that sorts first.
    pub first: String,
    /// The key of the other conflicting domain.
    pub second: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(patterns: &[(&'static str, i32, &'static str)]) -> DomainTable<&'static str> {
        let entry = |(key, priority, text): &(&'static str, i32, &'static str)| {
            (
                DomainPattern::parse(text).unwrap(),
                *priority,
                (*key).to_owned(),
                *key,
            )
        };
        DomainTable::build(patterns.iter().map(entry).collect()).unwrap()
    }

    fn check(patterns: &[(&'static str, i32, &'static str)], hosts: &[(&str, &str)]) {
        // The order of the declaration does not matter.
        for rotation in 0..patterns.len() {
            let mut rotated = patterns.to_vec();
            rotated.rotate_left(rotation);
            let table = table(&rotated);
            for (host, expected) in hosts {
                assert_eq!(
                    table.find(host).copied().unwrap_or("none"),
                    *expected,
                    "{host}"
                );
            }
        }
    }

    #[test]
    fn exact_beats_wildcard_beats_regex() {
        check(
            &[
                ("exact", 0, "api.example.com"),
                ("wild", 0, "*.example.com"),
                ("regex", 0, "/^[a-z]+\\.example\\.com$/"),
                ("re2", 0, "/^x[0-9]\\.test$/"),
            ],
            &[
                ("api.example.com", "exact"),
                ("www.example.com", "wild"),
                ("x1.test", "re2"),
                ("xy.test", "none"),
            ],
        );
    }

    #[test]
    fn wildcards_match_at_the_start_the_end_or_both() {
        check(
            &[
                ("left", 0, "*.example.com"),
                ("right", 0, "api.*"),
                ("both", 0, "*shop*"),
            ],
            &[
                ("a.example.com", "left"),
                ("a.b.example.com", "left"),
                ("api.test", "right"),
                ("api.co.uk", "right"),
                ("myshop.test", "both"),
                ("shop", "both"),
                ("example.com", "none"),
                ("xexample.com", "none"),
                ("xapi.test", "none"),
                ("", "none"),
            ],
        );
    }

    #[test]
    fn the_longest_wins_then_the_first_key() {
        check(
            &[
                ("short", 0, "*.example.com"),
                ("long", 0, "*.eu.example.com"),
                ("any", 0, "*"),
            ],
            &[
                ("a.eu.example.com", "long"),
                ("a.us.example.com", "short"),
                ("other.test", "any"),
                ("", "any"),
            ],
        );
        check(
            &[("b", 0, "a.*"), ("a", 0, "*.b")],
            &[("a.b", "a"), ("a.c", "b")],
        );
    }

    #[test]
    fn priority_wins_over_all() {
        check(
            &[("exact", 0, "api.example.com"), ("any", 5, "*")],
            &[("api.example.com", "any")],
        );
        check(
            &[
                ("exact", 0, "a.test"),
                ("low", -1, "*"),
                ("high", 7, "/^b/"),
            ],
            &[("a.test", "exact"), ("b.test", "high"), ("c.test", "low")],
        );
    }

    #[test]
    fn a_rejected_value_gives_way_to_the_next_match() {
        let table = table(&[
            ("a", 3, "/^api/"),
            ("b", 2, "api.test"),
            ("c", 1, "/^api/"),
            ("d", 0, "api.test"),
            ("e", 0, "api.*"),
        ]);
        for expected in ["a", "b", "c", "d", "e"] {
            let found = table.find_if("api.test", |key| *key >= expected);
            assert_eq!(found, Some(&expected));
        }
    }

    #[test]
    fn ignores_case_port_trailing_dot_and_brackets() {
        check(
            &[
                ("exact", 0, "Api.Example.com"),
                ("wild", 0, "*.Test"),
                ("six", 0, "[::1]"),
                ("regex", 0, "/^RE[0-9]$/"),
            ],
            &[
                ("API.example.COM", "exact"),
                ("api.example.com:8443", "exact"),
                ("api.example.com.", "exact"),
                ("api.example.com.:80", "exact"),
                ("X.TEST:1", "wild"),
                ("[::1]:80", "six"),
                ("[::1]", "six"),
                ("::1", "six"),
                ("re7:80", "regex"),
                ("Re7", "regex"),
            ],
        );
    }

    #[test]
    fn one_pattern_at_one_priority_in_two_domains_is_a_conflict() {
        let entries = |list: &[(&str, i32, &str)]| {
            let entry = |(key, priority, text): &(&str, i32, &str)| {
                (
                    DomainPattern::parse(text).unwrap(),
                    *priority,
                    (*key).to_owned(),
                    (),
                )
            };
            list.iter().map(entry).collect::<Vec<_>>()
        };
        let conflicts = DomainTable::build(entries(&[
            ("b/d", 0, "A.test"),
            ("a/d", 0, "a.TEST."),
            ("c/d", 0, "/x/"),
            ("d/d", 0, "/x/"),
        ]))
        .unwrap_err();
        assert_eq!(
            conflicts
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>(),
            [
                "domains `a/d` and `b/d` have the same pattern `a.test` at priority 0",
                "domains `c/d` and `d/d` have the same pattern `/x/` at priority 0",
            ]
        );
        assert!(
            DomainTable::build(entries(&[
                ("a/d", 0, "a.test"),
                ("b/d", 1, "a.test"),
                ("a/d", 0, "A.test")
            ]))
            .is_ok()
        );
    }

    #[test]
    fn errors_name_the_pattern_and_both_domains() {
        for (text, column, problem) in [
            ("", 1, "empty pattern"),
            ("a b.test", 2, "space"),
            ("a.test:80", 7, "port"),
            ("https://a.test", 6, "port or scheme"),
            ("*a*b*", 5, "more than two"),
            ("a.*.test", 3, "middle"),
            ("*a.*.b", 4, "middle"),
            ("**", 2, "twice"),
            ("münchen.de", 2, "punycode"),
            ("a..test", 3, "empty label"),
            (".test", 1, "empty label"),
            ("/ab(/", 4, "unclosed group"),
            ("/ab", 1, "slash"),
            ("a.test/x", 7, "slash"),
            ("a@b.test", 2, "`@`"),
        ] {
            let error = DomainPattern::parse(text).unwrap_err();
            assert!(error.problem().contains(problem), "{text}: {error}");
            assert_eq!(error.column(), column, "{text}: {error}");
        }
    }
}
