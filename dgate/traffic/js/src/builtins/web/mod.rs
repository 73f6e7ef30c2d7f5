//! The web platform APIs that need no I/O, such as URLs, streams, encodings and events.
//!
//! Importing `dgate:web` defines the globals. The modules expect these functions:
//! `native.load(name)` loads a module and returns its exports, `native.log(level, text)` writes to
//! the log, `native.mapStack(text)` is optional and maps positions in errors, `native.now()` is the
//! clock of `performance`, and `native.timeout(ms)` returns a promise. `native.prototypes` and
//! `native.peekBody` are optional, and expose native classes such as `Request` for inspection.

pub(super) mod clone;
mod deflate;
mod encoding;
#[cfg(any(test, dgate_fuzz))]
#[cfg_attr(not(dgate_fuzz), allow(unreachable_pub))]
pub mod fuzz;
mod multipart;
mod pattern;
mod url;

use super::builtin::Builtin;
use rquickjs::{Array, Ctx, Function, Object, Result, Value, promise::PromiseState};

/// The web modules that are loaded on first use.
#[rustfmt::skip]
pub(super) const MODULES: &[Builtin] = &[
    part!("web/headers").natives(&[crate::bridge::headers::install]).hints(&["headers", "Headers"]),
    module!("dgate:pipe", "web/pipe.js").optional().hints(&["pipeTo", "pipeThrough", "tee", "clone"]),
    part!("web/blob").globals(&["Blob", "File"]),
    part!("web/body").natives(&[multipart::install]).hints(&["blob", "formData"]),
    part!("web/bytes").globals(&["ReadableStreamBYOBReader", "ReadableStreamBYOBRequest"])
        .hints(&["byob", "autoAllocateChunkSize"]),
    part!("web/channel").globals(&["MessageChannel", "MessagePort"]),
    part!("web/clone").natives(&[clone::install]).hints(&["structuredClone"]),
    part!("web/compression").natives(&[deflate::install]).globals(&["CompressionStream", "DecompressionStream"]),
    part!("web/form").globals(&["FormData"]),
    part!("web/identity").globals(&["FixedLengthStream", "IdentityTransformStream"]),
    part!("web/inspector"),
    part!("web/mime"),
    part!("web/pattern").natives(&[pattern::install]).globals(&["URLPattern"]),
    part!("web/performance").globals(&["Performance", "performance"]),
    part!("web/text").globals(&["TextDecoderStream", "TextEncoderStream"]),
];

/// Installs the native functions for URLs, encodings and the console on `native`.
pub(crate) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    url::install(ctx, native)?;
    encoding::install(ctx, native)?;
    native.set("peek", Function::new(ctx.clone(), peek)?)
}

/// Returns the internal state of a value: `["proxy", target]` for a proxy, `[state, result]` for a
/// promise, otherwise `None`.
fn peek<'js>(ctx: Ctx<'js>, value: Value<'js>) -> Result<Option<Array<'js>>> {
    let (kind, inner) = if let Some(proxy) = value.as_proxy() {
        ("proxy", proxy.target().ok().map(Object::into_value))
    } else if let Some(promise) = value.as_promise() {
        match promise.state() {
            PromiseState::Pending => ("pending", None),
            PromiseState::Resolved => ("fulfilled", promise.result().transpose().ok().flatten()),
            PromiseState::Rejected => (
                "rejected",
                promise
                    .result::<Value>()
                    .and_then(|r| r.err())
                    .map(|_| ctx.catch()),
            ),
        }
    } else {
        return Ok(None);
    };
    let result = Array::new(ctx)?;
    result.set(0, kind)?;
    result.set(1, inner)?;
    Ok(Some(result))
}
