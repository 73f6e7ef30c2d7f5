//! Manages one gateway's scheduled backup files. There is no index, because the file names contain
//! all the metadata.
//!
//! Each name contains a timestamp and a series ID: `dgate-20260131T030000Z-1a2b3c4d.backup`. Other
//! files are never modified. The ID is unique to a storage directory and is not backed up. Gateways
//! can therefore share a backup directory, and a new or restored gateway never prunes its
//! predecessor's backups.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use time::format_description::{self, BorrowedFormatItem};
use time::{OffsetDateTime, PrimitiveDateTime};

const PREFIX: &str = "dgate-";
/// The file in the storage directory that contains the series ID.
const ID_FILE: &str = "backups.id";
const ID_DIGITS: usize = 8;

pub(super) struct BackupSeries {
    directory: PathBuf,
    id: String,
}

fn time_format() -> Vec<BorrowedFormatItem<'static>> {
    format_description::parse_borrowed::<2>("[year][month][day]T[hour][minute][second]Z")
        .expect("the format is valid")
}

/// Reads a storage directory's series ID, generating it on first use.
fn load_or_create_id(storage: &Path) -> io::Result<String> {
    let path = storage.join(ID_FILE);
    let stored = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        stored => stored?,
    };
    let stored = stored.trim_ascii();
    if stored.len() == ID_DIGITS && stored.iter().all(u8::is_ascii_hexdigit) {
        return Ok(String::from_utf8_lossy(stored).into_owned());
    }
    let id = format!(
        "{:0ID_DIGITS$x}",
        getrandom::u32().map_err(io::Error::other)?
    );
    let mut file = create_private(&path)?;
    writeln!(file, "{id}")?;
    file.sync_all()?;
    Ok(id)
}

fn create_private(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(path)
}

impl BackupSeries {
    /// Opens the series in `directory` that belongs to the `storage` directory.
    pub(super) fn open(directory: &Path, storage: &Path) -> io::Result<Self> {
        let id = load_or_create_id(storage).map_err(|error| {
            let path = storage.join(ID_FILE);
            io::Error::new(
                error.kind(),
                format!("cannot use {}: {error}", path.display()),
            )
        })?;
        Ok(Self {
            directory: directory.to_owned(),
            id,
        })
    }

    /// The times of the complete backups, oldest first.
    pub(super) fn times(&self) -> io::Result<Vec<OffsetDateTime>> {
        let entries = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut times = Vec::new();
        for entry in entries {
            times.extend(self.parse_file_name(&entry?.file_name().to_string_lossy()));
        }
        times.sort();
        Ok(times)
    }

    /// Adds a backup atomically. The temporary file is renamed only after `fill` succeeds and the
    /// data is synced.
    pub(super) fn add(
        &self,
        time: OffsetDateTime,
        fill: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> io::Result<PathBuf> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.directory)?;
        // Use a fixed temporary name, so that repeated crashes leave at most one partial file.
        let partial = self.directory.join(format!(".{PREFIX}{}.part", self.id));
        let path = self.path_at(time)?;
        let write = || {
            let mut file = create_private(&partial)?;
            fill(&mut file)?;
            file.sync_all()?;
            fs::rename(&partial, &path)
        };
        if let Err(error) = write() {
            let _ = fs::remove_file(&partial);
            return Err(error);
        }
        File::open(&self.directory)?.sync_all()?;
        Ok(path)
    }

    /// Deletes all but the `keep` most recent backups up to `newest`. Future timestamps come from a
    /// clock that ran ahead, and are ignored until that time is reached.
    pub(super) fn prune(&self, newest: OffsetDateTime, keep: usize) -> io::Result<()> {
        let mut times = self.times()?;
        times.retain(|time| *time <= newest);
        for time in times.into_iter().rev().skip(keep) {
            fs::remove_file(self.path_at(time)?)?;
        }
        Ok(())
    }

    fn path_at(&self, time: OffsetDateTime) -> io::Result<PathBuf> {
        let time = time.format(&time_format()).map_err(io::Error::other)?;
        Ok(self
            .directory
            .join(format!("{PREFIX}{time}{}", self.suffix())))
    }

    fn parse_file_name(&self, name: &str) -> Option<OffsetDateTime> {
        let time = name.strip_prefix(PREFIX)?.strip_suffix(&self.suffix())?;
        let time = PrimitiveDateTime::parse(time, &time_format()).ok()?;
        Some(time.assume_utc())
    }

    fn suffix(&self) -> String {
        format!("-{}.backup", self.id)
    }
}
