//! Gives the exchange back to a copy of a request that a tower layer has made without its extensions,
//! as many retry and hedging policies do. With a new exchange, the copy would lose its client, its
//! consumer and the upstream that a hook has selected.
//!
//! While third-party code handles a request, a task-local value describes that request. A request
//! without an exchange is a *copy* if it has the same method and URI, or the same request ID, and
//! enters the service that the original is meant for. Any other request is one that the layer has
//! built on purpose, and gets a new exchange.

use super::Answer;
use super::next::awaits_authentication;
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::exchange::route_internals::Recipient;
use http::{HeaderName, Method, Uri};
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

const X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The memory address of a DGate service that third-party code calls.
pub(crate) type Entry = usize;

tokio::task_local! {
    static ORIGINAL: Original;
}

/// The request that third-party code is handling.
struct Original {
    ctx: Exchange,
    method: Method,
    uri: Uri,
    /// The layer's inner service, if the layer was added to a pipeline.
    inner: Option<Entry>,
    /// The first service that the request has entered.
    entered: Cell<Option<Entry>>,
    /// Shows whether the request still exists, in a prebuilt stack of layers.
    token: Option<Weak<Token>>,
}

/// Lives as long as the extensions of the original request.
struct Token;

impl Original {
    fn new(ctx: Exchange, req: &Request) -> Self {
        Self {
            ctx,
            method: req.method().clone(),
            uri: req.uri().clone(),
            inner: None,
            entered: Cell::new(None),
            token: None,
        }
    }

    fn is_copy(&self, req: &Request, entry: Entry) -> bool {
        let has_same_target = *req.method() == self.method && *req.uri() == self.uri;
        if self.inner == Some(entry) || self.entered.get() == Some(entry) {
            return has_same_target || req.headers().get(X_REQUEST_ID) == Some(self.ctx.id_value());
        }
        // The original was consumed without reaching any service, so this request replaces it.
        let is_consumed = self
            .token
            .as_ref()
            .is_some_and(|token| token.strong_count() == 0);
        has_same_target && is_consumed && self.entered.get().is_none()
    }
}

/// Whether a hook has selected the call's upstream, or will select it.
fn has_selection(ctx: &Exchange) -> bool {
    ctx.has_target() || ctx.has_deferred_hook() && ctx.has_attempt_hooks()
}

/// Returns the request's exchange if a copy must recover it. A request that loses a deferred
/// authentication handler is [rejected](super::compat::lost) instead.
fn recoverable(req: &Request) -> Option<&Exchange> {
    Exchange::of(req).filter(|ctx| !awaits_authentication(ctx))
}

/// Attaches the original's exchange to a copy that enters a DGate service.
pub(crate) fn enter(req: &mut Request, entry: Entry) {
    // Fails only outside third-party code.
    let _ = ORIGINAL.try_with(|original| match Exchange::of(req) {
        Some(ctx) if ctx.is_same_request(&original.ctx) => {
            original.entered.set(original.entered.get().or(Some(entry)));
        }
        None if original.is_copy(req, entry) => original.ctx.new_call(req).attach(req),
        _ => {}
    });
}

/// Starts a call for a request that a tower layer passes to `entry`. The layer may send more than
/// one.
pub(crate) fn start_call(req: &mut Request, entry: Entry) {
    enter(req, entry);
    if let Some(parent) = Exchange::of(req).cloned() {
        parent.new_call(req);
    }
}

/// Calls a prebuilt service, which may contain layers around a DGate service.
pub(super) fn around_service(
    mut req: Request,
    recipient: Recipient,
    call: impl FnOnce(Request) -> ResponseFuture,
) -> ResponseFuture {
    let Some(ctx) = recoverable(&req) else {
        return call(req);
    };
    let mut original = Original::new(ctx.clone(), &req);
    // A function that consumes the request and sends another one to its own client does so on
    // purpose, so only middleware can replace the original.
    if recipient == Recipient::Middleware {
        let token = Arc::new(Token);
        original.token = Some(Arc::downgrade(&token));
        req.extensions_mut().insert(token);
    }
    Box::pin(ORIGINAL.scope(original, call(req)))
}

/// The state that the two sides of one layer share.
#[derive(Default)]
pub(super) struct LayerState {
    /// Whether any request with a selected upstream has entered the layer.
    has_seen_selection: AtomicBool,
}

/// The outer side of a layer that was added to a pipeline.
pub(super) struct BeforeLayer<A> {
    pub(super) layer: A,
    pub(super) state: Arc<LayerState>,
}

impl<A: Answer> Answer for BeforeLayer<A> {
    fn answer(&self, req: Request) -> ResponseFuture {
        let Some(ctx) = recoverable(&req) else {
            return self.layer.answer(req);
        };
        if has_selection(ctx) && !self.state.has_seen_selection.load(Relaxed) {
            self.state.has_seen_selection.store(true, Relaxed);
        }
        let original = Original {
            inner: Some(Arc::as_ptr(&self.state).addr()),
            ..Original::new(ctx.clone(), &req)
        };
        Box::pin(ORIGINAL.scope(original, self.layer.answer(req)))
    }
}

/// The inner service of a layer that was added to a pipeline.
pub(super) struct AfterLayer<A> {
    pub(super) inner: A,
    pub(super) state: Arc<LayerState>,
}

impl<A> AfterLayer<A> {
    /// Whether a copy has moved to another task, as behind tower's `Buffer`, where it cannot recover
    /// a selected upstream. A request that a layer builds on purpose has no request ID.
    fn is_unrecoverable(&self, req: &Request) -> bool {
        self.state.has_seen_selection.load(Relaxed)
            && req.headers().contains_key(X_REQUEST_ID)
            && ORIGINAL.try_with(|_| ()).is_err()
    }
}

impl<A: Answer> Answer for AfterLayer<A> {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        if Exchange::of(&req).is_none() {
            enter(&mut req, Arc::as_ptr(&self.state).addr());
            if self.is_unrecoverable(&req) {
                return reject();
            }
        }
        self.inner.answer(req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        self.inner.answer_in(ctx, req)
    }
}

#[cold]
fn reject() -> ResponseFuture {
    let cause = "a layer sent a copy of the request from another task without its extensions, which hold the selected \
                 upstream: clone the extensions too, or attach `Exchange::new(…)` to a request that is independent";
    let error = Error::new(ErrorKind::Internal).with_cause(cause);
    Box::pin(std::future::ready(Err(error.into())))
}
