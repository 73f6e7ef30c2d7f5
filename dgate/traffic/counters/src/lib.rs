//! Implements the `counters` setting, which stores the counts for `scope: cluster` limits in Redis
//! or Valkey.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It provides a
//! [`Store`] for the `rate-limit` plugin, which reserves tokens in batches and admits requests just
//! as it does in a cluster.
//!
//! Each count decreases at a constant rate. For a budget it represents spending, and for a token
//! bucket it represents the time until the bucket is full. Only amounts and rates are sent, so
//! gateway clocks need not be synchronized.
//!
//! - `counts`: this gateway's local copy of the counts that it uses, including unsent changes
//! - `sync`: the thread that sends one batch at a time, and connects again after a failure
//! - `batch`: the arguments and the reply of `batch.lua`, the script that the server runs
//! - `backlog`: the unsent changes of a stopped gateway, which the next process sends
//! - `quotas`: the counts of calendar quotas, and the usage report
//! - `report_watch`: restores the usage report after an eviction
//! - `server`: the settings and the connection
//! - `broadcast`: the link of `BroadcastChannel`, which uses the same server

mod backlog;
mod batch;
mod broadcast;
mod counts;
mod quotas;
mod report_watch;
mod server;
mod sync;

pub use broadcast::link_broadcasts;
pub use server::Server;

use backlog::Backlog;
use counts::Counts;
use dgate_core::BoxFuture;
use dgate_core::internal::quota::Durability;
use dgate_core::quota::{Charge, Claim, Grant, Source, Store};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};

/// The maximum number of queries waiting for a batch. Further queries use the local copy.
const MAX_WAITING: usize = 4096;

/// A counter store backed by Redis. Its background thread exits when the last clone is dropped.
#[derive(Clone)]
pub struct RedisStore {
    shared: Arc<Shared>,
    queries: mpsc::Sender<Query>,
    prefix: String,
    /// `counters.timeout`
    timeout: Duration,
    /// `None` once the backlog has been taken.
    thread: Arc<Mutex<Option<JoinHandle<Backlog>>>>,
}

/// State shared by the workers and the background thread.
#[derive(Default)]
struct Shared {
    counts: Counts,
    /// The error that made the gateway fall back to local counting.
    failure: Mutex<Option<String>>,
    /// Whether there is a `failure`. Requests read this without a lock.
    is_disconnected: AtomicBool,
    /// Whether changes taken from `counts` may still be unconfirmed.
    is_sending: AtomicBool,
    /// For reading the usage report, and for sending a backlog.
    connection: Mutex<Option<redis::aio::MultiplexedConnection>>,
    report_failure: Mutex<Option<String>>,
    eviction_policy: Mutex<Option<String>>,
    durability: Mutex<Durability>,
    /// Makes the background thread exit with its backlog.
    stop: Notify,
}

/// A Redis operation that a request waits for. If Redis does not respond, it is dropped and the
/// request uses the local copy.
enum Query {
    Claim(Claim, oneshot::Sender<Grant>),
    Load(u128, oneshot::Sender<()>),
}

impl RedisStore {
    /// Starts the store. It connects in the background, so the gateway can start while Redis is
    /// unavailable.
    ///
    /// # Errors
    /// The thread cannot start.
    pub fn start(server: Server) -> io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let (queries, receiver) = mpsc::channel(MAX_WAITING);
        let prefix = server.prefix().to_owned();
        let timeout = server.timeout;
        let thread = sync::start(server, shared.clone(), receiver)?;
        Ok(Self {
            shared,
            queries,
            prefix,
            timeout,
            thread: Arc::new(Mutex::new(Some(thread))),
        })
    }

    fn enqueue(&self, query: Query) {
        if !self.shared.is_disconnected.load(SeqCst) {
            let _ = self.queries.try_send(query);
        }
    }
}

impl Source for RedisStore {
    fn claim(&self, claim: Claim) -> BoxFuture<Option<Grant>> {
        let (sender, receiver) = oneshot::channel();
        self.enqueue(Query::Claim(claim, sender));
        let shared = self.shared.clone();
        Box::pin(async move {
            let grant = receiver.await;
            Some(grant.unwrap_or_else(|_| shared.counts.grant_locally(&claim)))
        })
    }
}

impl Store for RedisStore {
    fn is_current(&self, account: u128) -> bool {
        self.shared.counts.is_current(account)
    }

    fn load(&self, account: u128, rate: f64, spent_earlier: f64) -> BoxFuture<()> {
        self.shared
            .counts
            .import_stored(account, rate, spent_earlier);
        let (sender, receiver) = oneshot::channel();
        self.enqueue(Query::Load(account, sender));
        Box::pin(async move {
            let _ = receiver.await;
        })
    }

    fn spent(&self, account: u128) -> f64 {
        self.shared.counts.amount(account)
    }

    fn rate(&self, account: u128) -> Option<f64> {
        self.shared.counts.rate(account)
    }

    fn charge(&self, charge: Charge) -> f64 {
        self.shared.counts.charge(charge)
    }

    fn has_unsent_changes(&self) -> bool {
        self.shared.counts.has_due() || self.shared.is_sending.load(SeqCst)
    }

    fn failure(&self) -> Option<String> {
        self.shared.failure.lock().clone()
    }
}
