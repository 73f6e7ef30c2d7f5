//! Initializes a new JavaScript engine with native functions, built-in modules and user modules,
//! and finds the exported hooks.

use super::exports::{default_export, exported, exported_json, method, named_or_method};
use super::misnamed_hooks;
use crate::builtins::workers;
use crate::engine::clock::Clock;
use crate::engine::code::{Code, HOOKS, Hook, sibling};
use crate::engine::config_schema::ExportedSchema;
use crate::engine::glue::Glue;
use crate::engine::imports;
use crate::engine::position::PositionExport;
use crate::engine::raw::{self, Memory};
use crate::engine::resources::EngineResources;
use crate::engine::vm::{HookFunctions, Vm, vm};
use crate::{bridge, builtins};
use rquickjs::module::Declared;
use rquickjs::promise::PromiseState;
use rquickjs::{Ctx, Module, Object, Promise, Runtime, Value};
use std::sync::Arc;

/// Installs the loader for the group's modules and the built-in modules.
pub(super) fn set_imports(runtime: &Runtime, code: &Arc<Code>) {
    let resolver_code = code.clone();
    let code = code.clone();
    let resolve = move |ctx: &Ctx<'_>, base: &str, name: &str| {
        if resolver_code.modules.contains_key(name) {
            return Some(name.to_owned());
        }
        let mut modules = resolver_code.names.iter().zip(&*resolver_code.top_level);
        let is_v1 = modules.any(|(name, module)| module.legacy.is_some() && name == base);
        if is_v1 && let Some(legacy) = builtins::v1::import(name) {
            return Some(legacy.to_owned());
        }
        let lowercase = builtins::v1::lowercase_sibling(name).filter(|_| is_v1);
        let name = lowercase.as_deref().unwrap_or(name);
        let is_test = resolver_code.test.as_deref() == Some(base);
        let builtin = builtins::resolve(ctx, base, name, is_test).map(str::to_owned);
        builtin.or_else(|| sibling(name, |name| resolver_code.modules.contains_key(name)))
    };
    imports::set(runtime, resolve, move |ctx, name| {
        match code.modules.get(name) {
            Some(found) => Some(raw::load(ctx, found)),
            None => builtins::import(ctx, name),
        }
    });
}

/// Loads the native functions, the built-in modules and the modules of the group.
pub(super) fn load<'js>(
    ctx: &Ctx<'js>,
    code: &Arc<Code>,
    clock: &Arc<Clock>,
    memory: &Arc<Memory>,
    resources: &Arc<EngineResources>,
) -> rquickjs::Result<()> {
    let data = Vm::new(
        clock.clone(),
        memory.clone(),
        resources.clone(),
        code.maps.clone(),
        code.top_level.clone(),
        code.isolated.clone(),
    );
    raw::data::set(ctx, data)?;
    #[cfg(feature = "wasm")]
    builtins::wasm::attach(ctx, code, clock, memory)?;
    vm(ctx)?.mark_stack();
    let native = Object::new(ctx.clone())?;
    bridge::install(ctx, &native)?;
    builtins::install(ctx, &native)?;
    if let Some(install) = code.natives {
        install(ctx, &native)?;
    }
    native.set("boundMethods", code.bound_methods.clone())?;
    let prototypes = native.get("prototypes")?;
    ctx.globals().set("__native", native)?;
    let runtime = evaluate(ctx, raw::load(ctx, builtins::runtime())?)?;
    let glue = Glue::read_from(&runtime, &prototypes)?;
    let vm = vm(ctx)?;
    vm.glue.replace(Some(glue));
    if let Some(debuggee) = &code.debuggee {
        builtins::debugger::attach(ctx, debuggee)?;
    }
    if code.has_thenables {
        vm.label_all(ctx)?;
    }
    if matches!(&*code.top_level, [module] if module.needs_globals()) {
        workers::expose_env(ctx)?;
    }
    if code.top_level.iter().any(|module| module.hides_webassembly) {
        ctx.globals().remove("WebAssembly")?;
    }
    let mut hooks: Vec<HookFunctions> = Vec::with_capacity(code.names.len());
    let mut config_schemas = Vec::new();
    let mut credentials = Vec::new();
    let mut identity_headers = Vec::new();
    let mut positions = Vec::new();
    let mut misnamed = Vec::new();
    for (name, top_level) in code.names.iter().zip(&*code.top_level) {
        let mut exports = evaluate_exports(ctx, code, name)?;
        // The adapters below do not preserve these exports.
        let authenticate = exported(&exports, Hook::Authenticate.name())?;
        let request_complete = exported(&exports, Hook::RequestComplete.name())?;
        let token_cost = exported(&exports, Hook::TokenCost.name())?;
        if code.config_schemas.get().is_none() {
            config_schemas
                .push(exported_json(ctx, &exports, "configSchema").map(ExportedSchema::new));
        }
        if code.credentials.get().is_none() {
            credentials.push(
                authenticate
                    .as_ref()
                    .and_then(|_| exported_json(ctx, &exports, "credentials")),
            );
        }
        if code.identity_headers.get().is_none() {
            identity_headers.push(exported_json(ctx, &exports, "identityHeaders"));
        }
        if code.positions.get().is_none() {
            positions.push(PositionExport::read(ctx, &exports));
        }
        if code.misnamed_hooks.get().is_none() {
            misnamed.push(misnamed_hooks::find(ctx, &exports));
        }
        if let Some(legacy) = top_level.legacy {
            exports = builtins::v1::adapt(ctx, exports, legacy)?;
        }
        exports = workers::adapt_entrypoint(&vm, exports)?;
        let mut found = functions(&exports)?;
        found.extend([authenticate, request_complete, token_cost]);
        hooks.push(found);
        vm.exports.borrow_mut().push(exports);
    }
    for (index, functions) in hooks.iter_mut().enumerate() {
        for hook in [Hook::Fetch, Hook::Scheduled, Hook::Queue] {
            if functions[hook as usize].is_none() {
                functions[hook as usize] = workers::listener(&vm, hook, index)?;
            }
        }
    }
    code.config_schemas.get_or_init(|| config_schemas);
    code.credentials.get_or_init(|| credentials);
    code.identity_headers.get_or_init(|| identity_headers);
    code.positions.get_or_init(|| positions);
    code.misnamed_hooks.get_or_init(|| misnamed);
    vm.hooks.replace(hooks);
    vm.set_frame(None);
    vm.forget_settled_promises();
    Ok(())
}

