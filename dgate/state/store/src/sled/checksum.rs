//! An end-to-end checksum of all entries, which does not depend on sled's file layout.
//!
//! The checksum of a [`record`] cannot reveal that the record is outdated or missing, which happens
//! when recovery mistakes a damaged segment for a reused one. Each batch therefore updates a sum
//! over all records, and stores it with the batch number. Releases before 3.3 advance the batch
//! number only, so the sum is recomputed after they have written.

use super::failure::OpenFailure;
use super::record;
use super::synced::SyncPoint;

/// The wrapping sum of one hash per record, so records can be added and removed in any order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Checksum(u64);

impl Checksum {
    pub(super) fn add(&mut self, sled_key: &[u8], value: &[u8]) {
        self.0 = self.0.wrapping_add(hash(sled_key, value));
    }

    pub(super) fn remove(&mut self, sled_key: &[u8], value: &[u8]) {
        self.0 = self.0.wrapping_sub(hash(sled_key, value));
    }

    /// Removes a chunk without reading it.
    pub(super) fn remove_chunk(&mut self, sled_key: &[u8]) {
        self.remove(sled_key, &[]);
    }
}

/// The hash of a record, which is part of the storage format. The store's own metadata does not
/// count.
fn hash(sled_key: &[u8], value: &[u8]) -> u64 {
    let content = if record::to_store_key(sled_key).is_some() {
        record::stored_checksum(value)
    } else if record::is_chunk(sled_key) {
        // A chunk is never overwritten, so its key identifies its content.
        0
    } else {
        return 0;
    };
    let mut bits = (u64::from(crc32fast::hash(sled_key)) << 32) | u64::from(content);
    // The finalizer of SplitMix64. CRCs are linear, so similar changes to two records could
    // otherwise cancel out.
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// The checksum after a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StoredChecksum {
    pub(super) batch: u64,
    pub(super) checksum: Checksum,
}

impl StoredChecksum {
    pub(super) fn from_payload(payload: &[u8]) -> Option<Self> {
        let (batch, checksum) = payload.split_first_chunk()?;
        Some(Self {
            batch: u64::from_le_bytes(*batch),
            checksum: Checksum(u64::from_le_bytes(checksum.try_into().ok()?)),
        })
    }

    /// The value for [`record::CHECKSUM_KEY`].
    pub(super) fn to_record(self) -> Vec<u8> {
        let payload = [self.batch.to_le_bytes(), self.checksum.0.to_le_bytes()];
        record::inline(record::CHECKSUM_KEY, payload.as_flattened())
    }

    /// Compares this checksum, which was computed from all records, with the stored one.
    pub(super) fn verify(self, stored: Option<Self>, synced: SyncPoint) -> Result<(), OpenFailure> {
        let is_valid = match stored {
            Some(stored) if stored.batch >= self.batch => stored == self,
            // The stored checksum predates the last batch. That is valid if an older release wrote
            // the later batches, but not if the last sync is known to have stored a newer checksum.
            Some(stored) => !synced.has_checksum || stored.batch >= synced.batches,
            None => !synced.has_checksum,
        };
        if is_valid {
            return Ok(());
        }
        let reason = "the checksum of all entries does not match, so some are missing or outdated";
        Err(OpenFailure::Damaged(reason.to_owned()))
    }
}
