//! Spawns a node's tasks and blocking work: on tokio in production, and on the deterministic
//! scheduler in simulation tests.

#[cfg(test)]
use super::simulation::scheduler;
use futures_util::FutureExt;
use std::io;
use tokio::sync::oneshot;

/// The runtime for openraft.
#[cfg(not(test))]
pub(super) type Runtime = openraft::TokioRuntime;
#[cfg(test)]
pub(super) type Runtime = super::simulation::runtime::Simulated;

/// A handle that resolves to a task's result. Dropping it cancels the task.
pub(super) type Task<T> = oneshot::Receiver<T>;

/// Spawns a detached task, which is cancelled when the node's runtime shuts down.
pub(super) fn spawn(work: impl Future<Output = ()> + Send + 'static) {
    #[cfg(test)]
    if scheduler::is_running() {
        return scheduler::spawn(scheduler::node(), work);
    }
    // Boxing avoids monomorphizing tokio's task code for each future.
    tokio::spawn(work.boxed());
}

/// Spawns a task that is cancelled when the returned handle is dropped.
pub(super) fn spawn_owned<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Task<T> {
    let (mut sender, receiver) = oneshot::channel();
    spawn(async move {
        let result = tokio::select! {
            biased;
            () = sender.closed() => return,
            result = work => result,
        };
        let _ = sender.send(result);
    });
    receiver
}

/// Runs CPU-bound work or disk I/O on a blocking thread.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    #[cfg(test)]
    if scheduler::is_running() {
        return scheduler::blocking(work).await.map_err(io::Error::other);
    }
    Ok(dgate_model::blocking::spawn_blocking(work).await?)
}

/// Processing a command above this size on the async runtime would delay heartbeats.
pub(super) const LARGE_COMMAND_BYTES: usize = 1 << 20;

/// Runs `work` on a blocking thread if its input of `bytes` bytes is large enough to justify the
/// thread switch, and inline otherwise.
pub(super) async fn blocking_if_large<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if bytes <= LARGE_COMMAND_BYTES {
        return Ok(work());
    }
    blocking(work).await
}
