//! Tests snapshot transfers between state machines, with failures injected at each step.

use super::node::{Node, document, put};
use crate::snapshot::{self, Incoming};
use crate::types::StorageError;
use crate::wire;
use bytes::Bytes;
use dgate_control::ChangeSet;
use dgate_model::resource::{Key, Kind};
use openraft::Vote;
use openraft::storage::RaftStateMachine;
use serde_json::json;
use std::collections::BTreeMap;

const KB: usize = 1 << 10;

/// Encodes a node's current state as a snapshot message.
async fn message(from: &Node) -> Bytes {
    let file = from.machine.snapshot_file_up_to(None).await.unwrap();
    let body = snapshot::body(Vote::new_committed(1, 1).into(), &file);
    wire::collect(body.unwrap()).await.unwrap()
}

async fn install(to: &mut Node, message: &[u8]) -> Result<(), StorageError> {
    let incoming = Incoming::new(&to.machine).unwrap().write(message).unwrap();
    let (_, snapshot) = incoming.finish().unwrap();
    let installed = to
        .machine
        .install_snapshot(&snapshot.meta, snapshot.snapshot);
    installed.await
}

/// Returns the records that must be identical on nodes with the same state.
fn state(node: &Node) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut all = node.store.all("");
    all.retain(|key, _| key != b"meta");
    all
}

/// The snapshots of a node before and after documents and revisions were added, changed and
/// deleted.
async fn two_states() -> (Node, [Bytes; 2]) {
    let mut node = Node::with_collection().await;
    for id in 0..12 {
        node.apply(document(id, 150 * KB)).await;
    }
    let old = message(&node).await;
    for id in [0, 5, 9] {
        let key = Key::document("n", "c", &id.to_string());
        node.apply(ChangeSet::delete(key)).await;
    }
    for id in [1, 2, 3, 6, 7, 20, 30, 40] {
        node.apply(document(id, 200 * KB)).await;
    }
    for name in ["a", "b", "c"] {
        node.apply(put(Kind::Namespace, json!({"name": name})))
            .await;
    }
    let new = message(&node).await;
    (node, [old, new])
}

#[tokio::test]
async fn an_installation_that_fails_at_any_step_is_finished_by_the_next_start() {
    let (leader, [old, new]) = two_states().await;
    let wanted = state(&leader);
    let mut mixed = 0;
    for steps in 0.. {
        let mut node = Node::new();
        install(&mut node, &old).await.unwrap();
        let before = state(&node);
        let documents = node.store.all("document/");
        *node.store.fails_after.lock() = Some(steps);
        let installed = install(&mut node, &new).await.is_ok();
        let now = node.store.all("document/");
        let mut common = documents.keys().filter(|key| wanted.contains_key(*key));
        assert!(common.all(|key| now.contains_key(key)), "step {steps}");
        mixed += usize::from(now != documents && now != leader.store.all("document/"));

        let node = node.restart().unwrap();
        assert_eq!(node.files(), 0);
        if state(&node) == before {
            assert!(!installed);
            continue;
        }
        assert!(state(&node) == wanted, "step {steps}");
        assert_eq!(
            node.machine.current_applied_state(),
            leader.machine.current_applied_state()
        );
        if installed {
            break;
        }
    }
    assert!(mixed > 0);
}

#[tokio::test]
async fn a_node_does_not_start_if_the_file_of_its_installation_is_lost() {
    let (_, [old, _]) = two_states().await;
    let mut node = Node::new();
    *node.store.fails_after.lock() = Some(3);
    install(&mut node, &old).await.unwrap_err();
    for file in std::fs::read_dir(node.dir.path()).unwrap() {
        std::fs::remove_file(file.unwrap().path()).unwrap();
    }
    let error = node.restart().err().unwrap().to_string();
    assert!(error.contains("cannot finish the installation"), "{error}");
}

#[tokio::test]
async fn an_installation_resumes_after_a_full_disk() {
    let (leader, [_, new]) = two_states().await;
    let mut node = Node::new();
    *node.store.full_after.lock() = Some(2);
    install(&mut node, &new).await.unwrap();
    assert_eq!(*node.store.full_after.lock(), None);
    assert!(state(&node) == state(&leader));
}

