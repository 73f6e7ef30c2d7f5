//! The format of sled's log, the file `db`. [`recover`](super::recover) reads it, and `compact`
//! writes it.
//!
//! The file consists of segments. A *position* is a log sequence number that counts all bytes ever
//! written, and an *offset* is a location in the file. They differ because sled reuses a segment
//! once all its pages have been rewritten elsewhere.
//!
//! | part | layout |
//! | --- | --- |
//! | segment header | checksum (4 bytes), segment position (8), position up to which the log was complete (8) |
//! | message | checksum (4), kind (1), then length, segment number and page ID as varints, and the payload |

use super::engine::Serialize;
use super::failure::OpenFailure;
use super::record;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The size of a segment.
pub(super) const SEGMENT: u64 = record::SEGMENT as u64;

/// The size of a segment header.
pub(super) const HEADER_SIZE: u64 = 20;

/// The maximum size of a message header. No message starts within this distance of a segment's end.
pub(super) const MAX_MESSAGE_HEADER: u64 = 32;

/// The kinds of messages.
pub(super) mod kind {
    /// Space that was reserved and not used.
    pub(in super::super) const CANCELED: u8 = 1;
    /// The rest of the segment is empty.
    pub(in super::super) const SEGMENT_END: u8 = 2;
    /// A batch starts. The payload is the position of its last byte.
    pub(in super::super) const BATCH: u8 = 3;
    /// The page is no longer used.
    pub(in super::super) const FREE: u8 = 4;
    /// A whole page.
    pub(in super::super) const FULL_PAGE: [u8; 5] = [5, 6, 7, 8, 9];
    /// An incremental update to a page.
    pub(in super::super) const PAGE_UPDATE: [u8; 2] = [10, 11];
    /// The payload is the name of a file in `blobs`.
    pub(in super::super) const BLOB: [u8; 3] = [7, 9, 11];
}

/// The page ID that sled reserves for the message that starts a batch.
pub(super) const BATCH_PAGE: u64 = u64::MAX - 666;

/// One record of the log.
pub(super) struct Message<'a> {
    pub(super) kind: u8,
    pub(super) page: u64,
    pub(super) payload: &'a [u8],
}

impl<'a> Message<'a> {
    /// Decodes the message at the start of `bytes`, and returns it with its size. Returns `None` if
    /// it is invalid or was not written at `position`.
    pub(super) fn decode(bytes: &'a [u8], position: u64) -> Option<(Self, u64)> {
        let head = bytes.first_chunk::<{ MAX_MESSAGE_HEADER as usize }>()?;
        let mut rest = &head[5..];
        let mut number = || u64::deserialize(&mut rest).ok();
        let length = number()?;
        let segment = number()?;
        let page = number()?;
        let head = &head[..head.len() - rest.len()];
        let payload = bytes[head.len()..].get(..usize::try_from(length).ok()?)?;
        let kind = head[4];
        let is_valid = kind != 0
            && segment == position / SEGMENT
            && head[..4] == checksum(&[payload, &head[4..]]);
        let message = Self {
            kind,
            page,
            payload,
        };
        is_valid.then_some((message, head.len() as u64 + length))
    }

    /// Encodes the message for the segment that contains `position`.
    pub(super) fn encode(&self, position: u64) -> Vec<u8> {
        let mut head = vec![self.kind];
        for number in [self.payload.len() as u64, position / SEGMENT, self.page] {
            head.extend(number.serialize());
        }
        [&checksum(&[self.payload, &head])[..], &head, self.payload].concat()
    }

    /// Decodes the payload as a log position.
    pub(super) fn number(&self) -> Option<u64> {
        self.payload.try_into().ok().map(u64::from_le_bytes)
    }

    /// Returns the file name in `blobs` if the payload is stored outside the log.
    pub(super) fn blob_name(&self) -> Option<u64> {
        if !kind::BLOB.contains(&self.kind) {
            return None;
        }
        self.number()
    }
}

/// A segment header.
pub(super) struct SegmentHeader {
    pub(super) position: u64,
    /// The log had no gap before this position when the segment was started.
    pub(super) complete: u64,
}

impl SegmentHeader {
    const MASK: i64 = i64::MAX;

