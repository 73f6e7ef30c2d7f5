//! Fuzzes gRPC message framing and the gRPC-Web base64 codec. Each input is interpreted both as a
//! message sequence and as base64.

use super::{Decoder, Encoder, MessageFramer};
use crate::fuzz::{FuzzTarget, cuts};
use bytes::Bytes;

/// The `grpc` fuzz target.
pub const TARGET: FuzzTarget = FuzzTarget {
    name: "grpc",
    check,
    seeds: &[
        b"\0\0\0\0\x03abc\x01\0\0\0\0\x80\0\0\0\x04a:\r\n",
        b"\0\0\0\0\x01a\0\0\x10\0\x01long",
        b"AAAAAANhYmM=AAAAAAJhYg==AAAAAAFh\r\n",
    ],
    words: &[b"\0", b"\0\0\0\0\0", b"\x80", b"=", b"AA==", b"\n"],
};

fn check(input: &[u8]) {
    let decode = |reads: &[&[u8]]| {
        let mut decoder = Decoder::default();
        let parts: Option<Vec<_>> = reads.iter().map(|read| decoder.push(read)).collect();
        parts.map(|parts| (parts.concat(), decoder.is_incomplete()))
    };
    for reads in cuts(input) {
        let mut messages = MessageFramer::default();
        let parts = reads.iter().map(|read| Bytes::copy_from_slice(read));
        let sent: Vec<u8> = parts.flat_map(|part| messages.push(part)).collect();
        assert_eq!((sent.len(), messages.is_partly_sent()), model(input));
        assert_eq!([&sent[..], &messages.take_buffered()[..]].concat(), input);

        assert_eq!(decode(&reads), decode(&[input]), "reads do not matter");

        let mut encoder = Encoder::default();
        let mut text = Vec::new();
        for read in reads {
            text.extend(match read.len() % 4 {
                0 => encoder.flush(read),
                _ => encoder.push(read),
            });
        }
        text.extend(encoder.flush(b""));
        assert_eq!(decode(&[&text]), Some((input.to_vec(), false)));
    }
}

/// A reference implementation of the framer. Returns how many bytes can be forwarded, and whether
/// they end mid-message.
fn model(input: &[u8]) -> (usize, bool) {
    let mut at = 0;
    while let [_, a, b, c, d, ref rest @ ..] = input[at..] {
        match u32::from_be_bytes([a, b, c, d]) as usize {
            length if length <= rest.len() => at += 5 + length,
            length if length > super::messages::MAX_BUFFERED_MESSAGE => return (input.len(), true),
            _ => break,
        }
    }
    (at, false)
}

#[test]
fn properties_hold_for_mutations() {
    TARGET.check_mutations(5_000);
}
