//! The built-in JavaScript modules and their native functions. `table` lists the modules, and
//! `compiled` caches their bytecode.
//!
//! Every engine loads a few core modules. The others are *optional*: they are loaded when user code
//! imports them or reads one of their globals, and cost nothing until then.

#[macro_use]
mod builtin;
pub(super) mod broadcast;
mod cache;
mod caches;
mod compiled;
mod conditions;
mod console;
pub(super) mod crypto;
pub(super) mod debugger;
#[cfg(feature = "testing")]
pub(super) mod fake_clock;
mod fetch;
pub(super) mod host;
mod html;
mod http;
mod intl;
mod language;
mod metrics;
mod node;
mod secrets;
mod service_binding;
pub(super) mod socket;
mod stack;
mod state;
pub(super) mod state_request;
mod table;
mod tcp;
mod usage;
pub(super) mod v1;
mod values;
#[cfg(feature = "wasm")]
pub(super) mod wasm;
mod web;
pub(super) mod workers;

use crate::engine::invoke::Invoke;
use crate::engine::raw::{self, Bytecode};
use crate::engine::text::Text;
use crate::engine::vm::vm;
use builtin::Builtin;
use rquickjs::function::Func;
use rquickjs::module::Declared;
use rquickjs::{Ctx, Error, Module, Object, Result, Value};
use std::collections::{BTreeSet, HashSet};
use std::sync::LazyLock;
pub(super) use table::TEST;
use table::{RUNTIME, all, find};
#[cfg(dgate_fuzz)]
pub use web::fuzz;

/// The maximum stack usage at which an optional module may still be evaluated.
const MAX_STACK_USED: usize = raw::fiber::JAVASCRIPT_BYTES + 512 * 1024;

/// The names of DGate's own modules that all user modules may import.
pub(super) fn public() -> impl Iterator<Item = &'static str> {
    let dgate_modules = all().filter(|module| module.name.starts_with("dgate"));
    let public = dgate_modules.filter(|module| module.is_public && module.name != TEST);
    public
        .map(|module| module.name)
        .collect::<BTreeSet<_>>()
        .into_iter()
}

/// Returns the names of the supported Node.js modules, without the `node:` prefix.
pub fn node_modules() -> impl Iterator<Item = &'static str> {
    all()
        .filter_map(|module| module.node)
        .collect::<BTreeSet<_>>()
        .into_iter()
}

/// Maps a Node.js module name, with or without `node:`, to the built-in module's internal name.
fn internal_node_name(name: &str) -> Option<&'static str> {
    let name = name.strip_prefix("node:").unwrap_or(name);
    let module = all().find(|module| module.node == Some(name))?;
    Some(module.name)
}

/// Finds a built-in module that user code may import as `name`. `test` also allows `dgate/test`.
fn importable(name: &str, test: bool) -> Option<&'static Builtin> {
    let module = find(name)?;
    // A different name means that the module was found by its Node.js name, which is always public.
    let is_allowed = module.name != name || module.is_public && (test || name != TEST);
    is_allowed.then_some(module)
}

/// Returns a built-in module's exports, or `None` if user code may not import it. `test` also
/// allows `dgate/test`.
pub(super) fn exports(name: &str, test: bool) -> Option<&'static BTreeSet<String>> {
    importable(name, test).map(compiled::exports)
}

/// Whether a built-in module lacks an export. False if there is no such module.
pub fn lacks_export(module: &str, name: &str) -> bool {
    exports(module, false).is_some_and(|names| !names.contains(name))
}

/// The exports of the module that replaces this import for `api: v1`.
pub(super) fn v1_exports(name: &str) -> Option<&'static BTreeSet<String>> {
    find(v1::import(name)?).map(compiled::exports)
}

/// Precompiles the built-in module with this name, if there is one.
pub(super) fn prepare(name: &str) {
    if let Some(module) = find(name) {
        compiled::prepare(module);
    }
}

/// The sources of all built-in modules.
fn sources() -> impl Iterator<Item = &'static str> {
    all().map(|module| module.source)
}

/// Returns the bytecode of `dgate:runtime`, which every engine loads first.
pub(super) fn runtime() -> &'static Bytecode {
    compiled::code(find(RUNTIME).expect("the runtime module is in the table"))
}

/// Whether an occurrence of `name` in user code suggests that an optional module is needed.
pub(super) fn is_hint(name: &str) -> bool {
    static HINTS: LazyLock<HashSet<&'static str>> = LazyLock::new(|| {
        let names = all().flat_map(|module| module.globals.iter().chain(module.hints));
        names.copied().collect()
    });
    HINTS.contains(name)
}

