//! The state that lets a request handler forward requests with `ctx.next()`.

use dgate_core::{Error, Next};
use http::{Extensions, HeaderValue, StatusCode, Version};
use smallvec::SmallVec;

/// The rest of the route, and the request data that JavaScript cannot represent. It references the
/// exchange and the module, so it is dropped when the invocation ends, even if a global still holds
/// `ctx`.
pub(crate) struct Forwarding {
    pub(crate) next: Next,
    /// The HTTP version of the client's request.
    pub(crate) version: Version,
    pub(crate) extensions: Extensions,
    /// Set on first use.
    pub(crate) progress: Option<Box<ForwardingProgress>>,
}

/// Tracks a handler's `ctx.next` calls.
#[derive(Default)]
pub(crate) struct ForwardingProgress {
    pub(crate) calls: u32,
    /// Whether each call after the first counts towards the client request's nested calls.
    pub(crate) repeats_are_nested: bool,
    /// The `CF-Connecting-IP` value sent by the client. The handler sees the gateway's value
    /// instead.
    pub(crate) connecting_ip: Option<HeaderValue>,
    /// The gateway's `traceparent`, if it is hidden from the handler.
    pub(crate) hidden_traceparent: Option<HeaderValue>,
    /// The results of completed calls, in completion order.
    pub(crate) results: SmallVec<CallResult, 1>,
    /// The number of the call whose unchanged body the handler returns.
    pub(crate) returned_body: Option<u32>,
    /// The number of the call whose `Response` the handler returns, or has passed as the options of
    /// its own.
    pub(crate) returned_head: Option<u32>,
    /// Whether the handler has returned its response.
    pub(crate) has_responded: bool,
}

/// The parts of a `ctx.next` result that a JavaScript `Response` cannot represent.
pub(crate) struct CallResult {
    pub(crate) number: u32,
    pub(crate) status: StatusCode,
    pub(crate) has_body: bool,
    /// Whether the handler has accessed the body.
    pub(crate) was_read: bool,
    /// Whether the handler had called `waitUntil` when the result arrived.
    pub(crate) follows_wait_until: bool,
    pub(crate) outcome: Result<Extensions, Error>,
}
