//! Restarts, folds, restores and copied disks, with each step run by hand.

use super::folding::{FoldPlan, fold_departed};
use super::registration::{Departed, UNFOLDED_WRITERS};
use super::segment::{self, Position, Selection};
use super::spool::{Spool, USAGE};
use super::writer::UsageSaver;
use super::*;
use dgate_core::internal::quota::{Accounts, PARTITIONS, UsageCharge, unix_seconds};
use dgate_core::quota::{AccountOwner, Period};
use dgate_ledger::inventory::{USAGE_FOLDS, USAGE_RECORDS, USAGE_WRITERS};
use dgate_ledger::{Op, UnsavedFiles};
use dgate_model::resource::{Document, PLUGIN_RECORDS};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

/// Each request is charged to all of these accounts, which are in two partitions.
const ACCOUNTS: [u128; 2] = [0, 1];

/// A month in the future, which cannot end during a test.
fn month() -> CalendarPeriod {
    CalendarPeriod::containing(Period::Month, 10_000_000_000)
}

fn load_saver(metering: &Arc<Metering>, ledger: &Ledger) -> UsageSaver {
    let spool = Arc::new(Spool::new(metering.clone(), None));
    UsageSaver::load(metering.clone(), ledger, spool).unwrap()
}

struct Gateway {
    ledger: Ledger,
    metering: Arc<Metering>,
    saver: UsageSaver,
}

impl Gateway {
    fn from_records(records: &[Op]) -> Self {
        let ledger = Ledger::in_memory().unwrap();
        for record in records {
            batches::commit(&ledger, vec![record.clone()]).unwrap();
        }
        let metering = Arc::<Metering>::default();
        let saver = load_saver(&metering, &ledger);
        Self {
            ledger,
            metering,
            saver,
        }
    }

    fn new() -> Self {
        Self::from_records(&[])
    }

    fn restart(&mut self) {
        self.metering = Arc::default();
        self.saver = load_saver(&self.metering, &self.ledger);
    }

    /// Restarts, and returns the spool of the new process.
    fn restart_with_files(&mut self, files: &Arc<UnsavedFiles>) -> Arc<Spool> {
        self.metering = Arc::default();
        let spool = Arc::new(Spool::new(self.metering.clone(), Some(files.clone())));
        self.saver = UsageSaver::load(self.metering.clone(), &self.ledger, spool.clone()).unwrap();
        self.save();
        spool
    }

    fn charge(&self, requests: u32) {
        for key in ACCOUNTS {
            let charge = UsageCharge {
                key,
                amount: requests.into(),
                limit: 100.0,
                plan: None,
                at: unix_seconds() * 1000,
                owner: &|| AccountOwner::Shared,
            };
            self.metering.table.add(month(), charge);
        }
    }

    fn save(&mut self) {
        self.saver.save(&self.ledger).unwrap();
    }

    fn serve(&mut self, requests: u32) {
        self.charge(requests);
        self.save();
        fold_departed(&self.ledger).unwrap();
    }

    /// Serves one request in each of `count` new processes.
    fn serve_with_restarts(&mut self, count: usize) {
        for _ in 0..count {
            self.restart();
            self.serve(1);
        }
    }

    fn records(&self, collections: &[&str]) -> Vec<Op> {
        let mut documents = Vec::new();
        for collection in collections {
            segment::scan_records(&self.ledger, collection, Selection::Prefix(""), |stored| {
                documents.push(stored.clone());
            })
            .unwrap();
        }
        documents.sort_by_key(|stored| stored.revision);
        let write = |stored: &dgate_ledger::StoredDocument| Op::Write(Box::new(stored.document()));
        documents.iter().map(write).collect()
    }

    fn backup(&self) -> Vec<Op> {
        self.records(&[USAGE_RECORDS, USAGE_FOLDS])
    }

    fn clone_disk(&self) -> Self {
        Self::from_records(&self.records(&[USAGE_RECORDS, USAGE_FOLDS, USAGE_WRITERS]))
    }

    fn restore(&self, backup: &[Op]) {
        batches::commit(&self.ledger, backup.to_vec()).unwrap();
    }

    /// Closes all writers, as a leader does for a node that has left.
    fn close_writers(&self) -> Vec<u64> {
        let departed = Departed::find(&self.ledger, |_| false).unwrap();
        for registration in &departed.to_close {
            registration.close(&self.ledger).unwrap();
        }
        departed
            .to_close
            .iter()
            .map(|closed| closed.writer)
            .collect()
    }

    /// The number of writers and folds that have segments.
    fn series_count(&self) -> usize {
        let segments = segment::list(&self.ledger, "").unwrap();
        BTreeSet::from_iter(segments.iter().map(|id| id.series.writer)).len()
    }

    fn is_incomplete(&self) -> bool {
        is_usage_incomplete(&self.ledger, month(), 0..PARTITIONS).unwrap()
    }

    fn reported(&self) -> [u32; 2] {
        ACCOUNTS.map(|key| {
            let rows = stored_usage(&self.ledger, month(), key as usize).unwrap();
            rows.iter().map(|row| row.used as u32).sum()
        })
    }

