//! Tests the index and the commands of queues, with entries at chosen times.

use super::*;
use crate::{ChangeSet, Codec, Command, Entry, Options, Rejection, clock};
use dgate_model::config::Node;
use dgate_model::resource::{Increment, read_bundle, rfc3339};
use dgate_store::{MemoryStore, Store};
use serde_json::{Value, json};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

struct Gateway {
    store: Arc<dyn Store>,
    ledger: Ledger,
    now: OffsetDateTime,
}

fn queue(name: &str) -> Key {
    Key::new(Kind::Collection, "n", name)
}

impl Gateway {
    /// Has the queue `jobs` with these settings, and the queue `failed`.
    fn new(mut jobs: Value) -> Self {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let ledger = Ledger::open(store.clone(), Codec::default(), 10).unwrap();
        let gateway = Self {
            store,
            ledger,
            now: clock::now(),
        };
        jobs["namespace"] = "n".into();
        jobs["name"] = "jobs".into();
        jobs["queue"] = true.into();
        let failed = json!({"namespace": "n", "name": "failed", "queue": true, "schema": false});
        gateway
            .apply(&json!({"namespaces": [{"name": "n"}], "collections": [jobs, failed]}))
            .unwrap();
        gateway
    }

    fn restart(&mut self) {
        self.ledger = Ledger::open(self.store.clone(), Codec::default(), 10).unwrap();
    }

    fn commit_unsynced(&self, mut entry: Entry) -> Result<(), Rejection> {
        entry.at = self.now;
        self.ledger.admit(&entry)?;
        // Replicas get the entry in this form.
        let entry = Entry::from_bytes(&entry.to_bytes()).unwrap();
        self.ledger.commit(self.ledger.plan(entry)?).map(drop)
    }

    fn commit(&self, entry: Entry) -> Result<(), Rejection> {
        self.commit_unsynced(entry)?;
        self.ledger.sync()
    }

    fn apply(&self, bundle: &Value) -> Result<(), Rejection> {
        let bundle = read_bundle(&Node::from_json(bundle)).unwrap();
        self.commit(Entry::now(ChangeSet::bundle(bundle), Options::default()))
    }

    fn send(&self, ids: &[&str], delay: Duration) -> Result<(), Rejection> {
        self.commit(send_entry(ids, delay))
    }

    fn next(&self, max_size: usize, timeout: Duration) -> NextBatch {
        let rules = BatchRules {
            max_size,
            timeout_ms: timeout.as_millis() as u64,
            max_retries: 2,
            running: &HashSet::new(),
        };
        self.ledger
            .next_batch(&queue("jobs"), &rules, self.now)
            .unwrap()
    }

    fn take(&self, max_size: usize) -> Vec<Message> {
        match self.next(max_size, Duration::ZERO) {
            NextBatch::Now(batch) => self
                .ledger
                .read_batch(&queue("jobs"), &batch, self.now)
                .unwrap(),
            _ => Vec::new(),
        }
    }

    fn due_ids(&self) -> Vec<String> {
        self.take(100)
            .into_iter()
            .map(|message| message.id)
            .collect()
    }

    fn settle(&self, messages: &[Message], outcome: &Outcome) {
        let attempts = messages.iter().map(|message| Attempt {
            id: message.id.clone(),
            revision: message.revision,
            outcome: outcome.clone(),
        });
        self.commit(entry(QueueCommand::Settle {
            namespace: "n".to_owned(),
            queue: "jobs".to_owned(),
            attempts: attempts.collect(),
        }))
        .unwrap();
    }

    /// The ready, delayed and dead messages.
    fn counts(&self, name: &str) -> [u64; 3] {
        let backlog = self.ledger.backlog(&queue(name), self.now).unwrap();
        [backlog.ready, backlog.delayed, backlog.dead]
    }
}

fn entry(command: QueueCommand) -> Entry {
    Entry::with_command(
        Command::Queue(Box::new(command)),
        ChangeSet::default(),
        Options::default(),
    )
}

fn send_entry(ids: &[&str], delay: Duration) -> Entry {
    let messages = ids.iter().map(|id| SentMessage {
        queue: "jobs".to_owned(),
        id: (*id).to_owned(),
        data: "1".to_owned(),
        delay_ms: delay.as_millis() as u64,
    });
    entry(QueueCommand::Send {
        namespace: "n".to_owned(),
        messages: messages.collect(),
    })
}

