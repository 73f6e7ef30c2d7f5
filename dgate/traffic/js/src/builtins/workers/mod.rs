//! Cloudflare Workers compatibility: `env` bindings, the `cloudflare:*` modules, global event
//! listeners, `process` and `scheduler`.

use super::builtin::Builtin;
use super::fetch;
use crate::bridge::env;
use crate::engine::code::Hook;
use crate::engine::env::{Binding, Env};
use crate::engine::invoke::Invoke;
use crate::engine::vm::{Vm, vm};
use rquickjs::function::Func;
use rquickjs::{Ctx, Function, Object, Result, Value};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

const ENTRYPOINT: &str = "dgate:workers/entrypoint";
const EVENTS: &str = "dgate:workers/events";

#[rustfmt::skip]
pub(super) const MODULES: &[Builtin] = &[
    module!("cloudflare:email", "workers/email.ts").optional().public(),
    module!("cloudflare:node", "workers/node.ts").optional().public(),
    module!("cloudflare:sockets", "workers/sockets.ts").optional().public().hints(&["cloudflare:sockets"]),
    module!("cloudflare:workers", "workers/cloudflare.ts").optional().public(),
    module!("cloudflare:workflows", "workers/workflows.ts").optional().public(),
    part!("workers/bindings").natives(&[fetch::install_bound]).hints(&["env"]),
    part!("workers/entrypoint"),
    part!("workers/scheduler").globals(&["scheduler"]),
    part!("workers/env").natives(&[install]),
    part!("workers/events")
        .globals(&["addEventListener", "removeEventListener", "dispatchEvent", "ErrorEvent", "PromiseRejectionEvent"]),
    part!("workers/kv").hints(&["env"]),
    part!("workers/process").globals(&["process"]).node("process"),
    part!("workers/process_info").natives(&[install_for_process]),
];

fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("current", Func::from(current_env))?;
    native.set("jsonNames", Func::from(json_names))?;
    native.set("waitUntil", Func::from(wait_until))?;
    native.set("owner", Func::from(current_module_index))?;
    native.set("loads", Func::from(begin_loading))
}

fn install_for_process<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("memory", Func::from(engine_memory))
}

fn engine_memory(ctx: Ctx<'_>) -> Result<Object<'_>> {
    let vm = vm(&ctx)?;
    let memory = Object::new(ctx.clone())?;
    memory.set("used", vm.memory.total())?;
    memory.set("limit", vm.memory.limit())?;
    Ok(memory)
}

/// Returns the `env` of the running hook, or of the module being loaded.
fn current_values(vm: &Vm<'_>) -> Option<Arc<Env>> {
    match &*vm.current.borrow() {
        Some(call) => Some(call.env().clone()),
        None => Some(vm.top_level.get(vm.loading.get())?.env.clone()),
    }
}

fn current_env(ctx: Ctx<'_>) -> Result<Object<'_>> {
    let vm = vm(&ctx)?;
    match current_values(&vm) {
        Some(values) => env::object(&ctx, &vm, &values),
        None => Object::new(ctx.clone()),
    }
}

/// The names of the JSON values in the current `env`.
fn json_names(ctx: Ctx<'_>) -> Result<Vec<String>> {
    let Some(env) = current_values(&*vm(&ctx)?) else {
        return Ok(Vec::new());
    };
    let json = env
        .values
        .iter()
        .filter(|(_, value)| matches!(value, Binding::Json(_)));
    Ok(json.map(|(name, _)| name.clone()).collect())
}

/// Equivalent to calling `ctx.waitUntil` in the running hook.
fn wait_until<'js>(ctx: Ctx<'js>, work: Value<'js>) -> Result<()> {
    let vm = vm(&ctx)?;
    let call = vm.call(&ctx, "waitUntil")?;
    let until = vm.glue()?.until.clone();
    call.has_wait_until.store(true, Relaxed);
    vm.begin_background_work(&call);
    until.invoke((work, call.id as f64))
}

/// Replaces a default export that extends `WorkerEntrypoint` with its handlers.
pub(crate) fn adapt_entrypoint<'js>(vm: &Vm<'js>, exports: Object<'js>) -> Result<Object<'js>> {
    match vm.loaded(ENTRYPOINT) {
        Some(module) => module.get::<_, Function>("adapt")?.invoke((exports,)),
        None => Ok(exports),
    }
}

/// Returns the index of the module that is running a hook or being loaded.
fn current_module_index(ctx: Ctx<'_>) -> Result<usize> {
    let vm = vm(&ctx)?;
    let running = vm.current.borrow().as_ref().map(|call| call.module.index);
    Ok(running.unwrap_or(vm.loading.get()))
}

/// Records which module is loaded next. Returns whether it needs its `env` in globals.
fn begin_loading(ctx: Ctx<'_>, index: usize) -> Result<bool> {
    let vm = vm(&ctx)?;
    vm.loading.set(index);
    Ok(vm
        .top_level
        .get(index)
        .is_some_and(|module| module.needs_globals()))
}

/// Exposes the `env` values as globals.
pub(crate) fn expose_env(ctx: &Ctx<'_>) -> Result<()> {
    super::load(ctx, "dgate:workers/env")?
        .get::<_, Function>("expose")?
        .invoke(())
}

/// Returns a handler that dispatches to a module's `fetch` or `scheduled` listeners, if it has any.
pub(crate) fn listener<'js>(
    vm: &Vm<'js>,
    hook: Hook,
    index: usize,
) -> Result<Option<Function<'js>>> {
    match vm.loaded(EVENTS) {
        Some(exports) => exports
            .get::<_, Function>("handler")?
            .invoke((hook.name(), index)),
        None => Ok(None),
    }
}

/// Dispatches `unhandledrejection` events. Rejections that no listener cancels remain queued for
/// logging.
pub(crate) fn dispatch_rejection_events<'js>(ctx: &Ctx<'js>, vm: &Vm<'js>) {
    let Some(Ok(dispatch)) = vm
        .loaded(EVENTS)
        .map(|exports| exports.get::<_, Function>("rejected"))
    else {
        return;
    };
    let mut rejections = vm.unhandled.take();
    rejections.retain(|rejection| {
        let arguments = (rejection.promise.clone(), rejection.reason.clone());
        vm.run_as(ctx, rejection.call.as_ref(), || {
            let is_unhandled = dispatch.invoke(arguments);
            is_unhandled
                .inspect_err(|_| drop(ctx.catch()))
                .unwrap_or(true)
        })
    });
    vm.unhandled.borrow_mut().append(&mut rejections);
}
