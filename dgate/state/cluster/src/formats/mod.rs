//! Wire format compatibility tests. The fixtures contain messages and log entries of released
//! versions, one frame per line.
//!
//! During a rolling upgrade, this release must read them and write what the previous release can
//! read. The status of 3.0.0 stays readable too, so that such a node can be rejected by its ID. Never
//! change a fixture; add new files for a new format.

use super::snapshot::Incoming;
use super::tests::Builder;
use super::types::{AppliedState, Command, CommandAction};
use super::wire;
use bytes::Bytes;
use dgate_core::quota::{Claim, Grant};
use dgate_model::resource::Key;
use openraft::RaftLogReader;
use openraft::storage::{RaftLogStorageExt, RaftStateMachine};
use openraft::testing::StoreBuilder;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

const APPEND: &str = include_str!("v1-append.txt");

fn framed(lines: &str) -> Bytes {
    lines
        .lines()
        .flat_map(|line| [&(line.len() as u32).to_be_bytes()[..], line.as_bytes()].concat())
        .collect()
}

fn round_trip<T: Serialize + DeserializeOwned>(text: &str) -> Bytes {
    wire::message(&wire::parse_head::<T>(&wire::frames(framed(text)).unwrap()).unwrap())
}

/// Returns whether `new` contains all fields of `old` with the same values.
fn is_superset(new: &Value, old: &Value) -> bool {
    match old {
        Value::Object(fields) => fields
            .iter()
            .all(|(name, old)| is_superset(&new[name], old)),
        Value::Array(items) => items
            .iter()
            .enumerate()
            .all(|(at, old)| is_superset(&new[at], old)),
        _ => new == old,
    }
}

#[test]
fn messages_keep_their_format() {
    for line in include_str!("v1-messages.txt").lines() {
        let (kind, text) = line.split_once(' ').unwrap();
        let encoded = match kind {
            "appended" => round_trip::<wire::AppendResponse>(text),
            "election" => round_trip::<wire::VoteMessage>(text),
            "taken" => round_trip::<wire::WriteOutcome>(text),
            "read" => round_trip::<wire::ReadIndexResponse>(text),
            "status" => round_trip::<wire::NodeStatus>(text),
            "change" => round_trip::<wire::MembershipChange>(text),
            "changed" => round_trip::<wire::MembershipOutcome>(text),
            "position" => round_trip::<AppliedState>(text),
            "standing" => round_trip::<wire::ElectionStance>(text),
            "claim" => round_trip::<Claim>(text),
            "grant" => round_trip::<Grant>(text),
            _ => panic!("unknown kind: {line}"),
        };
        assert_eq!(encoded, framed(text));
    }
}

#[test]
fn commands_keep_their_fields() {
    // The JSON follows a 33-byte prefix: the command's 32-digit ID and its one-letter kind.
    let json = |command: &Command| serde_json::from_str::<Value>(&command.0[33..]).unwrap();
    for line in APPEND.lines().skip(1) {
        let old = Command(line.into());
        let new = match old.read().unwrap() {
            (id, CommandAction::Change(entry)) => Command::change(id, &entry),
            (id, CommandAction::Id(change)) => Command::id_change(id, change),
        };
        assert!(is_superset(&json(&new), &json(&old)), "{}", new.0);
    }
}

#[tokio::test]
async fn follows_a_leader_of_the_previous_release() {
    let (_dir, mut log, mut machine) = Builder.build().await.unwrap();
    let message = [framed(include_str!("v1-snapshot.txt")), framed("\n")].concat();
    let incoming = Incoming::new(&machine).unwrap().write(&message).unwrap();
    let (_, snapshot) = incoming.finish().unwrap();
    machine
        .install_snapshot(&snapshot.meta, snapshot.snapshot)
        .await
        .unwrap();

    let mut request = wire::read_append(&wire::frames(framed(APPEND)).unwrap()).unwrap();
    log.blocking_append(std::mem::take(&mut request.entries))
        .await
        .unwrap();
    request.entries = log.try_get_log_entries(4..10).await.unwrap();
    assert_eq!(wire::encode_append(&request), framed(APPEND));

    machine.apply(request.entries).await.unwrap();
    let document = log
        .ledger
        .document(&Key::document("shop", "carts", "a"))
        .unwrap()
        .unwrap();
    assert_eq!((document.version, &*document.data), (1, "1"));
    assert_eq!(machine.current_applied_state().removed(), [9]);
}
