//! Tests restores into collections with `on_restore: keep_newer`, with entries at chosen times.

use crate::{
    Applied, ChangeSet, Entry, Ledger, NewerChanges, Op, Options, RestoreRules, deletion_records,
};
use dgate_model::config::Node;
use dgate_model::resource::{
    Authorship, Bundle, Document, Identity, Increment, Key, Kind, Spec, read_bundle,
};
use serde_json::{Value, json};
use std::sync::Arc;
use time::{Duration, OffsetDateTime};

struct Gateway {
    ledger: Ledger,
    now: OffsetDateTime,
    has_3_4_replicas: bool,
}

#[derive(Clone)]
struct Backup {
    bundle: Bundle,
    identity: Identity,
}

fn key(id: &str) -> Key {
    Key::document("n", "keys", id)
}

fn containers(on_restore: &str) -> Bundle {
    let json = json!({
        "namespaces": [{"name": "n"}],
        "collections": [
            {"namespace": "n", "name": "keys", "on_restore": on_restore},
            {"namespace": "n", "name": "keys2", "on_restore": on_restore},
        ],
    });
    read_bundle(&Node::from_json(&json)).unwrap()
}

impl Gateway {
    fn new() -> Self {
        let mut gateway = Self {
            ledger: Ledger::in_memory().unwrap(),
            now: crate::clock::now(),
            has_3_4_replicas: false,
        };
        let change = ChangeSet::bundle(containers("keep_newer"));
        gateway.commit(Entry::now(change, Options::default()));
        gateway
    }

    /// Commits an entry as a replica receives it, a second after the previous one.
    fn commit(&mut self, entry: Entry) -> Applied {
        self.now += Duration::SECOND;
        let mut entry = Entry::from_bytes(&entry.to_bytes()).unwrap();
        entry.at = self.now;
        entry.has_3_4_replicas = self.has_3_4_replicas;
        let planned = self.ledger.plan(entry).unwrap();
        self.ledger.commit(planned).unwrap()
    }

    fn write(&mut self, key: &Key, data: Value, ttl: Option<Duration>) {
        let (collection, id) = key.place();
        let mut document = Document::new("n", collection, id, data);
        document.expires_at = ttl.map(|ttl| self.now + ttl);
        let change = ChangeSet::put(Spec::Document(Box::new(document)));
        self.commit(Entry::now(change, Options::default()));
    }

    fn delete(&mut self, key: Key) -> Applied {
        let options = Options {
            cascade: true,
            ..Options::default()
        };
        self.commit(Entry::now(ChangeSet::delete(key), options))
    }

    /// Advances the clock, and deletes what has expired.
    fn wait(&mut self, time: Duration) {
        self.now += time;
        let mut sweep = Entry::now(ChangeSet::default(), Options::default());
        sweep.sweep_until = Some(u64::MAX);
        self.commit(sweep);
    }

    fn read(&self, key: &Key) -> Option<Value> {
        let record = self.ledger.live_record(key, self.now).unwrap()?;
        Some(serde_json::from_str(&record.data).unwrap())
    }

    fn updated_at(&self, key: &Key) -> OffsetDateTime {
        let record = self.ledger.live_record(key, self.now).unwrap();
        record.unwrap().head.updated_at
    }

    fn back_up(&self, key: &Key) -> Backup {
        let head = self
            .ledger
            .live_record(key, self.now)
            .unwrap()
            .unwrap()
            .head;
        let (collection, id) = key.place();
        let mut document = Document::new("n", collection, id, self.read(key).unwrap());
        document.expires_at = head.expires_at;
        let mut identity = Identity::new(self.ledger.committed().keys().clone());
        let authorship = Authorship {
            created_at: head.created_at,
            updated_at: head.updated_at,
            updated_by: None,
            manual_changes: Vec::new(),
            declarations: None,
        };
        identity.set_authorship(key, authorship);
        let bundle = vec![(Spec::Document(Box::new(document)), String::new())];
        Backup { bundle, identity }
    }

    fn restore(&mut self, backup: &Backup) -> Applied {
        self.commit(backup.clone().into_entry())
    }

