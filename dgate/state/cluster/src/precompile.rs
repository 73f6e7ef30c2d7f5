//! Lets the other nodes compile a change's new WebAssembly before the change is proposed.
//!
//! Compiling takes seconds, and would otherwise stop each node from applying the log. This way, a
//! node finds the code in its cache when the entry arrives, so it never serves a new route with an
//! old module, or with none. A node that misses the request compiles when it applies the entry.

use super::types::{Command, CommandAction};
use super::{Cluster, tasks, wire};
use std::time::Duration;

/// The wait for the other nodes is this long for each MiB of new files, and once more.
const WAIT_PER_MIB: Duration = Duration::from_secs(10);

const MAX_WAIT: Duration = Duration::from_secs(120);

impl Cluster {
    /// Sends the command to the other nodes, and waits until they have compiled its `bytes` of new
    /// files. Errors do not matter, because the proposal reports them.
    pub(super) async fn precompile_on_other_nodes(&self, command: Command, bytes: usize) {
        let limit = MAX_WAIT.min(WAIT_PER_MIB.saturating_mul(1 + (bytes >> 20) as u32));
        let others = self.other_nodes();
        // The query's own timeout must not expire, because it would close the connection of Raft.
        let responses = others.query::<()>("precompile", wire::text(&command.0), 2 * MAX_WAIT);
        let _ = tokio::time::timeout(limit, responses).await;
    }

    /// Loads the command's modules, which leaves their code in this node's cache.
    pub(super) async fn precompile(&self, command: Command) {
        let control = self.control.clone();
        let load = move || {
            if let Ok((_, CommandAction::Change(entry))) = command.read() {
                drop(control.preload(&entry));
            }
        };
        let _ = tasks::blocking(load).await;
    }
}
