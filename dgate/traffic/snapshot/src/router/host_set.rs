//! Matches a host against many regular expressions and wildcards at once.
//!
//! The patterns are divided into groups with one automaton each, so a change recompiles only the
//! groups that it touches.

use dgate_pattern::host::{DomainPattern, Kind};
use dgate_pattern::matcher::RegexFilter;
use std::collections::HashSet;
use std::sync::Arc;

const GROUP_SIZE: usize = RegexFilter::GROUP_SIZE;

#[derive(Clone, Debug, Default)]
pub(crate) struct HostSet {
    groups: Vec<Arc<Group>>,
}

#[derive(Debug)]
struct Group {
    patterns: Vec<DomainPattern>,
    filter: RegexFilter,
}

impl Group {
    fn new(patterns: Vec<DomainPattern>) -> Self {
        let sources: Vec<_> = patterns.iter().map(filter_source).collect();
        let filter = RegexFilter::new(&sources);
        Self { patterns, filter }
    }
}

/// Returns a regular expression that matches at least the normalized hosts that `pattern` matches.
fn filter_source(pattern: &DomainPattern) -> String {
    match &pattern.kind {
        Kind::Regex(regex) => format!("(?i){}", regex.as_str()),
        Kind::Wildcard { core, before, .. } => {
            let anchor = if *before { "" } else { "^" };
            format!("{anchor}{}", regex::escape(core))
        }
        Kind::Exact => regex::escape(&pattern.text),
    }
}

impl HostSet {
    /// Removes patterns by their text, and adds others.
    pub(crate) fn update(&mut self, removed: &HashSet<&str>, added: Vec<DomainPattern>) {
        if removed.is_empty() && added.is_empty() {
            return;
        }
        let is_kept = |pattern: &&DomainPattern| !removed.contains(pattern.as_str());
        let mut ungrouped = added;
        self.groups.retain(|group| {
            let kept = group.patterns.iter().filter(is_kept);
            if kept.clone().count() == GROUP_SIZE {
                return true;
            }
            ungrouped.extend(kept.cloned());
            false
        });
        for patterns in ungrouped.chunks(GROUP_SIZE) {
            self.groups.push(Arc::new(Group::new(patterns.to_vec())));
        }
    }

    /// Visits the patterns that match a normalized host, in no particular order.
    pub(crate) fn visit_matching(&self, host: &str, mut visit: impl FnMut(&DomainPattern)) {
        for group in &self.groups {
            group.filter.visit_candidates(host.as_bytes(), |position| {
                let pattern = &group.patterns[position];
                if pattern.matches_normalized(host) {
                    visit(pattern);
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(number: usize) -> DomainPattern {
        let shop = number / 8;
        let text = match number % 8 {
            0 => format!(r"/^(www|api)\.shop{shop}\.test$/"),
            1 => format!(r"/^(?<name>[^.]+)\.SHOP{shop}\.test$/"),
            2 => format!(r"/shop{shop}\b/"),
            3 => format!(r"/^\x{{212A}}\d\.shop{shop}\./"),
            4 => format!(r"/^[éa]pi\.shop{shop}\./"),
            5 => format!("api.shop{shop}*"),
            6 => format!("*p{shop}.test"),
            _ => format!("*.shop{shop}.*"),
        };
        DomainPattern::parse(&text).unwrap()
    }

    #[test]
    fn agrees_with_a_scan_after_each_change() {
        let mut seed = 1_u64;
        let mut below = |bound: usize| {
            seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1);
            (seed >> 33) as usize % bound
        };
        let mut all: Vec<_> = (0..2 * GROUP_SIZE).map(pattern).collect();
        let mut set = HostSet::default();
        set.update(&HashSet::new(), all.clone());
        for round in 0..4 {
            let removed = all.swap_remove(below(all.len()));
            let added = [0, 1].map(|offset| pattern(2 * GROUP_SIZE + 2 * round + offset));
            all.extend(added.clone());
            set.update(&HashSet::from([removed.as_str()]), added.into());
            assert_eq!(set.groups.len(), 3);
            for _ in 0..100 {
                let label = ["www", "api", "k1", "épi", "a.b"][below(5)];
                let host = format!("{label}.shop{}.test", below(70));
                let mut found = Vec::new();
                set.visit_matching(&host, |pattern| found.push(pattern.text.clone()));
                found.sort();
                let matching = all.iter().filter(|pattern| pattern.matches(&host));
                let mut expected: Vec<_> = matching.map(|pattern| pattern.text.clone()).collect();
                expected.sort();
                assert_eq!(found, expected, "{host}");
            }
        }
    }
}
