//! Limits the CPU backlog and the memory of the encoders on a worker thread, across all instances
//! of the plugin.
//!
//! Encoders take turns, so each additional one delays all others. Without a limit, an overloaded
//! worker would finish every response late. Started responses therefore go first, and a response
//! that cannot start soon is sent uncompressed, which needs a fraction of the CPU time.

use crate::config::Encoding;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

/// New responses wait while this many encoders need the CPU. Encoders that wait for I/O do not
/// count.
const MAX_BUSY_ENCODERS: usize = 16;
/// The longest wait. It lets a short burst, such as the assets of a page, be compressed completely.
const MAX_WAIT: Duration = Duration::from_millis(200);
/// The time between two checks of a waiting response.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// The number of streaming Brotli and Zstandard encoders, which need 1 to 2 MiB each.
const MAX_LARGE_ENCODERS: usize = 32;
/// The number of streaming gzip encoders, which need about 0.4 MiB each.
const MAX_GZIP_ENCODERS: usize = 128;

// The values are reference-counted because a multi-threaded runtime may move a response to another
// thread.
thread_local! {
    /// Each encoder in [`yield_cpu`] holds a reference.
    static BUSY: Arc<()> = Arc::default();
    static LARGE_ENCODERS: Arc<Semaphore> = Arc::new(Semaphore::new(MAX_LARGE_ENCODERS));
    static GZIP_ENCODERS: Arc<Semaphore> = Arc::new(Semaphore::new(MAX_GZIP_ENCODERS));
}

/// Lets other tasks run between two slices of input. The encoder counts as busy meanwhile.
pub(crate) async fn yield_cpu() {
    let _busy = BUSY.with(Arc::clone);
    tokio::task::yield_now().await;
}

/// Waits until the worker can run another encoder. Returns false if the worker is overloaded.
pub(crate) async fn wait_for_cpu() -> bool {
    let deadline = Instant::now() + MAX_WAIT;
    // The thread itself holds one reference.
    while BUSY.with(Arc::strong_count) > MAX_BUSY_ENCODERS {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(CHECK_INTERVAL).await;
    }
    true
}

/// Reserves the memory of a streaming encoder, which a slow client can hold for a long time.
pub(crate) fn reserve(encoding: Encoding) -> Option<OwnedSemaphorePermit> {
    let encoders = match encoding {
        Encoding::Br | Encoding::Zstd => LARGE_ENCODERS.with(Arc::clone),
        Encoding::Gzip => GZIP_ENCODERS.with(Arc::clone),
    };
    encoders.try_acquire_owned().ok()
}
