//! Tests of deleting many documents. A background thread removes them from the store in small
//! batches, and its progress must not affect any result. A *sweep* is a change that deletes expired
//! documents.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::UNIX_EPOCH;

use dgate::config::Node;
use dgate::control::Rejection;
use dgate::resource::{Key, Kind};
use dgate_control::Control;
use dgate_ledger::{Applied, ChangeSet, Codec, Entry, Ledger, Options};
use dgate_model::resource::read_bundle;
use dgate_snapshot::{Compiler, Globals};
use dgate_store::{Batch, MemoryStore, Store, StoreError, Visit};
use dgate_tests::client::{DEADLINE, poll_until};
use dgate_tests::process::{Process, TestDir};

use super::*;

/// The most that one batch may delete. The 400 documents of a test would take 4 MB.
const MAX_BATCH_BYTES: usize = 1_200_000;

/// Records the largest amount of data that one batch deletes. While `stalled` is set, it rejects
/// the batches of the threads that remove deleted and expired documents.
#[derive(Default)]
struct RecordingStore {
    store: MemoryStore,
    largest_deletion: AtomicUsize,
    stalled: AtomicBool,
}

impl Store for RecordingStore {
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
        let thread = std::thread::current();
        let is_background = matches!(thread.name(), Some("dgate-removal" | "dgate-expiry"));
        if self.stalled.load(Relaxed) && is_background {
            return Err(StoreError::Full {
                path: "/data".into(),
                free: 0,
                needed: 1,
            });
        }
        let deleted = batch.iter().filter(|(_, value)| value.is_none());
        let bytes = deleted.map(|(key, _)| self.get(key).unwrap().map_or(0, |old| old.len()));
        self.largest_deletion.fetch_max(bytes.sum(), Relaxed);
        self.store.write(batch)
    }
    fn sync(&self) -> Result<(), StoreError> {
        self.store.sync()
    }
    fn close(&self) -> Result<(), StoreError> {
        self.store.close()
    }
}

/// A ledger and its store. The methods take the time of a change in seconds from a fixed start in
/// 2023. Their changes are replicated ones, which delete expired documents as release 3.4 does.
struct Replica {
    store: Arc<RecordingStore>,
    ledger: Arc<Ledger>,
}

impl Replica {
    fn open(store: Arc<RecordingStore>) -> Self {
        let history_length = 10;
        Self {
            store: store.clone(),
            ledger: Arc::new(Ledger::open(store, Codec::default(), history_length).unwrap()),
        }
    }

    /// Writes `count` documents of 10 KB to `n/col`, which expire at second 60, and one permanent
    /// document to `n/col2`.
    fn filled(count: usize) -> Self {
        let replica = Self::open(Arc::default());
        replica.create_collections(0);
        let mut documents: Vec<_> = (0..count).map(|n| large_document("col", n)).collect();
        documents.push(large_document("col2", 0));
        replica.put(0, json!({"documents": documents}));
        replica
    }

    /// Makes the background removal fail until [`Self::finish_removal`] is called.
    fn with_stalled_removal(self) -> Self {
        self.store.stalled.store(true, Relaxed);
        self
    }

    /// Creates the namespace `n` and its collections, unless they exist.
    fn create_collections(&self, second: u64) {
        let collections = json!([{"namespace": "n", "name": "col", "ttl": "1m"}, {"namespace": "n", "name": "col2"}]);
        self.put(
            second,
            json!({"namespaces": [{"name": "n"}], "collections": collections}),
        );
    }

    /// Applies a change without effect, which deletes up to 256 documents that expired before it.
    fn sweep_at(&self, second: u64) {
        self.create_collections(second);
    }

    fn apply(
        &self,
        second: u64,
        change: ChangeSet,
        options: &Options,
    ) -> Result<Applied, Rejection> {
        let at = UNIX_EPOCH + Duration::from_secs(1_700_000_000 + second);
        self.ledger
            .apply(self.ledger.last_applied() + 1, at.into(), change, options)
    }

    fn put(&self, second: u64, bundle: Value) -> Applied {
        let change = ChangeSet::bundle(read_bundle(&Node::from_json(&bundle)).unwrap());
        self.apply(second, change, &Options::default()).unwrap()
    }

    fn delete(&self, second: u64, key: Key) -> Result<Applied, Rejection> {
        self.apply(second, ChangeSet::delete(key), &Options::default())
    }

    fn delete_with_cascade(&self, second: u64, key: Key) -> Applied {
        let options = Options {
            cascade: true,
            ..Options::default()
        };
        self.apply(second, ChangeSet::delete(key), &options)
            .unwrap()
    }

    /// The keys in the store that start with `prefix`, without deletion records. A document's key is
    /// `document/NAMESPACE\0COLLECTION\0ID`.
    fn keys(&self, prefix: &str) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        let mut visit = |key: &[u8], _: &[u8]| {
            let is_deletion_record = String::from_utf8_lossy(key).contains("dgate.deletions");
            if key.starts_with(prefix.as_bytes()) && !is_deletion_record {
                keys.push(key.to_vec());
            }
            true
        };
        self.store.scan(b"", None, &mut visit).unwrap();
        keys
    }

    /// Lets the removal finish, and asserts that its batches were small.
    async fn finish_removal(&self) {
        self.store.stalled.store(false, Relaxed);
        poll_until(DEADLINE, "the removal", async || {
            self.keys("removal/").is_empty()
        })
        .await;
        let largest_deletion = self.store.largest_deletion.load(Relaxed);
        assert!(
            largest_deletion < MAX_BATCH_BYTES,
            "one batch deleted {largest_deletion} bytes"
        );
    }
}

