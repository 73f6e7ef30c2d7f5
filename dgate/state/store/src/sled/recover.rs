//! Replays sled's log before sled starts, because sled's own recovery destroys data:
//!
//! - It treats a failed read as the end of the log, and zeroes everything after it.
//! - It keeps the first part of a batch that a failed read has interrupted.
//! - It skips a damaged message in the middle of the log, and then returns old values.
//! - It fails to start after an incomplete write of its page table or its `conf` file.
//!
//! [`recover`] changes nothing until it has read the whole log successfully. It then writes the
//! *page table*, the index from pages to log messages, so that sled has nothing to replay. sled
//! still reads the last segment, so [`TailBackup`] backs that segment up.
//!
//! The log consists of fixed-size *segments*, which sled reuses. A *position* is a log sequence
//! number, and an *offset* is a location in the file. A `SyncPoint` records the position up to
//! which writes were acknowledged as durable.

use super::failure::OpenFailure;
use super::files::{TEMPORARY_FILE, if_exists, read_whole, replace, sync_folder};
use super::log::{
    BATCH_PAGE, HEADER_SIZE, Log, MAX_MESSAGE_HEADER, SEGMENT, SegmentHeader, kind, segment_start,
};
use super::pages::{Page, PageTable};
use super::synced::{SyncPoint, SyncedFile};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const LOG_TARGET: &str = "dgate::store::sled::recover";

/// Recovers the files in `state_dir` to the end of the last complete batch. The caller must have
/// locked the log, `file`. Recovery can safely be repeated after an error or crash at any step.
pub(super) fn recover(state_dir: &Path, file: &File) -> Result<PageTable, OpenFailure> {
    finish_recovery(state_dir, file, begin_recovery(state_dir, file)?)
}

/// The first half of [`recover`]. It discards nothing, so the caller can still reject the result.
pub(super) fn begin_recovery<'a>(
    state_dir: &Path,
    file: &'a File,
) -> Result<Inspection<'a>, OpenFailure> {
    if_exists(fs::remove_file(state_dir.join(TEMPORARY_FILE)))?;
    if let Some(tail) = TailBackup::load(state_dir)? {
        tail.restore(file)?;
    }
    // The last process may have ended before its sync, and the table must not refer to data that is
    // not durable.
    file.sync_data()?;
    sync_folder(state_dir)?;
    // After a failed sync, the page cache still returns data that never reached the disk. Evict the
    // cached pages, so that only durable data is read.
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
    inspect_files(state_dir, file)
}

/// The second half of [`recover`]: saves the page table, and erases incomplete batches.
pub(super) fn finish_recovery(
    state_dir: &Path,
    file: &File,
    inspection: Inspection<'_>,
) -> Result<PageTable, OpenFailure> {
    let Inspection {
        pages,
        synced,
        stored,
        is_table_invalid,
        log,
        end,
        batches_end,
        segment_offset,
        ..
    } = inspection;
    if is_table_invalid {
        // A replay that ends early would erase the rest of the log below.
        if batches_end < segment_start(synced.position) {
            let reason = "the page table is invalid, and the log cannot be read up to its end";
            return Err(OpenFailure::Damaged(reason.to_owned()));
        }
        tracing::warn!(target: LOG_TARGET, path = %state_dir.display(), "the file `snap.*` is invalid, and is rebuilt from the log");
    }
    if batches_end < synced.position {
        // Reset the recorded position to "unknown", because the log is about to end before it.
        let position = 0;
        SyncedFile::open(state_dir)?.write(SyncPoint { position, ..synced })?;
    }
    if batches_end == 0 {
        // An interrupted first startup may have left a partial `conf` file.
        if_exists(fs::remove_file(state_dir.join("conf")))?;
    } else if pages != stored {
        // Save the table before erasing later segments, because their headers identify the harmless
        // gaps.
        pages.save(state_dir, &file.metadata()?)?;
    }
    pages.delete_others(state_dir)?;
    if end > batches_end || log.segments.range(batches_end..).next().is_some() {
        for (_, offset) in log.segments.range(batches_end..).rev() {
            log.erase(*offset)?;
        }
        file.sync_data()?;
    }
    if let Some(offset) = segment_offset {
        log.erase(offset + batches_end % SEGMENT)?;
        file.sync_data()?;
    }
    Ok(pages)
}

