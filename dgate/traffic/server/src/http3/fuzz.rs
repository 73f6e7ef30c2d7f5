//! Fuzzes HTTP/3 frame validation on request streams and unidirectional streams.

use super::frames::{CheckedStream, Violation};
use bytes::Bytes;
use dgate_core::fuzz::{FuzzTarget, cuts};
use h3::quic::{RecvStream, StreamErrorIncoming, StreamId};
use std::task::{Context, Poll, Waker};

const TARGET: FuzzTarget = FuzzTarget {
    name: "http3",
    check,
    seeds: &[
        b"\x01\x03abc\x00\x40\x02de\x01\x02fg",
        b"\x21\x02xx\x01\x01a\x00\x00\x40\x41\x00\x00\x01b",
        b"\x01\x0b\0\0\xd1\xd7\x51\x82\x60\x7f\x21a\0\x01\x08\0\0\x2c\xb9\x58\xd3\x3f\0",
        b"\x00\x04\x02\x06\x20\x80\x0f\x07\x00\x01x\x07\x01\x00",
    ],
    words: &[b"\x00", b"\x01", b"\x21", b"\x40", b"\xc0\0\0\0\0\0\0\x02"],
};

const LIMIT: usize = 16;

/// A stream that returns these reads, and then ends.
struct Reads<'a>(std::vec::IntoIter<&'a [u8]>);

impl RecvStream for Reads<'_> {
    type Buf = Bytes;

    fn poll_data(
        &mut self,
        _: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, StreamErrorIncoming>> {
        Poll::Ready(Ok(self
            .0
            .find(|read| !read.is_empty())
            .map(Bytes::copy_from_slice)))
    }

    fn stop_sending(&mut self, _: u64) {}

    fn recv_id(&self) -> StreamId {
        StreamId::try_from(0_u64).expect("the first id")
    }
}

/// Returns the bytes that h3 would receive, and any violation that ended the stream.
fn validated_output(mut stream: CheckedStream<Reads<'_>>) -> (Vec<u8>, Option<Violation>) {
    let mut bytes = Vec::new();
    let mut cx = Context::from_waker(Waker::noop());
    while let Poll::Ready(Ok(Some(piece))) = stream.poll_data(&mut cx) {
        assert!(!piece.is_empty());
        bytes.extend_from_slice(&piece);
    }
    (bytes, stream.violation())
}

/// Asserts that validation is independent of read boundaries, and is idempotent.
fn check(input: &[u8]) {
    for is_request in [true, false] {
        let read = |reads: Vec<&[u8]>| {
            if is_request {
                validated_output(CheckedStream::request(Reads(reads.into_iter()), LIMIT))
            } else {
                validated_output(CheckedStream::unidirectional(Reads(reads.into_iter())))
            }
        };
        let [whole, halves, short] = cuts(input).map(read);
        assert_eq!(whole, halves);
        assert_eq!(whole, short);
        assert_eq!(read(vec![&whole.0[..]]).0, whole.0);
    }
}

#[test]
fn frames_do_not_depend_on_reads() {
    TARGET.check_mutations(2000);
}