    /// Checks the report, and the count that the quota enforces.
    #[track_caller]
    fn assert_exact(&mut self, expected: u32) {
        self.save();
        let enforced = ACCOUNTS.map(|key| self.metering.table.used(month(), key) as u32);
        assert_eq!((self.reported(), enforced), ([expected; 2], [expected; 2]));
        assert!(!self.is_incomplete());
    }
}

#[test]
fn storage_does_not_grow_with_restarts() {
    let mut gateway = Gateway::new();
    gateway.serve_with_restarts(20);
    gateway.assert_exact(20);
    assert_eq!(gateway.series_count(), UNFOLDED_WRITERS + 1);
    assert_eq!(gateway.records(&[USAGE_FOLDS]).len(), 1);
    assert_eq!(
        gateway.records(&[USAGE_WRITERS]).len(),
        UNFOLDED_WRITERS + 1
    );
}

#[test]
fn backups_from_before_a_fold_count_once_and_are_folded_again() {
    let mut gateway = Gateway::new();
    let mut backups = Vec::new();
    for _ in 0..8 {
        gateway.serve_with_restarts(1);
        backups.push(gateway.backup());
    }
    for backup in backups {
        gateway.restore(&backup);
        gateway.assert_exact(8);
    }
    gateway.serve_with_restarts(1);
    gateway.assert_exact(9);
    assert_eq!(gateway.series_count(), UNFOLDED_WRITERS + 1);
}

#[test]
fn a_disk_that_is_rolled_back_adds_up_with_a_later_backup() {
    let mut original = Gateway::new();
    original.serve(20);
    let mut rolled_back = original.clone_disk();
    original.serve(20);
    rolled_back.serve(20);
    rolled_back.restore(&original.backup());
    rolled_back.assert_exact(60);
}

#[test]
fn copies_that_fold_differently_are_marked_incomplete_for_good() {
    let mut original = Gateway::new();
    original.serve(20);
    let mut copy = original.clone_disk();
    original.serve_with_restarts(6);
    copy.serve_with_restarts(6);
    copy.restore(&original.backup());
    assert!(copy.is_incomplete());
    assert_eq!(copy.reported(), [29; 2]);
    copy.serve_with_restarts(6);
    assert!(copy.is_incomplete());
    assert_eq!(copy.reported(), [35; 2]);
}

#[test]
fn a_writer_that_continued_beyond_its_fold_marks_the_usage_incomplete() {
    let mut original = Gateway::new();
    original.serve(20);
    let mut copy = original.clone_disk();
    original.serve(1);
    copy.serve_with_restarts(6);
    copy.restore(&original.backup());
    assert!(copy.is_incomplete());
    copy.serve_with_restarts(1);
    assert!(copy.is_incomplete());
}

#[test]
fn a_primary_and_a_standby_exchange_backups_exactly() {
    let mut primary = Gateway::new();
    let mut standby = Gateway::new();
    for round in 1..=3 {
        primary.serve_with_restarts(5);
        standby.restore(&primary.backup());
        standby.serve_with_restarts(5);
        primary.restore(&standby.backup());
        primary.assert_exact(10 * round);
        standby.assert_exact(10 * round);
    }
}

#[test]
fn a_process_that_is_closed_while_it_runs_loses_nothing() {
    for is_folded in [false, true] {
        let mut gateway = Gateway::new();
        gateway.serve(5);
        gateway.close_writers();
        gateway.charge(2);
        // The write is rejected, unless the fold has already told the process.
        if is_folded {
            fold_departed(&gateway.ledger).unwrap();
        }
        gateway.save();
        gateway.assert_exact(7);
        gateway.serve(1);
        gateway.assert_exact(8);
    }
}

#[test]
fn an_interrupted_fold_changes_no_total_and_is_repeated() {
    for finished_partitions in 0..=2 {
        let mut gateway = Gateway::new();
        gateway.serve_with_restarts(6);
        let writers = gateway.close_writers();
        let plan = FoldPlan::new(&gateway.ledger, month(), &writers);
        let plan = plan.unwrap().unwrap();
        let mut batches = plan.begin();
        let mut position = Position::FOLD_START;
        for partition in 0..finished_partitions {
            plan.push_partition(&gateway.ledger, partition, &mut position, &mut batches)
                .unwrap();
        }
        batches.commit(&gateway.ledger, &[]).unwrap();
        gateway.restart();
        gateway.assert_exact(6);
        fold_departed(&gateway.ledger).unwrap();
        gateway.assert_exact(6);
        assert_eq!(gateway.series_count(), 1);
    }
}