/// The result of replaying the log, before recovery modifies any file.
pub(super) struct Inspection<'a> {
    /// The table after the last complete batch.
    pub(super) pages: PageTable,
    pub(super) synced: SyncPoint,
    /// The page table as stored on disk.
    stored: PageTable,
    /// Whether the stored page table is empty or invalid.
    is_table_invalid: bool,
    log: Log<'a>,
    /// The position after the last valid message.
    end: u64,
    /// The position after the last complete batch, and the offset of its segment.
    batches_end: u64,
    segment_offset: Option<u64>,
    /// The positions of invalid messages that were skipped because their segment seemed to be
    /// reused.
    skipped: Vec<u64>,
}

impl Inspection<'_> {
    /// Returns whether the page table was valid and the replay skipped no part of `segments`.
    pub(super) fn has_intact_segments(&self, segments: &[u64]) -> bool {
        let replayed = segment_start(self.stored.end)..self.log.stable_until;
        let is_missing =
            |segment: &u64| replayed.contains(segment) && !self.log.segments.contains_key(segment);
        let is_in_segments = |position: &u64| segments.contains(&segment_start(*position));
        !self.is_table_invalid
            && !segments.iter().any(is_missing)
            && !self.skipped.iter().any(is_in_segments)
    }
}

/// Replays the log in `file` without writing anything.
pub(super) fn inspect_files<'a>(
    state_dir: &Path,
    file: &'a File,
) -> Result<Inspection<'a>, OpenFailure> {
    // The page table is only an index, so it can be rebuilt from the log.
    let (stored, is_table_invalid) = match PageTable::load(state_dir) {
        Err(OpenFailure::Damaged(_)) => (PageTable::default(), true),
        other => (other?, false),
    };
    let synced = SyncPoint::load(state_dir)?;
    let from = match stored.active {
        Some(_) => stored.end,
        None => stored.end.next_multiple_of(SEGMENT),
    };
    let mut log = Log::scan(file, from)?;
    if is_table_invalid {
        // sled erases any segment that its page table does not reference, even a recent one, so a
        // gap before the last synced segment is not the end of the log.
        log.stable_until = log.stable_until.max(segment_start(synced.position));
    }
    let end = log.walk(from.max(log.stable_until), |_, _| Ok(true))?.end;
    if end < synced.position || end == 0 && synced.batches > 0 {
        let reason = "the log ends before the last acknowledged write";
        return Err(OpenFailure::Damaged(reason.to_owned()));
    }
    let mut pages = stored.clone();
    let skipped = replay(state_dir, &log, &mut pages, from, end)?;
    // The replay skips invalid messages on the assumption that sled has reused their segment. sled
    // never reuses a segment that still contains live pages, so an invalid message there means
    // either corruption or a torn write.
    let is_in_live_segment = |position: &u64| {
        let mut parts = pages.all.iter().flat_map(Page::parts);
        parts.any(|part| segment_start(part.location.position) == segment_start(*position))
    };
    if let Some(invalid) = skipped.iter().copied().find(is_in_live_segment) {
        // A power failure can tear only unacknowledged writes, in which case the log is replayed up
        // to the invalid message. If that message may have been acknowledged, the store is corrupt.
        if !(1..=invalid).contains(&synced.position) {
            let reason = format!("the log has an invalid record at position {invalid}");
            return Err(OpenFailure::Damaged(reason));
        }
        pages = stored.clone();
        replay(state_dir, &log, &mut pages, from, invalid)?;
    }
    let batches_end = pages.end;
    let ends_inside_segment = !batches_end.is_multiple_of(SEGMENT);
    let segment_offset = if ends_inside_segment {
        log.segments.get(&segment_start(batches_end)).copied()
    } else {
        None
    };
    let is_segment_missing = ends_inside_segment && segment_offset.is_none();
    if pages.all.contains(&Page::Unknown) || is_segment_missing {
        return Err(OpenFailure::Damaged(
            "a part of the log is missing".to_owned(),
        ));
    }
    let has_room_for_message = batches_end % SEGMENT + MAX_MESSAGE_HEADER < SEGMENT;
    // sled reads the whole last segment, including the part that the table covers.
    let last_segment = segment_start(batches_end);
    if ends_inside_segment && log.walk(last_segment, |_, _| Ok(true))?.end < batches_end {
        let reason = "the last segment of the log has an invalid record";
        return Err(OpenFailure::Damaged(reason.to_owned()));
    }
    pages.active = if has_room_for_message {
        segment_offset
    } else {
        None
    };
    if pages.active.is_none() {
        pages.end = batches_end.next_multiple_of(SEGMENT);
    }

    Ok(Inspection {
        pages,
        synced,
        stored,
        is_table_invalid,
        log,
        end,
        batches_end,
        segment_offset,
        skipped,
    })
}

