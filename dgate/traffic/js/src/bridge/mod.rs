//! Exposes HTTP messages to JavaScript through the native classes `Headers`, `Request`, `Response`
//! and `Context`.
//!
//! Properties are created lazily, so data that a hook never accesses is moved without conversion.

mod assets;
pub(super) mod body;
pub(super) mod body_buffer;
mod body_grace;
mod budget;
pub(super) mod cf;
pub(super) mod class;
pub(super) mod coding;
mod contents;
pub(super) mod context;
mod context_info;
pub(super) mod dropped_headers;
pub(super) mod env;
pub(super) mod framing;
mod grpc;
pub(super) mod headers;
mod idle;
pub(super) mod incoming;
mod job_call;
mod json;
mod log_fields;
pub(super) mod message;
pub(super) mod next;
mod object_builder;
pub(super) mod operation;
mod prototype;
mod read_failure;
mod read_to_end;
pub(super) mod request;
pub(super) mod response;
pub(super) mod shared_headers;
mod side_call;
mod signal;
mod sized;
mod slow_upload;
mod state;
mod streams;
pub(super) mod upload;
pub(super) mod validators;

use rquickjs::{Class, Ctx, Object, Result};

/// Registers the native classes in a new engine.
pub(super) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    context::Context::define_natives(ctx)?;
    headers::Headers::define_natives(ctx)?;
    request::Request::define_natives(ctx)?;
    response::Response::define_natives(ctx)?;
    let globals = ctx.globals();
    Class::<headers::Headers>::define(&globals)?;
    Class::<request::Request>::define(&globals)?;
    Class::<response::Response>::define(&globals)?;
    response::Response::define_statics(ctx)?;
    body::install(ctx, native)?;
    contents::install(ctx, native)
}
