//! Simulates a drive with a volatile cache. [`Recorder`] records a process's file operations, and
//! [`Disk`] replays them to build the files that a power failure could leave. Time is the offset in
//! the recording.
//!
//! Any unsynced write or page may be lost. File names become durable in order, when a directory is
//! synced.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const PAGE: usize = 4096;

/// Holds the preloaded library, its recording, and the recorded folder.
pub(crate) struct Recorder(tempfile::TempDir);

impl Recorder {
    pub(crate) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("recording"), "").unwrap();
        fs::write(dir.path().join("recorder.c"), include_str!("recorder.c")).unwrap();
        let mut cc = Command::new("cc");
        cc.args([
            "-shared",
            "-fPIC",
            "-o",
            "recorder.so",
            "recorder.c",
            "-ldl",
        ]);
        assert!(cc.current_dir(&dir).status().unwrap().success());
        Self(dir)
    }

    fn path(&self, name: &str) -> String {
        let path = self.0.path().canonicalize().unwrap().join(name);
        path.to_str().unwrap().to_owned()
    }

    pub(crate) fn folder(&self) -> String {
        self.path("storage")
    }

    /// The environment of a recorded process.
    pub(crate) fn variables(&self) -> [(&'static str, String); 3] {
        [
            ("LD_PRELOAD", self.path("recorder.so")),
            ("RECORDING", self.path("recording")),
            ("RECORDED_FOLDER", self.folder()),
        ]
    }

    pub(crate) fn now(&self) -> usize {
        fs::metadata(self.path("recording")).unwrap().len() as usize
    }

    pub(crate) fn events(&self) -> Vec<Event> {
        let recording = fs::read(self.path("recording")).unwrap();
        let folder = self.folder();
        let mut events = Vec::new();
        let mut time = 0;
        while time < recording.len() {
            let (header, rest) = recording[time..].split_at(32);
            let [kind, inode, argument, size] = [0, 8, 16, 24]
                .map(|at| u64::from_ne_bytes(header[at..at + 8].try_into().unwrap()) as usize);
            let data = &rest[..size];
            let name = || {
                let path = Path::new(std::str::from_utf8(data).unwrap());
                path.strip_prefix(&folder).unwrap().to_owned()
            };
            let operation = match kind as u8 {
                b'c' => Operation::Create(name()),
                b'l' => Operation::Link(name()),
                b'r' => Operation::Rename(name()),
                b'u' => Operation::Unlink(name()),
                b'w' => Operation::Write {
                    offset: argument,
                    data: data.to_vec(),
                },
                b't' => Operation::Truncate { size: argument },
                b's' => Operation::SyncFile { started: argument },
                b'd' => Operation::SyncDirectory { started: argument },
                other => panic!("unknown event {other}"),
            };
            events.push(Event {
                time,
                inode,
                operation,
            });
            time += header.len() + size;
        }
        events
    }
}

pub(crate) struct Event {
    pub(crate) time: usize,
    inode: usize,
    pub(crate) operation: Operation,
}

pub(crate) enum Operation {
    Create(PathBuf),
    Link(PathBuf),
    Rename(PathBuf),
    Unlink(PathBuf),
    Write { offset: usize, data: Vec<u8> },
    Truncate { size: usize },
    SyncFile { started: usize },
    SyncDirectory { started: usize },
}

/// Selects the times of evenly spaced syncs, which have the most to lose. `DGATE_POWER_CUTS`
/// overrides their number.
pub(crate) fn cut_times(events: &[Event], from: usize, count: usize) -> Vec<usize> {
    let count: usize =
        std::env::var("DGATE_POWER_CUTS").map_or(count, |count| count.parse().unwrap());
    let syncs = events.iter().filter(|event| {
        event.time >= from && matches!(event.operation, Operation::SyncFile { .. })
    });
    let times: Vec<_> = syncs.map(|event| event.time).collect();
    let step = times.len().div_ceil(count);
    times.into_iter().step_by(step).collect()
}

/// Which unsynced data a power failure discards.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Loss {
    Everything,
    OneWrite,
    SomePages,
}

#[derive(Default)]
pub(crate) struct CachedFile<'a> {
    pub(crate) durable: Vec<u8>,
    pub(crate) unsynced: Vec<&'a Event>,
}

