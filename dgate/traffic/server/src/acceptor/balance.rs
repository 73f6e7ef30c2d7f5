//! Spreads long-lived connections evenly over the workers.
//!
//! The kernel assigns connections by a hash, which is even only for large numbers. A load balancer
//! or a gRPC client opens few connections, so one worker could saturate while others are idle. The
//! accepting worker therefore transfers a new connection to a clearly emptier worker, before TLS or
//! HTTP begins.
//!
//! A transfer costs a few system calls, which are wasted on a short connection. Lifetimes are not
//! known in advance, so wasted transfers are counted afterwards, and a listener with too many of
//! them keeps the kernel's choice for a moment.

use super::{Accepted, report_failure};
use crate::drain::Level;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The maximum number of transferred connections that wait for one worker. A blocked worker
/// receives no more.
const INBOX_CAPACITY: usize = 32;
/// A transfer is wasted if its connection closes within this time.
const SHORT_LIFETIME: Duration = Duration::from_secs(1);
/// The number of transfers that a listener may waste per second and worker.
const WASTED_PER_SECOND: u64 = 100;
const MICROS_PER_SECOND: u64 = 1_000_000;

/// The connection counts of a server's workers. Listeners and workers are identified by their
/// indexes.
#[derive(Debug)]
pub(crate) struct Balancer {
    workers: Vec<WorkerLoad>,
    /// One budget per listener.
    budgets: Vec<WasteBudget>,
}

#[derive(Debug)]
struct WorkerLoad {
    /// Counted separately, so that thousands of idle browsers do not hide a few busy connections on
    /// another port.
    by_listener: Vec<Counter>,
    /// Breaks ties, for example among many listeners with one connection each.
    total: Counter,
    inbox: mpsc::Sender<Transfer>,
}

/// Aligned, so that two workers do not write to the same cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Counter(AtomicUsize);

/// A worker's connection counts at one moment, ordered from the emptiest worker to the fullest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    on_listener: usize,
    total: usize,
    worker: usize,
}

#[derive(Debug)]
struct Transfer {
    listener: usize,
    accepted: Accepted,
}

/// The connections that other workers have transferred to one worker.
pub(crate) struct ConnectionInbox(mpsc::Receiver<Transfer>);

/// Counts a connection for its worker until it is dropped.
#[derive(Debug)]
pub(super) struct Assignment {
    balancer: Arc<Balancer>,
    listener: usize,
    worker: usize,
    transferred_at: Option<Instant>,
}

impl Balancer {
    /// Returns the balancer and each worker's inbox.
    pub(crate) fn new(workers: usize, listeners: usize) -> (Arc<Self>, Vec<ConnectionInbox>) {
        let mut loads = Vec::new();
        let mut inboxes = Vec::new();
        for _ in 0..workers {
            let (sender, receiver) = mpsc::channel(INBOX_CAPACITY);
            loads.push(WorkerLoad {
                by_listener: (0..listeners).map(|_| Counter::default()).collect(),
                total: Counter::default(),
                inbox: sender,
            });
            inboxes.push(ConnectionInbox(receiver));
        }
        let balancer = Self {
            workers: loads,
            budgets: (0..listeners).map(|_| WasteBudget::new(workers)).collect(),
        };
        (Arc::new(balancer), inboxes)
    }

    /// Transfers a connection that the worker `acceptor` has accepted, or returns it if that worker
    /// should serve it.
    pub(crate) fn dispatch(
        self: &Arc<Self>,
        listener: usize,
        acceptor: usize,
        mut accepted: Accepted,
    ) -> Option<Accepted> {
        // During shutdown, another worker may already have exited. Before shutdown, the
        // connection's guard keeps all workers running.
        if self.workers.len() == 1 || accepted.guard.level() >= Level::Draining {
            return Some(accepted);
        }
        let mut assignment = self.assign(listener, acceptor);
        if assignment.worker != acceptor {
            if let Ok(slot) = self.workers[assignment.worker].inbox.try_reserve() {
                accepted.permit.assignment = Some(assignment);
                slot.send(Transfer { listener, accepted });
                return None;
            }
            assignment = self.assign_to(listener, acceptor).0;
        }
        accepted.permit.assignment = Some(assignment);
        Some(accepted)
    }

    /// Chooses a worker and counts the connection for it.
    fn assign(self: &Arc<Self>, listener: usize, acceptor: usize) -> Assignment {
        // Workers that accept concurrently may choose the same target. If the target's count rose
        // after it was read, another worker won the race, so drop this assignment and choose again.
        for _ in 0..self.workers.len() {
            let chosen = self.choose(listener, acceptor);
            let (mut assignment, previous_count) = self.assign_to(listener, chosen.worker);
            if previous_count <= chosen.on_listener {
                assignment.transferred_at = (chosen.worker != acceptor).then(Instant::now);
                return assignment;
            }
        }
        self.assign_to(listener, acceptor).0
    }

    /// Assigns a connection to `worker`, and also returns the worker's previous connection count on
    /// this listener.
    fn assign_to(self: &Arc<Self>, listener: usize, worker: usize) -> (Assignment, usize) {
        let load = &self.workers[worker];
        let previous_count = load.by_listener[listener].0.fetch_add(1, Relaxed);
        load.total.0.fetch_add(1, Relaxed);
        let assignment = Assignment {
            balancer: self.clone(),
            listener,
            worker,
            transferred_at: None,
        };
        (assignment, previous_count)
    }

    fn choose(&self, listener: usize, acceptor: usize) -> Candidate {
        let current = self.candidate(listener, acceptor);
        if current.total == 0 || self.budgets[listener].is_exhausted() {
            return current;
        }
        (0..self.workers.len())
            .filter(|worker| self.workers[*worker].inbox.capacity() > 0)
            .map(|worker| self.candidate(listener, worker))
            .filter(|other| other.is_significantly_less_loaded(current))
            .min()
            .unwrap_or(current)
    }

