//! Tests the ledger as a deterministic state machine: identical changesets produce identical state
//! and storage, and each is applied exactly once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::Control;
use dgate_ledger::{Applied, ChangeSet, Codec, Command, Entry, Ledger, Op, Options, Rejection};
use dgate_model::config::Node;
use dgate_model::resource::{Increment, Key, Kind, Spec, read_bundle};
use dgate_snapshot::{Compiler, Globals};
use dgate_store::{Batch, MemoryStore, Store, StoreError, Visit};
use serde_json::{Value, json};

type Timestamp = std::time::SystemTime;

/// Returns the time `n` minutes after a fixed start.
fn at(n: u64) -> Timestamp {
    std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_700_000_000 + 60 * n)
}

struct Replica {
    store: Arc<MemoryStore>,
    ledger: Ledger,
}

impl Replica {
    fn new() -> Self {
        let store = Arc::new(MemoryStore::new());
        Self::from_store(store)
    }

    fn from_store(store: Arc<MemoryStore>) -> Self {
        let ledger = Ledger::open(store.clone(), Codec::default(), 3).unwrap();
        Self { store, ledger }
    }

    fn apply(
        &self,
        index: u64,
        change: &ChangeSet,
        options: &Options,
    ) -> Result<Applied, Rejection> {
        self.ledger
            .apply(index, at(index).into(), change.clone(), options)
    }

    /// Returns the store's contents, excluding the random digest key.
    fn all(&self) -> Vec<(String, Value)> {
        let mut all = Vec::new();
        let mut visit = |key: &[u8], value: &[u8]| {
            let text = String::from_utf8_lossy(value);
            let mut json: Value =
                serde_json::from_str(&text).unwrap_or_else(|_| text.clone().into());
            if key == b"meta" {
                json["digest_key"] = Value::Null;
            }
            all.push((String::from_utf8_lossy(key).into_owned(), json));
            true
        };
        self.store.scan(b"", None, &mut visit).unwrap();
        all
    }
}

fn bundle(bundle: Value) -> ChangeSet {
    ChangeSet::bundle(read_bundle(&Node::from_json(&bundle)).unwrap())
}

fn document(id: &str, data: Value) -> ChangeSet {
    let body = Node::from_json(&json!({"data": data}));
    ChangeSet::put(Spec::read_at(&Key::document("n", "col", id), &body).unwrap())
}

fn cascade() -> Options {
    Options {
        cascade: true,
        ..Options::default()
    }
}

/// Changesets of all kinds in order.
fn changes() -> Vec<(ChangeSet, Options)> {
    let none = Options::default;
    let tagged = |tag: &str| json!({"services": [{"namespace": "n", "name": "s", "urls": ["http://a"], "tags": [tag]}]});
    let mut all = vec![
        (
            bundle(json!({"namespaces": [{"name": "n"}, {"name": "o"}],
            "collections": [{"namespace": "n", "name": "col", "ttl": "5m"}]})),
            none(),
        ),
        (document("a", json!({"n": 1})), none()),
        (document("b", json!([1, 2])), none()),
        (document("a", json!({"n": 1})), none()),
        // Every replica rejects this change.
        (document("a", json!(1)), {
            let mut o = none();
            o.if_match = Some(7);
            o
        }),
        (ChangeSet::delete(Key::document("n", "col", "b")), none()),
        (document("c", json!(null)), none()),
    ];
    all.extend((0..6).map(|n| (bundle(tagged(&n.to_string())), none())));
    // All documents have expired by now, and are removed with the next writes.
    all.push((document("d", json!("last")), none()));
    all.push((ChangeSet::delete(Key::namespace("o")), none()));
    all
}

