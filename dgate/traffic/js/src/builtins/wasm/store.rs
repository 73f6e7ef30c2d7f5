//! A WebAssembly store as a JavaScript object, and the calls between the two languages.
//!
//! wasmtime holds only the indexes of JavaScript values. The values stay in the [`StoreObject`],
//! where QuickJS traces them, so it can free an instance whose imports refer back to it.
//!
//! No `RefCell` here is borrowed while QuickJS allocates, because a collection may then trace it.

use super::limits::{self, charge, engine, throw};
use crate::bridge::class::downcast;
use crate::builtins::load;
use crate::engine::invoke::Invoke;
use crate::engine::pausable::may_continue;
use crate::engine::raw::promises::address;
use crate::engine::raw::{self, native};
use dgate_wasm::{
    Charge, Error, FunctionRef, Host, ObjectId, Reference, Signature, Store, Type,
    Value as WasmValue, Values,
};
use rquickjs::class::{ClassKind, JsCell, JsClass, Readable, Trace, Tracer};
use rquickjs::function::{Constructor, Params};
use rquickjs::{
    Array, ArrayBuffer, BigInt, Class, Coerced, Ctx, Exception, FromJs, Function, JsLifetime,
    Object, Result, Value,
};
use smallvec::SmallVec;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

/// wasmtime does not see how much an `externref` keeps alive. It therefore collects whenever the
/// engine has grown by a part of its free memory, within these bounds.
const MIN_GROWTH_BETWEEN_COLLECTIONS: usize = 64 << 10;
const MAX_GROWTH_BETWEEN_COLLECTIONS: usize = 4 << 20;

#[derive(JsLifetime)]
#[rquickjs::class(frozen)]
pub(super) struct StoreObject<'js> {
    pub(super) store: Store,
    /// The values behind the store's references.
    values: RefCell<Vec<Option<Value<'js>>>>,
    free_indexes: RefCell<Vec<u32>>,
    /// The JavaScript function for each [`FunctionRef::id`].
    functions: RefCell<BTreeMap<usize, Value<'js>>>,
    /// The wrappers of other stores' functions, by their address. `functions` keeps those alive.
    wrappers: RefCell<BTreeMap<usize, FunctionRef>>,
    /// The current buffer of each memory that JavaScript has read.
    buffers: RefCell<BTreeMap<ObjectId, ArrayBuffer<'js>>>,
    /// The modules of the instances, whose code counts towards the limit as long as the store lives.
    modules: RefCell<Vec<Value<'js>>>,
    collect_above: Cell<usize>,
}

impl<'js> Trace<'js> for StoreObject<'js> {
    fn trace<'a>(&self, tracer: Tracer<'a, 'js>) {
        let mark = |value: &Value<'js>| tracer.mark(value);
        self.values.borrow().iter().flatten().for_each(mark);
        self.functions.borrow().values().for_each(mark);
        self.modules.borrow().iter().for_each(mark);
        for buffer in self.buffers.borrow().values() {
            mark(buffer.as_value());
        }
    }
}

/// A WebAssembly function that JavaScript can call.
#[derive(JsLifetime)]
struct ExportedFunction<'js> {
    store: Class<'js, StoreObject<'js>>,
    function: dgate_wasm::Function,
}

impl<'js> Trace<'js> for ExportedFunction<'js> {
    fn trace<'a>(&self, tracer: Tracer<'a, 'js>) {
        self.store.trace(tracer);
    }
}

impl<'js> JsClass<'js> for ExportedFunction<'js> {
    const NAME: &'static str = "ExportedFunction";
    const KIND: ClassKind = ClassKind::Callable;
    type Mutable = Readable;

    fn prototype(ctx: &Ctx<'js>) -> Result<Option<Object<'js>>> {
        Ok(Some(Function::prototype(ctx.clone())))
    }

    fn constructor(_: &Ctx<'js>) -> Result<Option<Constructor<'js>>> {
        Ok(None)
    }

    fn call<'a>(this: &JsCell<'js, Self>, params: Params<'a, 'js>) -> Result<Value<'js>> {
        let this = this.borrow();
        with_store(&this.store, |store| store.call(&this.function, &params))
    }
}

fn as_exported<'a, 'js>(value: &'a Value<'js>) -> Option<&'a Class<'js, ExportedFunction<'js>>> {
    raw::object(value).and_then(downcast)
}

/// The host of a store that does not exist yet, and so has no imports.
struct NewStore<'a, 'js>(&'a Ctx<'js>);

