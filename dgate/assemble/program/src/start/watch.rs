//! Implements `reload: watch`, which detects changes to the configuration file and the files it
//! references.
//!
//! File metadata is polled. That is slower than the file system events used by `dgate dev`, but it
//! also works for swapped symlinks (`..data` in Kubernetes), individually mounted files and network
//! file systems.

use dgate_model::config::{self, Environment, Loaded};
use serde_json::Value;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long all files must stay the same after a change. A file that is half written may be valid,
/// and a certificate and its key are written one after the other.
const DEBOUNCE: Duration = Duration::from_secs(1);
/// The retry delay after a reload fails for a reason unrelated to the files.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Fields that do not reference input files: the gateway writes the key file itself, and documents
/// are user data.
const IGNORED_FIELDS: [&str; 2] = ["secret_key_file", "documents"];

/// One version of a file.
#[derive(Clone, PartialEq)]
struct FileVersion {
    inode: u64,
    size: u64,
    modified: (i64, i64),
    /// The `ctime`, which also detects permission changes and copies that preserve `mtime`.
    changed: (i64, i64),
}

/// `None` for a file that does not exist.
type FileVersions = BTreeMap<PathBuf, Option<FileVersion>>;

fn version(path: &Path) -> Option<FileVersion> {
    let file = path.metadata().ok().filter(|file| file.is_file())?;
    Some(FileVersion {
        inode: file.ino(),
        size: file.size(),
        modified: (file.mtime(), file.mtime_nsec()),
        changed: (file.ctime(), file.ctime_nsec()),
    })
}

/// Tracks the files used by the most recent attempt to load the configuration.
pub(super) struct Watch {
    /// The file versions at the time of that attempt.
    loaded_versions: FileVersions,
    /// The versions at the last poll.
    polled_versions: FileVersions,
    /// When a poll last found a change.
    last_change_at: Instant,
    /// Files referenced only by an earlier attempt. They are watched until a load succeeds.
    previous_files: Vec<PathBuf>,
    retry_at: Option<Instant>,
}

impl Watch {
    /// Records the current file versions. Call this before loading, so that no change is missed. It
    /// also works for an invalid configuration, because the cause may be a missing file.
    pub(super) fn new(source: Option<&Path>, base_dir: &Path) -> Self {
        let mut watch = Self {
            loaded_versions: FileVersions::new(),
            polled_versions: FileVersions::new(),
            last_change_at: Instant::now(),
            previous_files: Vec::new(),
            retry_at: None,
        };
        watch.add(source.map(Path::to_owned));
        let mut variables = BTreeMap::new();
        for (name, value) in std::env::vars_os() {
            let Ok(name) = name.into_string() else {
                continue;
            };
            let Ok(value) = value.into_string() else {
                continue;
            };
            // `DGATE_LOG_FILE` is not a setting, and a log file would never stop changing.
            if name.starts_with("DGATE_") && name.ends_with("_FILE") && name != "DGATE_LOG_FILE" {
                watch.add([PathBuf::from(&value)]);
                if !Path::new(&value).is_file() {
                    continue;
                }
            }
            variables.insert(name, value);
        }
        // Only regular files are read, because a pipe can be read only once.
        let source = source.filter(|source| source.is_file());
        if let Some(mut tree) = source.and_then(|source| config::read(source).ok()) {
            Environment::from_iter(variables).substitute(&mut tree);
            watch.add_referenced_files(&tree.to_json(), base_dir);
        }
        watch
    }

    /// Prepares for another load attempt. Known files stay watched, because a failed load cannot
    /// determine which files the environment variables reference.
    pub(super) fn begin_load(&mut self, source: Option<&Path>, base_dir: &Path) {
        let mut previous_files =
            std::mem::replace(self, Self::new(source, base_dir)).loaded_versions;
        previous_files.retain(|path, _| !self.loaded_versions.contains_key(path));
        self.previous_files = previous_files.into_keys().collect();
        self.add(self.previous_files.clone());
    }

    /// Adds the files known only after a successful load, such as paths set by environment
    /// variables. A file modified since `load_started_at` is marked as changed.
    pub(super) fn finish_load(&mut self, loaded: &Loaded, load_started_at: SystemTime) {
        for path in std::mem::take(&mut self.previous_files) {
            self.loaded_versions.remove(&path);
        }
        let config = serde_json::to_value(&loaded.config).unwrap_or_default();
        self.add_referenced_files(&config, &loaded.base_dir);
        self.add(loaded.files.values().cloned());
        let to_timestamp = |time: SystemTime| {
            let time = time.duration_since(UNIX_EPOCH).unwrap_or_default();
            (time.as_secs() as i64, i64::from(time.subsec_nanos()))
        };
        // The range has an upper bound because a file server's clock may be ahead.
        let load_period = to_timestamp(load_started_at)..=to_timestamp(SystemTime::now());
        for version in self.loaded_versions.values_mut() {
            version.take_if(|version| load_period.contains(&version.changed));
        }
    }

    /// Makes [`Self::wait_for_change`] return after the retry delay, even if nothing changes.
    pub(super) fn schedule_retry(&mut self) {
        self.retry_at = Some(Instant::now() + RETRY_DELAY);
    }

    fn add(&mut self, paths: impl IntoIterator<Item = PathBuf>) {
        for path in paths {
            self.loaded_versions
                .entry(path)
                .or_insert_with_key(|path| version(path));
        }
    }

    /// Watches the paths in all `*_file` fields, including plugin configuration fields.
    fn add_referenced_files(&mut self, value: &Value, base_dir: &Path) {
        match value {
            Value::Array(items) => items
                .iter()
                .for_each(|item| self.add_referenced_files(item, base_dir)),
            Value::Object(fields) => {
                for (name, value) in fields {
                    if IGNORED_FIELDS.contains(&name.as_str()) {
                        continue;
                    }
                    if name.ends_with("_file") {
                        let list = value.as_array().into_iter().flatten();
                        let paths = list.chain([value]).filter_map(Value::as_str);
                        self.add(paths.map(|path| base_dir.join(path)));
                    }
                    self.add_referenced_files(value, base_dir);
                }
            }
            _ => {}
        }
    }

    /// Waits until a file has changed and the debounce period has passed, then returns its path.
    /// Returns `None` when a retry is due. This method is cancel safe.
    pub(super) async fn wait_for_change(&mut self) -> Option<PathBuf> {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let mut now = self.loaded_versions.clone();
            // A network file system may block, and signals must still work.
            let poll = dgate_model::blocking::spawn_blocking(move || {
                now.iter_mut().for_each(|(path, new)| *new = version(path));
                now
            });
            let Ok(now) = poll.await else { continue };
            if now != self.polled_versions {
                self.polled_versions = now;
                self.last_change_at = Instant::now();
            } else if self.last_change_at.elapsed() >= DEBOUNCE {
                let changed = now
                    .into_iter()
                    .find(|(path, new)| self.loaded_versions.get(path) != Some(new))
                    .map(|(path, _)| path);
                if changed.is_some() || self.retry_at.is_some_and(|at| at <= Instant::now()) {
                    return changed;
                }
            }
        }
    }
}
