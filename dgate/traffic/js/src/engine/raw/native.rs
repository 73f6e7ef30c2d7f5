//! Low-overhead calls between Rust and JavaScript for frequently used functions, built on the
//! public QuickJS API.
//!
//! Compared with rquickjs functions, they save 28 % of the instructions in a request that responds
//! with JSON. Modules see no difference: errors are the same, and unlike QuickJS C functions they
//! add no frame to stack traces.

use rquickjs::class::JsClass;
use rquickjs::function::OnceFn;
use rquickjs::{
    Class, Coerced, Ctx, Error, FromJs, Function, IntoJs, JsLifetime, Result, Value, qjs,
};
use std::ffi::{c_int, c_void};
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::ptr::NonNull;

/// A function that JavaScript can call.
pub(crate) type Native<'js> = fn(&NativeCall<'_, 'js>) -> Result<NativeReturn<'js>>;

/// The context, `this` and the arguments of a call from JavaScript.
pub(crate) struct NativeCall<'a, 'js> {
    this: Value<'js>,
    arguments: *const qjs::JSValue,
    count: usize,
    lent: PhantomData<&'a qjs::JSValue>,
}

impl<'js> NativeCall<'_, 'js> {
    #[inline]
    pub(crate) fn ctx(&self) -> &Ctx<'js> {
        self.this.ctx()
    }

    #[inline]
    pub(crate) fn this_value(&self) -> &Value<'js> {
        &self.this
    }

    /// `this`, which must be an instance of the class.
    #[inline]
    pub(crate) fn this<C: JsClass<'js>>(&self) -> Result<&Class<'js, C>> {
        match super::object(&self.this).and_then(rquickjs::Object::as_class) {
            Some(instance) => Ok(instance),
            None => Err(Error::new_from_js(self.this.type_name(), C::NAME)),
        }
    }

    /// Returns the first `N` arguments, or fails if any is missing.
    #[inline]
    pub(crate) fn arguments<const N: usize>(&self) -> Result<[Value<'js>; N]> {
        if self.count < N {
            return Err(Error::MissingArgs {
                expected: N,
                given: self.count,
            });
        }
        // SAFETY: there are at least `N` arguments.
        Ok(std::array::from_fn(|index| unsafe { self.argument(index) }))
    }

    /// Returns an optional argument.
    #[inline]
    pub(crate) fn optional(&self, index: usize) -> Option<Value<'js>> {
        // SAFETY: the index is checked.
        (index < self.count).then(|| unsafe { self.argument(index) })
    }

    /// # Safety
    /// The index is less than `count`.
    #[inline]
    unsafe fn argument(&self, index: usize) -> Value<'js> {
        // SAFETY: the arguments are valid until the call returns. They may be unaligned on 32-bit
        // systems.
        unsafe {
            let value = self.arguments.add(index).read_unaligned();
            owned(self.ctx().clone(), value)
        }
    }
}

/// Creates an owned reference to a borrowed value.
///
/// # Safety
/// The value is alive, and belongs to the context.
#[inline]
unsafe fn owned(ctx: Ctx<'_>, value: qjs::JSValue) -> Value<'_> {
    // SAFETY: see above.
    unsafe {
        let value = qjs::JS_DupValue(ctx.as_raw().as_ptr(), value);
        Value::from_raw(ctx, value)
    }
}

/// The return value of a [`Native`]. It owns a reference that only QuickJS frees, so it must be
/// returned immediately.
#[must_use]
pub(crate) struct NativeReturn<'js>(qjs::JSValue, PhantomData<Ctx<'js>>);

impl<'js> NativeReturn<'js> {
    pub(crate) const UNDEFINED: Self = Self(qjs::JS_UNDEFINED, PhantomData);

    /// Creates a new reference to a value that the caller keeps.
    #[inline]
    pub(crate) fn shared(value: &Value<'js>) -> Self {
        // SAFETY: the value is alive, and belongs to its context.
        let shared = unsafe { qjs::JS_DupValue(value.ctx().as_raw().as_ptr(), value.as_raw()) };
        Self(shared, PhantomData)
    }

    /// Converts a Rust value.
    #[inline]
    pub(crate) fn new(ctx: &Ctx<'js>, value: impl IntoJs<'js>) -> Result<Self> {
        Ok(Self::shared(&value.into_js(ctx)?))
    }
}

/// The class ID of functions created by [`function`], stored in the runtime's userdata.
#[derive(Clone, Copy, JsLifetime)]
struct FunctionClass(qjs::JSClassID);

