//! An index that finds potentially overlapping selections (route match conditions) without
//! comparing all pairs.
//!
//! Two selections can overlap only if their literal host suffixes are compatible and their literal
//! path prefixes are compatible, meaning that one extends the other.

use super::hosts::Host;
use super::paths::Paths;
use super::selection::Selection;
use std::collections::BTreeMap;

type PrefixMap<T> = BTreeMap<Vec<u8>, T>;

/// The positions of selections in a list, by host and then by path.
#[derive(Default)]
pub(super) struct SelectionIndex(PrefixMap<PrefixMap<Vec<usize>>>);

impl SelectionIndex {
    pub(super) fn new<'s>(selections: impl Iterator<Item = &'s Selection>) -> Self {
        let mut index = Self::default();
        for (position, selection) in selections.enumerate() {
            index.insert(position, selection);
        }
        index
    }

    pub(super) fn insert(&mut self, position: usize, selection: &Selection) {
        for host in host_keys(selection) {
            let by_path = self.0.entry(host).or_default();
            by_path
                .entry(path_key(&selection.paths))
                .or_default()
                .push(position);
        }
    }

    /// Returns the positions of all overlapping selections in ascending order. May include false
    /// positives.
    pub(super) fn candidates(&self, selection: &Selection) -> Vec<usize> {
        let path = path_key(&selection.paths);
        let mut positions: Vec<usize> = Vec::new();
        for host in host_keys(selection) {
            for by_path in related(&self.0, &host) {
                positions.extend(related(by_path, &path).flatten());
            }
        }
        positions.sort_unstable();
        positions.dedup();
        positions
    }
}

/// Returns the values whose key is a prefix or an extension of `key`.
fn related<'m, T>(map: &'m PrefixMap<T>, key: &'m [u8]) -> impl Iterator<Item = &'m T> {
    let prefixes = (0..key.len()).filter_map(move |length| map.get(&key[..length]));
    let extensions = map
        .range(key.to_vec()..)
        .take_while(move |(other, _)| other.starts_with(key));
    prefixes.chain(extensions.map(|(_, value)| value))
}

/// Returns each host's literal suffix, reversed. The empty key matches every other key.
fn host_keys(selection: &Selection) -> Vec<Vec<u8>> {
    let keys = selection.hosts.iter().map(|host| match host {
        Host::Exact(name) | Host::Suffix(name) => Some(name.bytes().rev().collect::<Vec<u8>>()),
        Host::Prefix(_) | Host::Regex(_) | Host::Any => None,
    });
    let keys: Option<Vec<_>> = keys.collect();
    keys.unwrap_or_else(|| vec![Vec::new()])
}

/// Returns the literal path prefix without a trailing slash, because the route for `/a/` can also
/// match `/a`.
fn path_key(paths: &Paths) -> Vec<u8> {
    let start = match paths {
        Paths::Exact(path) | Paths::Prefix(path) => path.as_str(),
        Paths::Regex(regex) => regex.lowercase_prefix(),
    };
    start
        .trim_end_matches('/')
        .to_ascii_lowercase()
        .into_bytes()
}

#[cfg(test)]
mod tests {
    use super::super::expression::Expression;
    use super::*;

    #[test]
    fn finds_every_overlap_and_skips_unrelated_selections() {
        let regexes = [
            "^/a$", "(?i)^/AB", "^/ab?", "^/b|/a", r"^/a\.b", "b$", "^/(a|b)",
        ];
        let mut all_paths =
            Vec::from(regexes.map(|source| Paths::Regex(Expression::from_source(source).unwrap())));
        for path in ["/", "/a", "/a/", "/Ab", "/a.b", "/b"] {
            all_paths.extend([
                Paths::Exact(path.to_owned()),
                Paths::Prefix(path.to_owned()),
            ]);
        }
        let mut selections = Vec::new();
        for name in ["a.test", ".a.test", "*.test", "a.*", "x.a.test", "b.test"] {
            for paths in &all_paths {
                let mut selection =
                    Selection::new(Host::from_server_name(name).unwrap(), [80].into());
                selection.paths = paths.clone();
                selections.push(selection);
            }
        }
        let index = SelectionIndex::new(selections.iter());
        for selection in &selections {
            let candidates = index.candidates(selection);
            for (position, other) in selections.iter().enumerate() {
                assert!(candidates.contains(&position) || !selection.overlaps(other));
            }
        }
        assert!(!index.candidates(selections.last().unwrap()).contains(&0));
    }
}
