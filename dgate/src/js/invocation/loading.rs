//! Fills a new slot: native functions, built-in modules, and the modules of its group with their hooks.

use crate::js::engine::clock::Clock;
use crate::js::engine::code::{Code, HOOKS, sibling};
use crate::js::engine::glue::Glue;
use crate::js::engine::imports;
use crate::js::engine::raw::{self, Memory};
use crate::js::engine::vm::{HookFunctions, Vm, vm};
use crate::js::{bridge, builtins};
use rquickjs::module::Declared;
use rquickjs::promise::PromiseState;
use rquickjs::{Ctx, Function, Module, Object, Promise, Runtime, Value};
use std::sync::Arc;

/// Lets a runtime import the modules of the group and the built-in ones.
pub(super) fn set_imports(runtime: &Runtime, code: &Arc<Code>) {
    let (known, code) = (code.clone(), code.clone());
    let resolve = move |base: &str, name: &str| {
        // Names of user modules start with `./`. Built-in modules may import internal ones.
        let internal = !base.starts_with("./") && builtins::exists(name);
        if internal || builtins::exports(name, known.test.as_deref() == Some(base)).is_some() {
            return Some(name.to_owned());
        }
        sibling(name, |name| known.modules.contains_key(name))
    };
    imports::set(runtime, resolve, move |ctx, name| {
        let found = code.modules.get(name).or_else(|| builtins::code(name))?;
        Some(raw::load(ctx, found))
    });
}

/// Loads the native functions, the built-in modules and the modules of the group.
pub(super) fn load<'js>(
    ctx: &Ctx<'js>,
    code: &Arc<Code>,
    clock: &Arc<Clock>,
    memory: &Arc<Memory>,
) -> rquickjs::Result<()> {
    ctx.store_userdata(Vm::new(clock.clone(), memory.clone(), code.maps.clone()))
        .map_err(|_| rquickjs::Error::Unknown)?;
    let native = Object::new(ctx.clone())?;
    bridge::install(ctx, &native)?;
    builtins::install(ctx, &native)?;
    if let Some(install) = code.natives {
        install(ctx, &native)?;
    }
    let prototypes = native.get("prototypes")?;
    ctx.globals().set("__native", native)?;
    let runtime = evaluate(ctx, raw::load(ctx, builtins::runtime())?)?;
    let glue = Glue::read_from(&runtime, &prototypes)?;
    let vm = vm(ctx)?;
    vm.glue.replace(Some(glue));
    let mut hooks: Vec<HookFunctions> = Vec::with_capacity(code.names.len());
    for name in &code.names {
        let promise = Module::import(ctx, name.as_str())?;
        let exports: Object = finished(ctx, &promise)?.get()?;
        hooks.push(functions(&exports)?);
        vm.exports.borrow_mut().push(exports);
    }
    vm.hooks.replace(hooks);
    Ok(())
}

fn evaluate<'js>(ctx: &Ctx<'js>, module: Module<'js, Declared>) -> rquickjs::Result<Object<'js>> {
    let (module, promise) = module.eval()?;
    finished(ctx, &promise)?;
    module.namespace()
}

/// The value of a promise that must be settled after all jobs have run, because loading cannot wait.
fn finished<'js>(ctx: &Ctx<'js>, promise: &Promise<'js>) -> rquickjs::Result<Value<'js>> {
    while promise.state() == PromiseState::Pending && ctx.execute_pending_job() {}
    match promise.result::<Value>() {
        Some(value) => value,
        None => Err(rquickjs::Exception::throw_type(
            ctx,
            "top-level await is not possible here: use await inside hooks",
        )),
    }
}

/// Finds a function that a module exports, by name or as a property of its default export.
pub(crate) fn exported<'js>(
    exports: &Object<'js>,
    name: &str,
) -> rquickjs::Result<Option<Function<'js>>> {
    let property = |object: &Object<'js>, name: &str| match object.contains_key(name)? {
        true => object.get::<_, Value>(name).map(Some),
        false => Ok(None),
    };
    if let Some(function) = property(exports, name)?.and_then(Value::into_function) {
        return Ok(Some(function));
    }
    let default = property(exports, "default")?.and_then(Value::into_object);
    let Some(object) = default.filter(|object| !object.is_function()) else {
        return Ok(None);
    };
    let Some(function) = property(&object, name)?.and_then(Value::into_function) else {
        return Ok(None);
    };
    // Inside the function, `this` is the default export.
    let bind: Function = function.get("bind")?;
    bind.call((rquickjs::function::This(function), object))
        .map(Some)
}

/// Finds the hooks that a module exports.
fn functions<'js>(exports: &Object<'js>) -> rquickjs::Result<HookFunctions<'js>> {
    let mut hooks: HookFunctions = vec![None; HOOKS.len()];
    for (at, names) in HOOKS.iter().enumerate() {
        for name in *names {
            if hooks[at].is_none() {
                hooks[at] = exported(exports, name)?;
            }
        }
    }
    Ok(hooks)
}