#[test]
fn a_writer_of_release_3_4_is_folded() {
    let record = |collection, id: String, data| {
        Op::Write(Box::new(Document::new(
            PLUGIN_RECORDS,
            collection,
            id,
            data,
        )))
    };
    let writer = json!({"id": 77, "directory": null, "boot": "b", "reboots": 0});
    let mut records = vec![record(USAGE_WRITERS, "2286-11.4".to_owned(), writer)];
    for (process, used) in [(1_800_000_000_000_000_u64, 3), (1_800_000_900_000_000, 5)] {
        for key in ACCOUNTS {
            let prefix = segment::partition_prefix(month(), key as usize);
            let rows = json!([[key.to_string(), used, 9, 0, "shared"]]);
            let id = format!("{prefix}77.{process}.000000000001");
            records.push(record(USAGE_RECORDS, id, rows));
        }
    }
    let mut gateway = Gateway::from_records(&records);
    gateway.serve(1);
    let segments = segment::list(&gateway.ledger, "").unwrap();
    assert!(segments.iter().all(|id| id.series.writer != 77));
    gateway.restore(&records[1..]);
    gateway.assert_exact(6);
}

/// The model is the set of requests that a storage has served or restored.
#[test]
fn random_histories_are_exact_or_marked_incomplete() {
    for seed in 0..6 {
        let mut random = fastrand::Rng::with_seed(seed);
        let has_clones = seed % 2 == 1;
        let mut gateways = [Gateway::new(), Gateway::new()];
        let mut known = [BTreeSet::new(), BTreeSet::new()];
        let mut backups = vec![(Vec::new(), BTreeSet::new())];
        for step in 0..60 {
            let index = random.usize(..2);
            match random.u8(..12) {
                0 if has_clones => {
                    gateways[index] = gateways[1 - index].clone_disk();
                    known[index] = known[1 - index].clone();
                }
                1 | 2 => backups.push((gateways[index].backup(), known[index].clone())),
                3 | 4 => {
                    let (backup, requests) = &backups[random.usize(..backups.len())];
                    gateways[index].restore(backup);
                    known[index].extend(requests);
                }
                choice => {
                    if choice > 6 {
                        gateways[index].restart();
                    }
                    gateways[index].save();
                    gateways[index].serve(1);
                    known[index].insert(step);
                }
            }
            let expected = known[index].len() as u32;
            let [reported, _] = gateways[index].reported();
            if has_clones && gateways[index].is_incomplete() {
                assert!(reported <= expected, "seed {seed}, step {step}");
            } else {
                assert_eq!(reported, expected, "seed {seed}, step {step}");
            }
            if !has_clones {
                gateways[index].assert_exact(expected);
            }
        }
    }
}

fn unsaved_files() -> (tempfile::TempDir, Arc<UnsavedFiles>) {
    let dir = tempfile::tempdir().unwrap();
    let files = Arc::new(UnsavedFiles::new(dir.path().to_owned()));
    (dir, files)
}

#[test]
fn spooled_usage_counts_once_however_it_reaches_the_ledger() {
    for (saved_before, is_saved_late) in [(0, false), (5, false), (5, true)] {
        let (_dir, files) = unsaved_files();
        let mut gateway = Gateway::new();
        let spool = gateway.restart_with_files(&files);
        if saved_before > 0 {
            gateway.serve(saved_before);
        }
        for _ in 0..2 {
            gateway.charge(1);
            spool.update(Duration::ZERO).unwrap();
        }
        if is_saved_late {
            gateway.save();
        }
        let [name] = files.list(USAGE).unwrap().try_into().unwrap();
        let contents = files.read(&name, USAGE).unwrap().unwrap();

        // The second round is that of a process that crashed before it deleted the file.
        for _ in 0..2 {
            files.write(&name, USAGE, &contents).unwrap();
            let spool = gateway.restart_with_files(&files);
            assert!(spool.is_overdue());
            spool.submit_inherited(&gateway.ledger, &files).unwrap();
            assert!(!spool.is_overdue());
            gateway.assert_exact(saved_before + 2);
        }
        gateway.serve_with_restarts(6);
        gateway.assert_exact(saved_before + 8);
        assert_eq!(gateway.series_count(), UNFOLDED_WRITERS + 1);
    }
}

#[test]
fn spooled_usage_of_a_folded_writer_marks_the_usage_incomplete() {
    let (_dir, files) = unsaved_files();
    let mut gateway = Gateway::new();
    let spool = gateway.restart_with_files(&files);
    gateway.serve(5);
    gateway.charge(1);
    spool.update(Duration::ZERO).unwrap();
    gateway.serve_with_restarts(6);
    let spool = gateway.restart_with_files(&files);
    spool.submit_inherited(&gateway.ledger, &files).unwrap();
    assert!(gateway.is_incomplete());
}

#[test]
fn usage_that_fits_in_no_file_marks_the_usage_incomplete() {
    let (dir, files) = unsaved_files();
    let mut gateway = Gateway::new();
    let spool = gateway.restart_with_files(&files);
    gateway.charge(1);
    // A directory in the place of the first file makes its write fail.
    let name = format!("unsaved.{}.{:012}.partial", spool.writer(), 0);
    std::fs::create_dir(dir.path().join(name)).unwrap();
    spool.finish();
    let spool = gateway.restart_with_files(&files);
    spool.submit_inherited(&gateway.ledger, &files).unwrap();
    gateway.serve_with_restarts(6);
    assert!(gateway.is_incomplete());
}
