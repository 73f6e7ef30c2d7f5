//! Shared support for `fetch` and `ctx.next`: abortable asynchronous operations that resolve to a
//! `Response`.

use super::body_buffer::BodySource;
use super::class::instance;
use super::response::Response;
use crate::engine::call::Call;
use crate::engine::invoke::Invoke;
use crate::engine::operation::{IntoObject, Outcome};
use crate::engine::vm::{Vm, vm};
use rquickjs::{Class, Ctx, Object, Promise, Result, Value};
use std::sync::Arc;

/// The response to a `fetch`.
pub(crate) struct FetchResponse {
    pub(crate) response: dgate_core::Response,
    pub(crate) url: String,
    pub(crate) redirected: bool,
}

/// The response to `ctx.next`. The service's timeouts already apply to its body.
pub(super) struct ServiceResponse {
    pub(super) fetched: FetchResponse,
    pub(super) call_number: u32,
}

/// The response to `ctx.next` in a side call or a scheduled run. It is like a fetched response, but
/// its body has no grace period, because it holds a slot of the service.
pub(super) struct SideResponse(pub(super) FetchResponse);

/// A response to `node:http` that keeps its `Content-Encoding`.
pub(crate) struct UndecodedResponse(pub(crate) dgate_core::Response);

impl FetchResponse {
    fn into_response<'js>(self, source: BodySource) -> Response<'js> {
        Response::fetched(self.response, self.url, self.redirected, source)
    }
}

/// Creates the object for a received response, whose body belongs to the running call.
fn received<'js>(ctx: &Ctx<'js>, response: Response<'js>) -> Result<Value<'js>> {
    let vm = vm(ctx)?;
    response.body.share_with_current_call(&vm);
    let response = response.charged_on_arrival(ctx, &vm)?;
    instance(&vm, |glue| &glue.response, response).map(Class::into_value)
}

/// Like [`received`], for a body that may finish after its request.
fn received_with_grace<'js>(ctx: &Ctx<'js>, response: Response<'js>) -> Result<Value<'js>> {
    let vm = vm(ctx)?;
    response.body.allow_grace_period(ctx, &vm);
    received(ctx, response)
}

impl IntoObject for SideResponse {
    fn into_object<'js>(self: Box<Self>, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        received(ctx, self.0.into_response(BodySource::Fetched))
    }
}

impl IntoObject for FetchResponse {
    fn into_object<'js>(self: Box<Self>, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        received_with_grace(ctx, self.into_response(BodySource::Fetched))
    }
}

impl IntoObject for ServiceResponse {
    fn into_object<'js>(self: Box<Self>, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        let source = BodySource::Service(self.call_number);
        received(ctx, self.fetched.into_response(source))
    }
}

impl IntoObject for UndecodedResponse {
    fn into_object<'js>(self: Box<Self>, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        received_with_grace(ctx, Response::undecoded(self.0))
    }
}

/// Starts the future that `prepare` returns and creates its promise. Throws if the signal is
/// already aborted.
pub(crate) fn begin<'js, F: Future<Output = Outcome> + Send + 'static>(
    ctx: &Ctx<'js>,
    vm: &Vm<'js>,
    signal: Option<Value<'js>>,
    prepare: impl FnOnce() -> Result<(Arc<Call>, F)>,
) -> Result<Promise<'js>> {
    let signal = signal.map(Object::from_value).transpose()?;
    if let Some(signal) = &signal
        && signal.get("aborted")?
    {
        return Err(ctx.throw(signal.get("reason")?));
    }
    let (call, work) = prepare()?;
    let Some(signal) = signal else {
        let (operation, promise) = vm.start(ctx, &call, work)?;
        vm.capture_call_site(ctx, operation)?;
        return Ok(promise);
    };
    let (operation, promise) = vm.start_cancellable(ctx, &call, work)?;
    vm.capture_call_site(ctx, operation)?;
    let glue = vm.glue()?;
    glue.abortable
        .invoke::<()>((signal, operation as f64, promise.clone()))?;
    Ok(promise)
}

/// Like [`begin`], for work that reports its errors as a response. Without a signal, it needs no
/// stack trace, which is expensive to capture.
pub(super) fn begin_infallible<'js, F: Future<Output = Outcome> + Send + 'static>(
    ctx: &Ctx<'js>,
    vm: &Vm<'js>,
    signal: Option<Value<'js>>,
    prepare: impl FnOnce() -> Result<(Arc<Call>, F)>,
) -> Result<Promise<'js>> {
    if signal.is_some() {
        return begin(ctx, vm, signal, prepare);
    }
    let (call, work) = prepare()?;
    let (_, promise) = vm.start(ctx, &call, work)?;
    Ok(promise)
}
