//! Creates and recognises instances of the native classes.

use crate::engine::glue::Glue;
use crate::engine::raw::{self, is_plain};
use crate::engine::vm::Vm;
use rquickjs::class::JsClass;
use rquickjs::function::{FromParam, ParamRequirement, ParamsAccessor};
use rquickjs::{Class, Ctx, Exception, Object, Result, Value};

/// A constructor parameter that requires a call with `new`.
pub(crate) struct RequireNew;

impl<'js> FromParam<'js> for RequireNew {
    fn param_requirement() -> ParamRequirement {
        ParamRequirement::none()
    }

    fn from_param<'a>(params: &mut ParamsAccessor<'a, 'js>) -> Result<Self> {
        // With `new`, `this` is the constructor.
        if params.this().is_function() {
            return Ok(Self);
        }
        Err(Exception::throw_type(
            params.ctx(),
            "this class must be constructed with `new`",
        ))
    }
}

/// Extracts `this` for a frequently called method, more cheaply than `self` or
/// [`rquickjs::function::This`].
pub struct FastThis<'js, C: JsClass<'js>>(pub(super) Class<'js, C>);

impl<'js, C: JsClass<'js>> FromParam<'js> for FastThis<'js, C> {
    fn param_requirement() -> ParamRequirement {
        ParamRequirement::any()
    }

    fn from_param<'a>(params: &mut ParamsAccessor<'a, 'js>) -> Result<Self> {
        let this = params.this();
        match raw::object(&this).and_then(Class::from_object) {
            Some(object) => Ok(Self(object)),
            // This conversion also fails, and produces the standard rquickjs error.
            None => Class::from_value(&this).map(Self),
        }
    }
}

/// The optional `init` argument of the `Request` and `Response` constructors.
pub(super) struct Init<'js>(pub(super) Option<Object<'js>>);

impl<'js> Init<'js> {
    pub(super) fn new(ctx: &Ctx<'js>, class: &str, init: Option<Value<'js>>) -> Result<Self> {
        let init = init.filter(|init| !init.is_undefined() && !init.is_null());
        let invalid = || {
            let message = format!("the second argument of {class} must be an object");
            Exception::throw_type(ctx, &message)
        };
        let init = init.map(|init| init.into_object().ok_or_else(invalid));
        init.transpose().map(Self)
    }

    /// Returns a property, or `None` if it is `undefined`.
    pub(super) fn get(&self, name: &str) -> Result<Option<Value<'js>>> {
        let Some(init) = &self.0 else { return Ok(None) };
        Ok(Some(init.get::<_, Value>(name)?).filter(|value| !value.is_undefined()))
    }
}

/// Creates a class instance with a cached prototype, which avoids the table lookup in
/// [`Class::instance`].
#[inline]
pub(crate) fn instance<'js, C: JsClass<'js>>(
    vm: &Vm<'js>,
    prototype: impl for<'a> Fn(&'a Glue<'js>) -> &'a Object<'js>,
    value: C,
) -> Result<Class<'js, C>> {
    let prototype = prototype(&*vm.glue()?).clone();
    Class::instance_proto(value, prototype)
}

/// Downcasts an object to a native class. Plain objects are ruled out first, because
/// [`Object::as_class`] would create and discard an exception with a stack trace.
pub(crate) fn downcast<'a, 'js, C: JsClass<'js>>(
    object: &'a Object<'js>,
) -> Option<&'a Class<'js, C>> {
    if is_plain(object) {
        None
    } else {
        object.as_class()
    }
}

/// `object instanceof class`. It is false if a `Proxy` or `Symbol.hasInstance` throws.
pub(super) fn is_instance<'js>(object: &Object<'js>, class: impl AsRef<Value<'js>>) -> bool {
    let is_instance = object.is_instance_of(class);
    // rquickjs leaves the exception pending.
    if object.ctx().has_exception() {
        drop(object.ctx().catch());
        return false;
    }
    is_instance
}
