//! The modules of Node that need no system, with the results and the error codes of Node 20. `node:crypto` is in
//! `crypto`.

mod codec;

use super::builtin::Builtin;

pub(super) const PARTS: &[Builtin] = &[
    part!("node/assert").node("assert"),
    part!("node/assert_strict").node("assert/strict"),
    part!("node/buffer").globals(&["Buffer"]),
    part!("node/buffer_module").node("buffer"),
    part!("node/codec").natives(&[codec::install]),
    part!("node/equal"),
    part!("node/errors"),
    part!("node/events").node("events"),
    part!("node/format"),
    part!("node/inspect"),
    part!("node/layout"),
    part!("node/numbers"),
    part!("node/path").node("path"),
    part!("node/posix").node("path/posix"),
    part!("node/querystring").node("querystring"),
    part!("node/string_decoder").node("string_decoder"),
    part!("node/types").node("util/types"),
    part!("node/url").node("url"),
    part!("node/util").node("util"),
];
