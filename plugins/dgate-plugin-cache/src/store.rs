//! The size-bounded response store of one cache instance, indexed by URL. A hit only takes a read
//! lock on one shard.

use crate::custom_headers::is_synthetic_header;
use crate::entry::Entry;
use crate::invalidations::Invalidations;
use crate::purge_index::PurgeIndex;
use crate::selection::Selection;
use crate::vary::{CacheKey, CacheKeyHasher};
use dgate_core::metrics::Gauge;
use parking_lot::{Mutex, RwLock};
use quick_cache::sync::{Cache, DefaultLifecycle, EntryAction, EntryResult};
use quick_cache::{OptionsBuilder, Weighter};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

/// Maximum number of variants per URL.
const MAX_VARIANTS: usize = 64;
/// Maximum number of variants per URL when responses vary by user. Lookups scan them linearly.
const MAX_USER_VARIANTS: usize = 512;
/// Table overhead per URL in bytes, including spare capacity and ghost entries for evicted URLs.
const URL_OVERHEAD: u64 = 224;
/// The number of recent purges retained for checking in-flight responses.
const MAX_RECENT_PURGES: usize = 256;

/// The responses for one URL, newest first. Its weight changes only under the lock of its shard.
#[derive(Clone)]
pub(crate) struct Variants {
    pub(crate) entries: Arc<[Arc<Entry>]>,
    weight: u64,
}

impl Variants {
    fn count(&self, selection: &Selection) -> usize {
        let all = self.entries.iter();
        all.filter(|entry| selection.matches(entry)).count()
    }
}

#[derive(Clone)]
struct ByMemory;

impl Weighter<CacheKey, Variants> for ByMemory {
    fn weight(&self, _: &CacheKey, variants: &Variants) -> u64 {
        variants.weight
    }
}

pub(crate) struct Store {
    urls: Cache<CacheKey, Variants, ByMemory, CacheKeyHasher>,
    index: PurgeIndex,
    invalidations: Invalidations,
    /// The number of purges that have begun.
    purges: AtomicU64,
    purges_ended: AtomicU64,
    /// Purges run one at a time.
    purge_lock: Mutex<()>,
    /// The last purges, newest first.
    recent_purges: RwLock<VecDeque<Selection>>,
    size: Gauge,
    /// The bytes that this store has added to `size`.
    reported_size: AtomicI64,
}

/// The invalidation and purge counters before a fetch, used to detect that its response is already
/// outdated.
#[derive(Clone, Copy)]
pub(crate) struct Checkpoint {
    invalidations: u64,
    purges: u64,
}

impl Store {
    pub(crate) fn new(
        max_size: u64,
        max_body: u64,
        size: Gauge,
    ) -> Result<Self, dgate_core::BoxError> {
        // A shard must have room for several of the largest responses.
        let shards = (max_size / (4 * max_body).max(1 << 20)).clamp(1, 64);
        let options = OptionsBuilder::new()
            .weight_capacity(max_size)
            .estimated_items_capacity(
                usize::try_from(max_size / 4096)
                    .unwrap_or(usize::MAX)
                    .max(1024),
            )
            .shards(1 << shards.ilog2())
            .hot_allocation(0.9)
            .build()?;
        Ok(Self {
            urls: Cache::with_options(
                options,
                ByMemory,
                CacheKeyHasher::default(),
                DefaultLifecycle::default(),
            ),
            index: PurgeIndex::default(),
            invalidations: Invalidations::new(),
            purges: AtomicU64::new(0),
            purges_ended: AtomicU64::new(0),
            purge_lock: Mutex::default(),
            recent_purges: RwLock::default(),
            size,
            reported_size: AtomicI64::new(0),
        })
    }

    pub(crate) fn get(&self, url: CacheKey) -> Option<Variants> {
        self.urls.get(&url)
    }

    pub(crate) fn contains(&self, url: CacheKey, entry: &Arc<Entry>) -> bool {
        self.urls
            .peek(&url)
            .is_some_and(|all| all.entries.iter().any(|stored| Arc::ptr_eq(stored, entry)))
    }

    pub(crate) fn checkpoint(&self, url: CacheKey) -> Checkpoint {
        Checkpoint {
            invalidations: self.invalidations.sequence(url),
            purges: self.purges_ended.load(SeqCst),
        }
    }

    fn is_outdated(&self, url: CacheKey, entry: &Entry, before_fetch: Checkpoint) -> bool {
        if self
            .invalidations
            .has_changed(url, before_fetch.invalidations)
        {
            return true;
        }
        if self.purges.load(SeqCst) == before_fetch.purges {
            return false;
        }
        let recent_purges = self.recent_purges.read();
        let new_purges = (self.purges.load(SeqCst) - before_fetch.purges) as usize;
        let is_history_truncated = new_purges > recent_purges.len();
        is_history_truncated
            || recent_purges
                .iter()
                .take(new_purges)
                .any(|purge| purge.matches(entry))
    }

