//! [`MemoryStore`], a non-persistent [`Store`] for tests and for gateways without `storage`.

use super::{Batch, Store, StoreError, Visit};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

type Map = BTreeMap<Vec<u8>, Vec<u8>>;

/// The default limit for the total size of keys and values in bytes, so that modules cannot exhaust
/// memory.
const LIMIT: usize = 1 << 30;

/// An in-memory store, backed by a sorted map behind a lock. `sync` does nothing.
#[derive(Debug)]
pub struct MemoryStore {
    /// The data, or `None` after the store is closed.
    map: RwLock<Option<Map>>,
    limit: usize,
    /// Size of all keys and values in bytes. Written under the lock.
    bytes: AtomicUsize,
}

impl MemoryStore {
    /// Creates an empty store with a capacity of 1 GiB.
    pub fn new() -> Self {
        Self::with_limit(LIMIT)
    }

    /// Creates an empty store that holds at most `limit` bytes of keys and values.
    pub fn with_limit(limit: usize) -> Self {
        Self {
            map: RwLock::new(Some(Map::new())),
            limit,
            bytes: AtomicUsize::new(0),
        }
    }

    fn read<T>(&self, with: impl FnOnce(&Map) -> T) -> Result<T, StoreError> {
        self.map.read().as_ref().map(with).ok_or(StoreError::Closed)
    }
}

impl Default for MemoryStore {
    fn default() -> Self {
        Self::new()
    }
}

impl Store for MemoryStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.read(|map| map.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.read(|map| {
            let _ = range(map, from, to).all(|(key, value)| visit(key, value));
        })
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.read(|map| {
            let _ = range(map, from, to)
                .rev()
                .all(|(key, value)| visit(key, value));
        })
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        batch.check()?;
        let mut map = self.map.write();
        let map = map.as_mut().ok_or(StoreError::Closed)?;
        let used = self.bytes.load(Relaxed);
        let mut bytes = used;
        for (key, value) in batch.iter() {
            if let Some(value) = value {
                bytes += key.len() + value.len();
            }
            if let Some(old) = map.get(key) {
                bytes -= key.len() + old.len();
            }
        }
        // Writes that reduce the size are accepted even above the limit.
        if bytes > self.limit && bytes > used {
            return Err(StoreError::Full {
                path: "memory".into(),
                free: self.limit.saturating_sub(used) as u64,
                needed: (bytes - used) as u64,
            });
        }
        self.bytes.store(bytes, Relaxed);
        for (key, value) in batch.writes {
            match value {
                Some(value) => drop(map.insert(key, value)),
                None => drop(map.remove(&key)),
            }
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.read(|_| ())
    }

    fn close(&self) -> Result<(), StoreError> {
        self.map.write().take();
        Ok(())
    }
}

/// Like `BTreeMap::range`, but returns an empty range instead of panicking if `to` precedes `from`.
fn range<'a>(
    map: &'a Map,
    from: &[u8],
    to: Option<&[u8]>,
) -> impl DoubleEndedIterator<Item = (&'a Vec<u8>, &'a Vec<u8>)> {
    let to = to.map_or(Bound::Unbounded, |to| Bound::Excluded(to.max(from)));
    map.range::<[u8], _>((Bound::Included(from), to))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_store_accepts_only_writes_that_free_space() {
        let store = MemoryStore::with_limit(20);
        let write = |key: &str, value: Option<&str>| {
            let mut batch = Batch::new();
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            };
            store.write(batch)
        };
        write("a", Some("0123456789")).unwrap();
        let full = write("b", Some("0123456789")).unwrap_err();
        assert!(
            matches!(
                full,
                StoreError::Full {
                    free: 9,
                    needed: 11,
                    ..
                }
            ),
            "{full}"
        );
        assert_eq!(store.get(b"b").unwrap(), None);
        write("a", Some("0")).unwrap();
        write("b", Some("0123456789")).unwrap();
        write("b", None).unwrap();
        write("c", Some("0123456789")).unwrap();
    }
}
