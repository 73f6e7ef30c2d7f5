//! Runs the streams of an HTTP/2 connection within the connection's task.
//!
//! A tokio task for each stream would cost over 1,000 instructions more per request. Each stream
//! still has a waker of its own, so only woken streams are polled, and a panic ends only its
//! stream.
//!
//! Streams run in rounds. Each round polls the streams that were woken before it started, in wake
//! order. The task yields after a fixed number of streams, when its cooperative budget is
//! exhausted, and between rounds. A busy stream therefore cannot starve other streams or
//! connections.

use dgate_core::BoxFuture;
use dgate_core::error::catch_panic;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::mem::{swap, take};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::AcqRel, Ordering::Acquire};
use std::task::{Context, Wake, Waker};
use tokio::runtime::Handle;
use tokio::task::coop::has_budget_remaining;

/// The number of streams to poll before yielding. The runtime polls for I/O only every few dozen
/// task polls, and a CPU-bound hook consumes no cooperative budget.
const STREAMS_PER_POLL: usize = 16;

/// The states of a [`StreamWaker`]. A slot without a stream is never `ASLEEP`, so a late wake-up
/// does nothing.
const ASLEEP: u8 = 0;
const RUNNING: u8 = 1;
const WOKEN: u8 = 2;

pub(super) struct Scheduler {
    slots: Vec<Slot>,
    /// The slots without a stream.
    free: Vec<usize>,
    /// The slots that remain to be polled in this round.
    round: VecDeque<usize>,
    wakeups: Arc<Wakeups>,
    /// Delays graceful shutdown for streams that outlive the connection, because their modules may
    /// have background work.
    background_token: Option<Arc<()>>,
}

/// Holds one stream. The slot and its waker are reused for later streams.
struct Slot {
    stream: Option<BoxFuture<()>>,
    state: Arc<StreamWaker>,
    waker: Waker,
}

struct StreamWaker {
    slot: usize,
    state: AtomicU8,
    wakeups: Arc<Wakeups>,
}

/// Collects pending wake-ups, and acts as the connection's waker.
#[derive(Default)]
struct Wakeups(Mutex<Woken>);

#[derive(Default)]
struct Woken {
    slots: VecDeque<usize>,
    connection: bool,
    /// `None` while the task runs or is already woken.
    task: Option<Waker>,
}

impl Scheduler {
    pub(super) fn new(background_token: Option<Arc<()>>) -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
            round: VecDeque::new(),
            wakeups: Arc::default(),
            background_token,
        }
    }

    /// Returns the waker for h2. Every queued frame wakes it, so it avoids rescheduling a task that
    /// is already running.
    pub(super) fn connection_waker(&self) -> Waker {
        self.wakeups.clone().into()
    }

    /// Adds a stream to the next round.
    #[inline]
    pub(super) fn add(&mut self, stream: BoxFuture<()>) {
        let slot = self.free.pop().unwrap_or_else(|| self.add_slot());
        self.slots[slot].stream = Some(stream);
        self.wakeups.0.lock().slots.push_back(slot);
    }

    #[cold]
    fn add_slot(&mut self) -> usize {
        let slot = self.slots.len();
        let state = Arc::new(StreamWaker {
            slot,
            state: AtomicU8::new(WOKEN),
            wakeups: self.wakeups.clone(),
        });
        self.slots.push(Slot {
            stream: None,
            waker: state.clone().into(),
            state,
        });
        slot
    }

    /// Marks the task as running, and returns whether any streams are queued for the next round.
    pub(super) fn resume(&mut self) -> bool {
        let mut woken = self.wakeups.0.lock();
        let _task = woken.task.take();
        !woken.slots.is_empty()
    }

    /// Whether the connection has been woken since the last call.
    pub(super) fn take_connection_wakeup(&mut self) -> bool {
        take(&mut self.wakeups.0.lock().connection)
    }

    /// Returns whether a round is unfinished.
    pub(super) fn is_in_round(&self) -> bool {
        !self.round.is_empty()
    }

    /// Continues the round, or else runs a new one. `should_pause` is called after each stream.
    pub(super) fn run_round(&mut self, should_pause: impl Fn() -> bool) {
        if !self.is_in_round() {
            swap(&mut self.round, &mut self.wakeups.0.lock().slots);
        }
        for _ in 0..STREAMS_PER_POLL {
            if !has_budget_remaining() {
                return;
            }
            let Some(slot) = self.round.pop_front() else {
                return;
            };
            self.run_stream(slot);
            if should_pause() {
                return;
            }
        }
    }

    fn run_stream(&mut self, index: usize) {
        let slot = &mut self.slots[index];
        let state = &slot.state.state;
        state.swap(RUNNING, AcqRel);
        let Some(stream) = &mut slot.stream else {
            return;
        };
        let cx = &mut Context::from_waker(&slot.waker);
        // A stream reports its own panic.
        let is_pending = catch_panic(|| stream.as_mut().poll(cx).is_pending()).unwrap_or(false);
        if !is_pending {
            slot.stream = None;
            self.free.push(index);
            return;
        }
        let slept = state.compare_exchange(RUNNING, ASLEEP, AcqRel, Acquire);
        if slept.is_err() {
            self.wakeups.0.lock().slots.push_back(index);
        }
    }

    /// Lets the task sleep until something is woken. If work is left, the task runs again after the
    /// other tasks.
    pub(super) fn suspend(&mut self, task: &Waker) {
        let mut woken = self.wakeups.0.lock();
        if self.round.is_empty() && woken.slots.is_empty() && !woken.connection {
            woken.task = Some(task.clone());
            return;
        }
        drop(woken);
        task.wake_by_ref();
    }
}