impl Host for NewStore<'_, '_> {
    fn call_import(&self, _: &Reference, _: &Signature, _: Values) -> WasmResult<Values> {
        Err(Error::Link("the store has no imports".to_owned()))
    }

    fn may_continue(&self) -> bool {
        engine(self.0).is_ok_and(|engine| may_continue(&engine.clock))
    }

    fn charge(&self, bytes: usize) -> Option<Charge> {
        Some(Box::new(charge(self.0, bytes)?))
    }

    fn collect_garbage(&self) {
        self.0.run_gc();
    }
}

type WasmResult<T> = std::result::Result<T, Error>;

pub(super) fn new_store(ctx: Ctx<'_>) -> Result<StoreObject<'_>> {
    let store = Store::new(&NewStore(&ctx)).map_err(|error| throw(&ctx, error))?;
    Ok(StoreObject {
        store,
        values: RefCell::default(),
        free_indexes: RefCell::default(),
        functions: RefCell::default(),
        wrappers: RefCell::default(),
        buffers: RefCell::default(),
        modules: RefCell::default(),
        collect_above: Cell::new(usize::MAX),
    })
}

/// A store during one native call.
pub(super) struct ActiveStore<'a, 'js> {
    class: &'a Class<'js, StoreObject<'js>>,
    object: &'a StoreObject<'js>,
    /// Why an import has failed. It is kept while WebAssembly unwinds.
    import_error: Cell<Option<rquickjs::Error>>,
}

#[inline]
pub(super) fn with_store<'js, R>(
    class: &Class<'js, StoreObject<'js>>,
    work: impl FnOnce(&ActiveStore<'_, 'js>) -> Result<R>,
) -> Result<R> {
    work(&ActiveStore {
        class,
        object: &class.borrow(),
        import_error: Cell::new(None),
    })
}

