//! Delivers the messages of queues to their consumers, at least once.
//!
//! Only a cluster's leader, or a single gateway, consumes, so a message needs no lease. The
//! `dispatcher` thread exists only while a module consumes a queue. It selects batches, and `batch`
//! runs each on another thread and commits its outcomes.

#[cfg(feature = "js")]
mod batch;
#[cfg(feature = "js")]
mod dispatcher;
#[cfg(feature = "js")]
mod manual;

use super::Control;
use dgate_ledger::queues::Backlog;
use dgate_ledger::{LedgerError, clock};
use dgate_model::resource::{Key, Kind};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

/// A gateway's state for delivering messages.
#[derive(Default)]
pub(super) struct Deliveries {
    #[cfg(feature = "js")]
    dispatcher: dispatcher::DispatcherThread,
    activity: Arc<Mutex<HashMap<Key, Activity>>>,
}

/// What this node has done for a queue since it started.
#[derive(Clone, Copy, Debug, Default)]
pub struct Activity {
    /// The finished attempts, by their outcome.
    pub acknowledged: u64,
    pub retried: u64,
    pub exhausted: u64,
    /// Whether the last batch could not start.
    is_failing: bool,
}

/// A queue as operators see it.
pub struct QueueStatus {
    /// The queue's collection.
    pub key: Key,
    pub backlog: Backlog,
    /// The time since the oldest ready message became due.
    pub age: Duration,
    pub max_messages: u64,
    pub has_working_consumer: bool,
    pub activity: Activity,
}

impl Control {
    /// Describes the queues that `is_wanted` selects. Blocks while a queue is read for the first time.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn queue_statuses(
        &self,
        is_wanted: impl Fn(&Key) -> bool,
    ) -> Result<Vec<QueueStatus>, LedgerError> {
        let state = self.state();
        let is_queue = |key: &Key| state.queue(key).is_some();
        self.deliveries
            .activity
            .lock()
            .retain(|key, _| is_queue(key));
        let is_consuming = self.leadership() == Some(true);
        let mut consumed = None;
        let now = clock::now();
        let mut statuses = Vec::new();
        for (key, _) in state.of_kind(Kind::Collection) {
            let Some(queue) = state.queue(key).filter(|_| is_wanted(key)) else {
                continue;
            };
            let backlog = self.ledger.backlog(key, now)?;
            let activity = self.deliveries.activity.lock().get(key).copied();
            let activity = activity.unwrap_or_default();
            let has_consumer = consumed
                .get_or_insert_with(|| self.consumed_queues())
                .contains(key);
            statuses.push(QueueStatus {
                key: key.clone(),
                backlog,
                age: backlog.age(now),
                max_messages: queue.max_messages(),
                has_working_consumer: has_consumer && !(is_consuming && activity.is_failing),
                activity,
            });
        }
        Ok(statuses)
    }

    /// Returns whether this node consumes, or `None` while its cluster has no leader.
    fn leadership(&self) -> Option<bool> {
        self.ledger.log().map_or(Some(true), |log| log.leadership())
    }

    #[cfg(feature = "js")]
    fn consumed_queues(&self) -> BTreeSet<Key> {
        let snapshot = self.snapshot.load();
        snapshot
            .queue_consumers()
            .map(|consumer| consumer.queue)
            .collect()
    }

    /// A build without the module runtime has no consumers.
    #[cfg(not(feature = "js"))]
    fn consumed_queues(&self) -> BTreeSet<Key> {
        BTreeSet::new()
    }
}
