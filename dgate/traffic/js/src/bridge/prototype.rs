//! Defines frequently used methods and accessors on a native class, using the low-overhead
//! functions from `engine/raw/native.rs`. All other members are defined with
//! `#[rquickjs::methods]`.
//!
//! ```ignore
//! Prototype::new::<Headers>(ctx)?.method("has", 1, Headers::has)?;
//! ```

use crate::engine::raw::native::{self, Native};
use rquickjs::class::JsClass;
use rquickjs::object::{AsProperty, Property, PropertyFlags};
use rquickjs::{Class, Ctx, Function, IntoJs, Object, Result, Value, qjs};

/// A builder for a native class's prototype.
pub(super) struct Prototype<'js>(Object<'js>);

impl<'js> Prototype<'js> {
    pub(super) fn new<C: JsClass<'js>>(ctx: &Ctx<'js>) -> Result<Self> {
        let prototype = Class::<C>::prototype(ctx)?;
        prototype.map(Self).ok_or(rquickjs::Error::Unknown)
    }

    /// Adds a method with `length` required arguments.
    pub(super) fn method(&self, name: &str, length: usize, method: Native<'js>) -> Result<()> {
        let method = native::function(self.0.ctx(), length, method)?;
        let property = Property::from(method).writable().configurable();
        self.0.prop(name, property)
    }

    /// Adds an enumerable and configurable getter.
    pub(super) fn getter(&self, name: &str, get: Native<'js>) -> Result<()> {
        self.define(name, get, None, qjs::JS_PROP_CONFIGURABLE)
    }

    /// Adds an enumerable and configurable getter with a setter.
    pub(super) fn accessor(&self, name: &str, get: Native<'js>, set: Function<'js>) -> Result<()> {
        self.define(name, get, Some(set), qjs::JS_PROP_CONFIGURABLE)
    }

    /// Adds an enumerable getter that modules cannot redefine.
    pub(super) fn fixed_getter(&self, name: &str, get: Native<'js>) -> Result<()> {
        self.define(name, get, None, 0)
    }

    /// Adds an enumerable getter and a setter that modules cannot redefine.
    pub(super) fn fixed_accessor(
        &self,
        name: &str,
        get: Native<'js>,
        set: Function<'js>,
    ) -> Result<()> {
        self.define(name, get, Some(set), 0)
    }

    fn define(
        &self,
        name: &str,
        get: Native<'js>,
        set: Option<Function<'js>>,
        flags: u32,
    ) -> Result<()> {
        let accessor = Accessor {
            get: native::function(self.0.ctx(), 0, get)?,
            set,
            flags: flags | qjs::JS_PROP_ENUMERABLE,
        };
        self.0.prop(name, accessor)
    }
}

/// An accessor property made of `Function` objects. The rquickjs `Accessor` accepts only Rust
/// closures.
struct Accessor<'js> {
    get: Function<'js>,
    set: Option<Function<'js>>,
    flags: u32,
}

impl<'js> AsProperty<'js, ()> for Accessor<'js> {
    fn config(self, ctx: &Ctx<'js>) -> Result<(PropertyFlags, Value<'js>, Value<'js>, Value<'js>)> {
        let flags = self.flags | qjs::JS_PROP_HAS_GET | qjs::JS_PROP_HAS_SET;
        let value = Value::new_undefined(ctx.clone());
        let get = self.get.into_value();
        Ok((flags as PropertyFlags, value, get, self.set.into_js(ctx)?))
    }
}