fn retried(delay: Duration) -> Outcome {
    Outcome::Retried {
        error: "down".to_owned(),
        delay_ms: delay.as_millis() as u64,
    }
}

fn exhausted(dead_letter_queue: Option<&str>) -> Outcome {
    Outcome::Exhausted {
        error: "down".to_owned(),
        dead_letter_queue: dead_letter_queue.map(str::to_owned),
    }
}

#[test]
fn delivers_by_due_time_and_then_in_sending_order() {
    let mut gateway = Gateway::new(json!({}));
    gateway.send(&["later"], HOUR).unwrap();
    gateway.send(&["z"], Duration::ZERO).unwrap();
    gateway.send(&["a", "b"], Duration::ZERO).unwrap();
    assert_eq!(gateway.due_ids(), ["z", "a", "b"]);
    gateway.settle(&gateway.take(3), &Outcome::Acknowledged);
    assert_eq!(gateway.next(1, Duration::ZERO), NextBatch::After(HOUR));
    gateway.now += HOUR;
    assert_eq!(gateway.due_ids(), ["later"]);
}

#[test]
fn delivers_only_durable_messages() {
    let gateway = Gateway::new(json!({}));
    gateway
        .commit_unsynced(send_entry(&["a"], Duration::ZERO))
        .unwrap();
    assert_eq!(gateway.next(1, Duration::ZERO), NextBatch::None);
    gateway.ledger.sync().unwrap();
    assert_eq!(gateway.due_ids(), ["a"]);
}

#[test]
fn waits_for_a_full_batch_until_the_timeout() {
    let mut gateway = Gateway::new(json!({}));
    let timeout = Duration::from_secs(30);
    gateway.send(&["a"], Duration::ZERO).unwrap();
    assert_eq!(gateway.next(2, timeout), NextBatch::After(timeout));
    assert!(matches!(gateway.next(1, timeout), NextBatch::Now(_)));
    gateway.now += timeout;
    assert!(matches!(gateway.next(2, timeout), NextBatch::Now(_)));
}

#[test]
fn runs_the_last_retry_alone() {
    let gateway = Gateway::new(json!({}));
    gateway.send(&["a", "b"], Duration::ZERO).unwrap();
    gateway.settle(&gateway.take(10), &retried(Duration::ZERO));
    assert_eq!(gateway.due_ids(), ["a", "b"]);
    gateway.settle(&gateway.take(10), &retried(Duration::ZERO));
    assert_eq!(gateway.due_ids(), ["a"]);
}

#[test]
fn ignores_the_outcome_of_a_message_that_has_changed() {
    let gateway = Gateway::new(json!({}));
    gateway.send(&["a"], Duration::ZERO).unwrap();
    let running = gateway.take(1);
    gateway
        .apply(
            &json!({"documents": [{"namespace": "n", "collection": "jobs", "id": "a", "data": 2}]}),
        )
        .unwrap();
    gateway.settle(&running, &Outcome::Acknowledged);
    assert_eq!(gateway.take(1)[0].data, "2");
}

#[test]
fn moves_an_exhausted_message_unless_that_would_replace_another() {
    let gateway = Gateway::new(json!({}));
    for (dead, moved) in [(0, 1), (1, 1)] {
        gateway.send(&["a"], Duration::ZERO).unwrap();
        gateway.settle(&gateway.take(1), &exhausted(Some("failed")));
        assert_eq!(gateway.counts("jobs"), [0, 0, dead]);
        assert_eq!(gateway.counts("failed"), [moved, 0, 0]);
    }
}

#[test]
fn counts_dead_letters_towards_the_limit_and_still_drains() {
    let gateway = Gateway::new(json!({"max_messages": 2}));
    gateway.send(&["a", "b"], Duration::ZERO).unwrap();
    gateway.settle(&gateway.take(1), &exhausted(None));
    assert!(matches!(
        gateway.send(&["c"], Duration::ZERO),
        Err(Rejection::QueueFull { limit: 2, .. })
    ));
    gateway.settle(&gateway.take(1), &Outcome::Acknowledged);
    assert!(gateway.send(&["c", "d"], Duration::ZERO).is_err());
    gateway.send(&["c"], Duration::ZERO).unwrap();
    assert_eq!(gateway.counts("jobs"), [1, 0, 1]);
}

