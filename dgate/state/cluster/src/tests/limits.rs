//! Tests Raft log retention, and the memory used to read and purge the log.

use super::node::{Node, document, entry};
use crate::records::{self, EntrySizes};
use crate::retention::{LogHolds, Retention};
use dgate_store::{Batch, Store};
use openraft::RaftLogReader;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use serde_json::json;
use std::time::Duration;

const MB: usize = 1 << 20;

/// Returns the first retained index of a log with `count` entries of `bytes` bytes each. The limits
/// are 150 entries and 10 MiB.
fn first_kept(count: u64, bytes: usize, holds: &LogHolds) -> u64 {
    let config = json!({"listen": "127.0.0.1:1", "snapshot_after": 100, "max_log": "10MiB"});
    let mut retention = Retention::new(&serde_json::from_value(config).unwrap(), 50);
    let mut sizes = EntrySizes::default();
    let mut first = 0;
    (0..count).for_each(|index| sizes.push(index, bytes));
    while let Some(next) = retention.next(&sizes, holds, first, count) {
        assert!(sizes.bytes(first, next - 1) < 4 * MB as u64);
        first = next;
    }
    first
}

#[test]
fn the_log_is_limited_by_entries_and_by_bytes() {
    let holds = LogHolds::default();
    assert_eq!(first_kept(149, 100, &holds), 0);
    assert_eq!(first_kept(150, 100, &holds), 100);
    assert_eq!(first_kept(10, MB, &holds), 0);
    assert_eq!(first_kept(30, MB, &holds), 25);
    assert_eq!(first_kept(1, 20 * MB, &holds), 1);
}

#[tokio::test(start_paused = true)]
async fn the_log_waits_for_a_node_only_while_it_makes_progress() {
    let holds = LogHolds::default();
    let minute = Duration::from_secs(60);
    let transfer = holds.retain_during_transfer(2, 7);
    tokio::time::advance(100 * minute).await;
    assert_eq!(first_kept(5000, 100, &holds), 7);
    holds.renew(2, 300, minute);
    drop(transfer);
    assert_eq!(first_kept(5000, 100, &holds), 300);
    tokio::time::advance(minute).await;
    assert_eq!(first_kept(5000, 100, &holds), 4950);
    drop(holds.retain_during_transfer(2, 7));
    assert_eq!(first_kept(5000, 100, &holds), 4950);
}

#[tokio::test]
async fn the_log_grows_for_a_node_up_to_a_limit() {
    let holds = LogHolds::default();
    let _transfer = holds.retain_during_transfer(2, 0);
    holds.set_snapshot_size(2, 15 * MB as u64);
    assert_eq!(first_kept(55, MB, &holds), 0);
    assert_eq!(first_kept(56, MB, &holds), 51);
}

/// Returns a node whose log contains the unapplied entries 2 to 21, totalling 6 MB.
async fn with_backlog() -> Node {
    let mut node = Node::with_collection().await;
    for index in 2..22 {
        let entry = entry(index, document(index, 300_000));
        node.log.blocking_append([entry]).await.unwrap();
    }
    node
}

fn stored_bytes(node: &Node) -> u64 {
    let entries = node.store.all("raft/log/");
    entries.values().map(|value| value.len() as u64).sum()
}

#[tokio::test]
async fn a_backlog_is_applied_and_purged_without_holding_it_in_memory() {
    let mut node = with_backlog().await.restart().unwrap();
    assert_eq!(node.machine.entry_sizes().bytes(0, 99), stored_bytes(&node));
    let behind_others = node.log.try_get_log_entries(21..22).await.unwrap();
    assert!(records::is_command_omitted(&behind_others[0]));
    let entries = node.log.try_get_log_entries(2..22).await.unwrap();
    assert!(entries.iter().all(records::is_command_omitted));
    let sent = node.log.limited_get_log_entries(21, 22).await.unwrap();
    assert!(!records::is_command_omitted(&sent[0]));

    let purged = entries[18].log_id;
    node.machine.apply(entries).await.unwrap();
    assert_eq!(node.store.all("document/").len(), 20);
    node.log.purge(purged).await.unwrap();
    assert_eq!(node.store.all("raft/log/").len(), 1);
    assert_eq!(node.machine.entry_sizes().bytes(0, 99), stored_bytes(&node));
    assert!(*node.store.largest.lock() < 3 * MB);
}

#[tokio::test]
async fn an_interrupted_truncation_leaves_no_gap() {
    let mut node = with_backlog().await;
    let from = node.log.try_get_log_entries(3..4).await.unwrap()[0].log_id;
    *node.store.fails_after.lock() = Some(2);
    node.log.truncate(from).await.unwrap_err();
    let mut node = node.restart().unwrap();
    let left = node.log.try_get_log_entries(..).await.unwrap();
    assert!((2..20).contains(&left.len()) && left[0].log_id.index == 2);
    node.log.truncate(from).await.unwrap();
    assert_eq!(node.machine.entry_sizes().end(), 3);
    assert!(*node.store.largest.lock() < 3 * MB);
}

#[tokio::test]
async fn entries_that_an_interrupted_purge_has_left_do_not_count() {
    let mut node = with_backlog().await;
    let entries = node.log.try_get_log_entries(..).await.unwrap();
    let last = entries[19].log_id;
    node.machine.apply(entries).await.unwrap();
    *node.store.fails_after.lock() = Some(2);
    node.log.purge(last).await.unwrap_err();
    let mut node = node.restart().unwrap();
    assert!(stored_bytes(&node) > 0);
    let state = node.log.get_log_state().await.unwrap();
    assert_eq!(
        [state.last_purged_log_id, state.last_log_id],
        [Some(last); 2]
    );
}

#[tokio::test]
async fn a_log_that_cannot_be_read_gives_an_error() {
    let mut node = with_backlog().await;
    let entries = node.log.try_get_log_entries(..).await.unwrap();
    let mut damage = Batch::new();
    let stored = node.store.get(&records::entry_key(9)).unwrap().unwrap();
    let head = stored.split(|byte| *byte == b'\n').next().unwrap();
    damage
        .put(records::entry_key(9), head)
        .put(records::entry_key(12), &*stored);
    damage.delete(records::entry_key(5));
    node.store.write(damage).unwrap();
    for index in [5, 9, 12] {
        let around = node.log.try_get_log_entries(index - 1..index + 2).await;
        let from = node.log.limited_get_log_entries(index, 22).await;
        assert!(around.is_err() && from.is_err(), "entry {index}");
    }
    node.machine.apply(entries).await.unwrap_err();
    assert_eq!(node.next(), 5);

    *node.store.fails_after.lock() = Some(0);
    node.log.try_get_log_entries(2..3).await.unwrap_err();
    node.log.get_log_state().await.unwrap_err();
    node.log.read_vote().await.unwrap_err();
}
