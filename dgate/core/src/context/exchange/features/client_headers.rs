//! What a client request remembers for `hide_client`, which `upstream/forward/hidden_client.rs`
//! implements. Side calls and mirrored requests share it.

use http::{HeaderName, HeaderValue};

/// Per-request additions and exceptions to the headers that `hide_client` removes.
#[derive(Clone, Default)]
pub struct ClientHeaders {
    /// Client credentials that an authentication plugin left in the request.
    pub(crate) credentials: Vec<(HeaderName, HeaderValue)>,
    pub(crate) exempt: Vec<ExemptHeader>,
}

/// A header value set by a service's own plugin, which is exempt from removal for that service
/// only.
#[derive(Clone)]
pub(crate) struct ExemptHeader {
    pub(crate) service: Box<str>,
    pub(crate) name: HeaderName,
    pub(crate) value: HeaderValue,
}