impl CachedFile<'_> {
    fn sync(&mut self, started: usize) {
        let count = self.unsynced.partition_point(|event| event.time < started);
        for event in self.unsynced.drain(..count) {
            match &event.operation {
                Operation::Write { offset, data } => write_at(&mut self.durable, *offset, data),
                Operation::Truncate { size } => self.durable.resize(*size, 0),
                _ => unreachable!("only writes and truncations are cached"),
            }
        }
    }

    fn after_power_loss(&self, loss: Loss, random: &mut fastrand::Rng) -> Vec<u8> {
        let mut content = self.durable.clone();
        let lost_write = random.usize(..self.unsynced.len().max(1));
        // A page cannot contain a later write without the earlier ones.
        let mut stale_pages = HashSet::new();
        for (index, event) in self.unsynced.iter().enumerate() {
            let Operation::Write { offset, data } = &event.operation else {
                continue;
            };
            let end = offset + data.len();
            for page in offset / PAGE..end.div_ceil(PAGE) {
                let is_lost = match loss {
                    Loss::Everything => true,
                    Loss::OneWrite => index == lost_write,
                    Loss::SomePages => random.u8(..4) == 0,
                };
                if is_lost {
                    stale_pages.insert(page);
                }
                if !stale_pages.contains(&page) {
                    let from = (page * PAGE).max(*offset);
                    let to = ((page + 1) * PAGE).min(end);
                    write_at(&mut content, from, &data[from - offset..to - offset]);
                }
            }
        }
        content
    }
}

fn write_at(content: &mut Vec<u8>, offset: usize, data: &[u8]) {
    let end = offset + data.len();
    // `resize` is slow in debug builds.
    content.append(&mut vec![0; end.saturating_sub(content.len())]);
    content[offset..end].copy_from_slice(data);
}

/// Indexes into [`Disk::files`] by path.
type Names = BTreeMap<PathBuf, usize>;

#[derive(Default)]
pub(crate) struct Disk<'a> {
    files: Vec<CachedFile<'a>>,
    by_inode: HashMap<usize, usize>,
    names: Names,
    /// The earlier versions of `names` that a power failure could restore, by the time of their
    /// replacement.
    earlier_names: BTreeMap<usize, Names>,
}

impl<'a> Disk<'a> {
    pub(crate) fn apply(&mut self, event: &'a Event) {
        if let Operation::SyncDirectory { started } = event.operation {
            self.earlier_names.retain(|time, _| *time >= started);
            return;
        }
        if let Operation::Create(_) = event.operation {
            self.by_inode.insert(event.inode, self.files.len());
            self.files.push(CachedFile::default());
        }
        let file = self.by_inode[&event.inode];
        let names_before = self.names.clone();
        match &event.operation {
            Operation::Create(path) | Operation::Link(path) => {
                self.names.insert(path.clone(), file);
            }
            Operation::Rename(path) => {
                self.names.retain(|_, other| *other != file);
                self.names.insert(path.clone(), file);
            }
            Operation::Unlink(path) => {
                self.names.remove(path);
            }
            Operation::SyncFile { started } => self.files[file].sync(*started),
            _ => self.files[file].unsynced.push(event),
        }
        if self.names != names_before {
            self.earlier_names.insert(event.time, names_before);
        }
    }

    pub(crate) fn file(&self, path: &str) -> Option<&CachedFile<'a>> {
        Some(&self.files[*self.names.get(Path::new(path))?])
    }

    /// Writes the files that a power failure leaves to a new folder.
    pub(crate) fn after_power_loss(
        &self,
        loss: Loss,
        random: &mut fastrand::Rng,
    ) -> tempfile::TempDir {
        let versions: Vec<_> = self.earlier_names.values().chain([&self.names]).collect();
        let names = match loss {
            Loss::Everything => versions[0],
            Loss::OneWrite | Loss::SomePages => versions[random.usize(..versions.len())],
        };
        let image = tempfile::tempdir().unwrap();
        for (name, file) in names {
            let path = image.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, self.files[*file].after_power_loss(loss, random)).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        }
        image
    }
}
