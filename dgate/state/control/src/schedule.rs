//! Runs modules on their cron schedules. The scheduler thread exists only while a module has a
//! `schedule`.
//!
//! In a cluster, a node claims a run by creating a unique record. The leader claims immediately and
//! the other nodes after a delay, so runs also happen during a leader change. A node looks up the
//! module only after applying its claim, because it is then up to date.
//!
//! With `overlap: skip`, a node that is still running the module claims the next run before the
//! leader, and discards it. Unlike a lock, this leaves nothing behind when the node fails.

use super::{ChangeSet, Control, Options, Rejection, write_documents};
use arc_swap::ArcSwap;
use dgate_js::ModuleMetrics;
use dgate_ledger::{Entry, Ledger};
use dgate_model::resource::PLUGIN_RECORDS;
use dgate_model::resource::{Document, Key, Overlap, Spec};
use dgate_snapshot::{Job, Snapshot};
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::thread::sleep;
use std::time::{Duration, Instant};

const LOG_TARGET: &str = "dgate::control::schedule";

/// The maximum number of concurrent runs per module. Further runs are skipped.
const MAX_RUNS_PER_MODULE: usize = 8;
/// The maximum number of concurrent runs across all modules. Further runs are queued.
const MAX_THREADS: usize = 64;
/// How late a run may be, for example after a system suspend or while a cluster has no leader.
const MAX_DELAY: Duration = Duration::from_secs(60);
/// The leader's head start for claiming a run, and the delay between claim attempts.
const CLAIM_DELAY: Duration = Duration::from_secs(1);
/// With `overlap: skip`, the head start that a busy node has over an idle leader.
const BUSY_NODE_HEAD_START: Duration = Duration::from_millis(250);
/// How often to poll while waiting for runs to finish.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The maximum number of runs per cron expression that one jump of the clock counts as skipped.
const MAX_COUNTED_RUNS: usize = 1000;
const CLAIM_COLLECTION: &str = "dgate.runs";

/// How long a claim is kept. A run starts in the first half of that time.
const CLAIM_TTL: time::Duration = time::Duration::minutes(10);

/// A gateway's scheduler state.
#[derive(Default)]
pub(super) struct Scheduler {
    thread: Mutex<SchedulerThread>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct SchedulerThread {
    /// Set if this gateway runs schedules.
    control: Weak<Control>,
    exists: bool,
}

#[derive(Default)]
struct Shared {
    stopped: AtomicBool,
    /// The number of runs and batches for which a shutdown waits.
    running: AtomicUsize,
    /// The number of scheduled runs that have a thread.
    scheduled: AtomicUsize,
    /// The number of queued and active runs per module.
    due: Mutex<HashMap<Key, usize>>,
    /// The module of each executing run, including manually triggered runs.
    executing: Mutex<Vec<Key>>,
}

/// Marks a module as executing, until it is dropped.
pub struct Execution {
    key: Key,
    shared: Arc<Shared>,
}

impl Execution {
    fn begin(shared: &Arc<Shared>, key: &Key, overlap: Overlap) -> Option<Self> {
        let mut executing = shared.executing.lock();
        if overlap == Overlap::Skip && executing.contains(key) {
            return None;
        }
        executing.push(key.clone());
        Some(Self {
            key: key.clone(),
            shared: shared.clone(),
        })
    }
}

impl Drop for Execution {
    fn drop(&mut self) {
        let mut executing = self.shared.executing.lock();
        if let Some(position) = executing.iter().position(|key| *key == self.key) {
            executing.swap_remove(position);
        }
    }
}

/// A run that is due.
struct Run {
    key: Key,
    cron: String,
    /// The expression's position in `schedule`, which is part of the claim's ID.
    index: usize,
    second: i64,
    shared: Arc<Shared>,
}

/// Counts a run that has a thread, until it is dropped.
pub struct Running(Arc<Shared>);

impl Running {
    /// Whether the gateway is shutting down, and waits for this run.
    pub(super) fn is_stopping(&self) -> bool {
        self.0.stopped.load(SeqCst)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, SeqCst);
    }
}