/// Evaluates a module of the group, and returns its exports. A script has none.
fn evaluate_exports<'js>(ctx: &Ctx<'js>, code: &Code, name: &str) -> rquickjs::Result<Object<'js>> {
    if let Some(script) = &code.script {
        settled_value(ctx, &script.run(ctx)?)?;
        return Object::new(ctx.clone());
    }
    let promise = Module::import(ctx, name)?;
    settled_value(ctx, &promise)?.get()
}

fn evaluate<'js>(ctx: &Ctx<'js>, module: Module<'js, Declared>) -> rquickjs::Result<Object<'js>> {
    let (module, promise) = module.eval()?;
    settled_value(ctx, &promise)?;
    module.namespace()
}

/// Runs jobs until the promise settles and returns its value. Fails if it stays pending, because
/// loading cannot wait for I/O.
fn settled_value<'js>(ctx: &Ctx<'js>, promise: &Promise<'js>) -> rquickjs::Result<Value<'js>> {
    let vm = vm(ctx)?;
    while promise.state() == PromiseState::Pending && vm.run_job(ctx) {}
    if let Some(value) = promise.result::<Value>() {
        return value;
    }
    let message = if vm.has_deferred() && vm.resources.socket_lifetime.has_sockets() {
        "top-level await is not supported here, because connections and timers start with the first request: write `const ready = client.connect()`, and await `ready` in the handler"
    } else {
        "top-level await is not supported here: use await inside hooks"
    };
    Err(rquickjs::Exception::throw_type(ctx, message))
}

/// Finds the hooks and the handlers that a module exports.
fn functions<'js>(exports: &Object<'js>) -> rquickjs::Result<HookFunctions<'js>> {
    let default = default_export(exports)?;
    let fetch = method(default.as_ref(), Hook::Fetch.name())?;
    // Every Hono app has an unrelated `errorHandler` property, which is not a hook.
    let is_app = match (&default, &fetch) {
        (Some(app), Some(_)) => app.contains_key("onError")? && app.contains_key("routes")?,
        _ => false,
    };
    let mut hooks: HookFunctions = vec![None; HOOKS.len()];
    for (index, names) in HOOKS.iter().enumerate() {
        let belongs_to_app = is_app && index == Hook::ErrorHandler as usize;
        let object = if belongs_to_app {
            None
        } else {
            default.as_ref()
        };
        for name in *names {
            if hooks[index].is_none() {
                hooks[index] = named_or_method(exports, object, name)?;
            }
        }
    }
    let scheduled = exported(exports, Hook::Scheduled.name())?;
    hooks.extend([fetch, scheduled, exported(exports, Hook::Queue.name())?]);
    Ok(hooks)
}