    fn measured_collections(&self) -> Vec<String> {
        self.ledger.remove_deleted(std::time::Duration::MAX);
        self.ledger.measure_deletion_records().unwrap();
        let sizes = self.ledger.deletion_record_sizes();
        assert_eq!(sizes.bytes, sizes.by_collection.values().sum::<u64>());
        sizes.by_collection.keys().cloned().collect()
    }
}

impl Backup {
    fn into_entry(self) -> Entry {
        let rules = RestoreRules::new(&self.bundle, Some(&self.identity), None);
        let options = Options {
            restore_rules: Some(Arc::new(rules)),
            identity: Some(Arc::new(self.identity)),
            ..Options::default()
        };
        Entry::now(ChangeSet::bundle(self.bundle), options)
    }
}

/// A gateway with the document `ann`, and a backup of it.
fn backed_up(ttl: Option<Duration>) -> (Gateway, Backup) {
    let mut gateway = Gateway::new();
    gateway.write(&key("ann"), json!("active"), ttl);
    let backup = gateway.back_up(&key("ann"));
    (gateway, backup)
}

#[test]
fn a_write_between_the_request_and_the_commit_of_a_restore_is_kept() {
    let (_, backup) = backed_up(None);
    for is_admin in [true, false] {
        let mut replacement = Gateway::new();
        let mut restore = backup.clone().into_entry();
        restore.options.identity.take_if(|_| !is_admin);
        replacement.wait(Duration::HOUR);
        replacement.write(&key("ann"), json!("suspended"), None);

        let applied = replacement.commit(restore);
        assert_eq!(replacement.read(&key("ann")), Some(json!("suspended")));
        let expected = NewerChanges {
            documents: 1,
            deletions: 0,
            are_kept: true,
        };
        assert_eq!(Vec::from_iter(applied.newer_changes.values()), [&expected]);
    }
}

#[test]
fn a_restore_retains_keep_newer_and_the_documents_that_its_backup_lists_as_deleted() {
    let (mut gateway, mut backup) = backed_up(None);
    gateway.write(&key("ann"), json!("suspended"), None);
    gateway.write(&key("bob"), json!("new"), None);
    backup.bundle.extend(containers("overwrite"));
    let mut restore = backup.into_entry();
    restore.change.ops.push(Op::Delete(key("bob")));
    assert_eq!(gateway.commit(restore).changes, []);
}

#[test]
fn overwrite_also_repeats_the_deletions_that_a_backup_lists() {
    let (mut gateway, backup) = backed_up(None);
    gateway.write(&key("bob"), json!("new"), None);
    let rules = RestoreRules::new(&backup.bundle, None, Some("n/keys".to_owned()));
    let mut restore = backup.into_entry();
    restore.options.restore_rules = Some(Arc::new(rules));
    restore.change.ops.push(Op::Delete(key("bob")));
    gateway.commit(restore);
    assert_eq!(gateway.read(&key("bob")), None);
}

#[test]
fn a_document_that_got_an_earlier_expiry_stays_expired() {
    for first_ttl in [None, Some(Duration::WEEK)] {
        for is_deleted in [false, true] {
            let (mut gateway, backup) = backed_up(first_ttl);
            gateway.write(&key("ann"), json!("active"), Some(Duration::HOUR));
            gateway.write(&key("ann"), json!("active"), Some(Duration::MINUTE));
            if is_deleted {
                gateway.delete(key("ann"));
            }
            gateway.wait(Duration::DAY);
            gateway.restore(&backup);
            assert_eq!(gateway.read(&key("ann")), None);
        }
    }
}

#[test]
fn a_short_lived_successor_does_not_shorten_the_record_of_a_deletion() {
    let (mut gateway, backup) = backed_up(None);
    gateway.delete(key("ann"));
    gateway.write(&key("ann"), json!("trial"), Some(Duration::MINUTE));
    gateway.delete(key("ann"));
    gateway.wait(Duration::DAY);
    gateway.restore(&backup);
    assert_eq!(gateway.read(&key("ann")), None);
}

