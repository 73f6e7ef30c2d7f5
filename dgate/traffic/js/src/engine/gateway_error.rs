//! Carries an [`Error`] through JavaScript, inside the exception that reports it.
//!
//! When a body fails, its reader gets a `TypeError`. If that exception later ends a hook or a
//! stream, the gateway reports the original error instead of blaming the module. The error is
//! attached to the exception object, so it survives any number of pipes, promises and hooks.

use super::causes::property;
use super::operation::{IntoObject, OperationError, Outcome};
use super::raw;
use super::text::Text;
use dgate_core::Error;
use rquickjs::class::Trace;
use rquickjs::object::Property;
use rquickjs::{Class, Ctx, JsLifetime, Object, Result, Symbol, Value};
use std::sync::Arc;

/// The `Symbol.for` key of the property that holds an [`AttachedError`].
const ERROR_SYMBOL: &str = "dgate.error";

#[derive(Trace, JsLifetime)]
#[rquickjs::class]
pub struct AttachedError {
    #[qjs(skip_trace)]
    error: Arc<Error>,
}

/// An exception for a failure that the module has not caused.
pub(crate) struct GatewayException {
    exception: OperationError,
    error: Error,
}

impl GatewayException {
    /// Creates a `TypeError` with the `code` of `error`.
    pub(crate) fn new(message: String, error: Error) -> Self {
        let exception = OperationError {
            code: Some(error.code()),
            ..OperationError::type_error(message)
        };
        Self { exception, error }
    }

    pub(crate) fn throw(self, ctx: &Ctx<'_>) -> rquickjs::Error {
        match self.into_value(ctx) {
            Ok(value) => ctx.throw(value),
            Err(error) => error,
        }
    }

    fn into_value<'js>(self, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        let exception = Object::from_value(self.exception.value(ctx)?)?;
        let error = Arc::new(self.error);
        let attached = Class::instance(ctx.clone(), AttachedError { error })?;
        let key = Symbol::new_global(ctx.clone(), ERROR_SYMBOL)?;
        exception.prop(key.as_atom(), Property::from(attached))?;
        Ok(exception.into_value())
    }
}

impl IntoObject for GatewayException {
    fn into_object<'js>(self: Box<Self>, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        Err(self.throw(ctx))
    }
}

impl From<GatewayException> for Outcome {
    fn from(exception: GatewayException) -> Self {
        Self::Object(Box::new(exception))
    }
}

/// Returns the error that an exception carries. HTTP clients such as axios wrap an exception and
/// copy its `code`, so such a wrapper carries the error of its `cause`.
pub(super) fn carried_by(exception: &Object<'_>) -> Option<Arc<Error>> {
    if let Some(error) = attached_to(exception) {
        return Some(error);
    }
    let Text(code) = property(exception, "code")?;
    attached_to(&property(exception, "cause")?).filter(|error| error.code() == code)
}

fn attached_to(exception: &Object<'_>) -> Option<Arc<Error>> {
    let ctx = exception.ctx();
    let value = Symbol::new_global(ctx.clone(), ERROR_SYMBOL)
        .and_then(|key| exception.get::<_, Value>(key.as_atom()));
    let attached = value
        .ok()
        .and_then(|value| Class::<AttachedError>::from_object(raw::object(&value)?));
    // A proxy may have thrown.
    drop(ctx.catch());
    Some(attached?.try_borrow().ok()?.error.clone())
}