    /// Stores a response and removes the entries that match `replaces`. Returns false if the
    /// response is outdated.
    pub(crate) fn put(
        &self,
        url: CacheKey,
        entry: &Arc<Entry>,
        before_fetch: Checkpoint,
        replaces: impl Fn(&Entry) -> bool,
    ) -> bool {
        if self.is_outdated(url, entry, before_fetch) {
            return false;
        }
        entry
            .listing
            .get_or_init(|| self.index.list(url, entry.purge_terms()));
        self.update(url, Some(entry), |old| !replaces(old));
        // A concurrent purge may have already searched for this URL.
        if self.is_outdated(url, entry, before_fetch) {
            self.remove(url, entry);
            return false;
        }
        true
    }

    pub(crate) fn remove(&self, url: CacheKey, entry: &Entry) {
        self.update(url, None, |old| !std::ptr::eq(old, entry));
    }

    /// Recalculates a URL's weight after a compressed body was added.
    pub(crate) fn update_weight(&self, url: CacheKey) {
        self.update(url, None, |_| true);
    }

    fn update(
        &self,
        url: CacheKey,
        new: Option<&Arc<Entry>>,
        should_keep: impl Fn(&Entry) -> bool,
    ) {
        let max_weight = self.urls.shard_capacity() / 4 * 3;
        let merged = |old: &[Arc<Entry>]| {
            let all = new
                .into_iter()
                .chain(old.iter().filter(|old| should_keep(old)));
            let mut weight = URL_OVERHEAD;
            let is_within_limit = |entry: &&Arc<Entry>| {
                let total = weight + entry.weight();
                if total > max_weight {
                    return false;
                }
                weight = total;
                true
            };
            let is_by_user = old
                .iter()
                .any(|entry| entry.vary.last().is_some_and(is_synthetic_header));
            let limit = if is_by_user {
                MAX_USER_VARIANTS
            } else {
                MAX_VARIANTS
            };
            let entries: Arc<[_]> = all.take(limit).filter(is_within_limit).cloned().collect();
            (!entries.is_empty()).then_some(Variants { entries, weight })
        };
        // The zero timeout avoids blocking on another thread that is inserting the same URL.
        let found = self.urls.entry(&url, Some(Duration::ZERO), |_, stored| {
            match merged(&stored.entries) {
                Some(changed) => EntryAction::Retain(std::mem::replace(stored, changed)),
                None => EntryAction::Remove,
            }
        });
        match found {
            EntryResult::Vacant(slot) => {
                if let Some(variants) = merged(&[]) {
                    let _ = slot.insert(variants);
                }
            }
            EntryResult::Timeout => {
                if let Some(variants) = merged(&[]) {
                    self.urls.insert(url, variants);
                }
            }
            _ => {}
        }
        // `quick_cache` only evicts on insertion or when its capacity is set.
        if self.urls.weight() > self.urls.capacity() {
            self.urls.set_capacity(self.urls.capacity());
        }
        self.report_size(self.urls.weight());
    }

    /// Adds this store's size delta to the gauge, which is shared by instances with the same
    /// labels.
    fn report_size(&self, bytes: u64) {
        let bytes = bytes.cast_signed();
        let previous = self.reported_size.swap(bytes, SeqCst);
        self.size.add(bytes - previous);
    }

    /// Removes all responses for a URL.
    pub(crate) fn invalidate(&self, url: CacheKey) {
        self.invalidations.add(url);
        if self.urls.remove(&url).is_some() {
            self.report_size(self.urls.weight());
        }
    }

    /// Returns the URLs that may have selected responses.
    fn candidates(&self, selection: &Selection) -> impl Iterator<Item = (CacheKey, Variants)> {
        let urls = match selection.searches() {
            Some(searches) => self.index.find(&searches),
            None => self.urls.iter().map(|(url, _)| url).collect(),
        };
        urls.into_iter()
            .filter_map(|url| Some((url, self.urls.peek(&url)?)))
    }

    /// The number of responses that a purge would remove.
    pub(crate) fn count(&self, selection: &Selection) -> usize {
        let all = self.candidates(selection);
        all.map(|(_, variants)| variants.count(selection)).sum()
    }

    /// Returns the number of removed responses. It holds no lock of the request path for long.
    pub(crate) fn purge(&self, selection: &Selection) -> usize {
        let _lock = self.purge_lock.lock();
        let mut recent_purges = self.recent_purges.write();
        recent_purges.truncate(MAX_RECENT_PURGES - 1);
        recent_purges.push_front(selection.clone());
        self.purges.fetch_add(1, SeqCst);
        drop(recent_purges);
        let mut purged = 0;
        for (url, variants) in self.candidates(selection) {
            let count = variants.count(selection);
            if count > 0 {
                self.update(url, None, |entry| !selection.matches(entry));
            }
            purged += count;
        }
        self.purges_ended.fetch_add(1, SeqCst);
        purged
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.report_size(0);
    }
}
