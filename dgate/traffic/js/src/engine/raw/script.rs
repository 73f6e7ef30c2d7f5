//! Compiles and runs classic (non-strict) scripts, because rquickjs supports bytecode only for
//! modules.
//!
//! The script is wrapped in an `async` function, as in a wrangler bundle. Its declarations
//! therefore cannot replace globals that built-in modules use, and it evaluates to a promise, like
//! a module.

use super::{Bytecode, without_memory_limit};
use rquickjs::{Ctx, Error, Promise, Result, Value, qjs};
use std::ffi::CString;
use std::sync::Arc;

/// A result of [`Script::compile`].
pub(crate) struct Script(pub(crate) Arc<Bytecode>);

impl Script {
    /// Number of wrapper lines inserted before the source.
    pub(crate) const ADDED_LINES: u32 = 1;

    /// Compiles a script. Syntax errors are exceptions.
    pub(crate) fn compile(ctx: &Ctx<'_>, name: &str, source: &str) -> Result<Bytecode> {
        let (comment, rest) = match source.strip_prefix("#!") {
            Some(rest) => ("//", rest),
            None => ("", source),
        };
        let text = format!("(async function () {{\n{comment}{rest}\n}}).call(globalThis)");
        let length = text.len();
        let text = CString::new(text)?;
        let name = CString::new(name)?;
        let context = ctx.as_raw().as_ptr();
        let eval_flags = (qjs::JS_EVAL_TYPE_GLOBAL | qjs::JS_EVAL_FLAG_COMPILE_ONLY) as i32;
        let write_flags = (qjs::JS_WRITE_OBJ_BYTECODE | qjs::JS_WRITE_OBJ_STRIP_SOURCE) as i32;
        // SAFETY: both strings are NUL-terminated. QuickJS returns `size` bytes or null, and the
        // bytes are copied before they are freed.
        unsafe {
            let function = qjs::JS_Eval(
                context,
                text.as_ptr(),
                length as _,
                name.as_ptr(),
                eval_flags,
            );
            if qjs::JS_IsException(function) {
                return Err(Error::Exception);
            }
            let mut size = 0;
            let bytes = qjs::JS_WriteObject(context, &raw mut size, function, write_flags);
            qjs::JS_FreeValue(context, function);
            if bytes.is_null() {
                return Err(Error::Exception);
            }
            let code = Box::from(std::slice::from_raw_parts(
                bytes.cast_const(),
                size as usize,
            ));
            qjs::js_free(context, bytes.cast());
            Ok(Bytecode(code))
        }
    }

    /// Runs the script and returns a promise for its completion.
    pub(crate) fn run<'js>(&self, ctx: &Ctx<'js>) -> Result<Promise<'js>> {
        let context = ctx.as_raw().as_ptr();
        let flags = qjs::JS_READ_OBJ_BYTECODE as i32;
        let bytes = self.0.as_bytes();
        // SAFETY: the engine of this build has written the bytes. `JS_EvalFunction` frees the
        // function, and returns a value that we own.
        let value = unsafe {
            let function = without_memory_limit(|| {
                qjs::JS_ReadObject(context, bytes.as_ptr(), bytes.len() as _, flags)
            });
            if qjs::JS_IsException(function) {
                return Err(Error::Exception);
            }
            let value = qjs::JS_EvalFunction(context, function);
            if qjs::JS_IsException(value) {
                return Err(Error::Exception);
            }
            Value::from_raw(ctx.clone(), value)
        };
        value.get()
    }
}