impl Drop for Scheduler {
    /// Spawns the remaining streams as tasks, because their requests may still have to reach an
    /// upstream.
    fn drop(&mut self) {
        self.resume();
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        for stream in self.slots.drain(..).filter_map(|slot| slot.stream) {
            let token = self.background_token.clone();
            runtime.spawn(async move {
                stream.await;
                drop(token);
            });
        }
    }
}

impl Wakeups {
    #[inline]
    fn update_and_wake(&self, change: impl FnOnce(&mut Woken)) {
        let mut woken = self.0.lock();
        change(&mut woken);
        let task = woken.task.take();
        drop(woken);
        if let Some(task) = task {
            task.wake();
        }
    }
}

impl Wake for Wakeups {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.update_and_wake(|woken| woken.connection = true);
    }
}

impl Wake for StreamWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, AcqRel) == ASLEEP {
            self.wakeups
                .update_and_wake(|woken| woken.slots.push_back(self.slot));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use std::task::Poll;
    use tokio::sync::oneshot;
    use tokio::task::coop::consume_budget;

    /// Runs the streams until `done` receives a value.
    async fn run_until<T>(scheduler: &mut Scheduler, mut done: oneshot::Receiver<T>) -> T {
        poll_fn(|cx| {
            if let Ok(value) = done.try_recv() {
                return Poll::Ready(value);
            }
            scheduler.resume();
            scheduler.run_round(|| false);
            cx.waker().wake_by_ref();
            Poll::Pending
        })
        .await
    }

    #[test]
    fn polls_only_woken_streams_and_each_once_in_a_round() {
        let mut scheduler = Scheduler::new(None);
        let polls = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
        for number in 0..2 {
            let polls = polls.clone();
            scheduler.add(Box::pin(poll_fn(move |cx| {
                polls[number].fetch_add(1, Relaxed);
                if number == 1 {
                    cx.waker().wake_by_ref();
                    cx.waker().wake_by_ref();
                }
                Poll::Pending
            })));
        }
        for _ in 0..3 {
            scheduler.run_round(|| false);
        }
        assert_eq!(polls[0].load(Relaxed), 1);
        assert_eq!(polls[1].load(Relaxed), 3);
    }

    #[test]
    fn a_long_round_takes_several_polls() {
        let mut scheduler = Scheduler::new(None);
        for _ in 0..=STREAMS_PER_POLL {
            scheduler.add(Box::pin(async {}));
        }
        scheduler.run_round(|| false);
        assert_eq!(scheduler.free.len(), STREAMS_PER_POLL);
        assert!(scheduler.is_in_round());
        scheduler.run_round(|| false);
        assert!(!scheduler.is_in_round());
    }

    #[tokio::test]
    async fn neither_a_panic_nor_a_busy_stream_stops_the_others() {
        let mut scheduler = Scheduler::new(None);
        let (sender, done) = oneshot::channel();
        scheduler.add(Box::pin(async { panic!("on purpose") }));
        scheduler.add(Box::pin(async {
            loop {
                consume_budget().await;
            }
        }));
        scheduler.add(Box::pin(async { sender.send(7).unwrap() }));
        assert_eq!(run_until(&mut scheduler, done).await, 7);
        assert_eq!(scheduler.free, [0, 2]);
    }

    #[tokio::test]
    async fn a_stream_without_its_connection_delays_shutdown_until_it_ends() {
        let token = Arc::new(());
        let mut scheduler = Scheduler::new(Some(token.clone()));
        let (sender, done) = oneshot::channel();
        scheduler.add(Box::pin(async { sender.send(()).unwrap() }));
        drop(scheduler);
        assert_eq!(Arc::strong_count(&token), 2);
        done.await.unwrap();
        assert_eq!(Arc::strong_count(&token), 1);
    }

    #[tokio::test]
    async fn a_stream_outlives_its_connection() {
        let mut scheduler = Scheduler::new(None);
        let (start, started) = oneshot::channel();
        let (sender, done) = oneshot::channel();
        scheduler.add(Box::pin(async {
            sender.send(started.await.unwrap()).unwrap();
        }));
        scheduler.run_round(|| false);
        drop(scheduler);
        start.send(7).unwrap();
        assert_eq!(done.await, Ok(7));
    }
}
