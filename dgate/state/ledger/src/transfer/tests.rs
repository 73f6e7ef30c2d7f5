//! Tests that large values are stored once, and that migrations and snapshots keep them.

use super::{EMBEDDED_VALUES, Line};
use crate::pages::Pages;
use crate::record::{Meta, Record};
use crate::revisions::ChangeRecord;
use crate::{ChangeSet, Codec, Ledger, Options, layout, sources, to_bytes};
use dgate_model::config::Node;
use dgate_model::resource::{Key, Kind, Spec};
use dgate_store::{Batch, MemoryStore, Store, StoreError, Visit};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use time::OffsetDateTime;

const HISTORY: u64 = 12;
const DOCUMENT_BYTES: usize = 100_000;

type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

fn open(store: Arc<dyn Store>) -> Ledger {
    Ledger::open(store, Codec::default(), HISTORY).unwrap()
}

fn apply(ledger: &Ledger, change: ChangeSet) {
    let index = ledger.last_applied() + 1;
    let options = Options::default();
    ledger
        .apply(index, OffsetDateTime::UNIX_EPOCH, change, &options)
        .unwrap();
}

fn spec(kind: Kind, fields: &Json) -> Spec {
    Spec::stored(kind, &Node::from_json(fields)).unwrap()
}

/// A service with a large document, under a name that a JSON pointer must escape.
fn service(port: u16, document: &str) -> Spec {
    let config = json!({"a/b~": {"text": document.repeat(DOCUMENT_BYTES)}, "port": port});
    let fields = json!({"namespace": "n", "name": "api", "urls": [format!("http://a:{port}")],
        "plugins": ["first", {"name": "second", "config": config}]});
    spec(Kind::Service, &fields)
}

/// A ledger whose service had the document `old` twice, and `new` in eight more revisions. Its
/// module has the same text as its source and as a large value.
fn deployed(old: &str, new: &str) -> Ledger {
    let ledger = open(Arc::new(MemoryStore::new()));
    let namespace = spec(Kind::Namespace, &json!({"name": "n"}));
    apply(&ledger, ChangeSet::put(namespace));
    let text = "/".repeat(5000);
    let module = json!({"namespace": "n", "name": "m", "source": text, "env": {"TEXT": text}});
    apply(&ledger, ChangeSet::put(spec(Kind::Module, &module)));
    for port in 1..=10 {
        let document = if port <= 2 { old } else { new };
        apply(&ledger, ChangeSet::put(service(port, document)));
    }
    ledger
}

fn contents(ledger: &Ledger, prefixes: &[&[u8]]) -> Contents {
    let mut all = Contents::new();
    for prefix in prefixes {
        let mut pages = Pages::new(&ledger.store, prefix.to_vec());
        while let Some((key, value)) = pages.next_if(|_| true).unwrap() {
            all.insert(key, value);
        }
    }
    all
}

fn replicated(ledger: &Ledger) -> Contents {
    contents(ledger, &layout::replicated())
}

fn stored_documents(ledger: &Ledger) -> usize {
    replicated(ledger).values().map(Vec::len).sum::<usize>() / DOCUMENT_BYTES
}

fn history(ledger: &Ledger) -> Vec<[Option<Spec>; 2]> {
    let changes = ledger.changes(1, u64::MAX).unwrap().into_iter();
    changes
        .map(|change| [change.before, change.after])
        .collect()
}

fn snapshot(ledger: &Ledger) -> Vec<String> {
    let mut lines = Vec::new();
    let mut add = |line: &str| {
        lines.push(line.to_owned());
        true
    };
    ledger.copy(&mut add).unwrap();
    lines.split_off(1)
}

/// Returns the snapshot that release 3.4 writes, in which each change embeds its values.
fn snapshot_of_3_4(ledger: &Ledger) -> Vec<String> {
    let mut converted = Vec::new();
    for text in snapshot(ledger) {
        let mut line: Line = serde_json::from_str(&text).unwrap();
        match &mut line {
            Line::State { version, .. } => *version = EMBEDDED_VALUES,
            Line::Change { record, .. } => record
                .records_mut()
                .for_each(|record| sources::load_values(&ledger.store, record).unwrap()),
            Line::Source { hash, .. } if sources::is_value(hash) => continue,
            Line::End { lines } => *lines = converted.len() as u64,
            _ => {}
        }
        converted.push(serde_json::to_string(&line).unwrap());
    }
    converted
}

#[test]
fn an_unchanged_value_is_stored_once_and_read_back() {
    let ledger = deployed("a", "b");
    assert_eq!(stored_documents(&ledger), 2);

    let reopened = open(ledger.store.clone());
    assert_eq!(reopened.published().hash(), ledger.published().hash());
    assert!(history(&reopened)[7] == [Some(service(2, "a")), Some(service(3, "b"))]);
}

#[test]
fn a_value_is_deleted_with_its_last_reference() {
    let ledger = deployed("a", "b");
    let fill_history = |prefix: &str| {
        for number in 0..HISTORY {
            let namespace = json!({"name": format!("{prefix}{number}")});
            apply(&ledger, ChangeSet::put(spec(Kind::Namespace, &namespace)));
        }
    };
    fill_history("first");
    assert_eq!(stored_documents(&ledger), 1);
    let key = Key::new(Kind::Service, "n", "api");
    let reopened = open(ledger.store.clone());
    assert!(reopened.published().get(&key).unwrap().spec == service(10, "b"));

    apply(&ledger, ChangeSet::delete(key));
    apply(&ledger, ChangeSet::delete(Key::new(Kind::Module, "n", "m")));
    assert_eq!(stored_documents(&ledger), 1);
    fill_history("second");
    assert!(contents(&ledger, &[b"source/", b"source_records/"]).is_empty());
}

