//! Gives the exchange back to a copy of a request that a tower layer has made without its extensions,
//! as many retry and hedging policies do. With a new exchange, the copy would lose its client, its
//! consumer and the upstream that a hook has selected.
//!
//! While third-party code handles a request, a task-local value describes that request. A request
//! without an exchange is a *copy* if it has the same method and URI, no other request ID, and
//! enters the service that the original is meant for. Any other request is one that the layer has
//! built on purpose, and gets a new exchange.

use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::exchange::route_internals::Recipient;
use crate::pipeline::{Answer, Pipeline};
use http::{HeaderName, HeaderValue, Method, Uri};
use parking_lot::Mutex;
use std::cell::OnceCell;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

const X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The memory address of a DGate service that third-party code calls.
pub(crate) type Entry = usize;

tokio::task_local! {
    static ORIGINAL: Original;
}

/// The parts of a request by which its copies are recognized.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Fingerprint {
    method: Method,
    uri: Uri,
    id: Option<HeaderValue>,
}

impl Fingerprint {
    fn from_request(req: &Request) -> Self {
        Self {
            method: req.method().clone(),
            uri: req.uri().clone(),
            id: req.headers().get(X_REQUEST_ID).cloned(),
        }
    }

    fn matches(&self, req: &Request) -> bool {
        let id = req.headers().get(X_REQUEST_ID);
        *req.method() == self.method
            && *req.uri() == self.uri
            && (id.is_none() || id == self.id.as_ref())
    }
}

/// The request that third-party code is handling.
struct Original {
    ctx: Exchange,
    fingerprint: Fingerprint,
    /// The layer's inner service, if the layer was added to a pipeline.
    inner: Option<Entry>,
    /// The first service that the request has entered, and the request as that service received it.
    entered: OnceCell<(Entry, Fingerprint)>,
    /// Shows whether the request still exists, in a prebuilt stack of layers.
    token: Option<Weak<Token>>,
}

/// Lives as long as the extensions of the original request.
struct Token;

impl Original {
    fn new(ctx: Exchange, req: &Request) -> Self {
        Self {
            ctx,
            fingerprint: Fingerprint::from_request(req),
            inner: None,
            entered: OnceCell::new(),
            token: None,
        }
    }

    fn is_copy(&self, req: &Request, entry: Entry) -> bool {
        if self.inner == Some(entry) && self.fingerprint.matches(req) {
            return true;
        }
        if let Some((entered, fingerprint)) = self.entered.get() {
            return *entered == entry && fingerprint.matches(req);
        }
        // The original was consumed without reaching any service, so this request replaces it.
        let is_consumed = self
            .token
            .as_ref()
            .is_some_and(|token| token.strong_count() == 0);
        is_consumed && self.fingerprint.matches(req)
    }
}

/// Whether a hook has selected the call's upstream, or will select it.
fn has_selection(ctx: &Exchange) -> bool {
    ctx.has_target() || ctx.has_deferred_hook() && ctx.has_attempt_hooks()
}

/// Attaches the original's exchange to a copy that enters a DGate service.
pub(crate) fn enter(req: &mut Request, entry: Entry) {
    // Fails only outside third-party code.
    let _ = ORIGINAL.try_with(|original| match Exchange::of(req) {
        Some(ctx) if ctx.is_same_request(&original.ctx) => {
            original
                .entered
                .get_or_init(|| (entry, Fingerprint::from_request(req)));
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
pub(in crate::pipeline) fn around_service(
    mut req: Request,
    recipient: Recipient,
    call: impl FnOnce(Request) -> ResponseFuture,
) -> ResponseFuture {
    let Some(ctx) = Exchange::of(&req) else {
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
pub(in crate::pipeline) struct LayerState {
    /// Counts the requests in the layer that have a selected upstream.
    selected: Mutex<HashMap<Fingerprint, usize>>,
}

/// Counts a request in [`LayerState::selected`] until it is dropped.
struct SelectedGuard(Arc<LayerState>, Fingerprint);

impl SelectedGuard {
    fn new(state: Arc<LayerState>, fingerprint: Fingerprint) -> Self {
        *state
            .selected
            .lock()
            .entry(fingerprint.clone())
            .or_default() += 1;
        Self(state, fingerprint)
    }
}

impl Drop for SelectedGuard {
    fn drop(&mut self) {
        let Self(state, fingerprint) = self;
        let mut selected = state.selected.lock();
        match selected.get_mut(fingerprint) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = selected.remove(fingerprint),
        }
    }
}

/// The outer side of a layer that was added to a pipeline.
pub(in crate::pipeline) struct BeforeLayer<A> {
    pub(in crate::pipeline) layer: A,
    pub(in crate::pipeline) state: Arc<LayerState>,
}

impl<A: Answer> Answer for BeforeLayer<A> {
    fn answer(&self, req: Request) -> ResponseFuture {
        let Some(ctx) = Exchange::of(&req) else {
            return self.layer.answer(req);
        };
        let original = Original {
            inner: Some(Arc::as_ptr(&self.state).addr()),
            ..Original::new(ctx.clone(), &req)
        };
        let guard = has_selection(ctx)
            .then(|| SelectedGuard::new(self.state.clone(), original.fingerprint.clone()));
        let response = self.layer.answer(req);
        Box::pin(ORIGINAL.scope(original, async move {
            let _guard = guard;
            response.await
        }))
    }
}

/// The inner service of a layer that was added to a pipeline.
pub(in crate::pipeline) struct AfterLayer {
    pub(in crate::pipeline) inner: Pipeline,
    pub(in crate::pipeline) state: Arc<LayerState>,
}

impl AfterLayer {
    /// Whether a request is a copy that has moved to another task, as behind tower's `Buffer`, and
    /// has lost a selected upstream. It cannot get the exchange, because clients can choose equal
    /// fingerprints.
    fn is_unrecoverable(&self, req: &Request) -> bool {
        Exchange::of(req).is_none()
            && self
                .state
                .selected
                .lock()
                .contains_key(&Fingerprint::from_request(req))
    }
}

impl Answer for AfterLayer {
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
