//! What a hook gets: the request, the response and the error.

use crate::bridge::class::instance;
use crate::bridge::context::Context;
use crate::bridge::env;
use crate::bridge::incoming::{Incoming, RequestHead};
use crate::bridge::message::Negotiation;
use crate::bridge::response::Response;
use crate::bridge::tape::Cursor;
use crate::engine::code::Hook;
use crate::engine::vm::Vm;
use dgate_core::{Error, Exchange};
use http::request::Parts;
use http::{HeaderMap, StatusCode, Uri};
use rquickjs::{Ctx, Exception, Object, Value};

/// A hook and what it gets.
pub(super) struct Arguments {
    pub(super) hook: Hook,
    pub(super) request: Option<Incoming>,
    pub(super) extra: ExtraArgument,
}

/// What a hook gets besides the request. It is boxed, because the arguments move several times.
pub(super) enum ExtraArgument {
    Nothing,
    Response(Box<GivenResponse>),
    Error(Box<GatewayError>),
}

/// The response for a response modifier.
pub(super) struct GivenResponse {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Option<Cursor>,
}

impl Arguments {
    /// Creates the context and calls the hook, in the current invocation. It takes the arguments out, so that closures
    /// need only a reference to them.
    pub(super) fn call<'js>(
        &mut self,
        ctx: &Ctx<'js>,
        vm: &Vm<'js>,
    ) -> rquickjs::Result<Value<'js>> {
        let Some(call) = vm.current.borrow().clone() else {
            return Err(rquickjs::Error::Unknown);
        };
        let (response, error) = match std::mem::replace(&mut self.extra, ExtraArgument::Nothing) {
            ExtraArgument::Nothing => (None, None),
            ExtraArgument::Response(given) => {
                let response = Response::given(given.status, given.headers, given.body);
                (Some(instance(vm, |known| &known.response, response)?), None)
            }
            ExtraArgument::Error(error) => (None, Some(error)),
        };
        let id = call.id;
        let index = call.module.index;
        let context = Context::new(call, self.request.take(), response);
        let context = instance(vm, |known| &known.context, context)?;
        let missing = || Exception::throw_type(ctx, "the hook does not exist");
        let function = vm.hook(index, self.hook).ok_or_else(missing)?;
        let object = context.as_inner().clone();
        vm.contexts.borrow_mut().insert(id, object);
        match error {
            Some(error) => function.call((context, error.into_value(ctx)?)),
            None if self.hook == Hook::Fetch => {
                let request = context.try_borrow_mut()?.handled(vm)?;
                let values = context.try_borrow()?.call().module.env.clone();
                function.call((request, env::object(ctx, vm, &values)?, context))
            }
            None => function.call((context,)),
        }
    }
}

/// The request with these headers and this body.
pub(super) fn incoming(
    ctx: &Exchange,
    parts: &Parts,
    headers: HeaderMap,
    body: Option<Cursor>,
) -> Incoming {
    let head = RequestHead {
        method: parts.method.clone(),
        uri: parts.uri.clone(),
        headers,
        https: https(ctx, &parts.uri),
    };
    Incoming::new(head, body)
}

/// The request head after the last request modifier of a module, for hooks that run after the request was sent. It
/// has no body.
#[derive(Clone)]
pub(super) struct StoredHead(pub(super) Incoming);

impl StoredHead {
    pub(super) fn new(parts: &Parts, has_body: bool, ctx: &Exchange) -> Self {
        let mut request = incoming(ctx, parts, parts.headers.clone(), None);
        request.body_gone = has_body;
        Self(request)
    }

    /// The stored request of an exchange, and what it has asked for.
    pub(super) fn load(ctx: &Exchange) -> (Option<Incoming>, Negotiation) {
        let stored = ctx.locals().get_mut::<Self>().map(|head| head.0.clone());
        let negotiation = stored
            .as_ref()
            .map(|s| Negotiation::new(&s.head.method, &s.head.headers));
        (stored, negotiation.unwrap_or_default())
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
    pub(super) fn new(error: &Error) -> Self {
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