impl<'js> ActiveStore<'_, 'js> {
    fn ctx(&self) -> &Ctx<'js> {
        self.class.ctx()
    }

    /// Uses the store, and turns its error into an exception.
    #[inline]
    pub(super) fn use_store<R>(
        &self,
        work: impl FnOnce(&Store, &dyn Host) -> WasmResult<R>,
    ) -> Result<R> {
        work(&self.object.store, self).map_err(|error| {
            let import_error = self.import_error.take();
            import_error.unwrap_or_else(|| throw(self.ctx(), error))
        })
    }

    /// Like [`Self::use_store`], for work that runs WebAssembly code.
    #[inline]
    pub(super) fn run<R>(
        &self,
        work: impl FnOnce(&Store, &dyn Host) -> WasmResult<R>,
    ) -> Result<R> {
        self.use_store(|store, host| {
            let result = limits::run(self.ctx(), || work(store, host));
            self.detach_outgrown_buffers();
            result
        })
    }

    fn call(
        &self,
        function: &dgate_wasm::Function,
        params: &Params<'_, 'js>,
    ) -> Result<Value<'js>> {
        let undefined = || Value::new_undefined(self.ctx().clone());
        let mut arguments = Values::new();
        for (index, parameter) in function.signature().parameters().iter().enumerate() {
            let argument = params.arg(index).unwrap_or_else(undefined);
            arguments.push(self.to_wasm(argument, *parameter)?);
        }
        let results = self.run(|store, host| store.call(host, function, &arguments))?;
        match &results[..] {
            [] => Ok(undefined()),
            [result] => self.to_js(result),
            several => {
                let array = Array::new(self.ctx().clone())?;
                for (index, result) in several.iter().enumerate() {
                    array.set(index, self.to_js(result)?)?;
                }
                Ok(array.into_value())
            }
        }
    }

    fn call_js(
        &self,
        function: &Reference,
        signature: &Signature,
        arguments: &[WasmValue],
    ) -> Result<Values> {
        self.detach_outgrown_buffers();
        let mut converted = SmallVec::<Value<'js>, 6>::new();
        for argument in arguments {
            converted.push(self.to_js(argument)?);
        }
        let returned = native::call_with_list(&self.value(function), &converted)?;
        let mut results = Values::new();
        match signature.results() {
            [] => {}
            [result] => results.push(self.to_wasm(returned, *result)?),
            several => {
                let list: Array = self
                    .conversion("toResults")?
                    .invoke((returned, several.len()))?;
                for (index, result) in several.iter().enumerate() {
                    results.push(self.to_wasm(list.get(index)?, *result)?);
                }
            }
        }
        Ok(results)
    }

    /// Returns one of the functions of `api.ts` for the rare conversions.
    fn conversion(&self, name: &str) -> Result<Function<'js>> {
        load(self.ctx(), "dgate:wasm/api")?.get(name)
    }

    #[inline]
    pub(super) fn to_wasm(&self, value: Value<'js>, target: Type) -> Result<WasmValue> {
        let ctx = self.ctx();
        Ok(match target {
            Type::I32 => WasmValue::I32(match value.as_int() {
                Some(number) => number,
                None => Coerced::from_js(ctx, value)?.0,
            }),
            Type::I64 => {
                let number = match value.as_big_int() {
                    Some(number) => number.clone(),
                    None => self.conversion("toBigInt")?.invoke((value,))?,
                };
                WasmValue::I64(number.to_i64()?)
            }
            Type::F32 => WasmValue::F32(Coerced::<f64>::from_js(ctx, value)?.0 as f32),
            Type::F64 => WasmValue::F64(Coerced::from_js(ctx, value)?.0),
            Type::V128 => return Err(throw(ctx, Error::Vector)),
            Type::Extern if value.is_null() => WasmValue::Extern(None),
            Type::Extern => {
                self.collect_if_due()?;
                WasmValue::Extern(Some(self.reference(value)))
            }
            Type::Function if value.is_null() => WasmValue::Function(None),
            Type::Function => WasmValue::Function(Some(self.function_ref(&value)?)),
        })
    }

    #[inline]
    pub(super) fn to_js(&self, value: &WasmValue) -> Result<Value<'js>> {
        let ctx = self.ctx().clone();
        Ok(match value {
            WasmValue::I32(number) => Value::new_int(ctx, *number),
            WasmValue::I64(number) => BigInt::from_i64(ctx, *number)?.into_value(),
            WasmValue::F32(number) => Value::new_float(ctx, f64::from(*number)),
            WasmValue::F64(number) => Value::new_float(ctx, *number),
            WasmValue::Extern(None) | WasmValue::Function(None) => Value::new_null(ctx),
            WasmValue::Extern(Some(reference)) => self.value(reference),
            WasmValue::Function(Some(function)) => self.js_function(*function, None)?,
        })
    }

    fn value(&self, reference: &Reference) -> Value<'js> {
        let values = self.object.values.borrow();
        let value = values.get(reference.index() as usize).cloned().flatten();
        value.unwrap_or_else(|| Value::new_undefined(self.ctx().clone()))
    }

    fn reference(&self, value: Value<'js>) -> Reference {
        self.free_released_values();
        let mut values = self.object.values.borrow_mut();
        let free_index = self.object.free_indexes.borrow_mut().pop();
        let index = free_index.unwrap_or_else(|| {
            values.push(None);
            values.len() as u32 - 1
        });
        values[index as usize] = Some(value);
        self.object.store.reference(index)
    }

    fn free_released_values(&self) {
        for index in self.object.store.take_released() {
            let value = self.object.values.borrow_mut()[index as usize].take();
            self.object.free_indexes.borrow_mut().push(index);
            drop(value);
        }
    }

    fn collect_if_due(&self) -> Result<()> {
        let memory = &engine(self.ctx())?.memory;
        let collect_above = &self.object.collect_above;
        if memory.total() > collect_above.get() {
            self.use_store(|store, host| store.collect_garbage(host))?;
            self.free_released_values();
            collect_above.set(usize::MAX);
        }
        let growth = (memory.room() / 8).clamp(
            MIN_GROWTH_BETWEEN_COLLECTIONS,
            MAX_GROWTH_BETWEEN_COLLECTIONS,
        );
        collect_above.set(collect_above.get().min(memory.total() + growth));
        Ok(())
    }

    /// Returns the one JavaScript function for a function of this store. Its name is its `index`.
    pub(super) fn js_function(
        &self,
        reference: FunctionRef,
        index: Option<u32>,
    ) -> Result<Value<'js>> {
        if let Some(known) = self.object.functions.borrow().get(&reference.id()) {
            return Ok(known.clone());
        }
        let function = self.use_store(|store, host| store.function(host, reference))?;
        let length = function.signature().parameters().len();
        let store = self.class.clone();
        let exported = Class::instance(self.ctx().clone(), ExportedFunction { store, function })?;
        let exported = Function::from_value(exported.into_value())?.with_length(length)?;
        if let Some(index) = index {
            exported.set_name(index.to_string())?;
        }
        self.remember(reference, &exported);
        Ok(exported.into_value())
    }

    fn remember(&self, reference: FunctionRef, function: &Value<'js>) {
        let mut functions = self.object.functions.borrow_mut();
        functions
            .entry(reference.id())
            .or_insert_with(|| function.clone());
    }

    /// Returns an exported function as a function of this store.
    fn function_ref(&self, value: &Value<'js>) -> Result<FunctionRef> {
        let Some(exported) = as_exported(value) else {
            let message = "the value must be null or a function that WebAssembly exports";
            return Err(Exception::throw_type(self.ctx(), message));
        };
        let exported = exported.borrow();
        if address(exported.store.as_value()) == address(self.class.as_value()) {
            return Ok(exported.function.reference());
        }
        if let Some(wrapper) = self.object.wrappers.borrow().get(&address(value)) {
            return Ok(*wrapper);
        }
        let wrapper = self.wrap(value, exported.function.signature().clone())?;
        self.remember(wrapper, value);
        let wrappers = &self.object.wrappers;
        wrappers.borrow_mut().insert(address(value), wrapper);
        Ok(wrapper)
    }

    fn wrap(&self, function: &Value<'js>, signature: Arc<Signature>) -> Result<FunctionRef> {
        let reference = self.reference(function.clone());
        self.use_store(|store, host| store.import(host, signature, reference))
    }

    /// Returns the function for an import. One that WebAssembly exports keeps its own signature.
    pub(super) fn import(
        &self,
        function: &Value<'js>,
        signature: Arc<Signature>,
    ) -> Result<FunctionRef> {
        match as_exported(function) {
            Some(_) => self.function_ref(function),
            None => self.wrap(function, signature),
        }
    }

    pub(super) fn keep_module(&self, module: Value<'js>) {
        self.object.modules.borrow_mut().push(module);
    }

    pub(super) fn buffer(&self, memory: ObjectId) -> Result<ArrayBuffer<'js>> {
        let known = self.object.buffers.borrow().get(&memory).cloned();
        // QuickJS cannot forbid `transfer()`, which detaches the buffer.
        if let Some(buffer) = known.filter(|buffer| length(buffer).is_some()) {
            return Ok(buffer);
        }
        let view = self.use_store(|store, host| store.memory_view(host, memory))?;
        let buffer = raw::wasm::memory_buffer(self.ctx(), view)?;
        let buffers = &self.object.buffers;
        let replaced = buffers.borrow_mut().insert(memory, buffer.clone());
        drop(replaced);
        Ok(buffer)
    }

    pub(super) fn detach_buffer(&self, memory: ObjectId) {
        let buffer = self.object.buffers.borrow_mut().remove(&memory);
        if let Some(mut buffer) = buffer {
            buffer.detach();
        }
    }

    #[inline]
    fn detach_outgrown_buffers(&self) {
        let store = &self.object.store;
        if !store.take_growth() {
            return;
        }
        let buffers = self.object.buffers.borrow().clone();
        // Reading a detached buffer throws, which must not replace an import's exception.
        let pending = self.ctx().has_exception().then(|| self.ctx().catch());
        for (memory, buffer) in buffers {
            let view = store.memory_view(self, memory);
            if view.ok().map(|view| view.bytes().len()) != length(&buffer) {
                self.detach_buffer(memory);
            }
        }
        if let Some(exception) = pending {
            self.ctx().throw(exception);
        }
    }
}

/// The length of a buffer, or `None` if it is detached.
fn length(buffer: &ArrayBuffer<'_>) -> Option<usize> {
    let bytes = buffer.as_raw();
    if bytes.is_none() {
        // rquickjs leaves the exception pending.
        drop(buffer.ctx().catch());
    }
    bytes.map(|bytes| bytes.len())
}

impl Host for ActiveStore<'_, '_> {
    fn call_import(
        &self,
        function: &Reference,
        signature: &Signature,
        arguments: Values,
    ) -> WasmResult<Values> {
        let result = self.call_js(function, signature, &arguments);
        result.map_err(|error| {
            self.import_error.set(Some(error));
            Error::Import
        })
    }

    fn may_continue(&self) -> bool {
        NewStore(self.ctx()).may_continue()
    }

    fn charge(&self, bytes: usize) -> Option<Charge> {
        NewStore(self.ctx()).charge(bytes)
    }

    fn collect_garbage(&self) {
        self.ctx().run_gc();
    }
}
