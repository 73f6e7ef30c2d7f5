//! Tests that a backup snapshot stays consistent when writes happen between its pages.

use crate::{BackupError, BackupSnapshot, ChangeSet, Ledger, Op, Options, clock};
use dgate_model::resource::{Document, Key, Kind, Spec, read_bundle};
use serde_json::json;
use std::collections::BTreeMap;

fn commit(ledger: &Ledger, ops: Vec<Op>) {
    let change = ChangeSet {
        ops,
        ..ChangeSet::default()
    };
    let options = Options {
        cascade: true,
        ..Options::default()
    };
    let index = ledger.last_applied() + 1;
    ledger.apply(index, clock::now(), change, &options).unwrap();
}

fn create_collection(ledger: &Ledger) {
    let bundle =
        json!({"namespaces": [{"name": "n"}], "collections": [{"namespace": "n", "name": "c"}]});
    let bundle = read_bundle(&dgate_model::config::Node::from_json(&bundle)).unwrap();
    commit(ledger, ChangeSet::bundle(bundle).ops);
}

fn write(id: usize, data: &str) -> Op {
    let document = Document::new("n", "c", id.to_string(), data.into());
    Op::Put(Box::new(Spec::Document(Box::new(document))), String::new())
}

/// Reads the data of all documents by name, calling `between` before each page.
fn read_all(
    mut backup_snapshot: BackupSnapshot,
    mut between: impl FnMut(),
) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    loop {
        between();
        let page = backup_snapshot.next_documents().unwrap();
        if page.is_empty() {
            return all;
        }
        for document in page {
            let earlier = all.insert(document.stored.key.name, document.stored.data);
            assert!(earlier.is_none(), "a document appears twice");
        }
    }
}

#[test]
fn a_snapshot_yields_each_document_once_despite_concurrent_writes() {
    for seed in 0..4 {
        let mut random = fastrand::Rng::with_seed(seed);
        let ledger = Ledger::in_memory().unwrap();
        let data = "x".repeat(40_000);
        // The removal of the first documents may still be running.
        for count in [150, 100] {
            create_collection(&ledger);
            commit(&ledger, (0..count).map(|id| write(id, &data)).collect());
            if count == 150 {
                commit(
                    &ledger,
                    vec![Op::Delete(Key::new(Kind::Collection, "n", "c"))],
                );
            }
        }
        let busy = ledger.backup_snapshot().unwrap();
        let expected = read_all(ledger.backup_snapshot().unwrap(), || ());
        assert_eq!(expected.len(), 100);
        let found = read_all(busy, || {
            for _ in 0..5 {
                let id = random.usize(..120);
                commit(&ledger, vec![write(id, &random.u32(..).to_string())]);
                if random.bool() {
                    commit(
                        &ledger,
                        vec![Op::Delete(Key::document("n", "c", &id.to_string()))],
                    );
                }
            }
            if random.u8(..4) == 0 {
                commit(
                    &ledger,
                    vec![Op::Delete(Key::new(Kind::Collection, "n", "c"))],
                );
                create_collection(&ledger);
            }
        });
        assert!(found == expected, "seed {seed}");
    }
}

#[test]
fn a_reader_that_falls_behind_fails_and_writers_do_not_wait() {
    let ledger = Ledger::in_memory().unwrap();
    create_collection(&ledger);
    let data = "x".repeat(1_000_000);
    (0..70).for_each(|id| commit(&ledger, vec![write(id, &data)]));
    let mut stalled = ledger.backup_snapshot().unwrap();
    let mut steady = ledger.backup_snapshot().unwrap();
    let mut count = 0;
    for id in 0..70 {
        commit(&ledger, vec![write(id, "new")]);
        count += steady.next_documents().unwrap().len();
    }
    assert_eq!(count, 70);
    assert!(matches!(
        stalled.next_documents(),
        Err(BackupError::TooSlow(64))
    ));
}
