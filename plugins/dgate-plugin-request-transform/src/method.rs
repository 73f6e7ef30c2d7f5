//! Replaces the method of a request.

use dgate_core::transform::declare_empty_body;
use dgate_core::{Body, Error, ErrorKind, Exchange, Request};
use http::Method;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Headers that must be removed along with the body.
const BODY_HEADERS: [&str; 9] = [
    "content-digest",
    "content-encoding",
    "content-length",
    "content-md5",
    "digest",
    "expect",
    "repr-digest",
    "trailer",
    "transfer-encoding",
];

// `HEAD` and `CONNECT` are excluded because their responses are framed differently than the client
// expects.
/// The HTTP method to send to the upstream.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
#[schemars(inline)]
pub enum NewMethod {
    /// Sends `GET` and removes the body.
    Get,
    /// Sends `POST` and keeps the body.
    Post,
    /// Sends `PUT` and keeps the body.
    Put,
    /// Sends `PATCH` and keeps the body.
    Patch,
    /// Sends `DELETE` and keeps the body.
    Delete,
}

impl NewMethod {
    pub(crate) fn to_method(self) -> Method {
        match self {
            Self::Get => Method::GET,
            Self::Post => Method::POST,
            Self::Put => Method::PUT,
            Self::Patch => Method::PATCH,
            Self::Delete => Method::DELETE,
        }
    }

    pub(crate) fn apply(self, ctx: &Exchange, req: &mut Request) -> Result<(), Error> {
        // Rollouts shadow GET requests because they are safe. Changing the method would duplicate
        // side effects.
        if self != Self::Get && ctx.is_shadow() {
            ctx.discard_shadow();
            return Err(Error::new(ErrorKind::MethodNotAllowed));
        }
        if self == Self::Get {
            remove_body(req);
        }
        let (mut head, body) = std::mem::take(req).into_parts();
        head.method = self.to_method();
        declare_empty_body(&head.method, &mut head.headers, &body);
        *req = Request::from_parts(head, body);
        Ok(())
    }
}

/// Removes the body, because caches ignore a `GET` body and some servers parse it as the next
/// request.
fn remove_body(req: &mut Request) {
    *req.body_mut() = Body::empty();
    for name in BODY_HEADERS {
        req.headers_mut().remove(name);
    }
}
