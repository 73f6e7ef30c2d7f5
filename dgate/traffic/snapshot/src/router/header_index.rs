//! Narrows a long list of routes for one path by the value of one header, such as a tenant ID.

use dgate_pattern::matcher::{Matcher, Matchers};
use http::{HeaderMap, HeaderName};
use smallvec::SmallVec;
use std::collections::{BTreeMap, HashMap, HashSet};

/// Minimum number of different values. Fewer are faster to check one by one.
const MIN_VALUES: usize = 16;

/// Positions in a list of routes, by the value that each route requires.
#[derive(Debug)]
pub(super) struct HeaderIndex {
    name: HeaderName,
    by_value: HashMap<Box<[u8]>, Vec<usize>>,
    /// The routes that require no exact value for this header.
    others: Vec<usize>,
}

fn exact_headers(route: &Matchers) -> impl Iterator<Item = (&HeaderName, &str)> {
    route
        .headers
        .iter()
        .filter_map(|(name, matcher)| match matcher {
            Matcher::Exact(value) => Some((name, value.as_str())),
            Matcher::Regex(_) => None,
        })
}

impl HeaderIndex {
    /// Indexes the header with the most values. Returns `None` if an index would not help.
    pub(super) fn new<'r>(routes: impl Iterator<Item = &'r Matchers> + Clone) -> Option<Self> {
        let mut headers = BTreeMap::new();
        for (name, value) in routes.clone().flat_map(exact_headers) {
            let (_, values) = headers
                .entry(name.as_str())
                .or_insert_with(|| (name, HashSet::new()));
            values.insert(value);
        }
        let (name, values) = headers
            .into_values()
            .max_by_key(|(_, values)| values.len())?;
        if values.len() < MIN_VALUES {
            return None;
        }
        let mut index = Self {
            name: name.clone(),
            by_value: HashMap::new(),
            others: Vec::new(),
        };
        for (position, route) in routes.enumerate() {
            let positions = match exact_headers(route).find(|(other, _)| *other == name) {
                Some((_, value)) => index.by_value.entry(value.as_bytes().into()).or_default(),
                None => &mut index.others,
            };
            positions.push(position);
        }
        Some(index)
    }

    /// Returns the positions of the routes that `headers` may match, in ascending order.
    pub(super) fn positions(&self, headers: &HeaderMap) -> SmallVec<usize, 8> {
        let mut positions: SmallVec<usize, 8> = self.others.iter().copied().collect();
        for value in headers.get_all(&self.name) {
            let found = self.by_value.get(value.as_bytes());
            positions.extend(found.into_iter().flatten().copied());
        }
        positions.sort();
        positions.dedup();
        positions
    }
}
