//! Spawns DNS hook programs and reaps child processes.
//!
//! When the gateway runs as PID 1, it reaps every child, including DNS hooks. A hook's exit status
//! is therefore saved for the task that is waiting for it.

use parking_lot::Mutex;
use rustix::process::{Pid, WaitOptions, wait};
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use tokio::process::{Child, Command};

/// The PID of the most recent hook, or its exit status once [`reap_child`] has reaped it. Only one
/// hook runs at a time.
static HOOK: Mutex<(Option<Pid>, Option<ExitStatus>)> = Mutex::new((None, None));

/// Spawns a hook and returns its handle and PID.
pub(super) fn spawn(command: &mut Command) -> io::Result<(Child, Option<Pid>)> {
    // Lock before spawning, because the hook may exit immediately.
    let mut hook = HOOK.lock();
    let child = command.spawn()?;
    let id = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    *hook = (id, None);
    Ok((child, id))
}

/// Waits for a hook to exit, falling back to the saved status if it was already reaped.
pub(super) async fn wait_for_exit(child: &mut Child) -> io::Result<ExitStatus> {
    let status = child.wait().await;
    status.or_else(|error| HOOK.lock().1.ok_or(error))
}

/// Reaps one exited child. Returns `false` if there is none.
pub fn reap_child() -> bool {
    let mut hook = HOOK.lock();
    let Ok(Some((id, status))) = wait(WaitOptions::NOHANG) else {
        return false;
    };
    if hook.0 == Some(id) {
        *hook = (None, Some(ExitStatus::from_raw(status.as_raw())));
    }
    true
}