impl FunctionClass {
    fn find_or_register(ctx: &Ctx<'_>) -> Result<Self> {
        if let Some(known) = ctx.userdata::<Self>() {
            return Ok(*known);
        }
        let definition = qjs::JSClassDef {
            class_name: c"RustFunction".as_ptr(),
            finalizer: None,
            gc_mark: None,
            call: Some(call_native),
            exotic: std::ptr::null_mut(),
        };
        let mut id = 0;
        // SAFETY: the context is alive, and the engine copies the definition.
        let status = unsafe {
            let runtime = qjs::JS_GetRuntime(ctx.as_raw().as_ptr());
            qjs::JS_NewClassID(runtime, &raw mut id);
            qjs::JS_NewClass(runtime, id, &raw const definition)
        };
        if status != 0 {
            return Err(Error::Allocation);
        }
        ctx.store_userdata(Self(id)).map_err(|_| Error::Unknown)?;
        Ok(Self(id))
    }
}

/// Creates a JavaScript function. `length` is the number of its required arguments.
pub(crate) fn function<'js>(
    ctx: &Ctx<'js>,
    length: usize,
    native: Native<'js>,
) -> Result<Function<'js>> {
    let FunctionClass(class) = FunctionClass::find_or_register(ctx)?;
    let prototype = Function::prototype(ctx.clone());
    // SAFETY: the class is registered, and only `call_native` reads its opaque pointer. The new
    // object is ours.
    let function = unsafe {
        let object = qjs::JS_NewObjectProtoClass(ctx.as_raw().as_ptr(), prototype.as_raw(), class);
        if qjs::JS_IsException(object) {
            return Err(Error::Exception);
        }
        qjs::JS_SetOpaque(object, native as *mut c_void);
        Value::from_raw(ctx.clone(), object)
    };
    Function::from_value(function)?.with_length(length)
}

unsafe extern "C" fn call_native(
    ctx: *mut qjs::JSContext,
    function: qjs::JSValue,
    this: qjs::JSValue,
    count: c_int,
    arguments: *mut qjs::JSValue,
    _flags: c_int,
) -> qjs::JSValue {
    let mut class = 0;
    // SAFETY: the engine calls this only for the objects of `function`, whose opaque pointer is a
    // `Native` of this runtime.
    let native = unsafe {
        let opaque = qjs::JS_GetAnyOpaque(function, &raw mut class);
        std::mem::transmute::<*mut c_void, Native<'_>>(opaque)
    };
    let call = NativeCall {
        // SAFETY: the context and `this` are valid until this function returns.
        this: unsafe { owned(Ctx::from_raw(NonNull::new_unchecked(ctx)), this) },
        arguments,
        count: count as usize,
        lent: PhantomData,
    };
    let run = || match native(&call) {
        Ok(returned) => returned.0,
        Err(Error::Exception) => qjs::JS_EXCEPTION,
        Err(error) => throw(call.ctx(), move || error),
    };
    catch_unwind(AssertUnwindSafe(run))
        .unwrap_or_else(|panic| throw(call.ctx(), move || resume_unwind(panic)))
}

/// Throws an error, or propagates a panic across QuickJS frames. rquickjs does this only for its
/// own functions, so a temporary one is called.
#[cold]
fn throw<'js>(ctx: &Ctx<'js>, fail: impl FnOnce() -> Error + 'js) -> qjs::JSValue {
    let fail = OnceFn::new(move || Err::<(), _>(fail()));
    if let Ok(function) = Function::new(ctx.clone(), fail) {
        let ctx = ctx.as_raw().as_ptr();
        let arguments = std::ptr::null_mut();
        // SAFETY: the function is alive. It always throws, so it has no result to free.
        unsafe { qjs::JS_Call(ctx, function.as_raw(), qjs::JS_UNDEFINED, 0, arguments) };
    }
    qjs::JS_EXCEPTION
}

/// What `this` is in a call.
#[derive(Clone, Copy)]
pub(crate) enum Receiver<'a, 'js> {
    Undefined,
    This(&'a Value<'js>),
    /// A new object, because the function is called as a constructor.
    New,
}

/// Calls a JavaScript function. Unlike [`Function::call`], this keeps the engine's stack limit.
#[inline]
pub(crate) fn call<'js, const N: usize>(
    function: &Function<'js>,
    arguments: [&Value<'js>; N],
) -> Result<Value<'js>> {
    call_with(function, Receiver::Undefined, arguments)
}

