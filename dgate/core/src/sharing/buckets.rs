//! A copy-on-write hash table whose clones share unchanged buckets. Cloning a large table for a new
//! configuration snapshot costs one reference count per bucket, and a lookup reads a single bucket.
//!
//! The caller computes the hashes and compares the values, so a value can contain its key.

use std::sync::Arc;

/// The table grows when its buckets have this many values on average.
const MAX_LOAD: usize = 8;

type Bucket<T> = Arc<[(u64, T)]>;

/// A collection of values, indexed by precomputed hash.
#[derive(Clone, Debug)]
pub struct Buckets<T> {
    /// The length is 0 or a power of two.
    buckets: Box<[Bucket<T>]>,
    len: usize,
}

impl<T> Default for Buckets<T> {
    fn default() -> Self {
        Self {
            buckets: Box::default(),
            len: 0,
        }
    }
}

/// Maps a hash to a bucket. The high bits are mixed in because a simple hash's low bits depend on
/// only part of the input.
#[inline]
fn bucket_index(hash: u64, buckets: usize) -> usize {
    (hash ^ (hash >> 32)) as usize & buckets.wrapping_sub(1)
}

impl<T> Buckets<T> {
    /// Returns whether the table is empty.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the value with this hash that satisfies `is_match`.
    #[inline]
    pub fn find(&self, hash: u64, is_match: impl Fn(&T) -> bool) -> Option<&T> {
        let bucket = self.buckets.get(bucket_index(hash, self.buckets.len()))?;
        let found = bucket
            .iter()
            .find(|(stored_hash, value)| *stored_hash == hash && is_match(value));
        found.map(|(_, value)| value)
    }

    /// Iterates over all values in arbitrary order.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        let all = self.buckets.iter().flat_map(|bucket| bucket.iter());
        all.map(|(_, value)| value)
    }
}

impl<T: Clone> Buckets<T> {
    /// Inserts or replaces the value that [`find`](Self::find) would return. `None` removes it.
    /// Returns the old value.
    pub fn set(&mut self, hash: u64, is_match: impl Fn(&T) -> bool, value: Option<T>) -> Option<T> {
        if value.is_some() && self.len >= MAX_LOAD * self.buckets.len() {
            self.grow();
        }
        let index = bucket_index(hash, self.buckets.len());
        let bucket = self.buckets.get_mut(index)?;
        let mut values = Vec::with_capacity(bucket.len() + 1);
        values.extend_from_slice(bucket);
        let position = values
            .iter()
            .position(|(stored_hash, value)| *stored_hash == hash && is_match(value));
        let old = position.map(|index| values.swap_remove(index).1);
        values.extend(value.map(|value| (hash, value)));
        self.len = self.len + values.len() - bucket.len();
        *bucket = values.into();
        old
    }

    fn grow(&mut self) {
        let count = (2 * self.buckets.len()).max(1);
        let mut buckets = vec![Vec::new(); count];
        for entry in self.buckets.iter().flat_map(|bucket| bucket.iter()) {
            buckets[bucket_index(entry.0, count)].push(entry.clone());
        }
        self.buckets = buckets.into_iter().map(Arc::from).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_keeps_its_values() {
        // Pairs of values have the same hash.
        let has = |table: &Buckets<u64>, n: u64| table.find(n / 2, |v| *v == n).is_some();
        let mut table = Buckets::default();
        assert_eq!(table.set(0, |_| true, None), None);
        for n in 0..500 {
            assert_eq!(table.set(n / 2, |v| *v == n, Some(n)), None);
        }
        let before = table.clone();
        for n in (0..500).step_by(3) {
            assert_eq!(table.set(n / 2, |v| *v == n, None), Some(n));
        }
        assert!((0..500).all(|n| has(&before, n) && has(&table, n) == (n % 3 != 0)));
        assert_eq!((table.values().count(), table.len), (333, 333));
    }
}
