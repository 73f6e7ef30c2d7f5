//! A pipeline that forwards the readiness of its innermost service.
//!
//! Tower requires `call` to reach the same service instance that `poll_ready` was called on. The
//! plugin's layers cannot be rebuilt around that instance for each request, because they may hold
//! state. Instead, `call` stores the polled instance in the exchange as a *reservation*, and the
//! innermost stage of the pipeline retrieves it.

use super::compat::{self, clones, recovery};
use super::foreign::{self, Recipient, take_polled};
use super::{Answer, CompatibleService, Pipeline};
use crate::body::{BoxError, BoxFuture, Request, Response, boxed};
use crate::exchange::Exchange;
use bytes::Bytes;
use parking_lot::Mutex;
use std::any::Any;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use tower_service::Service;

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

/// The service created by [`HookLayer`](crate::HookLayer). It is ready when its inner service is
/// ready.
pub struct HookService {
    pub(crate) stack: Pipeline,
    /// `None` if the inner service is a pipeline, which is always ready.
    readiness: Option<Box<dyn Readiness>>,
}

impl HookService {
    /// Wraps a service, without any hooks yet.
    pub(crate) fn new<S: CompatibleService>(service: S) -> Self {
        let any: &dyn Any = &service;
        if let Some(hook_service) = any.downcast_ref::<Self>() {
            return hook_service.clone();
        }
        if let Some(pipeline) = any.downcast_ref::<Pipeline>() {
            return Self {
                stack: pipeline.clone(),
                readiness: None,
            };
        }
        let recipient = compat::recipient::<S>();
        let innermost = Arc::new(InnerService {
            service: service.clone(),
            recipient,
        });
        let requirements = clones::observe(&service).unwrap_or_default();
        Self {
            stack: Pipeline::innermost(innermost.clone(), recipient).requiring(&requirements),
            readiness: Some(Box::new(Instance { service, innermost })),
        }
    }
}

impl<B> Service<http::Request<B>> for HookService
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response;
    type Error = BoxError;
    type Future = BoxFuture<Result<Response, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        match &mut self.readiness {
            Some(readiness) => readiness.poll(cx),
            None => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, req: http::Request<B>) -> Self::Future {
        let mut req = req.map(boxed);
        recovery::start_call(&mut req, self.stack.entry());
        match &mut self.readiness {
            Some(readiness) => readiness.call_reserved(&self.stack, req),
            None => self.stack.answer(req),
        }
    }
}

impl Clone for HookService {
    fn clone(&self) -> Self {
        Self {
            stack: self.stack.clone(),
            readiness: self
                .readiness
                .as_ref()
                .map(|readiness| readiness.clone_box()),
        }
    }
}

impl std::fmt::Debug for HookService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HookService")
    }
}

/// Erases the type of an [`Instance`].
trait Readiness: Send + Sync {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>>;

    /// Calls `stack` with the polled instance reserved for this request.
    fn call_reserved(&mut self, stack: &Pipeline, req: Request) -> ResponseFuture;

    fn clone_box(&self) -> Box<dyn Readiness>;
}

/// One clone of the inner service.
#[derive(Clone)]
struct Instance<S> {
    service: S,
    innermost: Arc<InnerService<S>>,
}

impl<S: CompatibleService> Readiness for Instance<S> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.service.poll_ready(cx).map_err(Into::into)
    }

    fn call_reserved(&mut self, stack: &Pipeline, mut req: Request) -> ResponseFuture {
        let reservation = Arc::new(Reservation {
            polled: Mutex::new(Some(take_polled(&mut self.service))),
            innermost: self.innermost.clone(),
        });
        Exchange::ensure(&mut req)
            .locals()
            .get_or_insert_default::<Reservations<S>>()
            .push(Arc::downgrade(&reservation));
        let response = stack.answer(req);
        Box::pin(async move {
            // The future owns the reservation, so that any capacity acquired by `poll_ready` is
            // released even if a hook responds without calling the inner service.
            let _reservation = reservation;
            response.await
        })
    }

    fn clone_box(&self) -> Box<dyn Readiness> {
        Box::new(self.clone())
    }
}

struct Reservation<S> {
    polled: Mutex<Option<S>>,
    innermost: Arc<InnerService<S>>,
}

type Reservations<S> = Vec<Weak<Reservation<S>>>;

/// The end of the pipeline. A handler's first call uses the reservation, and further calls wait for
/// a clone to be ready.
struct InnerService<S> {
    service: S,
    recipient: Recipient,
}

impl<S: CompatibleService> InnerService<S> {
    fn take_reserved(&self, ctx: &Exchange) -> Option<S> {
        ctx.locals()
            .get::<Reservations<S>>()?
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|reservation| std::ptr::eq(&*reservation.innermost, self))
            .find_map(|reservation| reservation.polled.lock().take())
    }
}

impl<S: CompatibleService> Answer for Arc<InnerService<S>> {
    fn answer(&self, req: Request) -> ResponseFuture {
        let reserved = Exchange::of(&req).and_then(|ctx| self.take_reserved(ctx));
        let service = reserved.unwrap_or_else(|| self.service.clone());
        foreign::call(service, self.recipient, req)
    }
}
