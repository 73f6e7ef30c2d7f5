//! Finds the URLs that a purge may affect without reading every entry.
//!
//! A stored response is listed under one [`Term`] for its route, for each path and for each tag. It
//! owns its [`Listing`], so eviction and replacement also remove it from the index. A hit never uses
//! the index, and storing a response locks one stripe.

use crate::vary::CacheKey;
use parking_lot::Mutex;
use percent_encoding::percent_decode;
use std::collections::{BTreeMap, btree_map};
use std::sync::Arc;

const STRIPES: usize = 32;
/// Longer terms are truncated, which only adds URLs to the result of a search.
const MAX_TERM_BYTES: usize = 192;
/// Memory per listed term in addition to its text, including unused slots in the tree.
const TERM_OVERHEAD: u64 = 112;

/// A letter for the kind of the term, followed by its text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Term(Arc<[u8]>);

impl Term {
    fn new(kind: u8, text: impl Iterator<Item = u8>) -> Self {
        Self(
            [kind]
                .into_iter()
                .chain(text)
                .take(MAX_TERM_BYTES)
                .collect(),
        )
    }

    /// With an empty `name`, this is the prefix of all routes in the namespace.
    pub(crate) fn route(namespace: &str, name: &str) -> Self {
        Self::new(b'r', namespace.bytes().chain(*b"/").chain(name.bytes()))
    }

    pub(crate) fn path(encoded: &[u8]) -> Self {
        Self::new(b'p', percent_decode(encoded))
    }

    pub(crate) fn tag(tag: &[u8]) -> Self {
        Self::new(b't', tag.iter().copied())
    }
}

pub(crate) enum Search {
    Exact(Term),
    Prefix(Term),
}

impl Search {
    fn first_term(&self) -> &Term {
        match self {
            Self::Exact(term) | Self::Prefix(term) => term,
        }
    }

    fn matches(&self, listed: &Term) -> bool {
        match self {
            Self::Exact(term) => listed == term,
            Self::Prefix(term) => listed.0.starts_with(&term.0),
        }
    }
}

/// The number of listings for each term and URL.
type Stripe = Mutex<BTreeMap<(Term, CacheKey), u32>>;

#[derive(Clone, Default)]
pub(crate) struct PurgeIndex(Arc<[Stripe; STRIPES]>);

impl PurgeIndex {
    fn stripe(&self, url: CacheKey) -> &Stripe {
        &self.0[(url >> 64) as usize % STRIPES]
    }

    /// Lists a URL until the result is dropped.
    pub(crate) fn list(&self, url: CacheKey, terms: Box<[Term]>) -> Listing {
        let mut stripe = self.stripe(url).lock();
        for term in &terms {
            *stripe.entry((term.clone(), url)).or_default() += 1;
        }
        Listing {
            index: self.clone(),
            url,
            terms,
        }
    }

    /// Returns the URLs that any of the searches finds, each once.
    pub(crate) fn find(&self, searches: &[Search]) -> Vec<CacheKey> {
        let mut urls = Vec::new();
        for search in searches {
            let first: (Term, CacheKey) = (search.first_term().clone(), 0);
            for stripe in self.0.iter() {
                let stripe = stripe.lock();
                let keys = stripe.range(first.clone()..).map(|(key, _)| key);
                let found = keys.take_while(|(term, _)| search.matches(term));
                urls.extend(found.map(|(_, url)| *url));
            }
        }
        urls.sort_unstable();
        urls.dedup();
        urls
    }
}

/// The terms of one response in the index.
pub(crate) struct Listing {
    index: PurgeIndex,
    url: CacheKey,
    terms: Box<[Term]>,
}

impl Listing {
    /// Estimates the memory usage in bytes.
    pub(crate) fn weight(&self) -> u64 {
        let terms = self.terms.iter();
        terms.map(|term| TERM_OVERHEAD + term.0.len() as u64).sum()
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        let terms = std::mem::take(&mut self.terms);
        let mut stripe = self.index.stripe(self.url).lock();
        for term in terms {
            if let btree_map::Entry::Occupied(mut count) = stripe.entry((term, self.url)) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agrees_with_a_scan_and_keeps_nothing_for_dropped_listings() {
        let mut seed = 1_u64;
        let mut below = |bound: usize| {
            seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1);
            (seed >> 33) as usize % bound
        };
        let long = "/a".repeat(MAX_TERM_BYTES);
        let texts = ["/", "/a", "/a/b", "/a?b", "/ab", "/b", long.as_str()];
        let kinds: [fn(&[u8]) -> Term; 2] = [Term::path, Term::tag];
        let index = PurgeIndex::default();
        let mut stored = Vec::new();
        for _ in 0..400 {
            let url = (below(50) as CacheKey) << 64;
            let terms = [(); 3].map(|()| (below(2), texts[below(texts.len())]));
            let listed = terms.map(|(kind, text)| kinds[kind](text.as_bytes()));
            stored.push((terms, index.list(url, listed.into())));
            if stored.len() > 30 {
                stored.swap_remove(below(stored.len()));
            }
            let kind = below(2);
            let text = texts[below(texts.len())];
            let term = kinds[kind](text.as_bytes());
            let is_prefix = below(2) == 0;
            let search = if is_prefix {
                Search::Prefix(term)
            } else {
                Search::Exact(term)
            };
            let matches = |&(other_kind, other): &(usize, &str)| {
                other_kind == kind && (other == text || is_prefix && other.starts_with(text))
            };
            let found = stored.iter().filter(|(terms, _)| terms.iter().any(matches));
            let mut expected: Vec<_> = found.map(|(_, listing)| listing.url).collect();
            expected.sort_unstable();
            expected.dedup();
            assert_eq!(index.find(&[search]), expected, "{text}");
        }
        drop(stored);
        assert!(index.0.iter().all(|stripe| stripe.lock().is_empty()));
    }
}