/// A document of 10 KB whose id is `n` with three digits.
fn large_document(collection: &str, n: usize) -> Value {
    json!({"namespace": "n", "collection": collection, "id": format!("{n:03}"), "data": "x".repeat(10_000)})
}

fn document_key(collection: &str, id: &str) -> Vec<u8> {
    format!("document/n\0{collection}\0{id}").into_bytes()
}

fn collection_key() -> Key {
    Key::new(Kind::Collection, "n", "col")
}

#[tokio::test]
async fn collection_cascade_removes_documents_in_small_batches() {
    let replica = Replica::filled(400);
    let applied = replica.delete_with_cascade(1, collection_key());
    assert_removes_in_small_batches(&replica, &applied, 1).await;
}

#[tokio::test]
async fn namespace_cascade_removes_documents_in_small_batches() {
    let replica = Replica::filled(400);
    let applied = replica.delete_with_cascade(1, Key::namespace("n"));
    assert_removes_in_small_batches(&replica, &applied, 0).await;
}

#[tokio::test]
async fn deleted_collection_removes_expired_documents_in_small_batches() {
    let replica = Replica::filled(400);

    // At second 100, all documents have expired, so the deletion needs no cascade.
    let applied = replica.delete(100, collection_key()).unwrap();
    assert_removes_in_small_batches(&replica, &applied, 1).await;
}

/// Asserts that a deletion does not list each document, and leaves `remaining` documents:
/// the one in `col2`, unless the whole namespace was deleted.
async fn assert_removes_in_small_batches(replica: &Replica, deletion: &Applied, remaining: usize) {
    assert!(deletion.changes.len() < 100);
    replica.finish_removal().await;
    assert_eq!(replica.keys("document/").len(), remaining);
    assert!(replica.keys("expiry/").is_empty());
}

/// A replicated write sweeps only to stay identical with nodes of release 3.4, which do so. A
/// standalone gateway has no such peers, and leaves expired documents to its background sweep.
#[tokio::test]
async fn unreplicated_write_does_not_delete_expired_documents() {
    let replica = Replica::filled(100);
    let bundle = Node::from_json(&json!({"documents": [large_document("col2", 1)]}));
    let change = ChangeSet::bundle(read_bundle(&bundle).unwrap());

    // Unlike the changes of `Replica`, `Entry::now` has no log index, so it is unreplicated. It has
    // today's time, at which all documents in `col` have expired.
    let planned = replica.ledger.plan(Entry::now(change, Options::default()));
    replica.ledger.commit(planned.unwrap()).unwrap();
    // The 100 expired documents remain beside the two in `col2`.
    assert_eq!(replica.keys("document/").len(), 102);
}

#[tokio::test]
async fn sweeps_expired_documents_without_writes() {
    let replica = Replica::filled(600);
    replica.ledger.start_sweeping();
    poll_until(DEADLINE, "the sweep", async || {
        replica.keys("expiry/").is_empty()
    })
    .await;
    replica.finish_removal().await;
    assert_eq!(replica.keys("document/"), [document_key("col2", "000")]);
}

#[tokio::test]
async fn import_waits_for_backlog_of_expired_documents() {
    let replica = Replica::filled(300).with_stalled_removal();
    let compiler = Compiler::new(Arc::default(), Globals::default());
    let control = Control::open(compiler, replica.ledger.clone()).unwrap();
    let document =
        |n: u32| json!({"namespace": "n", "collection": "col2", "id": n.to_string(), "data": n});
    let bundle = Node::from_json(&json!({"documents": Vec::from_iter((0..500).map(document))}));
    let import = ChangeSet::bundle(read_bundle(&bundle).unwrap());

    // The sweep cannot delete the expired documents, so it reports a backlog.
    replica.ledger.start_sweeping();
    poll_until(DEADLINE, "the backlog", async || {
        replica.ledger.pauses_for_sweep(&import).next().is_some()
    })
    .await;

    // Paused time advances only while the import sleeps: 10 ms per 100 documents.
    tokio::time::pause();
    let started = tokio::time::Instant::now();
    let entry = Entry::now(import, Options::default());
    control.write_documents(entry).await.unwrap().unwrap();
    assert!(started.elapsed() >= Duration::from_millis(50));
}

/// Deletes `col` with its 200 documents, restarts, and creates `col` again. The removal is stalled,
/// so the old documents are still in the store.
fn recreated_during_removal() -> Replica {
    let replica = Replica::filled(200).with_stalled_removal();
    replica.delete_with_cascade(1, collection_key());

    // After the restart, only the store records that these documents are deleted.
    let Replica { store, ledger } = replica;
    drop(ledger);
    let replica = Replica::open(store);
    assert!(replica.keys("document/").len() > 100);
    replica.create_collections(2);
    replica
}