#[tokio::test]
async fn an_installation_writes_and_deletes_in_small_batches() {
    let mut leader = Node::with_collection().await;
    let empty = message(&leader).await;
    for id in 0..20 {
        leader.apply(document(id, 300 * KB)).await;
    }
    let mut node = Node::new();
    install(&mut node, &message(&leader).await).await.unwrap();
    assert_eq!(node.store.all("document/").len(), 20);
    install(&mut node, &empty).await.unwrap();
    assert!(node.store.all("document/").is_empty() && node.store.all("expiry/").is_empty());
    assert!(*node.store.largest.lock() < 1500 * KB);
    assert_eq!((leader.files(), node.files()), (0, 0));
}

#[tokio::test]
async fn an_incomplete_or_invalid_snapshot_is_rejected_and_leaves_no_file() {
    let mut leader = Node::with_collection().await;
    leader.apply(document(1, 1)).await;
    leader.apply(document(2, 1)).await;
    let frames = wire::frames(message(&leader).await).unwrap();
    let lines: Vec<String> = frames
        .iter()
        .map(|frame| String::from_utf8(frame.to_vec()).unwrap())
        .collect();
    let node = Node::new();
    let is_accepted = |lines: &[String]| {
        let message: Vec<u8> = lines.iter().flat_map(|line| wire::text(line)).collect();
        let incoming = Incoming::new(&node.machine).unwrap().write(&message);
        incoming.and_then(Incoming::finish).is_ok()
    };
    assert!(is_accepted(&lines));
    for at in 0..lines.len() {
        assert!(!is_accepted(&lines[..at]), "ends at {at}");
        let without = [&lines[..at], &lines[at + 1..]].concat();
        assert!(!is_accepted(&without), "lacks {at}");
    }
    let first = lines.iter().position(|line| line.contains("document/"));
    let mut swapped = lines.clone();
    swapped.swap(first.unwrap(), first.unwrap() + 1);
    assert!(!is_accepted(&swapped));
    let later = |line: &String| line.replace(r#""kind":"collection""#, r#""kind":"gadget""#);
    assert!(!is_accepted(&lines.iter().map(later).collect::<Vec<_>>()));
    assert_eq!(node.files(), 0);
}

#[test]
fn a_file_that_would_fill_the_disk_fails_and_is_deleted() {
    let node = Node::new();
    let mut lines = node.machine.new_file().unwrap();
    lines.reserve = u64::MAX;
    let error = lines.write(&"x".repeat(2000 * KB)).unwrap_err();
    assert!(error.to_string().contains("free some space"), "{error}");
    drop(lines);
    assert_eq!(node.files(), 0);
}

#[tokio::test]
async fn a_failed_read_of_the_state_gives_no_snapshot_and_leaves_no_file() {
    let mut leader = Node::with_collection().await;
    leader.apply(document(1, 1)).await;
    let whole = leader
        .machine
        .snapshot_file_up_to(None)
        .await
        .unwrap()
        .size();
    for reads in 0.. {
        *leader.store.fails_after.lock() = Some(reads);
        match leader.machine.snapshot_file_up_to(None).await {
            Ok(file) => return assert_eq!(file.size().unwrap(), whole.unwrap()),
            Err(_) => assert_eq!(leader.files(), 0),
        }
    }
}

#[tokio::test]
async fn transfers_share_a_file_and_a_cancelled_one_does_not_keep_it() {
    let leader = Node::with_collection().await;
    let first = leader.machine.snapshot_file_up_to(None).await.unwrap();
    let second = leader.machine.snapshot_file_up_to(None).await.unwrap();
    assert_eq!(leader.files(), 1);
    let unsent = snapshot::body(Vote::new_committed(1, 1).into(), &first).unwrap();
    drop((first, second));
    assert_eq!(leader.files(), 0);
    wire::collect(unsent).await.unwrap_err();
}
