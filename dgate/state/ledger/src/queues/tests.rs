//! Tests the index and the commands of queues, with entries at chosen times.

use super::loading::PAGE_MESSAGES;
use super::*;
use crate::record::DocumentRecord;
use crate::{ChangeSet, Codec, Command, Entry, Op, Options, Rejection, clock, layout};
use dgate_model::config::Node;
use dgate_model::resource::{Increment, read_bundle, rfc3339};
use dgate_store::{Batch, MemoryStore, Store};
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

    fn sweep(&self) {
        let mut sweep = Entry::now(ChangeSet::default(), Options::default());
        sweep.sweep_until = Some(millis(self.now));
        self.commit(sweep).unwrap();
    }

    fn install_in(&self, other: &Self) {
        let mut lines = Vec::new();
        let mut add = |line: &str| {
            lines.push(Ok(line.to_owned()));
            true
        };
        self.ledger.copy(&mut add).unwrap();
        let mut lines = lines.into_iter().skip(1);
        other.ledger.replace(&mut lines, Vec::new()).unwrap();
    }

    fn key_count(&self, prefix: &str) -> usize {
        let mut count = 0;
        let scanned = self.ledger.scan(prefix.as_bytes(), &mut |_, _| {
            count += 1;
            Ok(())
        });
        scanned.map(|()| count).unwrap()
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
    assert!(gateway.due_ids().is_empty());
    assert_eq!(gateway.counts("jobs"), [0, 0, 1]);
    gateway.sweep();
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
    gateway.restart();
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
fn reads_a_delayed_message_only_when_it_is_nearly_due() {
    let mut gateway = Gateway::new(json!({}));
    gateway.send(&["a"], Duration::ZERO).unwrap();
    gateway.send(&["b"], HOUR).unwrap();
    gateway.settle(&gateway.take(1), &Outcome::Acknowledged);
    gateway.send(&["c"], Duration::ZERO).unwrap();
    let mut damage = Batch::new();
    damage.put(layout::document(&Key::document("n", "jobs", "b")), "?");
    gateway.store.write(damage).unwrap();
    gateway.restart();
    assert_eq!(gateway.counts("jobs"), [1, 1, 0]);
    assert_eq!(gateway.due_ids(), ["c"]);
    let when_due = gateway.ledger.backlog(&queue("jobs"), gateway.now + HOUR);
    assert!(when_due.is_err());
}

#[test]
fn finds_more_than_a_page_of_messages_with_one_due_time() {
    let mut gateway = Gateway::new(json!({}));
    let ids = Vec::from_iter((0..2 * PAGE_MESSAGES + 1).map(|n| n.to_string()));
    let ids = Vec::from_iter(ids.iter().map(String::as_str));
    gateway.send(&ids, HOUR).unwrap();
    assert_eq!(gateway.counts("jobs"), [0, ids.len() as u64, 0]);
    gateway.now += HOUR;
    assert_eq!(gateway.counts("jobs"), [ids.len() as u64, 0, 0]);
}

#[test]
fn a_queue_that_is_created_again_starts_empty() {
    for is_one_changeset in [false, true] {
        let mut gateway = Gateway::new(json!({}));
        // One commit cannot delete this many, so a tombstone hides the rest.
        let ids = Vec::from_iter((0..PAGE_MESSAGES).map(|n| n.to_string()));
        let ids = Vec::from_iter(ids.iter().map(String::as_str));
        gateway.send(&ids, HOUR).unwrap();
        gateway.send(&["ready"], Duration::ZERO).unwrap();
        let jobs = gateway.ledger.committed().get(&queue("jobs")).cloned();
        let creation = ChangeSet::put(jobs.unwrap().spec.clone());
        let cascade = Options {
            cascade: true,
            ..Options::default()
        };
        let mut change = creation.clone();
        change.ops.insert(0, Op::Delete(queue("jobs")));
        if !is_one_changeset {
            let deletion = Entry::now(ChangeSet::delete(queue("jobs")), cascade.clone());
            gateway.commit(deletion).unwrap();
            assert_eq!(gateway.key_count("queue/"), 1);
            change = creation;
        }
        gateway.commit(Entry::now(change, cascade)).unwrap();
        gateway.send(&["999"], HOUR * 2).unwrap();
        gateway.now += HOUR;
        assert_eq!(gateway.counts("jobs"), [0, 1, 0]);
        gateway.ledger.remove_deleted(HOUR);
        assert_eq!(gateway.key_count("due/"), 1);
    }
}

/// Compares the counts and the order with the documents after each random step.
#[test]
fn agrees_with_the_documents_across_restarts_snapshots_and_expiry() {
    let mut random = fastrand::Rng::with_seed(178);
    let mut gateway = Gateway::new(json!({"ttl": "10m"}));
    let mut other = Gateway::new(json!({}));
    for step in 0..1500 {
        let delay = Duration::from_secs([0, 0, 3, 30, 900][random.usize(..5)]);
        match random.u8(..14) {
            0..6 => {
                let id = random.u8(..60).to_string();
                gateway.send(&[&id], delay).unwrap();
            }
            6 => gateway.settle(&gateway.take(2), &Outcome::Acknowledged),
            7 | 8 => gateway.settle(&gateway.take(2), &retried(delay)),
            9 => gateway.settle(&gateway.take(1), &exhausted(None)),
            10 | 11 => {
                gateway.now += delay / 4 + Duration::from_secs(1);
                gateway.sweep();
            }
            12 => gateway.restart(),
            _ => {
                gateway.install_in(&other);
                other.now = gateway.now;
                std::mem::swap(&mut gateway, &mut other);
            }
        }
        let mut expected = Backlog::default();
        let mut ready = Vec::new();
        let mut dated = 0;
        let prefix = layout::documents(Some("n"), Some("jobs"));
        let mut visit = |key: Key, record: DocumentRecord, _: &[u8]| {
            let head = record.head;
            let due = head.due().unwrap_or(millis(head.updated_at));
            dated += usize::from(head.due().is_some());
            if head.is_dead() {
                expected.dead += 1;
            } else if due > millis(gateway.now) {
                expected.delayed += 1;
            } else {
                ready.push((due, head.revision, key.place().1.to_owned()));
            }
            Ok(true)
        };
        let end = layout::prefix_end(&prefix);
        gateway
            .ledger
            .scan_documents(&prefix, &end, &mut visit)
            .unwrap();
        ready.sort();
        expected.ready = ready.len() as u64;
        expected.bytes = expected.ready + expected.delayed;
        expected.oldest_due = ready.first().map(|(due, ..)| *due);
        let found = gateway.ledger.backlog(&queue("jobs"), gateway.now).unwrap();
        expected.expired = found.expired;
        assert_eq!(found, expected, "step {step}");
        assert_eq!(gateway.key_count("due/"), dated, "step {step}");
        let ready = Vec::from_iter(ready.into_iter().map(|(.., id)| id));
        assert!(ready.starts_with(&gateway.due_ids()), "step {step}");
    }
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
