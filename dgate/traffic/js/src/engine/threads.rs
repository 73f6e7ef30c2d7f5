//! Threads for `isolation: thread`, so that a long native call that cannot be interrupted does not
//! block a worker.

use super::failure::{Failure, Limit};
use dgate_core::internal::upstream::{SIDE_THREADS, enter_worker};
use dgate_core::upstream::workers;
use std::cmp::Reverse;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use tokio::sync::{mpsc, oneshot};
use tokio::task::LocalSet;
use tokio::time::{Instant, timeout_at};

const LOG_TARGET: &str = "dgate::js::engine::threads";

/// Number of threads. They run code that may block them, and more would take CPU time from the
/// workers.
pub(crate) const THREADS: usize = SIDE_THREADS;

/// Maximum number of queued invocations per thread. Additional invocations fail immediately.
const QUEUE_CAPACITY: usize = 1024;

type Job = Box<dyn FnOnce() + Send>;

/// The thread pool, which starts on first use.
#[derive(Default)]
pub(crate) struct Threads {
    started: OnceLock<Vec<Thread>>,
    next: AtomicUsize,
}

struct Thread {
    jobs: mpsc::Sender<Job>,
    load: Arc<Load>,
}

/// The load of a thread.
#[derive(Default)]
struct Load {
    queued: AtomicUsize,
    /// The sequence number of the thread's last wakeup, or 0 while it is idle. A low number
    /// suggests a long-running call.
    busy_since: AtomicU64,
}

impl Load {
    /// Orders threads by their number of jobs. Among equals, idle threads come first, and the
    /// longest busy one last.
    fn rank(&self) -> (usize, bool, Reverse<u64>) {
        let queued = self.queued.load(Relaxed);
        let busy_since = self.busy_since.load(Relaxed);
        let is_busy = busy_since != 0;
        let jobs = queued + usize::from(is_busy);
        (jobs, is_busy, Reverse(busy_since))
    }

    fn set_busy(&self) {
        static NEXT_WAKE_UP: AtomicU64 = AtomicU64::new(1);
        // Only the thread itself writes the field.
        if self.busy_since.load(Relaxed) == 0 {
            let wake_up = NEXT_WAKE_UP.fetch_add(1, Relaxed);
            self.busy_since.store(wake_up, Relaxed);
        }
    }

    fn set_idle(&self) {
        self.busy_since.store(0, Relaxed);
    }
}

impl Threads {
    fn all(&self) -> &[Thread] {
        self.started
            .get_or_init(|| (0..THREADS).map(start_thread).collect())
    }

    /// The index of the thread that will probably start an invocation first.
    pub(crate) fn choose(&self) -> usize {
        let threads = self.all();
        // Rotate the starting thread, because ties go to the first candidate.
        let first = self.next.fetch_add(1, Relaxed);
        let candidates = (0..THREADS).map(|n| first.wrapping_add(n) % THREADS);
        let chosen = candidates.min_by_key(|index| threads[*index].load.rank());
        chosen.unwrap_or_default()
    }

    /// Runs an invocation on the given thread. `end` returns the deadline, which may be extended
    /// meanwhile. Dropping the future cancels the invocation.
    pub(crate) async fn run<T, F>(
        &self,
        thread: usize,
        end: impl Fn() -> Instant,
        work: impl FnOnce() -> F + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + 'static,
    {
        let thread = &self.all()[thread];
        let (mut sender, mut receiver) = oneshot::channel();
        let job: Job = Box::new(move || {
            tokio::task::spawn_local(async move {
                tokio::select! {
                    // Check for cancellation first, because the caller may have timed out while the
                    // job was queued.
                    biased;
                    () = sender.closed() => {}
                    result = work() => drop(sender.send(result)),
                }
            });
        });
        let full = || Failure::Internal("too many invocations wait for a thread".to_owned());
        thread.load.queued.fetch_add(1, Relaxed);
        if thread.jobs.try_send(job).is_err() {
            thread.load.queued.fetch_sub(1, Relaxed);
            return Err(full());
        }
        loop {
            let until = end();
            match timeout_at(until, &mut receiver).await {
                Ok(Ok(result)) => return result,
                Ok(Err(_)) => {
                    return Err(Failure::Internal(
                        "the module's thread has ended".to_owned(),
                    ));
                }
                Err(_) if end() > until => {}
                Err(_) => return Err(Failure::Limit(Limit::Wall)),
            }
        }
    }
}

fn start_thread(index: usize) -> Thread {
    let (jobs, mut receiver) = mpsc::channel::<Job>(QUEUE_CAPACITY);
    let load = Arc::new(Load::default());
    let load_on_park = load.clone();
    let load_on_unpark = load.clone();
    let load_on_job = load.clone();
    let body = move || {
        enter_worker(workers() + index);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .on_thread_park(move || load_on_park.set_idle())
            .on_thread_unpark(move || load_on_unpark.set_busy())
            .build();
        // Without a runtime, the channel closes and the invocations report it.
        let Ok(runtime) = runtime else { return };
        let local = LocalSet::new();
        local.block_on(&runtime, async move {
            while let Some(job) = receiver.recv().await {
                // A new thread can find its first job without being unparked.
                load_on_job.set_busy();
                load_on_job.queued.fetch_sub(1, Relaxed);
                job();
            }
        });
    };
    let spawned = std::thread::Builder::new()
        .name(format!("dgate-module-{index}"))
        .stack_size(2 * 1024 * 1024)
        .spawn(body);
    if let Err(error) = spawned {
        tracing::error!(target: LOG_TARGET, %error, "cannot start a thread for modules");
    }
    Thread { jobs, load }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{Sender, channel};

    /// Blocks a thread until the result is dropped.
    fn block(thread: &Thread) -> Sender<()> {
        let (start, started) = channel();
        let (release, released) = channel::<()>();
        let job: Job = Box::new(move || {
            start.send(()).unwrap();
            let _ = released.recv();
        });
        thread.load.queued.fetch_add(1, Relaxed);
        assert!(thread.jobs.try_send(job).is_ok());
        started.recv().unwrap();
        release
    }

    #[test]
    fn a_thread_is_busy_during_its_first_job() {
        let thread = start_thread(0);
        let _release = block(&thread);
        assert_eq!(thread.load.rank().0, 1);
    }

    #[test]
    fn an_idle_thread_with_a_queued_job_ranks_before_a_busy_one() {
        let idle = Load::default();
        idle.queued.store(1, Relaxed);
        let busy = Load::default();
        busy.set_busy();
        assert!(idle.rank() < busy.rank());
    }

    #[test]
    fn among_busy_threads_the_most_recently_idle_one_is_chosen() {
        let threads = Threads::default();
        let _releases: Vec<_> = threads.all().iter().map(block).collect();
        for (wake_up, thread) in (1..).zip(threads.all()) {
            thread.load.busy_since.store(wake_up, Relaxed);
        }
        for _ in 0..THREADS {
            assert_eq!(threads.choose(), THREADS - 1);
        }
    }
}
