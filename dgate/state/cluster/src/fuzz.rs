//! The fuzz target for messages between nodes. The input is parsed twice: as a raw message, and as
//! one frame per line, so that mutations do not invalidate the length prefixes.

use super::types::{AppliedState, Command, CommandAction};
use super::wire;
use bytes::{Bytes, BytesMut};
use dgate_core::fuzz::{FuzzTarget, cuts};
use dgate_core::quota::{Claim, Grant};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub const TARGET: FuzzTarget = FuzzTarget {
    name: "messages",
    check,
    seeds: &[
        b"\0\0\0\x05\"all\"\0\0\0\0\0\0\0\x01a",
        include_bytes!("formats/v1-append.txt"),
        include_bytes!("formats/v1-snapshot.txt"),
        br#"{"vote":{"term":1,"node":1,"elected":true},"before":{"term":1,"node":1,"index":1},"entries":[]}"#,
        br#"{"until":{"term":2,"node":1,"index":4}}"#,
        br#"{"refused":{"after":4,"reason":"why"}}"#,
        br#"{"not_leader":{"leader":[1,"a:1"]}}"#,
        br#"{"votes":{"last":null}}"#,
        br#"{"join":{"id":1,"member":{"address":"a:1","storage":"5a","commands":"cr"},"vote":true}}"#,
        br#"{"id":1,"role":"new","term":2,"applied_revision":1,"state_hash":"","applied":4,"member":{"address":"","storage":"","commands":""},"release":"","removed":[9],"time":1,"halted":true}"#,
        br#"[{"bucket":7,"interval":1000,"capacity":9000,"needed":1,"spare":2}]"#,
        br#"[{"tokens":1,"remaining":8,"wait":0,"full":1000}]"#,
        br#"{"applied":null,"roster":{"voters":[[1],[2]],"members":[]},"retired":[3]}"#,
    ],
    words: &[
        b"\n",
        b"0",
        b"7",
        b"-1",
        b"null",
        b"[]",
        b"\\u0000",
        b"18446744073709551615",
        b"\0\0\0\x01",
        b"\xff\xff\xff\xff",
    ],
};

fn check(input: &[u8]) {
    check_frames(input);
    let lines = input.split(|b| *b == b'\n');
    let frames: Vec<_> = lines.map(Bytes::copy_from_slice).collect();
    assert_eq!(
        wire::frames(encode_frames(&frames)).ok().as_ref(),
        Some(&frames)
    );
    check_append(&frames);
    check_head::<wire::AppendResponse>(&frames);
    check_head::<wire::VoteMessage>(&frames);
    check_head::<wire::ElectionStance>(&frames);
    check_head::<wire::SnapshotHead>(&frames);
    check_head::<wire::WriteOutcome>(&frames);
    check_head::<wire::ReadIndexResponse>(&frames);
    check_head::<wire::NodeStatus>(&frames);
    check_head::<wire::MembershipChange>(&frames);
    check_head::<wire::MembershipOutcome>(&frames);
    check_head::<Vec<Claim>>(&frames);
    check_head::<Vec<Grant>>(&frames);
    check_head::<AppliedState>(&frames);
    for text in frames.iter().filter_map(|frame| str::from_utf8(frame).ok()) {
        if let Some(first_encoding) = round_trip(&Command(text.into())) {
            assert_eq!(
                round_trip(&first_encoding).map(|twice| twice.0),
                Some(first_encoding.0)
            );
        }
    }
}

fn encode_frames(frames: &[Bytes]) -> Bytes {
    let mut bytes = BytesMut::new();
    frames
        .iter()
        .for_each(|frame| wire::push_frame(&mut bytes, frame));
    bytes.freeze()
}

/// Checks that framing is independent of read boundaries, and that re-encoding the frames
/// reproduces the input.
fn check_frames(input: &[u8]) {
    let expected_frames = wire::frames(Bytes::copy_from_slice(input)).ok();
    assert!(
        expected_frames
            .as_ref()
            .is_none_or(|frames| encode_frames(frames) == input)
    );
    let streamed = |reads: Vec<&[u8]>| {
        let mut rest = BytesMut::new();
        let mut frames = Vec::new();
        for read in reads {
            rest.extend_from_slice(read);
            while let Some(frame) = wire::next_frame(&mut rest).ok()? {
                frames.push(frame);
            }
            // A length prefix alone must not cause an allocation.
            assert!(rest.capacity() <= 4 * input.len() + 64);
        }
        rest.is_empty().then_some(frames)
    };
    for reads in cuts(input) {
        assert_eq!(streamed(reads), expected_frames);
    }
}

/// Checks that a serialized message head round-trips unchanged.
fn check_head<T: Serialize + DeserializeOwned>(frames: &[Bytes]) {
    let round_trip =
        |frames: &[Bytes]| wire::parse_head::<T>(frames).map(|head| wire::message(&head));
    if let Ok(first_encoding) = round_trip(frames) {
        let frames = wire::frames(first_encoding.clone()).expect("its own message");
        assert_eq!(round_trip(&frames).ok(), Some(first_encoding));
    }
}

fn check_append(frames: &[Bytes]) {
    let Ok(request) = wire::read_append(frames) else {
        return;
    };
    // openraft requires consecutive indexes, and the index after the last entry must not overflow.
    let first = request.prev_log_id.map_or(0, |id| id.index + 1);
    for (at, entry) in request.entries.iter().enumerate() {
        assert_eq!(entry.log_id.index, first + at as u64);
    }
    let first_encoding = wire::encode_append(&request);
    let again = wire::frames(first_encoding.clone()).and_then(|frames| wire::read_append(&frames));
    assert_eq!(
        again.map(|request| wire::encode_append(&request)).ok(),
        Some(first_encoding)
    );
}

fn round_trip(command: &Command) -> Option<Command> {
    Some(match command.read().ok()? {
        (id, CommandAction::Change(entry)) => Command::change(id, &entry),
        (id, CommandAction::Id(change)) => Command::id_change(id, change),
    })
}

#[test]
fn properties_hold_for_mutations() {
    TARGET.check_mutations(1500);
}
