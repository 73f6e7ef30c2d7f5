//! Compiles the bytes that running code supplies. One thread runs one job at a time, and namespaces
//! take turns. The thread exists only while there are jobs.

use crate::Error;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

/// The most bytes that wait for one namespace.
const MAX_WAITING_BYTES: usize = 128 << 20;

/// What a job counts as at least.
const MIN_JOB_BYTES: usize = 64 << 10;

const THREAD_STACK_BYTES: usize = 8 << 20;

static QUEUE: Mutex<Queue> = Mutex::new(Queue::new());

struct Job {
    bytes: usize,
    work: Box<dyn FnOnce() + Send>,
}

/// The waiting jobs of one namespace.
struct Lane {
    namespace: Arc<str>,
    jobs: VecDeque<Job>,
}

struct Queue {
    /// The first lane has the turn.
    lanes: VecDeque<Lane>,
    has_thread: bool,
}

impl Queue {
    const fn new() -> Self {
        Self {
            lanes: VecDeque::new(),
            has_thread: false,
        }
    }

    /// Returns false if the namespace has too many jobs.
    fn push(&mut self, namespace: &Arc<str>, job: Job) -> bool {
        let mut lanes = self.lanes.iter_mut();
        let Some(lane) = lanes.find(|lane| lane.namespace == *namespace) else {
            self.lanes.push_back(Lane {
                namespace: namespace.clone(),
                jobs: VecDeque::from([job]),
            });
            return true;
        };
        let waiting: usize = lane.jobs.iter().map(|job| job.bytes).sum();
        let has_room = waiting + job.bytes <= MAX_WAITING_BYTES;
        if has_room {
            lane.jobs.push_back(job);
        }
        has_room
    }

    /// Takes a job from the lane that has the turn.
    fn begin_turn(&mut self) -> Option<Job> {
        self.lanes.front_mut()?.jobs.pop_front()
    }

    /// Passes the turn on, also to a namespace that has arrived during the job.
    fn end_turn(&mut self) {
        if let Some(lane) = self.lanes.pop_front()
            && !lane.jobs.is_empty()
        {
            self.lanes.push_back(lane);
        }
    }
}

/// Runs `work`, which compiles `bytes` bytes, on the background thread.
pub fn compile_in_turn(
    namespace: &Arc<str>,
    bytes: usize,
    work: impl FnOnce() + Send + 'static,
) -> Result<(), Error> {
    let mut queue = QUEUE.lock();
    if !queue.has_thread {
        let thread = std::thread::Builder::new().name("dgate-wasm".to_owned());
        let spawned = thread.stack_size(THREAD_STACK_BYTES).spawn(run_jobs);
        spawned.map_err(|error| Error::Compile(format!("cannot start the compiler: {error}")))?;
        queue.has_thread = true;
    }
    let job = Job {
        bytes: bytes.max(MIN_JOB_BYTES),
        work: Box::new(work),
    };
    if !queue.push(namespace, job) {
        let message = "too much WebAssembly waits for the compiler: try again later";
        return Err(Error::Compile(message.to_owned()));
    }
    Ok(())
}

fn run_jobs() {
    let mut queue = QUEUE.lock();
    while let Some(job) = queue.begin_turn() {
        drop(queue);
        // After a panic, the job's caller notices the missing result.
        let _ = catch_unwind(AssertUnwindSafe(job.work));
        queue = QUEUE.lock();
        queue.end_turn();
    }
    queue.has_thread = false;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(queue: &mut Queue, namespace: &str, bytes: usize) -> bool {
        let work = Box::new(|| {});
        queue.push(&namespace.into(), Job { bytes, work })
    }

    #[test]
    fn a_namespace_waits_for_one_job_of_another() {
        let mut queue = Queue::new();
        for bytes in 1..=3 {
            push(&mut queue, "busy", bytes);
        }
        let mut order = Vec::new();
        while let Some(job) = queue.begin_turn() {
            if order.is_empty() {
                push(&mut queue, "other", 9);
            }
            order.push(job.bytes);
            queue.end_turn();
        }
        assert_eq!(order, [1, 9, 2, 3]);
    }

    #[test]
    fn a_full_namespace_leaves_room_for_others() {
        let mut queue = Queue::new();
        assert!(push(&mut queue, "busy", MAX_WAITING_BYTES));
        assert!(!push(&mut queue, "busy", 1));
        assert!(push(&mut queue, "other", 1));
    }
}
