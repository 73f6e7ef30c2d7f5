//! Incrementally computes the state hash, a fingerprint of the whole configuration.
//!
//! Revisions store the hash and nodes of different releases compare it, so its definition is fixed:
//! a single SHA-256 over a JSON array of all resources in key order.
//!
//! To avoid rehashing everything, resources are grouped into blocks, and the hasher's state is
//! saved as a checkpoint after each block. After a change, hashing resumes from the last checkpoint
//! before the changed key. Blocks also cache their JSON, because gathering it from thousands of
//! allocations takes as long as hashing it.

use super::{Key, State};
use data_encoding::HEXLOWER;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The target size of a block in bytes.
const BLOCK_BYTES: usize = 16 << 10;

/// The largest block whose JSON is cached. This avoids a second copy of large module sources.
const MAX_CACHED_BYTES: usize = 4 * BLOCK_BYTES;

/// On processors without SHA instructions, aws-lc is twice as fast as sha2. Builds without it use
/// sha2.
#[derive(Clone)]
struct Sha256(
    #[cfg(feature = "seal")] aws_lc_rs::digest::Context,
    #[cfg(not(feature = "seal"))] sha2::Sha256,
);

#[cfg(feature = "seal")]
impl Sha256 {
    fn new() -> Self {
        Self(aws_lc_rs::digest::Context::new(&aws_lc_rs::digest::SHA256))
    }

    fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    fn finish(self) -> impl AsRef<[u8]> {
        self.0.finish()
    }
}

#[cfg(not(feature = "seal"))]
impl Sha256 {
    fn new() -> Self {
        Self(sha2::Sha256::default())
    }

    fn update(&mut self, bytes: &[u8]) {
        sha2::Digest::update(&mut self.0, bytes);
    }

    fn finish(self) -> impl AsRef<[u8]> {
        sha2::Digest::finalize(self.0)
    }
}

/// The resources from `first_key` up to the start of the next block. The first block also covers
/// all lower keys.
#[derive(Clone)]
struct Block {
    first_key: Arc<Key>,
    /// The canonical JSON of the resources, each preceded by a comma.
    cached_json: Option<Arc<[u8]>>,
    /// The hasher state at the end of this block, or `None` if this or an earlier block has
    /// changed.
    hash: Option<Arc<Sha256>>,
}

impl Block {
    /// Hashes `cached_json` and appends it to `hashed` as a new block.
    fn append(hashed: &mut Vec<Self>, first_key: Arc<Key>, cached_json: Arc<[u8]>) {
        let previous = hashed.last().and_then(|block| block.hash.as_deref());
        let mut hash = previous.map_or_else(Sha256::new, Sha256::clone);
        // The hashed input is a JSON array, so the first block's leading comma becomes `[`.
        hash.update(if previous.is_some() { b"," } else { b"[" });
        hash.update(&cached_json[1..]);
        hashed.push(Self {
            first_key,
            cached_json: (cached_json.len() <= MAX_CACHED_BYTES).then_some(cached_json),
            hash: Some(Arc::new(hash)),
        });
    }

    /// Splits resources into blocks and appends them. A block is only below the target size if the
    /// whole input is.
    fn append_resources(hashed: &mut Vec<Self>, resources: &[(&Key, &str)]) {
        let mut remaining: usize = resources.iter().map(|(_, json)| json.len()).sum();
        let mut cached_json = Vec::new();
        let mut first_key = None;
        for &(key, json) in resources {
            let block_key = *first_key.get_or_insert(key);
            cached_json.push(b',');
            cached_json.extend_from_slice(json.as_bytes());
            remaining -= json.len();
            if remaining == 0 || (cached_json.len() >= BLOCK_BYTES && remaining >= BLOCK_BYTES) {
                Self::append(
                    hashed,
                    Arc::new(block_key.clone()),
                    cached_json.as_slice().into(),
                );
                cached_json.clear();
                first_key = None;
            }
        }
    }
}

/// The cached blocks in key order. Empty until the state is first hashed.
#[derive(Default)]
pub(super) struct Checkpoints(Mutex<Vec<Block>>);

impl Checkpoints {
    fn lock(&self) -> MutexGuard<'_, Vec<Block>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Invalidates the JSON of the block that contains `changed`, and all hashes from that block
    /// on.
    pub(super) fn invalidate_from(&mut self, changed: &Key) {
        let mut blocks = self.lock();
        let after = blocks.partition_point(|block| *block.first_key <= *changed);
        let outdated = &mut blocks[after.saturating_sub(1)..];
        if let Some(block) = outdated.first_mut() {
            block.cached_json = None;
        }
        // Stop at the first invalidated block, because all later ones are already invalid.
        for block in outdated.iter_mut().take_while(|block| block.hash.is_some()) {
            block.hash = None;
        }
    }
}

