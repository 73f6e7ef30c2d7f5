//! Waits for the [file](UnsavedFiles) in which the next process responds to a deferred read or
//! write.

use dgate_ledger::UnsavedFiles;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Makes 5 s, which include the startup of the next process.
const MAX_POLLS: u32 = 200;

/// A reply that has been requested.
#[derive(Clone)]
pub(super) struct PendingReply {
    pub(super) files: Arc<UnsavedFiles>,
    pub(super) name: String,
    pub(super) kind: &'static str,
}

impl PendingReply {
    /// Returns the contents of the file, or `None` if it does not appear in time.
    #[cfg(feature = "js")]
    pub(super) async fn wait(&self) -> Option<Vec<u8>> {
        for _ in self.polls() {
            tokio::time::sleep(POLL_INTERVAL).await;
            let reply = self.clone();
            let taken = dgate_model::blocking::spawn_blocking(move || reply.take()).await;
            if let Ok(Some(contents)) = taken {
                return Some(contents);
            }
        }
        None
    }

    /// Like `wait`, but blocks the thread.
    pub(super) fn wait_blocking(&self) -> Option<Vec<u8>> {
        self.polls().find_map(|_| {
            thread::sleep(POLL_INTERVAL);
            self.take()
        })
    }

    /// Ends early when this process has finished, so that no waiting thread delays its exit.
    fn polls(&self) -> impl Iterator<Item = u32> {
        (0..MAX_POLLS).take_while(|_| self.files.is_deferring())
    }

    fn take(&self) -> Option<Vec<u8>> {
        self.files.take(&self.name, self.kind).ok()?
    }
}
