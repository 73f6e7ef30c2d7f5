//! Calls JavaScript functions with Rust values as arguments.
//!
//! rquickjs's `Function::call` and `Constructor::construct` reset the engine's stack limit, so an
//! endless recursion through a native function that uses them would crash the process. Clippy
//! rejects those methods.
//!
//! ```ignore
//! let exports: Object = load.invoke(("dgate:console",))?;
//! ```

use super::raw::native::{Receiver, call_with};
use rquickjs::{FromJs, Function, IntoJs, Result, Value};

/// The ways to call a function within the current stack limit.
pub(crate) trait Invoke<'js> {
    /// `function(...arguments)`
    fn invoke<R: FromJs<'js>>(&self, arguments: impl Arguments<'js>) -> Result<R>;

    /// `function.call(this, ...arguments)`
    fn invoke_on<R: FromJs<'js>>(
        &self,
        this: &Value<'js>,
        arguments: impl Arguments<'js>,
    ) -> Result<R>;

    /// `new function(...arguments)`
    fn instantiate<R: FromJs<'js>>(&self, arguments: impl Arguments<'js>) -> Result<R>;
}

impl<'js> Invoke<'js> for Function<'js> {
    fn invoke<R: FromJs<'js>>(&self, arguments: impl Arguments<'js>) -> Result<R> {
        R::from_js(self.ctx(), arguments.pass_to(self, Receiver::Undefined)?)
    }

    fn invoke_on<R: FromJs<'js>>(
        &self,
        this: &Value<'js>,
        arguments: impl Arguments<'js>,
    ) -> Result<R> {
        R::from_js(self.ctx(), arguments.pass_to(self, Receiver::This(this))?)
    }

    fn instantiate<R: FromJs<'js>>(&self, arguments: impl Arguments<'js>) -> Result<R> {
        R::from_js(self.ctx(), arguments.pass_to(self, Receiver::New)?)
    }
}

/// A tuple of values that convert to JavaScript.
pub(crate) trait Arguments<'js> {
    fn pass_to(self, function: &Function<'js>, receiver: Receiver<'_, 'js>) -> Result<Value<'js>>;
}

macro_rules! impl_arguments {
    ($($Type:ident $index:tt),*) => {
        impl<'js, $($Type: IntoJs<'js>),*> Arguments<'js> for ($($Type,)*) {
            fn pass_to(
                self,
                function: &Function<'js>,
                receiver: Receiver<'_, 'js>,
            ) -> Result<Value<'js>> {
                call_with(function, receiver, [$(&self.$index.into_js(function.ctx())?),*])
            }
        }
    };
}

impl_arguments!();
impl_arguments!(A 0);
impl_arguments!(A 0, B 1);
impl_arguments!(A 0, B 1, C 2);
impl_arguments!(A 0, B 1, C 2, D 3);
impl_arguments!(A 0, B 1, C 2, D 3, E 4);
