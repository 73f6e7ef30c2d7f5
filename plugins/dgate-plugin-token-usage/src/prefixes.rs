//! Estimates how much of a prompt hit the provider's prompt cache, for calls that end before usage
//! is reported.
//!
//! Providers cache prompt prefixes, and a conversation repeats its prefix in every call. The plugin
//! therefore stores a prefix hash at each block boundary of recent prompts. Reusing the previous
//! call's cache ratio would be simpler, but would let a client send new text at the cached price.

use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::time::Instant;

const BLOCK_BYTES: usize = 1024;
/// Providers only cache prefixes of at least about 1,000 tokens.
const MIN_BLOCKS: usize = 4;
/// About two million tokens.
const MAX_BLOCKS: usize = 8192;

/// The size of each instance's direct-mapped hash table (512 KiB).
const SLOTS: usize = 1 << 16;
/// The slot bits that hold the minute of last use. The remaining bits hold the hash.
const MINUTE_MASK: u64 = (1 << 24) - 1;
const CACHE_MINUTES: u64 = 10;

/// The hashes of one prompt.
#[derive(Default)]
pub(crate) struct Prefixes {
    hashes: Vec<u64>,
    hasher: DefaultHasher,
    bytes_in_block: usize,
    total_bytes: usize,
}

impl Prefixes {
    /// Starts hashing a top-level member such as `messages` or `tools`. Members are hashed
    /// separately because their order is irrelevant.
    pub(crate) fn start_member(&mut self) {
        self.hasher = DefaultHasher::new();
        self.bytes_in_block = 0;
    }

    pub(crate) fn add(&mut self, mut text: &[u8]) {
        self.total_bytes += text.len();
        while !text.is_empty() && self.hashes.len() < MAX_BLOCKS {
            let (part, rest) = text.split_at(text.len().min(BLOCK_BYTES - self.bytes_in_block));
            self.hasher.write(part);
            self.bytes_in_block += part.len();
            if self.bytes_in_block == BLOCK_BYTES {
                self.hashes.push(self.hasher.finish());
                self.bytes_in_block = 0;
            }
            text = rest;
        }
    }
}

/// The prompt prefixes recently sent to providers.
#[derive(Debug)]
pub(crate) struct RecentPrefixes {
    slots: OnceLock<Box<[AtomicU64]>>,
    seed: RandomState,
    started: Instant,
}

impl Default for RecentPrefixes {
    fn default() -> Self {
        Self {
            slots: OnceLock::new(),
            seed: RandomState::new(),
            started: Instant::now(),
        }
    }
}

impl RecentPrefixes {
    /// Records a prompt. Returns the fraction of it, from 0 to 1, that `recipient` received
    /// recently.
    pub(crate) fn add(&self, recipient: impl Hash, prompt: &Prefixes) -> f64 {
        if prompt.hashes.len() < MIN_BLOCKS {
            return 0.0;
        }
        let slots = self
            .slots
            .get_or_init(|| (0..SLOTS).map(|_| AtomicU64::new(0)).collect());
        let minute = self.started.elapsed().as_secs() / 60;
        let hashes: Vec<_> = prompt
            .hashes
            .iter()
            .map(|prefix| self.seed.hash_one((&recipient, prefix)))
            .collect();
        let mut known_blocks = 0;
        for hash in &hashes {
            let slot = slots[*hash as usize % SLOTS].load(Relaxed);
            let age = minute.saturating_sub(slot & MINUTE_MASK);
            if slot & !MINUTE_MASK == hash & !MINUTE_MASK && age <= CACHE_MINUTES {
                known_blocks += 1;
            }
        }
        for hash in hashes {
            slots[hash as usize % SLOTS].store((hash & !MINUTE_MASK) | minute, Relaxed);
        }
        if known_blocks < MIN_BLOCKS {
            return 0.0;
        }
        (known_blocks * BLOCK_BYTES) as f64 / prompt.total_bytes as f64
    }
}
