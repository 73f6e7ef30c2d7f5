//! Offline compaction: returns unused space to the file system by copying sled's live pages to a
//! new log.
//!
//! sled's log consists of fixed-size segments, and its *page table* maps each page to *positions*
//! (log sequence numbers). The new log's positions continue after the old log's, so replaying it on
//! top of the old page table replaces every page. A single rename therefore switches logs, and a
//! crash leaves either one intact. Copying the entries through sled instead would write each of
//! them three times and leave most of that garbage in the file.

use super::failure::OpenFailure;
use super::files::{TEMPORARY_FILE, create_like, size_of_folder, sync_folder};
use super::log::{
    HEADER_SIZE, Log, MAX_MESSAGE_HEADER, Message, SEGMENT, SegmentHeader, kind, segment_start,
};
use super::open::{self, ReadAll, SPACE_TO_OPEN, failure, lock_log};
use super::pages::{Page, PageTable};
use super::recover::{recover, replay};
use super::reserve;
use super::space::SpaceProbe;
use crate::StoreError;
use crate::folder::set_owner_and_gitignore;
use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::time::Duration;

/// A store's size in bytes before and after compaction.
#[derive(Clone, Copy, Debug)]
pub struct Compacted {
    pub before: u64,
    pub after: u64,
}

/// Compacts the store in a directory, holding only one segment and the page table in memory.
pub(super) fn compact(
    path: &Path,
    lock_timeout: Duration,
    space: &SpaceProbe,
) -> Result<Compacted, StoreError> {
    let state_dir = path.join("state");
    let lock = open::lock(path, lock_timeout, space)?;
    let before = size_of_folder(&state_dir);
    // Checks every entry. Reading them also merges the pages that deletions have emptied.
    let open_and_verify = || {
        open::release_space_to_open(path, space)?;
        open::open(path, &lock, lock_timeout, space, ReadAll::Always).map(|(inner, _)| inner)
    };
    open_and_verify()?;

    let failed = |cause| failure(path, cause, lock_timeout, space);
    let log = lock_log(&state_dir, lock_timeout).map_err(failed)?;
    reserve::release(&log).map_err(|error| failed(error.into()))?;
    let pages = recover(&state_dir, &log).map_err(failed)?;
    let parts = pages.all.iter().flat_map(Page::parts);
    let used: u64 = parts
        .map(|part| part.location.size + MAX_MESSAGE_HEADER)
        .sum();
    // A page that does not fit into the rest of a segment starts the next one.
    make_room(path, &log, &pages, used + used / 8 + SPACE_TO_OPEN, space)?;
    let replaced = replace_log(&state_dir, &log, &pages);
    // Ignore errors, because the next startup also deletes this file.
    let _ = fs::remove_file(state_dir.join(TEMPORARY_FILE));
    replaced.map_err(failed)?;
    drop((log, pages));

    // The clean shutdown marker is optional, so ignore a failure to write it.
    let _ = open_and_verify()?.close_cleanly(path);
    set_owner_and_gitignore(path);
    let after = size_of_folder(&state_dir);
    Ok(Compacted { before, after })
}

/// Checks that the disk has space for the copy, deallocating the log's unused segments if
/// necessary. This is safe because sled would zero them at its next startup anyway.
fn make_room(
    path: &Path,
    log: &File,
    pages: &PageTable,
    needed: u64,
    space: &SpaceProbe,
) -> Result<(), StoreError> {
    let free = space.usable(path)?;
    if free >= needed {
        return Ok(());
    }
    let length = log
        .metadata()
        .map_err(|error| open::io_error(path, error, space))?
        .len();
    let parts = pages.all.iter().flat_map(Page::parts);
    let offsets = parts.map(|part| part.location.offset).chain(pages.active);
    let in_use: HashSet<u64> = offsets.map(segment_start).collect();
    let segments = (0..length / SEGMENT).map(|index| index * SEGMENT);
    let unused: Vec<u64> = segments.filter(|offset| !in_use.contains(offset)).collect();
    if free + unused.len() as u64 * SEGMENT >= needed {
        for offset in unused {
            reserve::deallocate(log, offset, SEGMENT);
        }
    }
    space.check_free_space(path, needed)
}