    /// Decodes a header. Returns `None` if the segment is not in use.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (sum, numbers) = bytes.get(..HEADER_SIZE as usize)?.split_at(4);
        let number = |bytes: &[u8]| Some(i64::from_le_bytes(bytes.try_into().ok()?) ^ Self::MASK);
        let head = Self {
            position: u64::try_from(number(&numbers[..8])?).ok()?,
            // The stored value is -1 in the first segment.
            complete: u64::try_from(number(&numbers[8..])?).unwrap_or(0),
        };
        (sum == checksum(&[numbers])).then_some(head)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let number = |number: u64| (number ^ Self::MASK as u64).to_le_bytes();
        let numbers = [number(self.position), number(self.complete)].concat();
        [&checksum(&[&numbers])[..], &numbers].concat()
    }
}

fn checksum(parts: &[&[u8]]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    parts.iter().for_each(|part| hasher.update(part));
    (!hasher.finalize()).to_le_bytes()
}

/// The position at which the segment of `position` starts.
pub(super) fn segment_start(position: u64) -> u64 {
    position - position % SEGMENT
}

/// The location and size of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MessageRange {
    pub(super) position: u64,
    pub(super) offset: u64,
    pub(super) size: u64,
}

/// A reader for the log's segments from a given position onwards. A failed read is always an error,
/// never the end of the log.
pub(super) struct Log<'a> {
    file: &'a File,
    length: u64,
    /// Maps segment positions to file offsets.
    pub(super) segments: BTreeMap<u64, u64>,
    /// Segments before this position may have been reused, so a gap there is not the end of the
    /// log.
    pub(super) stable_until: u64,
}

/// The result of [`Log::walk`].
pub(super) struct WalkResult {
    /// The position after the last accepted message.
    pub(super) end: u64,
    /// The invalid messages before `Log::stable_until`. The rest of each one's segment was skipped.
    pub(super) invalid: Vec<MessageRange>,
}

impl<'a> Log<'a> {
    /// Finds the segments that contain `from` or later positions.
    pub(super) fn scan(file: &'a File, from: u64) -> Result<Self, OpenFailure> {
        let mut log = Self {
            file,
            length: file.metadata()?.len(),
            segments: BTreeMap::new(),
            stable_until: segment_start(from),
        };
        for offset in (0..log.length).step_by(record::SEGMENT) {
            let head = SegmentHeader::decode(&log.read(offset, HEADER_SIZE)?);
            let Some(head) = head.filter(|head| head.position >= segment_start(from)) else {
                continue;
            };
            log.stable_until = log.stable_until.max(segment_start(head.complete));
            if log.segments.insert(head.position, offset).is_some() {
                let reason = format!("two segments of the log have position {}", head.position);
                return Err(OpenFailure::Damaged(reason));
            }
        }
        Ok(log)
    }

    /// Reads a part of the file. Bytes after its end are zero.
    pub(super) fn read(&self, offset: u64, size: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; size as usize];
        let available = size.min(self.length.saturating_sub(offset));
        self.file
            .read_exact_at(&mut bytes[..available as usize], offset)?;
        Ok(bytes)
    }

    /// Overwrites a segment with zeros from `offset` to its end.
    pub(super) fn erase(&self, offset: u64) -> io::Result<()> {
        let end = self.length.min(segment_start(offset) + SEGMENT);
        let zeros = vec![0; end.saturating_sub(offset) as usize];
        if self.read(offset, zeros.len() as u64)? == zeros {
            Ok(())
        } else {
            self.file.write_all_at(&zeros, offset)
        }
    }

    /// Visits the messages from a position on, until the log ends or `visit` returns `false`.
    pub(super) fn walk(
        &self,
        from: u64,
        mut visit: impl FnMut(&Message<'_>, MessageRange) -> io::Result<bool>,
    ) -> io::Result<WalkResult> {
        let mut end = from;
        let mut invalid = Vec::new();
        loop {
            let start = segment_start(end);
            let Some(&offset) = self.segments.get(&start) else {
                if start >= self.stable_until {
                    return Ok(WalkResult { end, invalid });
                }
                let next = self.segments.range(start..self.stable_until).next();
                end = next.map_or(self.stable_until, |(position, _)| *position);
                continue;
            };
            let bytes = self.read(offset, SEGMENT)?;
            end = end.max(start + HEADER_SIZE);
            while end - start <= SEGMENT - MAX_MESSAGE_HEADER {
                let location = |size| MessageRange {
                    position: end,
                    offset: offset + (end - start),
                    size,
                };
                match Message::decode(&bytes[(end - start) as usize..], end) {
                    Some((message, _)) if message.kind == kind::SEGMENT_END => break,
                    Some((message, size)) if visit(&message, location(size))? => end += size,
                    None if start < self.stable_until => {
                        invalid.push(location(0));
                        break;
                    }
                    _ => return Ok(WalkResult { end, invalid }),
                }
            }
            end = start + SEGMENT;
        }
    }
}
