//! A deterministic scheduler that runs all nodes' tasks on one thread, in an order that depends
//! only on the seed. It uses tokio's paused clock, which advances to the next timer when no task is
//! ready.

use futures_util::future::LocalBoxFuture;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

/// The owner of tasks that belong to no node.
pub(super) const NO_NODE: u64 = 0;

thread_local! {
    static SCHEDULER: RefCell<Option<Scheduler>> = const { RefCell::new(None) };
}

/// A task's node and sequence number.
type Id = (u64, u64);

struct Scheduler {
    seed: u64,
    random: fastrand::Rng,
    started: Instant,
    tasks: BTreeMap<Id, (LocalBoxFuture<'static, ()>, Waker)>,
    spawned: u64,
    ready: Arc<Ready>,
    paused: BTreeSet<u64>,
    /// The node of the running task.
    node: u64,
    /// A hash of every random decision, including its time and node.
    trace: DefaultHasher,
}

#[derive(Default)]
struct Ready {
    tasks: Mutex<BTreeSet<Id>>,
    scheduler: AtomicWaker,
}

struct TaskWaker(Id, Arc<Ready>);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.1.tasks.lock().insert(self.0);
        self.1.scheduler.wake();
    }
}

fn with<T>(work: impl FnOnce(&mut Scheduler) -> T) -> T {
    SCHEDULER.with_borrow_mut(|scheduler| work(scheduler.as_mut().unwrap()))
}

pub(crate) fn is_running() -> bool {
    SCHEDULER.with_borrow(Option::is_some)
}

/// The node of the running task.
pub(crate) fn node() -> u64 {
    with(|s| s.node)
}

/// The time since the start of the schedule.
pub(super) fn now() -> Duration {
    with(|s| s.started.elapsed())
}

/// A random number below `limit`.
pub(super) fn random_below(limit: u64) -> u64 {
    with(|s| {
        (s.started.elapsed(), s.node, limit).hash(&mut s.trace);
        s.random.u64(..limit)
    })
}

/// Waits for 1 to `millis` milliseconds.
pub(super) async fn delay(millis: u64) {
    sleep(Duration::from_millis(1 + random_below(millis))).await;
}

/// A digest of the schedule so far.
pub(super) fn trace() -> u64 {
    with(|s| s.trace.finish())
}

pub(crate) fn spawn(node: u64, work: impl Future<Output = ()> + 'static) {
    let work: LocalBoxFuture<'static, ()> = Box::pin(work);
    with(|s| {
        s.spawned += 1;
        let id = (node, s.spawned);
        let waker = Waker::from(Arc::new(TaskWaker(id, s.ready.clone())));
        waker.wake_by_ref();
        s.tasks.insert(id, (work, waker));
    });
}

/// Spawns a task on a node. The receiver yields an error if the node crashes.
pub(super) fn spawn_on<T: 'static>(
    node: u64,
    work: impl Future<Output = T> + 'static,
) -> oneshot::Receiver<T> {
    let (sender, receiver) = oneshot::channel();
    let work = Box::pin(work);
    spawn(node, async move {
        let _ = sender.send(work.await);
    });
    receiver
}

/// Simulates a blocking thread: `work` runs after a random delay, even if the caller is cancelled.
pub(crate) fn blocking<T: 'static>(work: impl FnOnce() -> T + 'static) -> oneshot::Receiver<T> {
    spawn_on(node(), async move {
        delay(if random_below(20) == 0 { 150 } else { 4 }).await;
        work()
    })
}

pub(super) fn pause(node: u64) {
    with(|s| s.paused.insert(node));
}

pub(super) fn resume(node: u64) {
    with(|s| s.paused.remove(&node));
}

/// Cancels all tasks of a node.
pub(super) fn kill(node: u64) {
    let ended: Vec<_> = with(|s| s.tasks.extract_if(.., |id, _| id.0 == node).collect());
    drop(ended);
    resume(node);
}

impl Scheduler {
    /// Picks the next task. It uses a hash instead of the shared generator, because tokio's wakeups
    /// are unordered and sometimes spurious.
    fn choose(&mut self) -> Option<Id> {
        let salt = self.seed << 40 ^ (self.started.elapsed().as_millis() as u64) << 20;
        let mut ready = self.ready.tasks.lock();
        let running = ready.iter().filter(|id| !self.paused.contains(&id.0));
        let id = *running.min_by_key(|id| fastrand::Rng::with_seed(salt ^ id.1).u64(..))?;
        ready.remove(&id);
        self.node = id.0;
        Some(id)
    }
}

/// Drops the scheduler and all its tasks, even after a panic.
struct Stop;

impl Drop for Stop {
    fn drop(&mut self) {
        drop(SCHEDULER.take());
    }
}

/// Runs a schedule until `main` returns. A panic in any task ends it.
pub(super) fn run<T: 'static>(seed: u64, main: impl Future<Output = T> + 'static) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    let started = runtime.block_on(async { Instant::now() });
    let _stop = Stop;
    SCHEDULER.set(Some(Scheduler {
        seed,
        random: fastrand::Rng::with_seed(seed),
        started,
        tasks: BTreeMap::new(),
        spawned: 0,
        ready: Arc::default(),
        paused: BTreeSet::new(),
        node: NO_NODE,
        trace: DefaultHasher::new(),
    }));
    let mut result = Box::pin(spawn_on(NO_NODE, main));
    let all = std::future::poll_fn(|context| {
        while let Some(id) = with(Scheduler::choose) {
            if let Some((mut task, waker)) = with(|s| s.tasks.remove(&id))
                && task
                    .as_mut()
                    .poll(&mut Context::from_waker(&waker))
                    .is_pending()
            {
                with(|s| s.tasks.insert(id, (task, waker)));
            }
        }
        with(|s| s.ready.scheduler.register(context.waker()));
        result.as_mut().poll(context)
    });
    runtime
        .block_on(tokio::task::coop::unconstrained(all))
        .unwrap()
}
