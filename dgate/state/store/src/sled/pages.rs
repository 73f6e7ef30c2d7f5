//! The page table, which maps the pages of sled's tree to locations in its [`log`](super::log).
//! sled calls it a snapshot, stores it as `snap.<position>`, and writes it only at startup.

use super::engine::{self, DiskPtr, Serialize};
use super::failure::OpenFailure;
use super::files::{read_whole, replace};
use super::log::{Message, MessageRange, kind};
use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};

const PREFIX: &str = "snap.";

/// A log message that contains a page or an update to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PageFragment {
    pub(super) location: MessageRange,
    /// The file in `blobs` that stores the content, if it is not inline.
    blob: Option<i64>,
}

/// A page of the tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Page {
    /// A placeholder for a page that has not been replayed yet.
    Unknown,
    Free(PageFragment),
    /// The full page, followed by its incremental updates.
    Used(Vec<PageFragment>),
}

impl Page {
    pub(super) fn parts(&self) -> &[PageFragment] {
        match self {
            Self::Unknown => &[],
            Self::Free(part) => std::slice::from_ref(part),
            Self::Used(parts) => parts,
        }
    }
}

/// The page table as of one log position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PageTable {
    /// The position of the next message.
    pub(super) end: u64,
    /// The offset of the segment for the next message. `None` if it starts a new segment.
    pub(super) active: Option<u64>,
    pub(super) all: Vec<Page>,
}

impl PageTable {
    /// Loads the newest page table. If there is none, returns an empty table so that the whole log
    /// is replayed.
    pub(super) fn load(state_dir: &Path) -> Result<Self, OpenFailure> {
        let Some(file) = table_files(state_dir)?
            .into_iter()
            .filter(|f| is_complete(f))
            .max()
        else {
            return Ok(Self::default());
        };
        let bytes = read_whole(&file)?;
        let damaged = || OpenFailure::Damaged(format!("{} is invalid", file.display()));
        // The footer contains an eight-byte length and the checksum.
        let (table, footer) = bytes.split_last_chunk::<12>().ok_or_else(damaged)?;
        if footer[8..] != crc32fast::hash(table).to_le_bytes() {
            return Err(damaged());
        }
        Self::decode(table).map_err(|_| damaged())
    }

    /// Writes the table durably, with the owner and permissions of `log`.
    pub(super) fn save(&self, state_dir: &Path, log: &Metadata) -> io::Result<()> {
        let mut bytes = self.encode()?;
        let checksum = crc32fast::hash(&bytes);
        bytes.extend((bytes.len() as u64).to_le_bytes());
        bytes.extend(checksum.to_le_bytes());
        replace(&self.file(state_dir), &bytes, log)
    }

    /// Deletes all other page tables, because an incomplete one would prevent sled from starting.
    pub(super) fn delete_others(&self, state_dir: &Path) -> io::Result<()> {
        let mut others = table_files(state_dir)?;
        others.retain(|file| *file != self.file(state_dir));
        others.iter().try_for_each(fs::remove_file)
    }

    fn file(&self, state_dir: &Path) -> PathBuf {
        state_dir.join(format!("{PREFIX}{:016X}", self.end))
    }

    /// Updates the table for a log message.
    pub(super) fn apply(&mut self, message: &Message<'_>, location: MessageRange) {
        let blob = message.blob_name().map(|name| name as i64);
        let part = PageFragment { location, blob };
        let page = message.page as usize;
        let new = match message.kind {
            kind::FREE => Page::Free(part),
            whole if kind::FULL_PAGE.contains(&whole) => Page::Used(vec![part]),
            change if kind::PAGE_UPDATE.contains(&change) => {
                // If the base page was in a reused segment, a later message contains the full page.
                if let Some(Page::Used(parts)) = self.all.get_mut(page) {
                    parts.push(part);
                }
                return;
            }
            _ => return,
        };
        if self.all.len() <= page {
            self.all.resize(page + 1, Page::Unknown);
        }
        self.all[page] = new;
    }

    fn decode(mut bytes: &[u8]) -> engine::Result<Self> {
        let bytes = &mut bytes;
        let mut pages = Self {
            end: Option::<i64>::deserialize(bytes)?.unwrap_or(0) as u64,
            active: Option::<u64>::deserialize(bytes)?,
            all: Vec::new(),
        };
        while !bytes.is_empty() {
            let count = u8::deserialize(bytes)?;
            let mut part = |has_size: bool| -> engine::Result<PageFragment> {
                let position = i64::deserialize(bytes)? as u64;
                let (offset, blob) = match DiskPtr::deserialize(bytes)? {
                    DiskPtr::Inline(offset) => (offset, None),
                    DiskPtr::Blob(offset, blob) => (offset, Some(blob)),
                };
                let size = if has_size {
                    u64::deserialize(bytes)?
                } else {
                    0
                };
                let location = MessageRange {
                    position,
                    offset,
                    size,
                };
                Ok(PageFragment { location, blob })
            };
            pages.all.push(match count {
                0 => Page::Free(part(false)?),
                _ => Page::Used((0..count).map(|_| part(true)).collect::<Result<_, _>>()?),
            });
        }
        Ok(pages)
    }

    fn encode(&self) -> io::Result<Vec<u8>> {
        let mut bytes = Some(self.end as i64).serialize();
        bytes.extend(self.active.serialize());
        for page in &self.all {
            let count = match page {
                Page::Used(parts) => u8::try_from(parts.len()).map_err(io::Error::other)?,
                _ => 0,
            };
            bytes.push(count);
            for PageFragment { location, blob } in page.parts() {
                let pointer = match blob {
                    None => DiskPtr::Inline(location.offset),
                    Some(blob) => DiskPtr::Blob(location.offset, *blob),
                };
                bytes.extend(location.position.to_le_bytes());
                bytes.extend(pointer.serialize());
                if count > 0 {
                    bytes.extend(location.size.serialize());
                }
            }
        }
        Ok(bytes)
    }
}

/// sled appends `.generating` to the name while it writes a table.
fn is_complete(file: &Path) -> bool {
    file.extension().is_some_and(|end| end != "generating")
}

fn table_files(state_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(state_dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(PREFIX) {
            found.push(entry.path());
        }
    }
    Ok(found)
}
