//! What a hook gets: the request, the response and the error.

use crate::js::bridge::incoming::Incoming;
use crate::js::bridge::message::Asked;
use crate::js::bridge::tape::Cursor;
use crate::js::engine::onward::Onward;
use dgate_core::{Error, Exchange};
use http::request::Parts;
use http::{HeaderMap, StatusCode, Uri};
use rquickjs::{Ctx, Object};
use std::sync::Arc;

/// What a hook gets besides the request.
pub(super) enum Given {
    Nothing,
    /// The rest of the route.
    Onward(Option<Onward>),
    Response(StatusCode, HeaderMap, Option<Cursor>),
    Error(GatewayError),
}

/// The request with these headers and this body.
pub(super) fn incoming(
    ctx: &Exchange,
    parts: &Parts,
    headers: HeaderMap,
    body: Option<Cursor>,
) -> Incoming {
    Incoming {
        method: parts.method.clone(),
        uri: parts.uri.clone(),
        headers: Arc::new(headers),
        https: https(ctx, &parts.uri),
        body,
        body_gone: false,
    }
}

/// The request head after the last request modifier of a module, for hooks that run after the request was sent. It
/// has no body.
#[derive(Clone)]
pub(super) struct Head(pub(super) Incoming);

impl Head {
    pub(super) fn of(parts: &Parts, has_body: bool, ctx: &Exchange) -> Self {
        let mut request = incoming(ctx, parts, parts.headers.clone(), None);
        request.body_gone = has_body;
        Self(request)
    }

    /// The stored request of an exchange, and what it has asked for.
    pub(super) fn seen(ctx: &Exchange) -> (Option<Incoming>, Asked) {
        let seen = ctx.vars().get::<Self>().map(|head| head.0.clone());
        let asked = seen.as_ref().map(|s| Asked::of(&s.method, &s.headers));
        (seen, asked.unwrap_or_default())
    }
}

pub(super) fn https(ctx: &Exchange, uri: &Uri) -> bool {
    ctx.client().tls.is_some() || uri.scheme() == Some(&http::uri::Scheme::HTTPS)
}

/// The error for an error handler, as in `dgate.d.ts`.
pub(super) struct GatewayError {
    code: &'static str,
    message: String,
    status: u16,
    attempts: u32,
    upstream: Option<String>,
    cause: Option<String>,
}

impl GatewayError {
    pub(super) fn of(error: &Error) -> Self {
        Self {
            code: error.code(),
            message: error.detail().to_owned(),
            status: error.status().as_u16(),
            attempts: error.attempts(),
            upstream: error.upstream().map(str::to_owned),
            cause: error.cause_text(),
        }
    }

    pub(super) fn into_value<'js>(self, ctx: &Ctx<'js>) -> rquickjs::Result<Object<'js>> {
        let object = Object::new(ctx.clone())?;
        object.set("code", self.code)?;
        object.set("message", self.message)?;
        object.set("status", self.status)?;
        object.set("attempts", self.attempts)?;
        if let Some(upstream) = self.upstream {
            object.set("upstream", upstream)?;
        }
        if let Some(cause) = self.cause {
            object.set("cause", cause)?;
        }
        Ok(object)
    }
}