#[test]
fn ttl_starts_when_due_ignores_retries_and_spares_dead_letters() {
    let mut gateway = Gateway::new(json!({"ttl": "2h"}));
    gateway.send(&["dead", "retried"], HOUR * 5).unwrap();
    gateway.now += HOUR * 6;
    gateway.settle(&gateway.take(1), &exhausted(None));
    gateway.settle(&gateway.take(1), &retried(Duration::ZERO));
    assert_eq!(gateway.due_ids(), ["retried"]);
    gateway.now += HOUR * 2;
    let mut sweep = Entry::now(ChangeSet::default(), Options::default());
    sweep.sweep_until = Some(millis(gateway.now));
    gateway.commit(sweep).unwrap();
    assert_eq!(gateway.counts("jobs"), [0, 0, 1]);
    assert_eq!(
        gateway
            .ledger
            .backlog(&queue("jobs"), gateway.now)
            .unwrap()
            .expired,
        1
    );
}

#[test]
fn keeps_delays_when_a_fast_clock_is_corrected() {
    let mut gateway = Gateway::new(json!({}));
    gateway.now += HOUR * 1000;
    gateway.send(&["now"], Duration::ZERO).unwrap();
    gateway.send(&["later"], HOUR).unwrap();
    gateway.now -= HOUR * 1000;
    assert_eq!(gateway.due_ids(), ["now"]);
    gateway.settle(&gateway.take(1), &retried(HOUR * 2));
    gateway.now += HOUR;
    assert_eq!(gateway.due_ids(), ["later"]);
    gateway.now += HOUR;
    assert_eq!(gateway.due_ids(), ["later", "now"]);
}

#[test]
fn rebuilds_the_index_after_a_restart() {
    let mut gateway = Gateway::new(json!({}));
    let ids: Vec<_> = (0..PAGE_MESSAGES + 50).map(|n| n.to_string()).collect();
    gateway
        .send(
            &ids.iter().map(String::as_str).collect::<Vec<_>>(),
            Duration::ZERO,
        )
        .unwrap();
    gateway.settle(&gateway.take(20), &retried(HOUR));
    gateway.settle(&gateway.take(30), &exhausted(None));
    let before = gateway.ledger.backlog(&queue("jobs"), gateway.now).unwrap();
    gateway.restart();
    assert_eq!(gateway.counts("jobs"), [PAGE_MESSAGES as u64, 20, 30]);
    assert_eq!(
        gateway.ledger.backlog(&queue("jobs"), gateway.now).unwrap(),
        before
    );
}

#[test]
fn only_an_empty_collection_changes_whether_it_is_a_queue() {
    let gateway = Gateway::new(json!({}));
    let declare = |queue: bool| {
        gateway.apply(&json!({"collections": [{"namespace": "n", "name": "jobs", "queue": queue}]}))
    };
    let document =
        json!({"documents": [{"namespace": "n", "collection": "jobs", "id": "a", "data": 1}]});
    gateway.apply(&document).unwrap();
    assert!(
        declare(false)
            .unwrap_err()
            .to_string()
            .contains("is not empty")
    );
    gateway.settle(&gateway.take(1), &Outcome::Acknowledged);
    declare(false).unwrap();
    assert!(
        gateway
            .send(&["b"], Duration::ZERO)
            .unwrap_err()
            .to_string()
            .contains("is not a queue")
    );
    gateway.apply(&document).unwrap();
    assert!(
        declare(true)
            .unwrap_err()
            .to_string()
            .contains("is not empty")
    );
}

#[test]
fn postponed_message_starts_its_ttl_later() {
    let mut gateway = Gateway::new(json!({"ttl": "1h"}));
    let [expires_at, due] = [1, 5].map(|hours| rfc3339(gateway.now + HOUR * hours));
    let message = json!({"namespace": "n", "collection": "jobs", "id": "a", "data": 1, "expires_at": expires_at, "delivery": {"due": due}});
    gateway.apply(&json!({"documents": [message]})).unwrap();
    gateway.now += HOUR * 5;
    assert_eq!(gateway.due_ids(), ["a"]);
}

#[test]
fn increment_obeys_the_limit() {
    let gateway = Gateway::new(json!({"max_messages": 1}));
    gateway.send(&["a"], Duration::ZERO).unwrap();
    let counter = (Key::document("n", "jobs", "b"), Increment::default());
    let command = Command::Increment(Box::new(counter));
    let entry = Entry::with_command(command, ChangeSet::default(), Options::default());
    assert!(matches!(
        gateway.commit(entry),
        Err(Rejection::QueueFull { .. })
    ));
}