/// Writes and verifies a compacted log, then renames it over the old log. Keeps the old log if the
/// copy is not smaller.
fn replace_log(state_dir: &Path, old: &File, pages: &PageTable) -> Result<(), OpenFailure> {
    let old_metadata = old.metadata()?;
    let new = create_like(&state_dir.join(TEMPORARY_FILE), &old_metadata)?;
    let start = pages.end.next_multiple_of(SEGMENT);
    let end = copy_live_pages(&Log::scan(old, pages.end)?, pages, &new, start)?;
    if end - start >= old_metadata.len() {
        return Ok(());
    }
    new.sync_all()?;

    let mut copied = PageTable::default();
    replay(state_dir, &Log::scan(&new, start)?, &mut copied, start, end)?;
    let part_counts =
        |pages: &PageTable| Vec::from_iter(pages.all.iter().map(|page| page.parts().len()));
    if part_counts(&copied) != part_counts(pages) {
        return Err(io::Error::other("the new log differs from what was written").into());
    }
    fs::rename(state_dir.join(TEMPORARY_FILE), state_dir.join("db"))?;
    Ok(sync_folder(state_dir)?)
}

/// Writes a log that begins at position `start`, and returns the position of its end.
fn copy_live_pages(old: &Log<'_>, pages: &PageTable, new: &File, start: u64) -> io::Result<u64> {
    let mut writer = Writer {
        file: BufWriter::with_capacity(SEGMENT as usize, new),
        position: start,
    };
    for (number, page) in (0..).zip(&pages.all) {
        let Page::Used(parts) = page else {
            writer.append(&Message {
                kind: kind::FREE,
                page: number,
                payload: &[],
            })?;
            continue;
        };
        for part in parts {
            let bytes = old.read(
                part.location.offset,
                part.location.size.max(MAX_MESSAGE_HEADER),
            )?;
            let found = Message::decode(&bytes, part.location.position);
            let Some((message, _)) = found.filter(|(message, _)| message.page == number) else {
                return Err(io::Error::other(format!("page {number} cannot be read")));
            };
            writer.append(&message)?;
        }
    }
    writer.file.flush()?;
    Ok(writer.position)
}

/// Writes messages to consecutive log segments.
struct Writer<'a> {
    file: BufWriter<&'a File>,
    position: u64,
}

impl Writer<'_> {
    fn append(&mut self, message: &Message<'_>) -> io::Result<()> {
        let remaining = self.position.next_multiple_of(SEGMENT) - self.position;
        if remaining < MAX_MESSAGE_HEADER + message.payload.len() as u64 {
            self.next_segment(remaining)?;
        }
        self.write(&message.encode(self.position))
    }

    /// Pads the `remaining` bytes of the current segment, and writes the next segment's header.
    fn next_segment(&mut self, remaining: u64) -> io::Result<()> {
        let mut rest = Vec::new();
        if let Some(empty) = remaining.checked_sub(MAX_MESSAGE_HEADER) {
            let cap = Message {
                kind: kind::SEGMENT_END,
                page: u64::MAX,
                payload: &vec![0; empty as usize],
            };
            rest = cap.encode(self.position);
        }
        rest.resize(remaining as usize, 0);
        self.write(&rest)?;
        // The new log is used only once it is complete. Declaring it complete makes recovery ignore
        // the gap after the old log.
        let head = SegmentHeader {
            position: self.position,
            complete: self.position,
        };
        self.write(&head.encode())?;
        debug_assert_eq!(self.position % SEGMENT, HEADER_SIZE);
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.position += bytes.len() as u64;
        self.file.write_all(bytes)
    }
}