#[test]
fn equal_changesets_lead_to_equal_state_and_storage() {
    let a = Replica::new();
    let b = Replica::new();
    let empty = a.ledger.published().hash();
    for replica in [&a, &b] {
        for (index, (change, options)) in (1..).zip(&changes()) {
            let rejected = replica.apply(index, change, options).is_err();
            assert_eq!(rejected, index == 5, "{index}");
        }
    }
    let one = a.ledger.published();
    let other = b.ledger.published();
    assert_eq!(one.hash(), other.hash());
    assert_ne!(one.hash(), empty);
    assert_eq!((one.revision(), a.ledger.last_applied()), (8, 15));
    assert_eq!(a.all(), b.all());
    let documents: Vec<_> = a
        .all()
        .into_iter()
        .map(|(key, _)| key)
        .filter(|key| key.starts_with("document/"))
        .collect();
    let deletions = "document/plugins.dgate.internal\0dgate.deletions\0n\0col\0span";
    assert_eq!(documents, ["document/n\0col\0d", deletions]);
    let kept: Vec<_> = a
        .ledger
        .revisions(None, 10)
        .unwrap()
        .0
        .iter()
        .map(|r| r.id)
        .collect();
    assert_eq!(kept, [8, 7, 6]);

    // Reapplying a changeset has no effect, even after a restart.
    let before = a.all();
    for replica in [&a, &Replica::from_store(a.store.clone())] {
        for (index, (change, options)) in (1..).zip(&changes()) {
            let again = replica.apply(index, change, options).unwrap();
            assert!(again.changes.is_empty() && again.revision == 8, "{index}");
        }
        assert_eq!(replica.all(), before);
        assert_eq!(replica.ledger.published().hash(), one.hash());
    }

    // The replicas stay identical after further changes.
    let gone = ChangeSet::delete(Key::namespace("n"));
    for replica in [&a, &b] {
        replica.apply(16, &gone, &cascade()).unwrap();
        replica.ledger.remove_deleted(std::time::Duration::MAX);
    }
    assert_eq!(a.all(), b.all());
    assert_eq!(a.ledger.published().hash(), empty);

    // A rejected changeset also counts as applied.
    let rejected = a.apply(17, &gone, &cascade());
    assert!(matches!(rejected, Err(Rejection::NotFound(_))));
    assert_eq!(
        (a.ledger.last_applied(), a.ledger.published().revision()),
        (17, 9)
    );
}

#[test]
fn one_of_sixteen_writers_with_the_same_version_succeeds() {
    let ledger = Arc::new(Ledger::in_memory().unwrap());
    let compiler = Compiler::new(Arc::default(), Globals::default());
    let control = Control::open(compiler, ledger).unwrap();
    control.apply(bundle(json!({"namespaces": [{"name": "n"}], "collections": [{"namespace": "n", "name": "col"}]})), &Options::default()).unwrap();
    control
        .apply(document("a", json!(0)), &Options::default())
        .unwrap();
    for version in 1..50 {
        let options = Options {
            if_match: Some(version),
            ..Options::default()
        };
        let won = std::thread::scope(|scope| {
            let control = &control;
            let options = &options;
            let write = move |n: u64| control.apply(document("a", json!(n)), options);
            let writers: Vec<_> = (0..16).map(|n| scope.spawn(move || write(n))).collect();
            let done: Vec<_> = writers.into_iter().map(|w| w.join().unwrap()).collect();
            let lost = |error: &Rejection| matches!(error, Rejection::Precondition(_));
            assert!(done.iter().all(|d| d.as_ref().map_or_else(lost, |_| true)));
            done.iter().filter(|d| d.is_ok()).count()
        });
        assert_eq!(won, 1, "version {version}");
    }
}

#[tokio::test]
async fn decision_to_advance_is_checked_again_at_its_commit() {
    use dgate_ledger::rollouts::Action;
    use dgate_model::rollout_stats::RolloutStats;

    let control = Control::new(Compiler::new(Arc::default(), Globals::default())).unwrap();
    let site = |url: &str| {
        bundle(json!({
            "services": [{"namespace": "n", "name": "s", "urls": [url]}],
            "routes": [{"namespace": "n", "name": "r", "paths": ["/**"], "service": "s"}],
        }))
    };
    control
        .apply(
            bundle(json!({"namespaces": [{"name": "n"}]})),
            &Options::default(),
        )
        .unwrap();
    control
        .apply(site("http://127.0.0.1:1"), &Options::default())
        .unwrap();
    let settings = json!({"namespace": "n", "steps": ["50%"], "interval": "1h"});
    let settings = serde_json::from_value(settings).unwrap();
    control
        .start_rollout(site("http://127.0.0.1:2"), settings, Options::default())
        .unwrap();

    let round = control.state().active_rollouts().next().unwrap().round;
    let outdated = Action::Advance {
        round,
        baseline: None,
    };
    let result = control.steer_rollout(1, outdated, "dgate", &RolloutStats::default());
    assert!(matches!(result, Err(Rejection::Precondition(_))));
    assert_eq!(control.state().active_rollouts().count(), 1);
}

