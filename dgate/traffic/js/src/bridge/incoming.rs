//! The client's request as a hook gets it. `request` turns it into an object on first access.

use super::tape::Cursor;
use dgate_core::Body;
use http::header::{HOST, HeaderMap, HeaderName};
use http::{Method, Uri};
use std::sync::Arc;

pub(crate) const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// The head of the request.
#[derive(Clone)]
pub(crate) struct RequestHead {
    pub(crate) method: Method,
    pub(crate) uri: Uri,
    pub(crate) headers: HeaderMap,
    pub(crate) https: bool,
}

/// The parts of the request. Most hooks access one of them or none.
#[derive(Clone)]
pub(crate) struct Incoming {
    /// Copied by the first hook that accesses it, because several hooks may.
    pub(crate) head: Arc<RequestHead>,
    /// `None` if the body is empty or was already sent.
    pub(crate) body: Option<Cursor>,
    /// Whether the request has a body that this hook cannot get.
    pub(crate) body_gone: bool,
    /// Whether its body has gone on, after the hook.
    pub(super) is_body_sent: bool,
}

impl Incoming {
    pub(crate) fn new(head: RequestHead, body: Option<Cursor>) -> Self {
        Self {
            head: Arc::new(head),
            body,
            body_gone: false,
            is_body_sent: false,
        }
    }

    /// The head and the body of a request that JavaScript has not accessed. The head is only [lent](super::lending),
    /// because the module may have kept `ctx`.
    pub(crate) fn give_back(&mut self) -> (Arc<RequestHead>, Body) {
        self.is_body_sent = self.body.is_some();
        let body = self.body.take().map(Cursor::into_body);
        (self.head.clone(), body.unwrap_or_default())
    }

    /// The same URL as `request.url`.
    pub(crate) fn href(&self) -> String {
        absolute(self.head.https, &self.head.uri, &self.head.headers)
    }
}

/// The URL that the client has used.
pub(super) fn absolute(https: bool, uri: &Uri, headers: &HeaderMap) -> String {
    let https = match headers.get(X_FORWARDED_PROTO) {
        Some(proto) => {
            let first = proto.to_str().unwrap_or("").split(',').next();
            let is = |secure| first.is_some_and(|first| first.trim().eq_ignore_ascii_case(secure));
            ["https", "wss", "on"].into_iter().any(is)
        }
        None => https,
    };
    let host = headers
        .get(HOST)
        .and_then(|h| h.to_str().ok())
        .or_else(|| uri.authority().map(http::uri::Authority::as_str))
        .unwrap_or("localhost");
    let path = uri
        .path_and_query()
        .map_or("/", http::uri::PathAndQuery::as_str);
    let scheme = if https { "https" } else { "http" };
    let mut url = String::with_capacity(scheme.len() + 3 + host.len() + path.len());
    for part in [scheme, "://", host, path] {
        url.push_str(part);
    }
    url
}
