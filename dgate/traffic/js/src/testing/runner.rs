//! Calls the JavaScript test runner in `builtins/test/runner.ts` to list and run tests and hooks,
//! and `builtins/test.js` to serve a mocked request.

use super::FileContext;
use crate::bridge::request::Request;
use crate::engine::invoke::Invoke;
use crate::engine::text::JsonText;
use rquickjs::function::Func;
use rquickjs::runtime::UserDataGuard;
use rquickjs::{Class, Ctx, Exception, Function, JsLifetime, Object, Result, Value};
use std::cell::{OnceCell, RefCell};
use std::sync::{Arc, Weak};

/// The runner's callbacks and the state for its native functions, stored in the engine's userdata.
#[derive(Default, JsLifetime)]
struct RunnerData<'js> {
    /// A weak reference, because the test file owns the engine instance.
    file_context: OnceCell<Weak<FileContext>>,
    functions: RefCell<Option<RunnerFunctions<'js>>>,
}

#[derive(Clone, JsLifetime)]
struct RunnerFunctions<'js> {
    /// The exports of `runner.ts`.
    runner: Object<'js>,
    serve: Function<'js>,
}

/// Makes the test file's context available to the native functions.
pub(super) fn begin(ctx: &Ctx<'_>, file_context: Weak<FileContext>) -> Result<()> {
    let _ = runner_data(ctx)?.file_context.set(file_context);
    Ok(())
}

fn runner_data<'a, 'js>(ctx: &'a Ctx<'js>) -> Result<UserDataGuard<'a, RunnerData<'js>>> {
    ctx.userdata().ok_or(rquickjs::Error::Unknown)
}

fn runner_functions<'js>(ctx: &Ctx<'js>) -> Result<Option<RunnerFunctions<'js>>> {
    Ok(runner_data(ctx)?.functions.borrow().clone())
}

pub(super) fn file_context(ctx: &Ctx<'_>) -> Result<Arc<FileContext>> {
    let file_context = runner_data(ctx)?.file_context.get().and_then(Weak::upgrade);
    file_context.ok_or_else(|| Exception::throw_type(ctx, "the test file has ended"))
}

/// The tests as JSON. `None` if the file does not import `dgate/test`.
pub(super) fn list(ctx: &Ctx<'_>) -> Result<Option<String>> {
    let Some(functions) = runner_functions(ctx)? else {
        return Ok(None);
    };
    let list: Function = functions.runner.get("list")?;
    list.invoke(()).map(|JsonText(list)| Some(list))
}

/// Calls `runTest`, `setUp` or `tearDown` for a test or a group, and returns its promise.
pub(super) fn run<'js>(ctx: &Ctx<'js>, function: &str, index: usize) -> Result<Value<'js>> {
    let functions = runner_functions(ctx)?.ok_or(rquickjs::Error::Unknown)?;
    let function: Function = functions.runner.get(function)?;
    function.invoke((index,))
}

/// Calls the handler of an upstream or mock, and returns the promise of its response.
pub(super) fn serve<'js>(
    ctx: &Ctx<'js>,
    id: u64,
    request: Class<'js, Request<'js>>,
) -> Result<Value<'js>> {
    let functions = runner_functions(ctx)?.ok_or(rquickjs::Error::Unknown)?;
    functions.serve.invoke((id as f64, request))
}

/// Installs `native.testReady`, through which `test.js` registers its callbacks.
pub(super) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    ctx.store_userdata(RunnerData::default())
        .map_err(|_| rquickjs::Error::Unknown)?;
    native.set("testReady", Func::from(ready))
}

fn ready<'js>(ctx: Ctx<'js>, runner: Object<'js>, serve: Function<'js>) -> Result<()> {
    let functions = RunnerFunctions { runner, serve };
    runner_data(&ctx)?.functions.replace(Some(functions));
    Ok(())
}
