//! Asynchronous host functions, called *operations*.
//!
//! An operation queues a future in `Vm::outbox` and returns a promise. The invocation owns and
//! polls the future, then re-enters the engine to settle the promise. `invocation/background.rs`
//! describes what happens to operations that outlive their hook.

use super::call_site::CallSite;
use super::json::{self, Parser};
use super::raw;
use super::store::StoreError;
use crate::engine::invoke::Invoke;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use rquickjs::function::Constructor;
use rquickjs::{CaughtError, Ctx, Function, IntoJs, JsLifetime, Object, Promise, Result, Value};
use std::pin::Pin;
use std::task::{self, Poll};

/// An operation's ID and future.
pub(crate) struct StartedOperation {
    pub(crate) id: u64,
    pub(crate) work: BoxFuture<'static, Outcome>,
    /// Whether the operation waits for no other party.
    pub(crate) is_timer: bool,
}

impl Future for StartedOperation {
    type Output = (u64, Outcome);

    fn poll(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Self::Output> {
        let id = self.id;
        self.work.as_mut().poll(cx).map(|outcome| (id, outcome))
    }
}

/// The result of an operation.
pub(crate) enum Outcome {
    Undefined,
    /// A zero-delay timer fired. These timers fire in ID order.
    Immediate,
    Null,
    Bytes(Bytes),
    Buffer(Bytes),
    Text(String),
    /// JSON that the engine parses.
    Json(Bytes),
    Bool(bool),
    Object(Box<dyn IntoObject>),
    Fail(OperationError),
}

/// A result that becomes an instance of a native class, such as the response to a `fetch`.
pub(crate) trait IntoObject: Send {
    fn into_object<'js>(self: Box<Self>, ctx: &Ctx<'js>) -> Result<Value<'js>>;
}

impl Outcome {
    /// Whether the data is large enough to be processed off the worker thread.
    pub(crate) fn is_large(&self) -> bool {
        let length = match self {
            Self::Json(bytes) | Self::Buffer(bytes) | Self::Bytes(bytes) => bytes.len(),
            Self::Text(text) => text.len(),
            _ => 0,
        };
        length >= super::queue::LARGE_DATA_BYTES
    }

    /// Converts the result into a JavaScript value. Throws if the operation has failed.
    pub(crate) fn value<'js>(self, ctx: &Ctx<'js>, parser: &Parser<'js>) -> Result<Value<'js>> {
        match self {
            Self::Fail(fail) => Err(ctx.throw(fail.value(ctx)?)),
            Self::Undefined | Self::Immediate => Ok(Value::new_undefined(ctx.clone())),
            Self::Null => Ok(Value::new_null(ctx.clone())),
            Self::Bool(bool) => Ok(Value::new_bool(ctx.clone(), bool)),
            Self::Bytes(bytes) => raw::bytes_array(ctx, &bytes).map(|a| a.into_value()),
            Self::Buffer(bytes) => raw::buffer(ctx, &bytes).map(|a| a.into_value()),
            Self::Text(text) => text.into_js(ctx),
            Self::Json(bytes) => json::parse(ctx, parser, &bytes),
            Self::Object(object) => object.into_object(ctx),
        }
    }

    /// A promise that is already settled with this result.
    pub(crate) fn settled<'js>(self, ctx: &Ctx<'js>, parser: &Parser<'js>) -> Result<Promise<'js>> {
        let (promise, resolvers) = Resolvers::new(ctx)?;
        resolvers.settle(ctx, self.value(ctx, parser))?;
        Ok(promise)
    }
}

/// The functions that settle a promise.
#[derive(JsLifetime)]
pub(crate) struct Resolvers<'js> {
    resolve: Function<'js>,
    reject: Function<'js>,
    pub(crate) call_site: Option<CallSite<'js>>,
}

impl<'js> Resolvers<'js> {
    /// Creates a pending promise and its resolving functions.
    pub(crate) fn new(ctx: &Ctx<'js>) -> Result<(Promise<'js>, Self)> {
        let (promise, resolve, reject) = Promise::new(ctx)?;
        let resolvers = Self {
            resolve,
            reject,
            call_site: None,
        };
        Ok((promise, resolvers))
    }

    /// Settles the promise with a value or an exception.
    pub(crate) fn settle(self, ctx: &Ctx<'js>, value: Result<Value<'js>>) -> Result<()> {
        match value {
            Ok(value) => self.resolve.invoke((value,)),
            Err(error) => self.reject(reason(ctx, error)?),
        }
    }

    pub(crate) fn reject(self, reason: Value<'js>) -> Result<()> {
        if let Some(call_site) = &self.call_site {
            call_site.add_to(&reason);
        }
        self.reject.invoke((reason,))
    }
}

/// A promise that is rejected with an exception.
pub(crate) fn rejected<'js>(ctx: &Ctx<'js>, error: rquickjs::Error) -> Result<Promise<'js>> {
    let reason = reason(ctx, error)?;
    let (promise, resolvers) = Resolvers::new(ctx)?;
    resolvers.reject(reason)?;
    Ok(promise)
}

/// Converts an error to a rejection reason. CPU and memory limit errors are propagated instead.
fn reason<'js>(ctx: &Ctx<'js>, error: rquickjs::Error) -> Result<Value<'js>> {
    let reason = match CaughtError::from_error(ctx, error) {
        CaughtError::Exception(exception) => exception.into_value(),
        CaughtError::Value(value) => value,
        CaughtError::Error(error @ rquickjs::Error::Allocation) => return Err(error),
        CaughtError::Error(error) => OperationError::type_error(error.to_string()).value(ctx)?,
    };
    if reason.is_uncatchable_error() {
        Err(ctx.throw(reason))
    } else {
        Ok(reason)
    }
}

/// Why an operation failed.
pub(crate) struct OperationError {
    /// The JavaScript class of the error.
    pub(crate) class: &'static str,
    pub(crate) message: String,
    /// The error's `code` property.
    pub(crate) code: Option<&'static str>,
}

impl OperationError {
    pub(crate) fn type_error(message: impl Into<String>) -> Self {
        Self {
            class: "TypeError",
            message: message.into(),
            code: None,
        }
    }

    /// Creates the JavaScript error.
    pub(crate) fn value<'js>(&self, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        let class: Constructor = ctx.globals().get(self.class)?;
        let value: Object = class.instantiate((&*self.message,))?;
        if let Some(code) = self.code {
            value.set("code", code)?;
        }
        Ok(value.into_value())
    }
}

impl From<StoreError> for Outcome {
    fn from(error: StoreError) -> Self {
        Self::Fail(OperationError {
            class: "Error",
            message: error.message,
            code: Some(error.code),
        })
    }
}

/// Creates a `DOMException`.
pub(super) fn dom_exception<'js>(ctx: &Ctx<'js>, name: &str, message: &str) -> Result<Value<'js>> {
    let class: Constructor = ctx.globals().get("DOMException")?;
    class.instantiate((message, name)).map(Object::into_value)
}

/// Throws a `DOMException`.
pub(crate) fn throw_dom(ctx: &Ctx<'_>, name: &'static str, message: &str) -> rquickjs::Error {
    match dom_exception(ctx, name, message) {
        Ok(value) => ctx.throw(value),
        Err(error) => error,
    }
}
