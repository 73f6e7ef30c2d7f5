//! Tests the parts of a node that need no network, and runs openraft's own test suite.

mod limits;
mod node;
mod snapshots;

use super::log::LogStore;
use super::machine::StateMachine;
use super::types::{Member, StorageError, Types, known_command_kinds};
use super::{clock, releases};
use dgate_control::{Codec, Control, Ledger};
use dgate_snapshot::{Compiler, Globals};
use dgate_store::SledStore;
use openraft::Vote;
use openraft::storage::RaftLogStorage;
use openraft::testing::{StoreBuilder, Suite};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

pub(super) struct Builder;

impl StoreBuilder<Types, LogStore, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError> {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(SledStore::open(dir.path(), Duration::from_secs(1)).unwrap());
        // The suite moves snapshots between stores, so they must not use separate encryption keys.
        let ledger = Ledger::open(store, Codec::default(), 10).unwrap();
        let compiler = Compiler::new(Arc::default(), Globals::default());
        let control = Control::open(compiler, Arc::new(ledger)).unwrap();
        let ledger = control.ledger().clone();
        let machine = StateMachine::new(Arc::new(control), dir.path()).unwrap();
        let mut log = LogStore::new(77, ledger, machine.clone());
        log.strict = false;
        Ok((dir, log, machine))
    }
}

#[test]
fn passes_the_test_suite_of_openraft() {
    Suite::test_all(Builder).unwrap();
}

#[tokio::test]
async fn a_restarted_leader_needs_a_new_election() {
    let (_dir, mut log, _) = Builder.build().await.unwrap();
    log.save_vote(&Vote::new_committed(3, log.id))
        .await
        .unwrap();
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(3, log.id)));
}

#[test]
fn a_write_waits_while_the_disk_is_full() {
    let disk = super::disk::Disk::default();
    let full = || dgate_store::StoreError::Full {
        path: "data".into(),
        free: 0,
        needed: 1,
    };
    let written = disk.retry(
        |error| Some(error),
        || disk.write_error().map(drop).ok_or_else(full),
    );
    assert!(written.is_ok() && disk.write_error().is_none());
}

#[test]
fn a_member_needs_release_4_0_and_after_the_migration_5_0() {
    for (commands, expected) in [
        (known_command_kinds().as_str(), [true, true]),
        ("ciopuhwgfkbsatvxyzrnd-1", [true, false]),
        ("ciopuhwgfkbsatvxyzrn-1", [false, false]),
        ("cr", [false, false]),
    ] {
        let member = Member {
            commands: commands.to_owned(),
            ..Member::default()
        };
        let is_accepted = [None, Some(7)].map(|migrated_since| {
            let mut state = dgate_model::resource::State::default();
            state.set_entry_positions_since(migrated_since);
            releases::check_release(2, &member, &state).is_ok()
        });
        assert_eq!(is_accepted, expected, "{commands}");
    }
}

#[test]
fn a_running_node_keeps_its_time_unless_a_majority_differs() {
    assert_eq!(clock::correction(vec![-60_000], Some(0)), 0);
    assert_eq!(clock::correction(vec![-60_000], Some(-60_000)), -60_000);
    assert_eq!(clock::correction(vec![0], Some(-60_000)), 0);
    assert_eq!(clock::correction(vec![-60_000, -60_005], Some(0)), -60_000);
}

#[test]
fn uses_the_majority_clock_or_the_earlier_one_on_a_tie() {
    assert_eq!(clock::correction(vec![], None), 0);
    assert_eq!(clock::correction(vec![60_000], None), 0);
    assert_eq!(clock::correction(vec![-60_000], None), -60_000);
    assert_eq!(clock::correction(vec![60_000, 5], None), 0);
    assert_eq!(clock::correction(vec![1500, 1505], None), 1500);
    assert_eq!(clock::correction(vec![-60_000, -60_005], None), -60_000);
}
