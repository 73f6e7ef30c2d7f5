//! Version 1 of the record format for entries in sled. Values carry their own checksum, because
//! sled's checksums cover pages only on disk. Large values are split into chunks, because sled
//! writes pages larger than a quarter of a segment to separate files that it never syncs.
//!
//! | key | value |
//! | --- | --- |
//! | `0` `format` | 4 bytes, little-endian, as all numbers in values |
//! | `0` `sequence` | 8 bytes: the number of batches |
//! | `0` `checksum` | 8 + 8 bytes: a batch number, and the [checksum of all entries](super::checksum) after that batch |
//! | `1` key | kind 0 and the value, or kind 1 and the position of its chunks: batch, index in the batch, count |
//! | `2` batch, index in the batch, chunk (8 + 4 + 4 bytes, big-endian) | kind 0 and up to [`CHUNK`] bytes |

use crate::MAX_KEY;

/// The format that this release writes and reads.
pub(super) const FORMAT: u32 = 1;

/// sled's allocation unit. Twice the default, so that pages are never written to separate files:
/// see [`CHUNK`].
pub(super) const SEGMENT: usize = 1 << 20;

/// Maximum size of a value in sled. A leaf has at most 16 entries before it is split, and some more
/// after a merge. All of them together must stay below a quarter of a segment.
pub(super) const CHUNK: usize = 8 << 10;

// A leaf of 24 maximum-size entries, with 64 bytes of overhead each, must fit into a quarter of a
// segment.
const _: () = assert!(24 * (CHUNK + MAX_KEY + 64) < SEGMENT / 4);

pub(super) const FORMAT_KEY: &[u8] = b"\0format";
pub(super) const SEQUENCE_KEY: &[u8] = b"\0sequence";
pub(super) const CHECKSUM_KEY: &[u8] = b"\0checksum";
const ENTRY_PREFIX: u8 = 1;
const CHUNK_PREFIX: u8 = 2;

/// The size of the kind byte and checksum that precede a payload.
const HEADER_SIZE: usize = 5;

/// A decoded sled value.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Record<'a> {
    Inline(&'a [u8]),
    Chunked(Chunked),
}

/// A reference to the chunks of a large value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Chunked {
    pub(super) batch: u64,
    pub(super) index: u32,
    pub(super) count: u32,
}

impl Chunked {
    pub(super) fn keys(self) -> impl Iterator<Item = Vec<u8>> {
        let Self { batch, index, .. } = self;
        (0..self.count).map(move |chunk| {
            let mut key = vec![CHUNK_PREFIX];
            key.extend(batch.to_be_bytes());
            key.extend(index.to_be_bytes());
            key.extend(chunk.to_be_bytes());
            key
        })
    }
}

/// Converts a store key to its sled key.
pub(super) fn entry(key: &[u8]) -> Vec<u8> {
    [&[ENTRY_PREFIX], key].concat()
}

/// The store key for a sled key, if it belongs to an entry.
pub(super) fn to_store_key(sled_key: &[u8]) -> Option<&[u8]> {
    sled_key.strip_prefix(&[ENTRY_PREFIX])
}

/// Whether a sled key belongs to a chunk.
pub(super) fn is_chunk(sled_key: &[u8]) -> bool {
    sled_key.first() == Some(&CHUNK_PREFIX)
}

/// The exclusive end of the range of all entries.
pub(super) const END: &[u8] = &[ENTRY_PREFIX + 1];

pub(super) fn inline(sled_key: &[u8], payload: &[u8]) -> Vec<u8> {
    encode(0, sled_key, payload)
}

pub(super) fn chunked(sled_key: &[u8], chunks: Chunked) -> Vec<u8> {
    let mut payload = [0; 16];
    payload[..8].copy_from_slice(&chunks.batch.to_le_bytes());
    payload[8..12].copy_from_slice(&chunks.index.to_le_bytes());
    payload[12..].copy_from_slice(&chunks.count.to_le_bytes());
    encode(1, sled_key, &payload)
}

/// Decodes a value. Returns `None` if it is damaged or belongs to another key.
pub(super) fn decode<'a>(sled_key: &[u8], value: &'a [u8]) -> Option<Record<'a>> {
    let (head, payload) = value.split_at_checked(HEADER_SIZE)?;
    if head[1..] != checksum(head[0], sled_key, payload) {
        return None;
    }
    match head[0] {
        0 => Some(Record::Inline(payload)),
        1 => Some(Record::Chunked(Chunked {
            batch: u64::from_le_bytes(payload.get(..8)?.try_into().ok()?),
            index: u32::from_le_bytes(payload.get(8..12)?.try_into().ok()?),
            count: u32::from_le_bytes(payload.get(12..)?.try_into().ok()?),
        })),
        _ => None,
    }
}

/// The checksum of a value that [`decode`] accepts.
pub(super) fn stored_checksum(value: &[u8]) -> u32 {
    match value.first_chunk::<HEADER_SIZE>() {
        Some([_kind, checksum @ ..]) => u32::from_le_bytes(*checksum),
        None => 0,
    }
}

fn encode(kind: u8, sled_key: &[u8], payload: &[u8]) -> Vec<u8> {
    let mut value = Vec::with_capacity(HEADER_SIZE + payload.len());
    value.push(kind);
    value.extend(checksum(kind, sled_key, payload));
    value.extend_from_slice(payload);
    value
}

/// Computes a record's CRC. It covers the key, so that a misplaced value is detected.
fn checksum(kind: u8, sled_key: &[u8], payload: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[kind]);
    hasher.update(sled_key);
    hasher.update(payload);
    hasher.finalize().to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_every_flipped_bit() {
        let chunks = Chunked {
            batch: 7,
            index: 1,
            count: 3,
        };
        for value in [inline(b"\x01key", b"value"), chunked(b"\x01key", chunks)] {
            assert!(decode(b"\x01key", &value).is_some());
            assert_eq!(decode(b"\x01kez", &value), None);
            for bit in 0..value.len() * 8 {
                let mut flipped = value.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(decode(b"\x01key", &flipped), None, "bit {bit}");
            }
            for end in 0..value.len() {
                assert_eq!(decode(b"\x01key", &value[..end]), None, "cut at {end}");
            }
        }
    }
}
