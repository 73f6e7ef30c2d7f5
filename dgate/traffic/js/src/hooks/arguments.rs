//! Converts a hook's arguments to JavaScript values and calls the hook.

use crate::bridge::body_buffer::BodyCursor;
use crate::bridge::class::instance;
use crate::bridge::context::Context;
use crate::bridge::env;
use crate::bridge::headers::headers_object;
use crate::bridge::incoming::{Incoming, RequestHead};
use crate::bridge::response::Response;
use crate::engine::code::Hook;
use crate::engine::invoke::Invoke;
use crate::engine::raw::native;
use crate::engine::vm::Vm;
use dgate_core::hook::Completion;
use dgate_core::{Error, Exchange};
use http::{HeaderMap, Method, StatusCode, Uri};
use rquickjs::object::Property;
use rquickjs::{Ctx, Exception, Object, Value};
use std::sync::atomic::Ordering::Relaxed;

/// The hook to call and its arguments.
pub(super) struct Arguments {
    pub(super) hook: Hook,
    pub(super) request: Option<Incoming>,
    pub(super) extra: ExtraArgument,
}

/// A hook's input in addition to the request. The variants are boxed, because the arguments are
/// moved several times.
pub(super) enum ExtraArgument {
    Nothing,
    Response(Box<OriginalResponse>),
    Error(Box<GatewayError>),
    Completion(Box<Completion>),
    /// The call that `tokenCost` prices, as JSON.
    ModelCall(Box<str>),
}

/// The response for a response modifier.
pub(super) struct OriginalResponse {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Option<BodyCursor>,
}

impl Arguments {
    /// Creates `ctx` and calls the hook in the current invocation. The arguments are taken out of
    /// `self`, so closures need to capture only a reference.
    pub(super) fn call<'js>(
        &mut self,
        ctx: &Ctx<'js>,
        vm: &Vm<'js>,
    ) -> rquickjs::Result<Value<'js>> {
        let Some(call) = vm.current.borrow().clone() else {
            return Err(rquickjs::Error::Unknown);
        };
        vm.states.borrow_mut().free_unused();
        let runs_after_upstream = !matches!(self.extra, ExtraArgument::Nothing);
        call.runs_after_upstream.store(runs_after_upstream, Relaxed);
        call.selects_upstream
            .store(self.hook == Hook::FetchUpstream, Relaxed);
        let (response, second_argument) =
            match std::mem::replace(&mut self.extra, ExtraArgument::Nothing) {
                ExtraArgument::Nothing => (None, None),
                ExtraArgument::Response(original) => {
                    let response =
                        Response::original(original.status, original.headers, original.body)
                            .charged_on_arrival(ctx, vm)?;
                    (Some(instance(vm, |glue| &glue.response, response)?), None)
                }
                ExtraArgument::Error(error) => (None, Some(error.into_value(ctx)?)),
                ExtraArgument::Completion(result) => (None, Some(completion_object(ctx, *result)?)),
                ExtraArgument::ModelCall(json) => {
                    (None, Some(ctx.json_parse(String::from(json))?.get()?))
                }
            };
        let id = call.id;
        let index = call.module.index;
        let context = Context::new(call, self.request.take(), response).into_object(vm)?;
        let hooks = vm.hooks.borrow();
        let Some(function) = hooks
            .get(index)
            .and_then(|all| all[self.hook as usize].as_ref())
        else {
            return Err(Exception::throw_type(ctx, "the hook does not exist"));
        };
        let object = context.as_inner().clone();
        vm.contexts.borrow_mut().insert(id, object);
        match second_argument {
            Some(argument) if self.hook == Hook::TokenCost => function.invoke((argument, context)),
            Some(argument) => function.invoke((context, argument)),
            None if self.hook == Hook::Fetch => {
                let request = context.try_borrow_mut()?.fetch_handler_request(vm)?;
                let values = context.try_borrow()?.call().env().clone();
                let env = env::object(ctx, vm, &values)?;
                native::call(function, [&request, &env, &context])
            }
            None => native::call(function, [&context]),
        }
    }
}

/// Assembles the request that is passed to a hook.
#[inline]
pub(super) fn incoming(
    ctx: &Exchange,
    method: &Method,
    uri: &Uri,
    headers: HeaderMap,
    body: Option<BodyCursor>,
) -> Incoming {
    let head = RequestHead {
        method: method.clone(),
        uri: uri.clone(),
        headers,
        https: https(ctx, uri),
    };
    Incoming::new(head, body)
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
    /// The individual problems as a JSON array, if there are any.
    errors: Option<String>,
    headers: HeaderMap,
}

impl GatewayError {
    pub(super) fn new(error: &Error) -> Self {
        let errors = error.errors();
        Self {
            code: error.code(),
            message: error.detail().to_owned(),
            status: error.status().as_u16(),
            attempts: error.attempts(),
            upstream: error.upstream().map(str::to_owned),
            cause: error.error_chain(),
            errors: (!errors.is_empty()).then(|| serde_json::Value::from(errors).to_string()),
            headers: error.headers().iter().cloned().collect(),
        }
    }

    pub(super) fn into_value<'js>(self, ctx: &Ctx<'js>) -> rquickjs::Result<Object<'js>> {
        let object = Object::new(ctx.clone())?;
        object.set("code", self.code)?;
        object.set("message", self.message)?;
        object.set("status", self.status)?;
        object.set("attempts", self.attempts)?;
        // Not enumerable, so that the headers are omitted when a handler serializes the error for
        // the client.
        let headers = Property::from(headers_object(ctx, self.headers)?);
        object.prop("headers", headers.writable().configurable())?;
        if let Some(upstream) = self.upstream {
            object.set("upstream", upstream)?;
        }
        if let Some(cause) = self.cause {
            object.set("cause", cause)?;
        }
        if let Some(errors) = self.errors {
            object.set("errors", ctx.json_parse(errors)?)?;
        }
        Ok(object)
    }
}

/// The second argument of `requestComplete`, as in `dgate.d.ts`.
fn completion_object<'js>(ctx: &Ctx<'js>, result: Completion) -> rquickjs::Result<Object<'js>> {
    let object = Object::new(ctx.clone())?;
    object.set("status", result.status.as_u16())?;
    object.set("durationMs", result.duration.as_micros() as f64 / 1000.0)?;
    object.set("bytesIn", result.bytes_in as f64)?;
    object.set("bytesOut", result.bytes_out as f64)?;
    if let Some(bytes) = result.socket_bytes_in {
        object.set("socketBytesIn", bytes as f64)?;
    }
    if let Some(bytes) = result.socket_bytes_out {
        object.set("socketBytesOut", bytes as f64)?;
    }
    object.set("attempts", result.attempts)?;
    if let Some(error) = result.error {
        object.set("error", error.code())?;
    }
    if let Some(upstream) = result.upstream {
        object.set("upstream", upstream)?;
    }
    if let Some(client) = result.client {
        object.set("client", client.to_string())?;
    }
    object.set("path", result.path)?;
    if let Some(user_agent) = result.user_agent {
        object.set("userAgent", user_agent)?;
    }
    Ok(object)
}