#[test]
fn old_document_is_not_found_in_recreated_collection() {
    let replica = recreated_during_removal();
    let old = replica.delete(2, Key::document("n", "col", "198"));
    assert!(matches!(old, Err(Rejection::NotFound(_))), "{old:?}");
}

/// Only an empty collection can be deleted without a cascade, so the old documents must not count.
#[test]
fn recreated_collection_can_be_deleted_without_cascade() {
    let replica = recreated_during_removal();
    replica.delete(2, collection_key()).unwrap();
}

#[tokio::test]
async fn rewritten_document_survives_removal_and_expiry_of_old_one() {
    let replica = recreated_during_removal();
    // The old documents must stay deleted even if the collection is recreated a second time.
    replica.delete(2, collection_key()).unwrap();
    replica.create_collections(2);

    // The new document has the id and data of an old one, but expires at second 90 instead of 60.
    let written = replica.put(30, json!({"documents": [large_document("col", 199)]}));
    assert_eq!(written.changes[0].op, "create");
    replica.finish_removal().await;
    replica.sweep_at(70);
    assert_eq!(
        replica.keys("document/n\0col\0"),
        [document_key("col", "199")]
    );
    assert_eq!(replica.keys("expiry/").len(), 1);
}

/// Asserts that the sweep has deleted the document `555` but not `556`, and then deletes `556`.
///
/// The store's keys cannot show this, because a swept document may still await removal. Instead,
/// this tries to delete both at second 30, before their expiry, when only a swept one is missing.
fn assert_sweep_ended_at_555_and_delete_556(replica: &Replica) {
    let delete_before_expiry = |id: &str| replica.delete(30, Key::document("n", "col", id));
    let swept = delete_before_expiry("555");
    assert!(matches!(swept, Err(Rejection::NotFound(_))), "{swept:?}");
    delete_before_expiry("556").unwrap();
}

/// Two replicas must sweep the same documents, although only one has finished an earlier removal.
/// Documents that await removal must therefore not count towards the 256 of a sweep.
#[tokio::test]
async fn sweep_is_independent_of_removal_progress() {
    // Both delete the documents 0 to 299, but only `fast` removes them from its store.
    let fast = Replica::filled(300);
    let slow = Replica::filled(300).with_stalled_removal();
    for replica in [&fast, &slow] {
        replica.delete_with_cascade(1, collection_key());
    }
    fast.finish_removal().await;

    for replica in [&fast, &slow] {
        // The new documents expire at second 62, and one sweep deletes 256 of them: 300 to 555.
        replica.create_collections(2);
        let documents: Vec<_> = (300..600).map(|n| large_document("col", n)).collect();
        replica.put(2, json!({"documents": documents}));
        replica.sweep_at(100);
        assert_sweep_ended_at_555_and_delete_556(replica);

        // The documents 557 to 599 remain.
        replica.finish_removal().await;
        assert_eq!(replica.keys("document/n\0col\0").len(), 43);
    }

    assert_eq!(fast.keys(""), slow.keys(""));
}

/// The namespace `n` and its collection `col`.
fn parents() -> Value {
    json!({"namespaces": [{"name": "n"}], "collections": [{"namespace": "n", "name": "col"}]})
}

/// Starts a gateway with the documents `000` to `299` in `n/col`.
async fn start_with_300_documents() -> Process {
    let dir = TestDir::new();
    let config = json!({"version": 1, "storage": {"path": "data"}, "proxy": {"listen": "127.0.0.1:0", "workers": 1},
        "admin": {"listen": "127.0.0.1:0"}});
    let process = dir.file("dgate.yaml", &config.to_string()).serve(&[]);
    let admin = process.admin_addr();
    let mut bundle = parents();
    bundle["documents"] = (0..300).map(|n| large_document("col", n)).collect();
    expect_status(admin, "POST", "apply", Some(bundle), 200).await;
    process
}

#[tokio::test]
async fn hides_documents_pending_removal() {
    let process = start_with_300_documents().await;
    let admin = process.admin_addr();

    // The reader sees the first document or none, never a partly removed collection.
    let reader = async {
        loop {
            let page = expect_status(admin, "GET", "document?limit=1", None, 200).await;
            match page["items"].get(0) {
                Some(first) => assert_eq!(first["id"], "000"),
                None => break,
            }
        }
        // A new collection with the same name does not contain the old documents.
        expect_status(admin, "POST", "apply", Some(parents()), 200).await;
        expect_status(admin, "GET", "document/n/col/299", None, 404).await;
    };
    tokio::join!(
        expect_status(admin, "DELETE", "namespace/n?cascade=true", None, 204),
        reader
    );
}

#[tokio::test]
async fn log_abbreviates_list_of_deleted_documents() {
    let process = start_with_300_documents().await;
    let admin = process.admin_addr();
    expect_status(admin, "DELETE", "namespace/n?cascade=true", None, 204).await;
    let line = process.wait_for_line("and more");
    assert!(line.len() < 1000, "{line}");
}