#[test]
fn both_snapshot_versions_replace_the_values_and_their_counts() {
    let leader = deployed("a", "b");
    for (version, lines) in [(1, snapshot_of_3_4(&leader)), (2, snapshot(&leader))] {
        for follower in [open(Arc::new(MemoryStore::new())), deployed("c", "a")] {
            let mut lines = lines.iter().cloned().map(Ok);
            follower.replace(&mut lines, b"{}".to_vec()).unwrap();
            assert!(replicated(&follower) == replicated(&leader), "{version}");
        }
    }
}

#[test]
fn a_snapshot_does_not_repeat_values_in_the_history() {
    let ledger = deployed("a", "b");
    let shared = snapshot(&ledger).concat();
    assert_eq!(shared.len() / DOCUMENT_BYTES, 3);
}

/// A store that becomes full after a number of writes.
struct FillingStore {
    store: MemoryStore,
    remaining_writes: AtomicUsize,
}

impl Store for FillingStore {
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
        if self.remaining_writes.load(Relaxed) == 0 {
            return Err(StoreError::Full {
                path: "/data".into(),
                free: 0,
                needed: 1,
            });
        }
        self.remaining_writes.fetch_sub(1, Relaxed);
        self.store.write(batch)
    }
    fn sync(&self) -> Result<(), StoreError> {
        self.store.sync()
    }
    fn close(&self) -> Result<(), StoreError> {
        self.store.close()
    }
}

/// Copies a ledger's records to a store of format 2, in which each record embeds its values.
fn in_format_2(ledger: &Ledger) -> MemoryStore {
    let embed = |record: &mut Record| sources::load_values(&ledger.store, record).unwrap();
    let mut batch = Batch::new();
    for (key, mut bytes) in replicated(ledger) {
        if key.starts_with(b"source/value/") || key.starts_with(b"source_records/value/") {
            continue;
        }
        if key.starts_with(layout::CHANGES.as_bytes()) {
            let mut change: ChangeRecord = serde_json::from_slice(&bytes).unwrap();
            change.records_mut().for_each(embed);
            bytes = to_bytes(&change);
        } else if key.starts_with(layout::RESOURCES.as_bytes()) {
            let mut record: Record = serde_json::from_slice(&bytes).unwrap();
            embed(&mut record);
            bytes = to_bytes(&record);
        }
        batch.put(key, bytes);
    }
    let meta = Meta {
        format: 2,
        ..ledger.inner.lock().meta.clone()
    };
    batch.put(layout::META, to_bytes(&meta));
    let store = MemoryStore::new();
    store.write(batch).unwrap();
    store
}

#[test]
fn a_migration_that_stops_at_any_write_stays_usable_and_resumes() {
    let original = deployed("a", "b");
    let expected = open(Arc::new(in_format_2(&original)));
    assert!(replicated(&expected) == replicated(&original));
    apply(&expected, ChangeSet::put(service(11, "a")));

    for writes in 0.. {
        let store = Arc::new(FillingStore {
            store: in_format_2(&original),
            remaining_writes: writes.into(),
        });
        let ledger = open(store.clone());
        assert!(history(&ledger) == history(&original), "{writes}");

        let was_complete = store.remaining_writes.swap(usize::MAX, Relaxed) > 0;
        apply(&ledger, ChangeSet::put(service(11, "a")));
        let meta = store.get(layout::META).unwrap().unwrap();
        let meta: Meta = serde_json::from_slice(&meta).unwrap();
        assert_eq!(meta.format, layout::FORMAT);
        assert!(
            replicated(&open(store)) == replicated(&expected),
            "{writes}"
        );
        if was_complete {
            assert!(writes > 4, "the history must span several pages");
            break;
        }
    }
}

#[cfg(feature = "seal")]
#[test]
fn plugin_configurations_of_an_earlier_release_get_sealed() {
    let open_sealed = |store: Arc<dyn Store>| {
        let key = "11".repeat(32);
        let sealer = dgate_store::Sealer::load(None, Some(&key), std::path::Path::new("")).unwrap();
        Ledger::open(store, Codec::sealed(sealer), HISTORY).unwrap()
    };
    let has_plaintext = |ledger: &Ledger| {
        let mut records = replicated(ledger).into_values();
        records.any(|bytes| String::from_utf8_lossy(&bytes).contains("hush"))
    };
    let old = open_sealed(Arc::new(MemoryStore::new()));
    for token in ["hush-1", &"hush-large".repeat(500), "hush-2"] {
        let fields =
            json!({"name": "n", "plugins": [{"name": "module/m", "config": {"token": token}}]});
        apply(&old, ChangeSet::put(spec(Kind::Namespace, &fields)));
    }
    assert!(has_plaintext(&old));
    let expected = history(&old);

    let follower = open_sealed(Arc::new(MemoryStore::new()));
    follower.seal_plugin_configs(Arc::default());
    let mut lines = snapshot(&old).into_iter().map(Ok);
    follower.replace(&mut lines, b"{}".to_vec()).unwrap();
    follower.seal_plugin_configs(Arc::default());
    old.seal_plugin_configs(Arc::default());
    for ledger in [&old, &follower] {
        assert!(!has_plaintext(ledger));
        let reopened = open_sealed(ledger.store.clone());
        assert!(history(&reopened) == expected);
        assert_eq!(reopened.published().hash(), old.committed().hash());
    }
}