impl Clone for Checkpoints {
    fn clone(&self) -> Self {
        Self(Mutex::new(self.lock().clone()))
    }
}

impl fmt::Debug for Checkpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Checkpoints(…)")
    }
}

impl State {
    /// Returns a hex-encoded SHA-256 hash of the configuration.
    ///
    /// The hash covers each resource's kind and declared fields as canonical JSON (RFC 8785), in
    /// key order. Sensitive fields are replaced by an HMAC-SHA-256 under the digest key. Hashes are
    /// therefore comparable between gateways that share a digest key or have no sensitive fields.
    pub fn hash(&self) -> String {
        let cached = self.checkpoints.lock().clone();
        let mut hashed = Vec::with_capacity(cached.len());
        if cached.is_empty() {
            Block::append_resources(&mut hashed, &self.canonical_between(None, None));
        }
        for (at, block) in cached.iter().enumerate() {
            if block.hash.is_some() {
                hashed.push(block.clone());
            } else if let Some(cached_json) = &block.cached_json {
                Block::append(&mut hashed, block.first_key.clone(), cached_json.clone());
            } else {
                let from = (at > 0).then_some(&*block.first_key);
                let until = cached.get(at + 1).map(|next| &*next.first_key);
                Block::append_resources(&mut hashed, &self.canonical_between(from, until));
            }
        }
        let last = hashed.last().and_then(|block| block.hash.as_deref());
        let mut hash = last.map_or_else(Sha256::new, Sha256::clone);
        hash.update(if last.is_some() { b"]" } else { b"[]" });
        *self.checkpoints.lock() = hashed;
        HEXLOWER.encode(hash.finish().as_ref())
    }

    /// Returns the canonical JSON of the resources in `from..until`. `None` means unbounded.
    fn canonical_between(&self, from: Option<&Key>, until: Option<&Key>) -> Vec<(&Key, &str)> {
        let lowest = self.resources.iter().next().map(|(key, _)| key);
        let Some(from) = from.or(lowest) else {
            return Vec::new();
        };
        self.resources
            .iter_from(from)
            .take_while(|(key, _)| until.is_none_or(|until| *key < until))
            .map(|(key, stored)| (key, &*stored.canonical))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::{Kind, Language, Module, Spec};
    use sha2::Digest;

    fn reference_hash(state: &State) -> String {
        let resources: Vec<&str> = state.all().map(|(_, stored)| &*stored.canonical).collect();
        HEXLOWER.encode(&sha2::Sha256::digest(format!("[{}]", resources.join(","))))
    }

    fn put(state: &mut State, name: &str, size: usize) {
        let module = Module::new("default", name, Language::TypeScript, "x".repeat(size));
        state.put(
            Spec::Module(Box::new(module)),
            time::OffsetDateTime::UNIX_EPOCH,
        );
    }

    #[test]
    fn the_hash_after_random_changes_follows_its_definition() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut state = State::default();
        for _ in 0..200 {
            let older = state.clone();
            let expected = reference_hash(&state);
            for _ in 0..random.usize(1..3) {
                let name = format!("m{}", random.u8(..8));
                match random.u8(..3) {
                    0 => drop(state.delete(&Key::new(Kind::Module, "default", &*name))),
                    _ => put(
                        &mut state,
                        &name,
                        random.usize(..BLOCK_BYTES * 5) >> random.u8(..4),
                    ),
                }
            }
            assert_eq!(state.hash(), reference_hash(&state));
            assert_eq!(older.hash(), expected);
        }
    }

    #[test]
    fn a_change_keeps_the_checkpoints_before_its_key() {
        let mut state = State::default();
        for name in ["a", "b", "c", "d"] {
            put(&mut state, name, BLOCK_BYTES);
        }
        state.hash();
        let mut next = state.clone();
        put(&mut next, "c", 1);
        let cache_status = |block: &Block| (block.hash.is_some(), block.cached_json.is_some());
        let cache_status =
            |state: &State| Vec::from_iter(state.checkpoints.lock().iter().map(cache_status));
        assert_eq!(cache_status(&state), [(true, true); 4]);
        assert_eq!(
            cache_status(&next),
            [(true, true), (true, true), (false, false), (false, true)]
        );
    }
}
