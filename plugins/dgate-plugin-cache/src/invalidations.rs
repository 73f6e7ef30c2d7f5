//! Tracks URLs recently invalidated by unsafe requests such as `POST`, so that the cache does not
//! store a response fetched before the invalidation.

use crate::vary::CacheKey;
use parking_lot::Mutex;
use std::collections::VecDeque;

const STRIPES: usize = 64;
/// Maximum number of URLs tracked per stripe. Evicting a URL outdates every fetch in the stripe
/// that started before the URL was invalidated.
const URLS_PER_STRIPE: usize = 32;

pub(crate) struct Invalidations([Mutex<Stripe>; STRIPES]);

#[derive(Default)]
struct Stripe {
    count: u64,
    /// The sequence number of the most recently evicted invalidation.
    last_evicted: u64,
    /// Each URL with the sequence number of its latest invalidation, oldest first.
    recent: VecDeque<(CacheKey, u64)>,
}

impl Invalidations {
    pub(crate) fn new() -> Self {
        Self(std::array::from_fn(|_| Mutex::default()))
    }

    fn stripe(&self, url: CacheKey) -> &Mutex<Stripe> {
        &self.0[(url >> 64) as usize % STRIPES]
    }

    /// Returns the current sequence number, to pass to [`Self::has_changed`].
    pub(crate) fn sequence(&self, url: CacheKey) -> u64 {
        self.stripe(url).lock().count
    }

    pub(crate) fn add(&self, url: CacheKey) {
        let stripe = &mut *self.stripe(url).lock();
        stripe.count += 1;
        stripe.recent.retain(|(changed_url, _)| *changed_url != url);
        if stripe.recent.len() == URLS_PER_STRIPE {
            stripe.last_evicted = stripe
                .recent
                .pop_front()
                .map_or(stripe.count, |(_, number)| number);
        }
        stripe.recent.push_back((url, stripe.count));
    }

    pub(crate) fn has_changed(&self, url: CacheKey, since: u64) -> bool {
        let stripe = self.stripe(url).lock();
        stripe.last_evicted > since
            || stripe
                .recent
                .iter()
                .any(|(changed_url, number)| *changed_url == url && *number > since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracks_invalidations_per_url_until_eviction() {
        let invalidations = Invalidations::new();
        let before = invalidations.sequence(1);
        (0..1000).for_each(|_| invalidations.add(2));
        assert!(!invalidations.has_changed(1, before) && invalidations.has_changed(2, before));
        assert!(!invalidations.has_changed(2, invalidations.sequence(2)));
        (3..100).for_each(|url| invalidations.add(url));
        assert!(invalidations.has_changed(2, before));
    }
}
