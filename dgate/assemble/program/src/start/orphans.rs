//! Reaps orphaned processes when the gateway runs as PID 1 in a container. Probes and `exec` leave
//! orphans behind, and their zombies would eventually exhaust the process IDs.

use dgate_acme::reap_child;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// Gives an embedding application time to collect the exit status of its own children first.
const REAP_DELAY: Duration = Duration::from_millis(250);

/// Spawns a task that reaps orphans until the runtime stops. Does nothing unless this process is
/// PID 1.
pub(super) fn reap() -> std::io::Result<()> {
    if std::process::id() != 1 {
        return Ok(());
    }
    let mut ended = signal(SignalKind::child())?;
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(REAP_DELAY).await;
            // Signals are coalesced, so several children may have exited.
            while reap_child() {}
            if ended.recv().await.is_none() {
                return;
            }
        }
    });
    Ok(())
}