/// Like [`call`], for a method or a constructor.
#[inline]
pub(crate) fn call_with<'js, const N: usize>(
    function: &Function<'js>,
    receiver: Receiver<'_, 'js>,
    arguments: [&Value<'js>; N],
) -> Result<Value<'js>> {
    let ctx = function.ctx();
    let raw_ctx = ctx.as_raw().as_ptr();
    let callee = function.as_raw();
    let count = N as c_int;
    let mut arguments = arguments.map(Value::as_raw);
    let arguments = arguments.as_mut_ptr();
    // SAFETY: the caller keeps the function, `this` and the arguments alive, and the engine copies
    // them. The result is ours.
    let result = unsafe {
        let result = match receiver {
            Receiver::Undefined => {
                qjs::JS_Call(raw_ctx, callee, qjs::JS_UNDEFINED, count, arguments)
            }
            Receiver::This(this) => qjs::JS_Call(raw_ctx, callee, this.as_raw(), count, arguments),
            Receiver::New => qjs::JS_CallConstructor(raw_ctx, callee, count, arguments),
        };
        Value::from_raw(ctx.clone(), result)
    };
    // SAFETY: this only reads the tag.
    if unsafe { qjs::JS_IsException(result.as_raw()) } {
        return Err(raise(result));
    }
    Ok(result)
}

/// Like [`call`], for any number of arguments. Throws if `function` is not callable.
#[cfg(feature = "wasm")]
pub(crate) fn call_with_list<'js>(
    function: &Value<'js>,
    arguments: &[Value<'js>],
) -> Result<Value<'js>> {
    let ctx = function.ctx();
    let mut arguments: smallvec::SmallVec<_, 6> = arguments.iter().map(Value::as_raw).collect();
    let count = arguments.len() as c_int;
    // SAFETY: as in `call_with`.
    unsafe {
        let raw_ctx = ctx.as_raw().as_ptr();
        let result = qjs::JS_Call(
            raw_ctx,
            function.as_raw(),
            qjs::JS_UNDEFINED,
            count,
            arguments.as_mut_ptr(),
        );
        let value = Value::from_raw(ctx.clone(), result);
        if qjs::JS_IsException(result) {
            return Err(raise(value));
        }
        Ok(value)
    }
}

/// Resumes a native function's panic, if any. rquickjs resumes panics when one of its operations
/// fails, and converting the exception marker fails without changing the pending exception.
#[cold]
fn raise(marker: Value<'_>) -> Error {
    let ctx = marker.ctx().clone();
    drop(Coerced::<rquickjs::String>::from_js(&ctx, marker));
    Error::Exception
}

#[cfg(test)]
mod tests {
    use super::*;
    use rquickjs::{Context, Runtime};

    fn second<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        let [_, second] = call.arguments()?;
        Ok(NativeReturn::shared(&second))
    }

    fn broken<'js>(_: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        panic!("on purpose")
    }

    fn with_context(test: impl FnOnce(Ctx<'_>)) {
        let runtime = Runtime::new().unwrap();
        Context::full(&runtime).unwrap().with(test);
    }

    #[test]
    fn behaves_like_a_function_of_rquickjs() {
        with_context(|ctx| {
            let ours = function(&ctx, 2, second).unwrap();
            let theirs = Function::new(ctx.clone(), |_: i32, second: String| second).unwrap();
            let source = "(f) => {
                const seen = [typeof f, f.name, f.length, f(1, 'a', 2)];
                try { f(1); } catch (error) { seen.push(String(error), error.stack); }
                return seen.join();
            }";
            let describe: Function = ctx.eval(source).unwrap();
            let ours: String = call(&describe, [&ours]).unwrap().get().unwrap();
            let theirs: String = call(&describe, [&theirs]).unwrap().get().unwrap();
            assert_eq!(ours, theirs);
        });
    }

    #[test]
    fn a_call_keeps_the_exception() {
        with_context(|ctx| {
            let throwing: Function = ctx.eval("(value) => { throw value; }").unwrap();
            let value = Value::new_int(ctx.clone(), 7);
            assert!(matches!(call(&throwing, [&value]), Err(Error::Exception)));
            assert_eq!(ctx.catch().as_int(), Some(7));
        });
    }

    #[test]
    fn a_panic_reaches_the_caller_in_rust() {
        with_context(|ctx| {
            let broken = function(&ctx, 0, broken).unwrap();
            let result = catch_unwind(AssertUnwindSafe(|| call(&broken, []).is_ok()));
            assert_eq!(result.unwrap_err().downcast_ref(), Some(&"on purpose"));
        });
    }
}
