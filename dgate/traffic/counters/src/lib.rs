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
//! - `quotas`: the counts of calendar quotas, and the usage report
//! - `report_watch`: restores the usage report after an eviction
//! - `server`: the settings and the connection

mod batch;
mod counts;
mod quotas;
mod report_watch;
mod server;
mod sync;

pub use server::Server;

use counts::Counts;
use dgate_core::BoxFuture;
use dgate_core::internal::quota::Durability;
use dgate_core::quota::{Charge, Claim, Grant, Source, Store};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use tokio::sync::{mpsc, oneshot};

/// Maximum number of questions that wait for a batch. The local copy answers further ones.
const MAX_WAITING: usize = 4096;

/// The counts in Redis. Its thread ends with the last clone.
#[derive(Clone)]
pub struct RedisStore {
    shared: Arc<Shared>,
    questions: mpsc::Sender<Question>,
    prefix: String,
}

/// What the workers share with the thread.
#[derive(Default)]
struct Shared {
    counts: Counts,
    /// Why the gateway counts alone.
    failure: Mutex<Option<String>>,
    /// Whether there is a `failure`. Requests read this without a lock.
    is_alone: AtomicBool,
    /// Whether changes may have left `counts` that the server has not confirmed.
    is_sending: AtomicBool,
    /// For reading the usage report.
    connection: Mutex<Option<redis::aio::MultiplexedConnection>>,
    report_failure: Mutex<Option<String>>,
    eviction_policy: Mutex<Option<String>>,
    durability: Mutex<Durability>,
}

/// Something that a request waits for. It is dropped if the server does not answer.
enum Question {
    Claim(Claim, oneshot::Sender<Grant>),
    Load(u128, oneshot::Sender<()>),
}

impl RedisStore {
    /// Connects in the background, so the gateway starts without the server too.
    ///
    /// # Errors
    /// The thread cannot start.
    pub fn start(server: Server) -> io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let (questions, receiver) = mpsc::channel(MAX_WAITING);
        let prefix = server.prefix().to_owned();
        sync::start(server, shared.clone(), receiver)?;
        Ok(Self {
            shared,
            questions,
            prefix,
        })
    }

    fn ask(&self, question: Question) {
        if !self.shared.is_alone.load(SeqCst) {
            let _ = self.questions.try_send(question);
        }
    }
}

impl Source for RedisStore {
    fn claim(&self, claim: Claim) -> BoxFuture<Option<Grant>> {
        let (sender, answer) = oneshot::channel();
        self.ask(Question::Claim(claim, sender));
        let shared = self.shared.clone();
        Box::pin(async move {
            let grant = answer.await;
            Some(grant.unwrap_or_else(|_| shared.counts.grant_alone(&claim)))
        })
    }
}

impl Store for RedisStore {
    fn is_current(&self, account: u128) -> bool {
        self.shared.counts.is_current(account)
    }

    fn load(&self, account: u128, rate: f64, spent_earlier: f64) -> BoxFuture<()> {
        self.shared.counts.take_over(account, rate, spent_earlier);
        let (sender, answer) = oneshot::channel();
        self.ask(Question::Load(account, sender));
        Box::pin(async move {
            let _ = answer.await;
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
