//! Cache keys for `per_consumer` and `vary_headers`. Each consumer and each header value gets a
//! separate URL key, because the number of variants per URL is limited.

use crate::policy::{Policy, is_ignored_cookie};
use crate::vary::{CacheKey, CacheKeyHasher, Seed};
use dgate_core::{Exchange, cookie};
use http::{HeaderMap, header};
use quick_cache::UnitWeighter;
use quick_cache::sync::{Cache, DefaultLifecycle, GuardResult};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// A generation number per URL, included in each of its separate keys. Removing the generation
/// invalidates all of them.
pub(crate) struct UrlGenerations {
    by_url: Cache<CacheKey, u64, UnitWeighter, CacheKeyHasher>,
    next: AtomicU64,
}

impl UrlGenerations {
    /// Creates a table with capacity for `urls` URLs.
    pub(crate) fn new(urls: usize) -> Self {
        Self {
            by_url: Cache::with(
                urls,
                urls as u64,
                UnitWeighter,
                CacheKeyHasher::default(),
                DefaultLifecycle::default(),
            ),
            next: AtomicU64::new(0),
        }
    }

    pub(crate) fn current(&self, url: CacheKey) -> u64 {
        let new_generation = || self.next.fetch_add(1, Relaxed);
        match self.by_url.get_value_or_guard(&url, Some(Duration::ZERO)) {
            GuardResult::Value(generation) => generation,
            GuardResult::Guard(slot) => {
                let generation = new_generation();
                let _ = slot.insert(generation);
                generation
            }
            // Another thread is inserting the URL. Accept a cache miss instead of blocking.
            GuardResult::Timeout => new_generation(),
        }
    }

    pub(crate) fn invalidate(&self, url: CacheKey) {
        self.by_url.remove(&url);
    }
}

/// Hashes the request's credentials. The consumer alone is not a sufficient key, because it may be
/// an application that forwards its users' credentials.
pub(crate) fn credentials(
    seed: &Seed,
    policy: &Policy,
    ctx: &Exchange,
    headers: &HeaderMap,
) -> CacheKey {
    let mut key = 0;
    for name in [header::AUTHORIZATION, header::PROXY_AUTHORIZATION] {
        for value in headers.get_all(&name) {
            key = seed.key((key, &name, value));
        }
    }
    if policy.has_cookie_rules() {
        return key;
    }
    for cookie in cookie::in_headers(headers) {
        if !is_ignored_cookie(ctx, cookie.name) {
            key = seed.key((key, cookie.raw));
        }
    }
    key
}
