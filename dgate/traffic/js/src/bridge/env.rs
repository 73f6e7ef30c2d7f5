//! Builds the JavaScript `env` object from a module's variables, secrets and bindings.

use crate::engine::env::{Binding, Env};
use crate::engine::invoke::Invoke;
use crate::engine::vm::Vm;
use rquickjs::object::Property;
use rquickjs::{Ctx, Function, IntoJs, Object, Result, Value};

/// Maximum number of `env` objects cached per engine. Every change to a route that sets `env`
/// creates a new one.
const MAX_CACHED_OBJECTS: usize = 256;

const BINDINGS: &str = "dgate:workers/bindings";

/// Returns the object for `env`. Its identity is stable within an engine, so modules can use it as
/// a cache key.
pub(crate) fn object<'js>(ctx: &Ctx<'js>, vm: &Vm<'js>, env: &Env) -> Result<Object<'js>> {
    if let Some(cached) = vm.envs.borrow().get(&env.id) {
        return Ok(cached.clone());
    }
    let object = Object::new(ctx.clone())?;
    for (name, binding) in &env.values {
        let value: Value = match binding {
            Binding::Text(text) | Binding::Secret(text) => text.as_str().into_js(ctx)?,
            Binding::Json(json) => ctx.json_parse(json.as_str())?,
            Binding::Assets(site) => super::assets::binding(ctx, site.clone())?,
            Binding::Collection(collection) => {
                export(vm, "dgate:workers/kv", "open")?.invoke((collection.as_str(),))?
            }
            Binding::Queue(binding) => {
                let delay = binding.delay.map(|delay| delay.as_secs_f64());
                export(vm, "dgate:queues/producer", "open")?
                    .invoke((binding.queue.as_str(), delay))?
            }
            Binding::Module(module) => {
                export(vm, BINDINGS, "service")?.invoke((name.as_str(), module.as_str()))?
            }
            Binding::Hyperdrive(database) => match &database.parts {
                Ok(parts) => {
                    let parts = serde_json::to_string(parts).unwrap_or_default();
                    export(vm, BINDINGS, "hyperdrive")?.invoke((ctx.json_parse(parts)?,))?
                }
                Err(reason) => {
                    let message = format!("env.{name} cannot be used: its secret {reason}");
                    export(vm, BINDINGS, "unsupportedStub")?
                        .invoke((message, Object::new(ctx.clone())?))?
                }
            },
            Binding::Unsupported(kind) => {
                export(vm, BINDINGS, "unsupported")?.invoke((name.as_str(), kind.as_str()))?
            }
        };
        object.prop(
            name.as_str(),
            Property::from(value).writable().enumerable().configurable(),
        )?;
    }
    let mut cached = vm.envs.borrow_mut();
    if cached.len() >= MAX_CACHED_OBJECTS {
        cached.pop_first();
    }
    cached.insert(env.id, object.clone());
    Ok(object)
}

/// Loads an optional built-in module and returns one of its exported functions.
pub(crate) fn export<'js>(vm: &Vm<'js>, module: &str, name: &str) -> Result<Function<'js>> {
    let load = vm.glue()?.load.clone();
    let exports: Object = load.invoke((module,))?;
    exports.get(name)
}