#[test]
fn concurrent_writers_leave_a_consistent_state() {
    let control = Control::new(Compiler::new(Arc::default(), Globals::default())).unwrap();
    control.apply(bundle(json!({"namespaces": [{"name": "n"}], "collections": [{"namespace": "n", "name": "col"}]})), &Options::default()).unwrap();
    std::thread::scope(|scope| {
        for writer in 0..8 {
            let control = &control;
            scope.spawn(move || {
                for n in 0..20 {
                    let name = format!("s{writer}");
                    let service = json!({"services": [{"namespace": "n", "name": name, "urls": ["http://a"], "tags": [n.to_string()]}]});
                    control.apply(bundle(service), &Options::default()).unwrap();
                    control.apply(document(&name, json!(n)), &Options::default()).unwrap();
                }
            });
        }
    });
    let state = control.state();
    assert_eq!(
        (state.revision(), control.ledger().last_applied()),
        (161, 321)
    );
    assert_eq!(control.snapshot().load().revision(), 161);
    let newest = control.ledger().revision(161).unwrap().unwrap();
    assert_eq!(newest.state_hash, state.hash());
    for (_, stored) in state.of_kind(Kind::Service) {
        assert_eq!(stored.spec.tags(), ["19"]);
    }
}

#[test]
fn rejects_changesets_with_operations_on_deleted_resources() {
    let control = Control::new(Compiler::new(Arc::default(), Globals::default())).unwrap();
    control.apply(bundle(json!({"namespaces": [{"name": "n"}], "collections": [{"namespace": "n", "name": "col"}]})), &Options::default()).unwrap();
    let before = control.state().hash();
    let change = ChangeSet {
        ops: vec![Op::Delete(Key::new(Kind::Collection, "n", "col"))],
        ..document("a", json!(1))
    };
    let mut whole = document("a", json!(1));
    whole.ops.extend(change.ops);
    let rejected = control.apply(whole, &Options::default()).unwrap_err();
    assert!(matches!(rejected, Rejection::Invalid(_)), "{rejected}");
    assert_eq!(control.state().hash(), before);
}

/// A store whose disk can become read-only or fail.
struct FaultyStore {
    store: MemoryStore,
    read_only: AtomicBool,
    broken: AtomicBool,
}

impl Store for FaultyStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.store.get(key)
    }
    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.store.scan(from, to, visit)
    }
    fn scan_back(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.store.scan_back(from, to, visit)
    }
    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        let path = "/data".into();
        if self.read_only.load(Relaxed) {
            Err(StoreError::ReadOnly { path })
        } else {
            self.store.write(batch)
        }
    }
    fn sync(&self) -> Result<(), StoreError> {
        let path = "/data".into();
        let reason = "a bad block".to_owned();
        if self.broken.load(Relaxed) {
            Err(StoreError::Failed { path, reason })
        } else {
            Ok(())
        }
    }
    fn close(&self) -> Result<(), StoreError> {
        self.store.close()
    }
}

#[test]
fn failed_writes_change_nothing_and_are_never_served() {
    let store = Arc::new(FaultyStore {
        store: MemoryStore::new(),
        read_only: AtomicBool::new(false),
        broken: AtomicBool::new(false),
    });
    let ledger = Ledger::open(store.clone(), Codec::default(), 10).unwrap();
    let compiler = Compiler::new(Arc::default(), Globals::default());
    let control = Control::open(compiler, Arc::new(ledger)).unwrap();
    let options = Options::default();
    let first =
        json!({"namespaces": [{"name": "n"}], "collections": [{"namespace": "n", "name": "col"}]});
    control.apply(bundle(first), &options).unwrap();
    let hash = control.state().hash();
    let applied = control.ledger().last_applied();
    let other = || bundle(json!({"namespaces": [{"name": "o"}]}));

    store.read_only.store(true, Relaxed);
    for change in [other(), document("a", json!(1))] {
        let rejected = control.apply(change, &options).unwrap_err();
        let read_only = matches!(rejected, Rejection::Storage(StoreError::ReadOnly { .. }));
        assert!(read_only, "{rejected}");
        assert_eq!(
            (control.state().hash(), control.ledger().last_applied()),
            (hash.clone(), applied)
        );
    }
    store.read_only.store(false, Relaxed);
    store.broken.store(true, Relaxed);
    let rejected = control.apply(other(), &options).unwrap_err();
    assert!(
        matches!(rejected, Rejection::Storage(StoreError::Failed { .. })),
        "{rejected}"
    );
    assert_eq!(
        (
            control.state().revision(),
            control.snapshot().load().revision()
        ),
        (1, 1)
    );
    assert!(control.ledger().revision(2).unwrap().is_none());
    assert_eq!(control.state().hash(), hash);
}