    fn candidate(&self, listener: usize, worker: usize) -> Candidate {
        let load = &self.workers[worker];
        Candidate {
            on_listener: load.by_listener[listener].0.load(Relaxed),
            total: load.total.0.load(Relaxed),
            worker,
        }
    }
}

impl Candidate {
    /// Tolerates a difference of one eighth, so that few connections are balanced exactly and many
    /// are rarely transferred.
    fn is_significantly_less_loaded(self, other: Self) -> bool {
        let is_clearly_less = |count: usize, than: usize| count + count / 8 < than;
        if self.on_listener == other.on_listener {
            return is_clearly_less(self.total, other.total);
        }
        is_clearly_less(self.on_listener, other.on_listener)
    }
}

impl ConnectionInbox {
    /// Passes each connection to `serve`, with the index of its listener. Runs until the worker
    /// exits.
    pub(crate) async fn receive(mut self, serve: impl Fn(usize, Accepted)) {
        while let Some(transfer) = self.0.recv().await {
            let accepted = transfer.accepted;
            // The socket is still registered with the runtime that accepted it.
            match accepted.stream.into_std().and_then(TcpStream::from_std) {
                Ok(stream) => serve(transfer.listener, Accepted { stream, ..accepted }),
                Err(error) => report_failure(&accepted.local, &error),
            }
        }
    }
}

impl Drop for Assignment {
    fn drop(&mut self) {
        let load = &self.balancer.workers[self.worker];
        load.by_listener[self.listener].0.fetch_sub(1, Relaxed);
        load.total.0.fetch_sub(1, Relaxed);
        if let Some(transferred_at) = self.transferred_at
            && transferred_at.elapsed() < SHORT_LIFETIME
        {
            self.balancer.budgets[self.listener].charge();
        }
    }
}

/// A leaky bucket that holds one second's worth of wasted transfers. Times are in microseconds
/// since `created`.
#[derive(Debug)]
struct WasteBudget {
    created: Instant,
    empty_at: AtomicU64,
    cost_per_transfer: u64,
}

impl WasteBudget {
    fn new(workers: usize) -> Self {
        Self {
            created: Instant::now(),
            empty_at: AtomicU64::new(0),
            cost_per_transfer: MICROS_PER_SECOND / WASTED_PER_SECOND / workers as u64,
        }
    }

    fn now(&self) -> u64 {
        self.created.elapsed().as_micros() as u64
    }

    fn is_exhausted(&self) -> bool {
        self.empty_at.load(Relaxed) >= self.now() + MICROS_PER_SECOND
    }

    fn charge(&self) {
        let now = self.now();
        // Even if thousands of connections close together, transfers resume after a second.
        let latest = now + 2 * MICROS_PER_SECOND;
        let _ = self.empty_at.try_update(Relaxed, Relaxed, |empty_at| {
            Some((empty_at.max(now) + self.cost_per_transfer).min(latest))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(assignments: &[Assignment]) -> [usize; 4] {
        let mut counts = [0; 4];
        for assignment in assignments {
            counts[assignment.worker] += 1;
        }
        counts
    }

    #[test]
    fn spreads_a_burst_that_one_worker_accepts() {
        let (balancer, _inboxes) = Balancer::new(4, 1);
        let open: Vec<_> = (0..4000).map(|_| balancer.assign(0, 0)).collect();
        assert_eq!(counts(&open[..4]), [1; 4]);
        assert_eq!(counts(&open[..32]), [8; 4]);
        assert!(counts(&open).iter().all(|count| *count <= 1125));
    }

    #[test]
    fn replaces_a_closed_connection_on_the_same_worker() {
        let (balancer, _inboxes) = Balancer::new(4, 1);
        let mut open: Vec<_> = (0..8).map(|_| balancer.assign(0, 0)).collect();
        open.retain(|assignment| assignment.worker != 2);
        assert_eq!(balancer.assign(0, 1).worker, 2);
    }

    #[test]
    fn spreads_listeners_with_one_connection_each() {
        let (balancer, _inboxes) = Balancer::new(4, 8);
        let open: Vec<_> = (0..8).map(|port| balancer.assign(port, 0)).collect();
        assert_eq!(counts(&open), [2; 4]);
    }

    #[test]
    fn a_crowded_listener_does_not_unbalance_another() {
        let (balancer, _inboxes) = Balancer::new(4, 2);
        let _crowd: Vec<_> = (0..1000).map(|_| balancer.assign(0, 0)).collect();
        let open: Vec<_> = (0..4).map(|_| balancer.assign(1, 0)).collect();
        assert_eq!(counts(&open), [1; 4]);
    }

    #[test]
    fn skips_a_worker_whose_inbox_is_full() {
        let (balancer, _inboxes) = Balancer::new(4, 1);
        let inbox = &balancer.workers[1].inbox;
        let _waiting = inbox.try_reserve_many(INBOX_CAPACITY).unwrap();
        let open: Vec<_> = (0..6).map(|_| balancer.assign(0, 0)).collect();
        assert_eq!(counts(&open), [2, 0, 2, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn limits_the_transfers_of_short_connections() {
        let (balancer, _inboxes) = Balancer::new(4, 1);
        let transfers = || {
            (0..5000)
                .filter(|_| balancer.assign(0, 0).worker != 0)
                .count()
        };
        assert_eq!(transfers(), 0);
        let _long_lived = balancer.assign(0, 0);
        assert_eq!(transfers(), 400);
        tokio::time::advance(Duration::from_millis(100)).await;
        assert_eq!(transfers(), 40);
    }
}
