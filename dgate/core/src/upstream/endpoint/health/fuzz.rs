//! Fuzz target for the gRPC health check response parser. The input is a protobuf message without
//! the gRPC length prefix.

use super::grpc::serving_status;
use crate::fuzz::FuzzTarget;

pub(crate) const TARGET: FuzzTarget = FuzzTarget {
    name: "grpc_health",
    check,
    seeds: &[
        b"\x08\x01",
        b"\x12\x02ab\x08\x02\x1dabcd\x21abcdefgh\x28\x80\x01",
    ],
    words: &[
        b"\x08",
        b"\x12",
        b"\x80",
        b"\xff\xff\xff\xff\xff\xff\xff\xff\xff",
    ],
};

fn check(message: &[u8]) {
    let frame =
        |message: &[u8]| [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
    let body = frame(message);
    assert_eq!(serving_status(&body[..body.len() - 1]), None);
    let Some(status) = serving_status(&body) else {
        return;
    };
    let with_field = |field: &[u8]| serving_status(&frame(&[message, field].concat()));
    // Unknown fields are ignored regardless of their content, and the last status wins.
    assert_eq!(with_field(b"\x12\x02\x08\x07"), Some(status));
    assert_eq!(with_field(b"\x08\x02"), Some(2));
}

#[test]
fn properties_hold_for_mutations() {
    TARGET.check_mutations(10_000);
}