#[test]
fn a_restore_fails_if_one_of_its_consumers_changes_before_the_commit() {
    let consumer = |name: &str, credentials: Value| {
        bundle(
            json!({"namespaces": [{"name": "default"}], "consumers": [{"name": name, "credentials": credentials}]}),
        )
    };
    let backup = consumer("ann", json!([{"key": "the-leaked-key-of-ann"}]));
    let rules = dgate_ledger::RestoreRules::new(&Vec::new(), None, None);
    let restore = Options {
        restore_rules: Some(Arc::new(rules)),
        ..Options::default()
    };
    for (concurrent, is_conflict) in [
        (consumer("ann", json!([])), true),
        (
            ChangeSet::delete(Key::new(Kind::Consumer, "default", "ann")),
            true,
        ),
        (consumer("bob", json!([])), false),
    ] {
        let control = Control::new(Compiler::new(Arc::default(), Globals::default())).unwrap();
        control.apply(backup.clone(), &Options::default()).unwrap();
        let mut entry = Entry::now(backup.clone(), restore.clone());
        let revision = control.state().revision();
        let compared = Key::new(Kind::Consumer, "default", "ann").to_string();
        entry.options.findings.checked_consumers = [(compared, revision)].into();
        control.apply(concurrent, &Options::default()).unwrap();
        match control.commit_entry(entry, None, &mut |_| {}) {
            Ok(_) => assert!(!is_conflict),
            Err(error) => assert!(
                is_conflict && matches!(error, Rejection::Precondition(_)),
                "{error}"
            ),
        }
    }
}

/// Increments one counter concurrently through the write queue.
async fn increment_concurrently(control: &Control, count: usize) -> Vec<Result<i64, Rejection>> {
    let increment = async |_| {
        let counter = (Key::document("n", "col", "hits"), Increment::default());
        let command = Command::Increment(Box::new(counter));
        let entry = Entry::with_command(command, ChangeSet::default(), Options::default());
        let result = control.write_documents(entry).await.unwrap();
        result.map(|applied| applied.counter.unwrap())
    };
    futures_util::future::join_all((0..count).map(increment)).await
}

#[tokio::test]
async fn queued_writes_are_applied_once_and_fail_if_their_sync_fails() {
    let store = Arc::new(FaultyStore {
        store: MemoryStore::new(),
        read_only: AtomicBool::new(false),
        broken: AtomicBool::new(false),
    });
    let ledger = Ledger::open(store.clone(), Codec::default(), 10).unwrap();
    let compiler = Compiler::new(Arc::default(), Globals::default());
    let control = Control::open(compiler, Arc::new(ledger)).unwrap();
    let resources =
        json!({"namespaces": [{"name": "n"}], "collections": [{"namespace": "n", "name": "col"}]});
    control
        .apply(bundle(resources), &Options::default())
        .unwrap();

    let results = increment_concurrently(&control, 1000).await;
    let mut values: Vec<_> = results.into_iter().map(Result::unwrap).collect();
    values.sort_unstable();
    assert_eq!(values, Vec::from_iter(1..=1000));

    store.broken.store(true, Relaxed);
    for result in increment_concurrently(&control, 100).await {
        let has_failed = matches!(result, Err(Rejection::Storage(StoreError::Failed { .. })));
        assert!(has_failed, "{result:?}");
    }
}
