//! Adapts an application's tower and axum services for use in a pipeline. The adapters provide the
//! request extensions that axum extractors need, support protocol upgrades, and report an oversized
//! body as 413.
//!
//! Each adapter stores a `Recipient`, the kind of service that it wraps, which determines the
//! extensions to add.

use super::compat::recovery;
use super::{Answer, CompatibleService, call_when_ready};
use crate::body::{Body, BoxError, BoxFuture, Request, Response};
use crate::error::{Error, ErrorKind, chain};
use crate::exchange::{Exchange, Extractors};
use http::{Method, StatusCode, Version};
use http_body::Body as _;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};

pub(crate) use crate::exchange::route_internals::Recipient;

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

/// Adapts the service produced by a tower layer, cloning it for each request.
pub(super) struct Layered<S>(pub(super) S, pub(super) Recipient);

impl<S: CompatibleService> Answer for Layered<S> {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        prepare(&mut req, self.1);
        let mut service = self.0.clone();
        Box::pin(async move { call_when_ready(&mut service, req).await })
    }
}

/// Adapts a pipeline's innermost service, cloning it for each request.
pub(super) struct Cloned<S>(pub(super) S, pub(super) Recipient);

impl<S: CompatibleService> Answer for Cloned<S> {
    fn answer(&self, req: Request) -> ResponseFuture {
        call(self.0.clone(), self.1, req)
    }
}

/// Adapts a service on which `poll_ready` has already succeeded. As tower requires, the first call
/// uses that instance rather than a clone.
pub(super) struct ReadyService<S>(pub(super) Mutex<S>, pub(super) Recipient);

impl<S: CompatibleService> Answer for ReadyService<S> {
    fn answer(&self, req: Request) -> ResponseFuture {
        let service = take_polled(&mut *self.0.lock());
        call(service, self.1, req)
    }
}

/// Takes the instance that was polled for readiness, leaving a clone in its place.
pub(super) fn take_polled<S: Clone>(service: &mut S) -> S {
    let clone = service.clone();
    std::mem::replace(service, clone)
}

/// Calls an innermost service, with support for extractors, upgrades and body limit errors.
pub(super) fn call<S: CompatibleService>(
    service: S,
    recipient: Recipient,
    req: Request,
) -> ResponseFuture {
    match recipient {
        // These contain no third-party layers.
        Recipient::Native | Recipient::Handler => call_service(service, recipient, req),
        Recipient::Middleware
        | Recipient::AxumMiddleware
        | Recipient::Router
        | Recipient::Unknown => {
            recovery::around_service(req, recipient, |req| call_service(service, recipient, req))
        }
    }
}

fn call_service<S: CompatibleService>(
    mut service: S,
    recipient: Recipient,
    mut req: Request,
) -> ResponseFuture {
    prepare(&mut req, recipient);
    let mut overflow = BodyOverflow(None);
    if recipient != Recipient::Native {
        offer_upgrade(&mut req);
        overflow = BodyOverflow::watch(&mut req);
    }
    let ctx = match recipient {
        Recipient::Unknown => Exchange::of(&req).cloned(),
        _ => None,
    };
    Box::pin(async move {
        let response = overflow.check(call_when_ready(&mut service, req).await?)?;
        if let Some(ctx) = &ctx
            && let Some(extractors) = extractors(ctx)
        {
            extractors.diagnose(ctx, &response);
        }
        Ok(response)
    })
}

/// Adds the extensions that axum's extractors read.
pub(crate) fn prepare(req: &mut Request, recipient: Recipient) {
    let routed = Exchange::of(req).filter(|ctx| extractors(ctx).is_some());
    if let Some(ctx) = routed.cloned()
        && let Some(extractors) = extractors(&ctx)
    {
        extractors.prepare(&ctx, req, recipient);
    }
}

fn extractors(ctx: &Exchange) -> Option<&dyn Extractors> {
    Some(&**ctx.route()?.internals.extractors.as_ref()?)
}

/// Lets a service accept an upgrade, such as a WebSocket.
fn offer_upgrade(req: &mut Request) {
    if let Some(upgrade) = Exchange::of(req).and_then(Exchange::pending_upgrade) {
        req.extensions_mut().insert(upgrade);
        // An HTTP/2 WebSocket request has already been converted to the HTTP/1.1 handshake, and
        // axum selects the handshake by version.
        if req.version() > Version::HTTP_11 && req.method() == Method::GET {
            *req.version_mut() = Version::HTTP_11;
        }
    }
}

/// Holds the error message if a streamed request body exceeds a DGate limit. axum's extractors do
/// not recognize that error, and report it as 400 or 500.
pub(crate) struct BodyOverflow(Option<Arc<OnceLock<String>>>);

impl BodyOverflow {
    pub(crate) fn watch(req: &mut Request) -> Self {
        // A body of known length needs no monitoring, because the limit layer rejects it before the
        // service is called.
        if req.body().size_hint().exact().is_some() {
            return Self(None);
        }
        let detail = Arc::new(OnceLock::new());
        let overflow = Self(Some(detail.clone()));
        let body = std::mem::take(req.body_mut()).map_err(move |error: axum_core::Error| {
            let cause = chain(Some(&error)).find_map(|link| link.downcast_ref::<Error>());
            if let Some(cause) = cause.filter(|cause| cause.kind() == ErrorKind::BodyTooLarge) {
                detail.get_or_init(|| cause.public_detail().to_owned());
            }
            error.into_inner()
        });
        *req.body_mut() = Body::new(body);
        overflow
    }

    /// Replaces an extractor's rejection with a 413 error if the body exceeded its limit.
    pub(crate) fn check(self, response: Response) -> Result<Response, BoxError> {
        let detail = self.0.as_ref().and_then(|detail| detail.get());
        match (detail, response.status()) {
            (Some(detail), StatusCode::BAD_REQUEST | StatusCode::INTERNAL_SERVER_ERROR) => {
                Err(Error::new(ErrorKind::BodyTooLarge)
                    .with_detail(detail)
                    .into())
            }
            _ => Ok(response),
        }
    }
}
