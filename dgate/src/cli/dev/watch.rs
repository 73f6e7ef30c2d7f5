//! Detects saved files in folders. It watches folders and not files, because editors replace the old file with a new
//! one.

use notify::{Event, EventKind, RecommendedWatcher, RecursiveMode, Watcher};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::mpsc;

/// One save causes several events, and several files are often saved together.
const QUIET: Duration = Duration::from_millis(50);

/// Maximum total time to wait for the end of consecutive events.
const LONGEST: Duration = Duration::from_secs(1);

/// Watches folders, as described at the top of this file.
pub(super) struct Watch {
    watcher: RecommendedWatcher,
    events: mpsc::Receiver<()>,
    folders: BTreeSet<PathBuf>,
}

impl Watch {
    pub(super) fn new(dir: &Path) -> std::io::Result<Self> {
        // One waiting event represents all events until it is taken.
        let (send, events) = mpsc::channel(1);
        let heard = move |event: notify::Result<Event>| {
            // Reading a file also causes an event.
            let reading = |kind: EventKind| matches!(kind, EventKind::Access(_));
            if event.is_ok_and(|event| reading(event.kind)) {
                return;
            }
            let _ = send.try_send(());
        };
        let watcher = notify::recommended_watcher(heard).map_err(std::io::Error::other)?;
        let mut watch = Self {
            watcher,
            events,
            folders: BTreeSet::new(),
        };
        watch.add(dir).map_err(std::io::Error::other)?;
        Ok(watch)
    }

    /// Also watches the folders of these files. Returns whether one of them is new.
    pub(super) fn also<'a>(&mut self, files: impl Iterator<Item = &'a PathBuf>) -> bool {
        let mut new = false;
        for folder in files.filter_map(|file| file.parent()) {
            match self.add(folder) {
                Ok(added) => new |= added,
                Err(error) => {
                    tracing::warn!(folder = %folder.display(), %error, "cannot watch a folder");
                }
            }
        }
        new
    }

    fn add(&mut self, folder: &Path) -> notify::Result<bool> {
        let folder = match folder.as_os_str().is_empty() {
            true => Path::new("."),
            false => folder,
        };
        // The same folder may have several paths.
        let folder = folder.canonicalize().map_err(notify::Error::io)?;
        if self.folders.contains(&folder) {
            return Ok(false);
        }
        self.watcher.watch(&folder, RecursiveMode::NonRecursive)?;
        self.folders.insert(folder);
        Ok(true)
    }

    /// Waits for a change, and then until there are no further events.
    pub(super) async fn changed(&mut self) {
        if self.events.recv().await.is_none() {
            // The watcher's thread has ended. Signals still work.
            return std::future::pending().await;
        }
        let more = async {
            while let Ok(Some(())) = tokio::time::timeout(QUIET, self.events.recv()).await {}
        };
        let _ = tokio::time::timeout(LONGEST, more).await;
    }
}
