//! The object `env` of a module.

use crate::engine::env::{Binding, Env};
use crate::engine::vm::Vm;
use rquickjs::object::Property;
use rquickjs::{Ctx, Function, IntoJs, Object, Result, Value};

/// The most objects that a slot keeps. Each change of a route with values makes another one.
const KEPT: usize = 256;

/// The object for these values. It stays the same in a slot, so that modules can use it as the key of a cache.
pub(crate) fn object<'js>(ctx: &Ctx<'js>, vm: &Vm<'js>, env: &Env) -> Result<Object<'js>> {
    if let Some(known) = vm.envs.borrow().get(&env.id) {
        return Ok(known.clone());
    }
    let object = Object::new(ctx.clone())?;
    for (name, binding) in &env.values {
        let value: Value = match binding {
            Binding::Text(text) => text.as_str().into_js(ctx)?,
            Binding::Collection(collection) => {
                let load = vm.glue()?.load.clone();
                let exports: Object = load.call(("dgate:workers/kv",))?;
                exports
                    .get::<_, Function>("open")?
                    .call((collection.as_str(),))?
            }
        };
        object.prop(
            name.as_str(),
            Property::from(value).writable().enumerable().configurable(),
        )?;
    }
    let mut known = vm.envs.borrow_mut();
    if known.len() >= KEPT {
        known.pop_first();
    }
    known.insert(env.id, object.clone());
    Ok(object)
}