/// Precompiles the optional modules that the [hints](is_hint) suggest, so that the first request is
/// not delayed.
pub(super) fn prepare_for(hints: &BTreeSet<String>) {
    for module in all() {
        let mut names = module.globals.iter().chain(module.hints);
        if names.any(|name| hints.contains(*name)) {
            compiled::prepare(module);
        }
    }
}

/// The name of the built-in module to which an import in the module `base` refers.
pub(super) fn resolve(ctx: &Ctx<'_>, base: &str, name: &str, test: bool) -> Option<&'static str> {
    // Names of user modules start with `./`. Built-in modules may import internal ones.
    let module = if base.starts_with("./") {
        importable(name, test)?
    } else {
        find(name)?
    };
    // The engine would abort the process if it had to link a module that it is evaluating.
    let is_running = matches!(
        vm(ctx).ok()?.optional_exports.borrow().get(module.name),
        Some(None)
    );
    (!is_running).then_some(module.name)
}

/// Loads a built-in module for an import. An optional module is evaluated immediately, so that the
/// engine has only one instance of it even if one of its globals is read before the importing
/// module runs.
pub(super) fn import<'js>(ctx: &Ctx<'js>, name: &str) -> Option<Result<Module<'js, Declared>>> {
    let module = find(name)?;
    Some(if module.is_optional {
        evaluate(ctx, module).map(|(declared, _)| declared)
    } else {
        raw::load(ctx, compiled::code(module))
    })
}

fn evaluate<'js>(
    ctx: &Ctx<'js>,
    module: &'static Builtin,
) -> Result<(Module<'js, Declared>, Object<'js>)> {
    let vm = vm(ctx)?;
    // Each evaluation resets the engine's stack limit, so check the total usage here.
    if vm.stack_used() > MAX_STACK_USED {
        return Err(rquickjs::Exception::throw_range(
            ctx,
            "Maximum call stack size exceeded",
        ));
    }
    // Loading fails while an exception is pending.
    drop(ctx.catch());
    vm.optional_exports
        .borrow_mut()
        .insert(module.name.to_owned(), None);
    let run = || {
        let declared = raw::load(ctx, compiled::code(module))?;
        let (evaluated, promise) = declared.clone().eval()?;
        // No built-in module uses top-level `await`, so the promise has settled.
        let ended = promise.result::<Value>();
        ended.ok_or_else(|| Error::new_loading(module.name))??;
        let exports = evaluated.namespace()?;
        if let Some(name) = module.node {
            let watch_members = vm.glue()?.watch_members.clone();
            watch_members.invoke::<()>((exports.clone(), name))?;
        }
        Ok((declared, exports))
    };
    let result: Result<(_, Object)> = run();
    let mut optional = vm.optional_exports.borrow_mut();
    match &result {
        Ok((_, exports)) => optional.insert(module.name.to_owned(), Some(exports.clone())),
        Err(_) => optional.remove(module.name),
    };
    result
}

/// Returns an optional module's exports, evaluating the module on first use.
pub(super) fn load<'js>(ctx: &Ctx<'js>, name: &str) -> Result<Object<'js>> {
    let cached_exports = vm(ctx)?.optional_exports.borrow().get(name).cloned();
    match (cached_exports, find(name)) {
        (Some(Some(exports)), _) => Ok(exports),
        (None, Some(module)) => evaluate(ctx, module).map(|(_, exports)| exports),
        _ => Err(Error::new_loading(name)),
    }
}

fn load_by_name(ctx: Ctx<'_>, Text(name): Text) -> Result<Object<'_>> {
    load(&ctx, &name)
}

/// Creates an object with an optional module's native functions.
fn natives(ctx: Ctx<'_>, Text(name): Text) -> Result<Object<'_>> {
    let module = find(&name).ok_or_else(|| Error::new_loading(&name))?;
    let object = Object::new(ctx.clone())?;
    module
        .natives
        .iter()
        .try_for_each(|install| install(&ctx, &object))?;
    Ok(object)
}

/// The globals of the optional modules. Each list starts with the name of its module.
fn globals() -> Vec<Vec<&'static str>> {
    let modules = all().filter(|module| !module.globals.is_empty());
    modules
        .map(|module| [&[module.name], module.globals].concat())
        .collect()
}

/// Installs the native functions of the core modules on `native`.
pub(super) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("load", Func::from(load_by_name))?;
    native.set("natives", Func::from(natives))?;
    native.set("globals", Func::from(globals))?;
    #[cfg(feature = "testing")]
    fake_clock::announce(native)?;
    let base = all().filter(|module| !module.is_optional);
    base.flat_map(|module| module.natives)
        .try_for_each(|install| install(ctx, native))
}