/// Counts a scheduled run's thread, until it is dropped.
struct ThreadCount(Arc<Shared>);

impl ThreadCount {
    fn new(shared: &Arc<Shared>) -> Self {
        shared.scheduled.fetch_add(1, SeqCst);
        Self(shared.clone())
    }
}

impl Drop for ThreadCount {
    fn drop(&mut self) {
        self.0.scheduled.fetch_sub(1, SeqCst);
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        let mut due = self.shared.due.lock();
        match due.get_mut(&self.key) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(due.remove(&self.key)),
        }
    }
}

impl Control {
    /// Enables schedules and the consumers of queues. A cluster node must attach its log first.
    pub fn run_schedules(self: &Arc<Self>) {
        self.scheduler.thread.lock().control = Arc::downgrade(self);
        self.wake_scheduler();
        self.wake_dispatcher();
    }

    /// Returns a reference for a thread that starts jobs, unless the gateway does not run them.
    pub(super) fn for_jobs(&self) -> Option<Weak<Self>> {
        let control = self.scheduler.thread.lock().control.clone();
        let is_stopped = self.scheduler.shared.stopped.load(SeqCst);
        (control.strong_count() > 0 && !is_stopped).then_some(control)
    }

    /// Stops starting new runs. The returned future completes when all active runs have finished.
    pub fn end_schedules(&self) -> impl Future<Output = ()> + use<> {
        let shared = self.scheduler.shared.clone();
        shared.stopped.store(true, SeqCst);
        self.wake_dispatcher();
        async move {
            while shared.running.load(SeqCst) > 0 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Counts a run, so that a shutdown waits for it.
    pub fn count_run(&self) -> Running {
        self.scheduler.shared.running.fetch_add(1, SeqCst);
        Running(self.scheduler.shared.clone())
    }

    /// Begins a manually triggered run. Returns `None` if `overlap` is `Skip` and the module is
    /// already running on this node.
    pub fn begin_execution(&self, key: &Key, overlap: Overlap) -> Option<Execution> {
        Execution::begin(&self.scheduler.shared, key, overlap)
    }

    pub(super) fn wake_scheduler(&self) {
        let SchedulerThread { control, exists } = &mut *self.scheduler.thread.lock();
        if *exists || control.strong_count() == 0 || !self.has_schedules() {
            return;
        }
        let control = control.clone();
        let thread = std::thread::Builder::new().name("dgate-schedule".to_owned());
        match thread.spawn(self.context.bind(move || run_scheduler(&control))) {
            Ok(_) => *exists = true,
            Err(error) => {
                tracing::error!(target: LOG_TARGET, %error, "cannot start the thread for schedules")
            }
        }
    }

    fn has_schedules(&self) -> bool {
        !self.scheduler.shared.stopped.load(SeqCst)
            && self.snapshot.load().triggers().next().is_some()
    }

    /// Returns the runs due after Unix time `last`, up to and including `now`, with at most one per
    /// cron expression.
    fn due(&self, last: i64, now: i64) -> Vec<Run> {
        let shared = &self.scheduler.shared;
        let snapshot = self.snapshot.load_full();
        let first = (last + 1).max(now - MAX_DELAY.as_secs() as i64);
        if first > now {
            return Vec::new();
        }
        if first > last + 1 {
            report_missed_runs(&snapshot, last, first);
        }
        let earlier = shared.due.lock().clone();
        let runs = snapshot.triggers().filter_map(|trigger| {
            let second = (first..=now)
                .rev()
                .find(|second| trigger.cron.fires_at(*second))?;
            let key = &trigger.key;
            if earlier
                .get(key)
                .is_some_and(|count| *count >= MAX_RUNS_PER_MODULE)
            {
                skip(
                    key,
                    "earlier runs have not ended: lower `limits.wall`, or run it less often",
                );
                return None;
            }
            *shared.due.lock().entry(key.clone()).or_default() += 1;
            Some(Run {
                key: key.clone(),
                cron: trigger.text.clone(),
                index: trigger.index,
                second,
                shared: shared.clone(),
            })
        });
        runs.collect()
    }
}

/// Logs and counts the runs after Unix time `last` and before `end`.
fn report_missed_runs(snapshot: &Snapshot, last: i64, end: i64) {
    for trigger in snapshot.triggers() {
        let cron = &trigger.cron;
        let times = std::iter::successors(cron.next_after(last), |time| cron.next_after(*time));
        let missed = times.take_while(|time| *time < end).take(MAX_COUNTED_RUNS);
        let runs = missed.count();
        if runs == 0 {
            continue;
        }
        let Key {
            namespace, name, ..
        } = &trigger.key;
        let metrics = ModuleMetrics::for_module(namespace, name);
        (0..runs).for_each(|_| metrics.record_skipped_run());
        let reason = "the clock has jumped past its time, or the machine was suspended";
        tracing::warn!(target: LOG_TARGET, namespace, module = name, reason, runs, "skipped a scheduled run");
    }
}

fn skip(key: &Key, reason: &str) {
    let Key {
        namespace, name, ..
    } = key;
    let metrics = ModuleMetrics::for_module(namespace, name);
    metrics.record_skipped_run();
    metrics.record_job_failure();
    tracing::warn!(target: LOG_TARGET, namespace, module = name, reason, "skipped a scheduled run");
}

/// The scheduler thread's main loop. It reads the clock every second, because a timer would fire
/// late after a system suspend.
fn run_scheduler(control: &Weak<Control>) {
    let mut last = dgate_ledger::clock::now().unix_timestamp();
    let mut waiting = VecDeque::<Run>::new();
    while let Some(control) = control.upgrade() {
        let mut thread = control.scheduler.thread.lock();
        if !control.has_schedules() {
            thread.exists = false;
            return;
        }
        drop(thread);
        let now = dgate_ledger::clock::now();
        let second = now.unix_timestamp();
        waiting.extend(control.due(last, second));
        // A small backward clock step must not repeat runs. A large step means that the previous
        // time was wrong.
        last = if last - second > CLAIM_TTL.whole_seconds() {
            second
        } else {
            last.max(second)
        };
        while control.scheduler.shared.scheduled.load(SeqCst) < MAX_THREADS
            && let Some(run) = waiting.pop_front()
        {
            run.start(&control, second);
        }
        drop(control);
        let until_next_second =
            Duration::from_secs(1).saturating_sub(Duration::from_nanos(now.nanosecond().into()));
        sleep(if waiting.is_empty() {
            until_next_second
        } else {
            until_next_second.min(POLL_INTERVAL)
        });
    }
}

impl Run {
    fn start(self, control: &Control, now: i64) {
        let snapshot = control.snapshot.clone();
        let Some(Job { overlap, .. }) = snapshot.load().job(&self.key) else {
            return;
        };
        // The claim of another node may have expired by now.
        if now - self.second > CLAIM_TTL.whole_seconds() / 2 {
            return skip(
                &self.key,
                "it has waited five minutes for the runs of other modules",
            );
        }
        let ledger = control.ledger.clone();
        let running = control.count_run();
        let thread_count = ThreadCount::new(&self.shared);
        let key = self.key.clone();
        let thread = std::thread::Builder::new().name("dgate-run".to_owned());
        let started = thread.spawn(move || {
            let mut run = self;
            let _running = running;
            let _thread = thread_count;
            sleep(run.claim_delay(&ledger, overlap));
            match run.claim_current(&ledger, &snapshot) {
                Ok(Some(job)) => run.execute(&job),
                // The node that has the run reports the job's failures from now on.
                Ok(None) => ModuleMetrics::for_module(&run.key.namespace, &run.key.name)
                    .clear_job_failures(),
                Err(error) => skip(
                    &run.key,
                    &format!("the cluster cannot agree on a node for it: {error}"),
                ),
            }
        });
        if let Err(error) = started {
            skip(&key, &format!("cannot start a thread: {error}"));
        }
    }

    fn execute(&self, job: &Job) {
        let Some(_execution) = Execution::begin(&self.shared, &self.key, job.overlap) else {
            let Key {
                namespace, name, ..
            } = &self.key;
            tracing::debug!(target: LOG_TARGET, namespace, module = name, "skipped an overlapping run");
            return;
        };
        // The module logs its own failure.
        let _ = job.module.run_scheduled(&self.cron, self.second * 1000);
    }

    /// Returns how long this node waits before claiming the run.
    fn claim_delay(&self, ledger: &Ledger, overlap: Overlap) -> Duration {
        let Some(log) = ledger.log() else {
            return Duration::ZERO;
        };
        let skips = overlap == Overlap::Skip;
        if skips && self.shared.executing.lock().contains(&self.key) {
            return Duration::ZERO;
        }
        match log.leadership() {
            Some(true) if skips => BUSY_NODE_HEAD_START,
            Some(true) => Duration::ZERO,
            _ => CLAIM_DELAY,
        }
    }

    /// Claims the run, and returns its job unless the schedule has dropped the run meanwhile.
    fn claim_current(
        &mut self,
        ledger: &Ledger,
        snapshot: &ArcSwap<Snapshot>,
    ) -> Result<Option<Job>, Rejection> {
        while self.claim(ledger)? {
            let snapshot = snapshot.load_full();
            let triggers = || {
                snapshot
                    .triggers()
                    .filter(|trigger| trigger.key == self.key)
            };
            let same = triggers().find(|trigger| trigger.text == self.cron);
            // An expression that replaced this one shares its claim, so no other node will run it.
            let current = same.or_else(|| triggers().find(|trigger| trigger.index == self.index));
            let Some(trigger) = current.filter(|found| found.cron.fires_at(self.second)) else {
                break;
            };
            self.cron.clone_from(&trigger.text);
            if trigger.index == self.index {
                return Ok(snapshot.job(&self.key));
            }
            // The other nodes claim this run under the expression's new position.
            self.index = trigger.index;
        }
        Ok(None)
    }

    /// Tries to claim the run, and returns whether this node succeeded.
    fn claim(&self, ledger: &Ledger) -> Result<bool, Rejection> {
        if ledger.log().is_none() {
            return Ok(true);
        }
        let Key {
            namespace, name, ..
        } = &self.key;
        let id = format!("{namespace}/{name}/{}/{}", self.index, self.second);
        // A write can succeed although its response is lost, so a random token identifies the
        // claimant.
        let token = serde_json::Value::from(format!("{:032x}", fastrand::u128(..)));
        let deadline = Instant::now() + MAX_DELAY;
        loop {
            if let Ok(Some(record)) = ledger.plugin_record(CLAIM_COLLECTION, &id) {
                return Ok(record.data == token);
            }
            if self.shared.stopped.load(SeqCst) {
                return Ok(false);
            }
            let mut record = Document::new(PLUGIN_RECORDS, CLAIM_COLLECTION, &*id, token.clone());
            record.expires_at = Some(dgate_ledger::clock::now() + CLAIM_TTL);
            let options = Options {
                if_none_match: true,
                ..Options::default()
            };
            let change = ChangeSet::put(Spec::Document(Box::new(record)));
            match write_documents(ledger, Entry::now(change, options)) {
                Ok(_) => return Ok(true),
                Err(error) if Instant::now() > deadline => return Err(error),
                Err(_) => sleep(CLAIM_DELAY),
            }
        }
    }
}