/// Applies the complete batches between two positions. Returns the positions of invalid messages,
/// after which the rest of a segment was skipped.
pub(super) fn replay(
    state_dir: &Path,
    log: &Log<'_>,
    pages: &mut PageTable,
    from: u64,
    end: u64,
) -> io::Result<Vec<u64>> {
    let walked = log.walk(from, |message, location| {
        let incomplete = match message.kind {
            kind::BATCH => message.number().is_none_or(|last| last >= end),
            // sled cancels the start of a batch that fails, but not the changes that it has made so
            // far.
            kind::CANCELED => message.page == BATCH_PAGE,
            _ => false,
        };
        if incomplete || location.position >= end {
            return Ok(false);
        }
        // sled deletes a blob when its page is replaced.
        let blob = |name: u64| state_dir.join("blobs").join(name.to_string());
        let exists = match message.number() {
            Some(name) if kind::BLOB.contains(&message.kind) => blob(name).try_exists()?,
            _ => true,
        };
        if exists {
            pages.apply(message, location);
        }
        Ok(true)
    })?;
    pages.end = walked.end.min(end);
    Ok(walked
        .invalid
        .iter()
        .map(|location| location.position)
        .collect())
}

/// A backup of the last segment's used part, kept in the file `tail` while sled starts.
pub(super) struct TailBackup {
    path: PathBuf,
    offset: u64,
    bytes: Vec<u8>,
}

impl TailBackup {
    const FILE: &str = "tail";

    /// Copies the last segment, if sled is going to read one.
    pub(super) fn save(
        state_dir: &Path,
        log: &File,
        pages: &PageTable,
    ) -> io::Result<Option<Self>> {
        let Some(offset) = pages.active else {
            return Ok(None);
        };
        let path = state_dir.join(Self::FILE);
        let mut bytes = vec![0; (pages.end % SEGMENT) as usize];
        log.read_exact_at(&mut bytes, offset)?;
        let mut stored = [&offset.to_le_bytes()[..], &bytes].concat();
        stored.extend(crc32fast::hash(&stored).to_le_bytes());
        replace(&path, &stored, &log.metadata()?)?;
        Ok(Some(Self {
            path,
            offset,
            bytes,
        }))
    }

    pub(super) fn load(state_dir: &Path) -> io::Result<Option<Self>> {
        let path = state_dir.join(Self::FILE);
        let stored = if_exists(read_whole(&path))?.unwrap_or_default();
        let Some((content, checksum)) = stored.split_last_chunk::<4>() else {
            return Ok(None);
        };
        if *checksum != crc32fast::hash(content).to_le_bytes() {
            return Ok(None);
        }
        let Some((offset, bytes)) = content.split_first_chunk::<8>() else {
            return Ok(None);
        };
        Ok(Some(Self {
            path,
            offset: u64::from_le_bytes(*offset),
            bytes: bytes.to_vec(),
        }))
    }

    /// Returns whether the log still matches the backup.
    pub(super) fn is_intact(&self, log: &File) -> io::Result<bool> {
        let mut found = vec![0; self.bytes.len()];
        log.read_exact_at(&mut found, self.offset)?;
        Ok(found == self.bytes)
    }

    /// Writes the copy back, and deletes it.
    pub(super) fn restore(self, log: &File) -> io::Result<()> {
        // An older release ignores the backup, and may have reused or removed the segment since.
        if log.metadata()?.len() >= self.offset + HEADER_SIZE {
            let mut head = [0; HEADER_SIZE as usize];
            log.read_exact_at(&mut head, self.offset)?;
            if SegmentHeader::decode(&head).is_none() || self.bytes.starts_with(&head) {
                log.write_all_at(&self.bytes, self.offset)?;
                log.sync_data()?;
            }
        }
        self.delete()
    }

    pub(super) fn delete(self) -> io::Result<()> {
        fs::remove_file(self.path)
    }
}