#[test]
fn a_replacement_learns_the_later_expiry_from_the_backup() {
    let (_, backup) = backed_up(None);
    let mut replacement = Gateway::new();
    replacement.wait(Duration::HOUR);
    replacement.write(&key("ann"), json!("active"), Some(Duration::MINUTE));
    replacement.restore(&backup);
    replacement.wait(Duration::DAY);
    replacement.restore(&backup);
    assert_eq!(replacement.read(&key("ann")), None);
}

#[test]
fn records_last_only_while_a_backup_can_have_a_valid_version() {
    let (mut gateway, _) = backed_up(Some(Duration::HOUR));
    gateway.write(&key("ann"), json!("renewed"), Some(Duration::DAY));
    assert!(gateway.measured_collections().is_empty());
    gateway.delete(key("ann"));
    assert_eq!(gateway.measured_collections(), ["n/keys"]);
    gateway.wait(Duration::DAY);
    assert!(gateway.measured_collections().is_empty());
}

#[test]
fn updated_at_increases_after_the_clock_is_set_back() {
    let ann = key("ann");
    let mut gateway = Gateway::new();
    gateway.write(&ann, json!(1), None);
    let mut backups = vec![gateway.back_up(&ann)];
    let mut times = vec![gateway.updated_at(&ann)];
    gateway.now -= Duration::hours(3);
    for step in ["write", "increment", "recreate"] {
        if step == "recreate" {
            gateway.delete(ann.clone());
        }
        if step == "increment" {
            let command = crate::Command::Increment(Box::new((ann.clone(), Increment::default())));
            let entry = Entry::with_command(command, ChangeSet::default(), Options::default());
            gateway.commit(entry);
        } else {
            gateway.write(&ann, json!(10 * times.len()), None);
        }
        backups.push(gateway.back_up(&ann));
        times.push(gateway.updated_at(&ann));
    }
    assert!(times.is_sorted_by(|a, b| a < b), "{times:?}");

    let mut standby = Gateway::new();
    for backup in &backups {
        gateway.restore(backup);
        standby.restore(backup);
        assert_eq!(gateway.read(&ann), Some(json!(30)));
    }
    assert_eq!(standby.read(&ann), Some(json!(30)));
}

#[test]
fn reordered_writes_do_not_move_updated_at_ahead_of_the_clock() {
    let (mut gateway, _) = backed_up(None);
    let first = gateway.updated_at(&key("ann"));
    gateway.now -= Duration::milliseconds(1005);
    gateway.write(&key("ann"), json!("suspended"), None);
    assert_eq!(gateway.updated_at(&key("ann")), first);
}

#[test]
fn records_are_deleted_with_their_collection_or_namespace() {
    let mut gateway = Gateway::new();
    for collection in ["keys", "keys2"] {
        let key = Key::document("n", collection, "ann");
        gateway.write(&key, json!("active"), None);
        gateway.delete(key);
    }
    assert_eq!(gateway.measured_collections(), ["n/keys", "n/keys2"]);
    let applied = gateway.delete(Key::new(Kind::Collection, "n", "keys"));
    assert!(!applied.has_unlisted_deletions);
    assert_eq!(gateway.measured_collections(), ["n/keys2"]);
    gateway.delete(Key::namespace("n"));
    assert!(gateway.measured_collections().is_empty());
}

#[test]
fn with_older_replicas_documents_and_records_are_written_as_in_their_release() {
    let (mut gateway, backup) = backed_up(None);
    gateway.has_3_4_replicas = true;
    gateway.now -= Duration::HOUR;
    gateway.write(&key("ann"), json!("active"), Some(Duration::WEEK));
    assert_eq!(gateway.updated_at(&key("ann")), gateway.now);
    gateway.now += Duration::DAY;
    gateway.delete(key("ann"));
    let has_record = |record_key| gateway.read(&record_key).is_some();
    assert!(has_record(deletion_records::legacy_record_key(&key("ann"))));
    assert!(!has_record(deletion_records::record_key(&key("ann"))));

    // The record still counts after the upgrade.
    gateway.has_3_4_replicas = false;
    gateway.restore(&backup);
    assert_eq!(gateway.read(&key("ann")), None);
}
