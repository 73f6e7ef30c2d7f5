//! The native functions for instances, memories, tables and globals. `api.ts` passes the store and
//! the ID of the object in it.

use super::module::CompiledModule;
use super::store::{StoreObject, new_store, with_store};
use crate::engine::text::Text;
use dgate_wasm::{External, ObjectId, Type};
use rquickjs::function::Func;
use rquickjs::{Array, ArrayBuffer, Class, Exception, IntoJs, Object, Result, Value};
use rquickjs::{Ctx, convert::List};

type Store<'js> = Class<'js, StoreObject<'js>>;

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("newStore", Func::from(new_store))?;
    native.set("instantiate", Func::from(instantiate))?;
    native.set("contentType", Func::from(content_type))?;
    native.set("newMemory", Func::from(new_memory))?;
    native.set("buffer", Func::from(buffer))?;
    native.set("growMemory", Func::from(grow_memory))?;
    native.set("newTable", Func::from(new_table))?;
    native.set("tableLength", Func::from(table_length))?;
    native.set("tableGet", Func::from(table_get))?;
    native.set("tableSet", Func::from(table_set))?;
    native.set("growTable", Func::from(grow_table))?;
    native.set("newGlobal", Func::from(new_global))?;
    native.set("globalGet", Func::from(global_get))?;
    native.set("globalSet", Func::from(global_set))
}

/// A value for a table or a global, with the name of its type.
type Typed<'js> = List<(Text, Value<'js>)>;

fn parse_type(ctx: &Ctx<'_>, name: &str) -> Result<Type> {
    let unknown = || Exception::throw_type(ctx, &format!("`{name}` is not a WebAssembly type"));
    Type::from_name(name).ok_or_else(unknown)
}

/// Each import and each export is a function, or the ID of an object in the store.
fn instantiate<'js>(
    store: Store<'js>,
    module: Class<'js, CompiledModule>,
    imports: Array<'js>,
) -> Result<Vec<Value<'js>>> {
    let ctx = store.ctx();
    let compiled = module.borrow();
    with_store(&store, |active| {
        let mut externals = Vec::new();
        for (index, signature) in compiled.code.import_signatures().enumerate() {
            externals.push(match signature {
                Some(signature) => {
                    External::Function(active.import(&imports.get(index)?, signature)?)
                }
                None => External::Object(imports.get(index)?),
            });
        }
        active.keep_module(module.as_value().clone());
        let interface = &compiled.interface;
        let exports = active
            .run(|store, host| store.instantiate(host, &compiled.code, interface, &externals))?;
        let exports = exports.into_iter().zip(&interface.exports);
        let values = exports.map(|(external, export)| match external {
            External::Function(function) => active.js_function(function, Some(export.index)),
            External::Object(id) => id.into_js(ctx),
        });
        values.collect()
    })
}

/// Returns the name of the type of a global or a table, and whether it is mutable.
fn content_type(store: Store<'_>, id: ObjectId) -> Result<List<(&'static str, bool)>> {
    with_store(&store, |active| {
        let (content, is_mutable) = active.use_store(|store, host| store.content_type(host, id))?;
        Ok(List((content.name(), is_mutable)))
    })
}

fn new_memory(store: Store<'_>, initial: u32, maximum: Option<u32>) -> Result<ObjectId> {
    with_store(&store, |active| {
        active.use_store(|store, host| store.new_memory(host, initial, maximum))
    })
}

fn buffer<'js>(store: Store<'js>, id: ObjectId) -> Result<ArrayBuffer<'js>> {
    with_store(&store, |active| active.buffer(id))
}

fn grow_memory(store: Store<'_>, id: ObjectId, pages: u32) -> Result<u64> {
    with_store(&store, |active| {
        let earlier = active.use_store(|store, host| store.grow_memory(host, id, pages))?;
        active.detach_buffer(id);
        Ok(earlier)
    })
}

/// Converts a value, and passes it to `work` with the store.
fn with_value<'js, R>(
    store: &Store<'js>,
    List((Text(type_name), value)): Typed<'js>,
    work: impl FnOnce(
        &dgate_wasm::Store,
        &dyn dgate_wasm::Host,
        &dgate_wasm::Value,
    ) -> std::result::Result<R, dgate_wasm::Error>,
) -> Result<R> {
    with_store(store, |active| {
        let value = active.to_wasm(value, parse_type(store.ctx(), &type_name)?)?;
        active.use_store(|store, host| work(store, host, &value))
    })
}

fn new_table<'js>(
    store: Store<'js>,
    initial: u32,
    maximum: Option<u32>,
    fill: Typed<'js>,
) -> Result<ObjectId> {
    with_value(&store, fill, |store, host, fill| {
        store.new_table(host, initial, maximum, fill)
    })
}

fn table_length(store: Store<'_>, id: ObjectId) -> Result<u64> {
    with_store(&store, |active| {
        active.use_store(|store, host| store.table_length(host, id))
    })
}

fn table_get<'js>(store: Store<'js>, id: ObjectId, index: u32) -> Result<Value<'js>> {
    with_store(&store, |active| {
        active.to_js(&active.use_store(|store, host| store.table_get(host, id, index))?)
    })
}

fn table_set<'js>(store: Store<'js>, id: ObjectId, index: u32, value: Typed<'js>) -> Result<()> {
    with_value(&store, value, |store, host, value| {
        store.table_set(host, id, index, value)
    })
}

fn grow_table<'js>(store: Store<'js>, id: ObjectId, added: u32, fill: Typed<'js>) -> Result<u64> {
    with_value(&store, fill, |store, host, fill| {
        store.grow_table(host, id, added, fill)
    })
}

fn new_global<'js>(store: Store<'js>, is_mutable: bool, value: Typed<'js>) -> Result<ObjectId> {
    let List((Text(type_name), _)) = &value;
    let value_type = parse_type(store.ctx(), type_name)?;
    with_value(&store, value, |store, host, value| {
        store.new_global(host, value_type, is_mutable, value)
    })
}

fn global_get<'js>(store: Store<'js>, id: ObjectId) -> Result<Value<'js>> {
    with_store(&store, |active| {
        active.to_js(&active.use_store(|store, host| store.global_get(host, id))?)
    })
}

fn global_set<'js>(store: Store<'js>, id: ObjectId, value: Typed<'js>) -> Result<()> {
    with_value(&store, value, |store, host, value| {
        store.global_set(host, id, value)
    })
}
