//! The rest of the route behind a request handler, for `ctx.next()`.

use dgate_core::{Error, Next};
use http::{Extensions, HeaderValue, StatusCode, Version};
use smallvec::SmallVec;

/// What a running request handler needs to pass a request on. It refers to the exchange and to the module, so it is
/// dropped when the invocation ends, also if a global keeps `ctx`.
pub(crate) struct PassOn {
    pub(crate) next: Next,
    /// Those of the client's request.
    pub(crate) version: Version,
    pub(crate) extensions: Extensions,
    /// Set on first use.
    pub(crate) progress: Option<Box<PassOnProgress>>,
}

/// What has happened so far.
#[derive(Default)]
pub(crate) struct PassOnProgress {
    pub(crate) calls: u32,
    /// The `CF-Connecting-IP` that the client has sent. The handler sees another one.
    pub(crate) connecting_ip: Option<HeaderValue>,
    /// The gateway's `traceparent`, if the handler does not see it.
    pub(crate) hidden_traceparent: Option<HeaderValue>,
    /// The calls that have responded, in that order.
    pub(crate) results: SmallVec<[CallResult; 1]>,
    /// The number of the call whose unchanged body the handler returns.
    pub(crate) returned_body: Option<u32>,
    /// Whether the handler has returned its response.
    pub(crate) has_responded: bool,
}

/// What a JavaScript `Response` cannot carry of a call's result.
pub(crate) struct CallResult {
    pub(crate) number: u32,
    pub(crate) status: StatusCode,
    pub(crate) has_body: bool,
    pub(crate) marks: Result<Extensions, Error>,
}
