//! The Node.js modules that need no operating system access. Their results and error codes match
//! Node 20. `node:crypto` is in the sibling module `crypto`.

mod codec;
mod frames;
mod modules;
mod zlib;

use super::builtin::Builtin;

#[rustfmt::skip]
pub(super) const MODULES: &[Builtin] = &[
    part!("node/assert").node("assert"),
    part!("node/assert_strict").node("assert/strict"),
    part!("node/async_hooks").node("async_hooks"),
    part!("node/buffer").globals(&["Buffer"]),
    part!("node/buffer_module").node("buffer"),
    part!("node/codec").natives(&[codec::install]),
    part!("node/console").node("console"),
    part!("node/diagnostics_channel").node("diagnostics_channel"),
    part!("node/equal"),
    part!("node/errors"),
    part!("node/events").node("events"),
    part!("node/format"),
    part!("node/frames").natives(&[frames::install]),
    part!("node/inspect"),
    part!("node/layout"),
    part!("node/module").natives(&[modules::install]).node("module"),
    part!("node/numbers"),
    part!("node/os").node("os"),
    part!("node/path").node("path"),
    part!("node/perf_hooks").node("perf_hooks"),
    part!("node/posix").node("path/posix"),
    part!("node/querystring").node("querystring"),
    part!("node/stream/adapters"),
    part!("node/stream/base"),
    part!("node/stream/compose"),
    part!("node/stream/consumers").node("stream/consumers"),
    part!("node/stream/duplex"),
    part!("node/stream/finished"),
    part!("node/stream/index").node("stream"),
    part!("node/stream/iteration"),
    part!("node/stream/operators"),
    part!("node/stream/pipe"),
    part!("node/stream/pipeline"),
    part!("node/stream/promises").node("stream/promises"),
    part!("node/stream/readable"),
    part!("node/stream/reading"),
    part!("node/stream/state"),
    part!("node/stream/web").node("stream/web"),
    part!("node/stream/web_state"),
    part!("node/stream/writable"),
    part!("node/stream/writing"),
    part!("node/string_decoder").node("string_decoder"),
    part!("node/timers").globals(&["setImmediate", "clearImmediate"]).node("timers"),
    part!("node/timers_promises").node("timers/promises"),
    part!("node/tty").node("tty"),
    part!("node/types").node("util/types"),
    part!("node/url").node("url"),
    part!("node/util").node("util"),
    part!("node/zlib").node("zlib"),
    part!("node/zlib_codec").natives(&[zlib::install]),
    part!("node/zlib_constants"),
    part!("node/zlib_stream"),
];
