//! A wasmtime store that its own imports can use again, and the calls into and out of it.
//!
//! wasmtime lends a store exclusively: to the caller, and during an import to that import's
//! `Caller`. JavaScript cannot pass such a loan along, so a [`Link`] records who has it.
//!
//! # Invariants
//!
//! 1. Only [`Store::enter`] reaches the wasmtime store, and only as [`Link::access`] says. It leaves
//!    [`Access::Busy`] there, so there is never a second mutable reference.
//! 2. The pointers in a [`Link`] belong to calls that are still on the stack, because a [`Restore`]
//!    removes them when their call returns or unwinds.
//! 3. A [`Store`] is not `Sync`, and every call borrows it, so one thread at a time uses its link.
//! 4. A memory neither moves nor shrinks, so a [`MemoryView`] only has to keep the store alive.
//!
//! Calls skip wasmtime's type checks, which take a process-wide lock. [`write_values`] checks each
//! value against the [`Signature`] instead.

#![allow(unsafe_code)]

use crate::budget::Budget;
use crate::engine::engine;
use crate::value::Released;
use crate::{Error, Function, FunctionRef, Host, Reference, Signature, Type, Value, Values};
use smallvec::SmallVec;
use std::cell::{Cell, RefCell, UnsafeCell};
use std::mem::MaybeUninit;
use std::ptr::NonNull;
use std::sync::Arc;
use wasmtime::{
    AsContextMut, Caller, Extern, ExternRef, Func, Memory, ResourceLimiter, RootScope,
    StoreContextMut, UpdateDeadline, Val, ValRaw, bail,
};

/// What a store allocates while it is empty, and for each imported function, in bytes.
const STORE_BYTES: usize = 4 << 10;
const IMPORT_BYTES: usize = 512;

pub(crate) type Context<'a> = StoreContextMut<'a, Data>;

/// How the store can be reached at the moment.
#[derive(Clone, Copy)]
enum Access {
    Direct,
    /// Through the innermost import.
    Import(NonNull<Caller<'static, Data>>),
    Busy,
}

/// The state that a [`Store`] shares with wasmtime's callbacks.
struct Link {
    access: Cell<Access>,
    /// The host of the innermost call.
    host: Cell<Option<NonNull<dyn Host>>>,
    has_grown: Cell<bool>,
}

// SAFETY: invariant 3. Between calls, a link contains no pointers.
unsafe impl Send for Link {}
// SAFETY: as above.
unsafe impl Sync for Link {}

impl Link {
    fn with_host<R>(&self, work: impl FnOnce(&dyn Host) -> R) -> wasmtime::Result<R> {
        let Some(host) = self.host.get() else {
            bail!("the store has no host");
        };
        // SAFETY: invariant 2.
        Ok(work(unsafe { host.as_ref() }))
    }
}

/// Gives a cell its earlier value again when dropped.
struct Restore<'a, T: Copy> {
    cell: &'a Cell<T>,
    earlier: T,
}

impl<'a, T: Copy> Restore<'a, T> {
    fn after_setting(cell: &'a Cell<T>, value: T) -> Self {
        let earlier = cell.replace(value);
        Self { cell, earlier }
    }
}

impl<T: Copy> Drop for Restore<'_, T> {
    fn drop(&mut self) {
        self.cell.set(self.earlier);
    }
}

/// What wasmtime passes to callbacks.
pub(crate) struct Data {
    link: Arc<Link>,
    budget: Budget,
}

fn out_of_memory() -> wasmtime::Error {
    Error::Range("there is not enough memory for WebAssembly".to_owned()).into()
}

impl Data {
    /// Counts bytes that the store is about to allocate.
    pub(crate) fn charge(&mut self, bytes: usize) -> wasmtime::Result<()> {
        if !self.link.with_host(|host| self.budget.add(host, bytes))? {
            return Err(out_of_memory());
        }
        Ok(())
    }
}

impl ResourceLimiter for Data {
    fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        if maximum.is_some_and(|maximum| desired > maximum) {
            return Ok(false);
        }
        self.link.has_grown.set(true);
        self.link.with_host(|host| match current {
            0 => self.budget.add_memory(host, desired),
            _ => self.budget.add(host, desired.saturating_sub(current)),
        })
    }

    fn table_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        if maximum.is_some_and(|maximum| desired > maximum) {
            return Ok(false);
        }
        let added = desired.saturating_sub(current);
        let bytes = added.saturating_mul(size_of::<usize>());
        self.link.with_host(|host| self.budget.add(host, bytes))
    }

    // The budget limits these.
    fn instances(&self) -> usize {
        usize::MAX
    }

    fn tables(&self) -> usize {
        usize::MAX
    }

    fn memories(&self) -> usize {
        usize::MAX
    }
}

struct SharedStore(UnsafeCell<wasmtime::Store<Data>>);

// SAFETY: invariants 1 and 3. A `MemoryView` only drops it.
unsafe impl Sync for SharedStore {}

/// Instances that share memories, tables or globals, and everything that they allocate.
pub struct Store {
    shared: Arc<SharedStore>,
    link: Arc<Link>,
    released: Released,
    /// The memories, tables and globals that the host knows.
    pub(crate) objects: RefCell<Vec<Extern>>,
}

impl Store {
    pub fn new(host: &dyn Host) -> Result<Self, Error> {
        let link = Arc::new(Link {
            access: Cell::new(Access::Direct),
            host: Cell::new(None),
            has_grown: Cell::new(false),
        });
        let data = Data {
            link: link.clone(),
            budget: Budget::default(),
        };
        let mut store = wasmtime::Store::new(engine()?, data);
        store.limiter(|data| data);
        store.set_epoch_deadline(1);
        store.epoch_deadline_callback(|state| {
            if state.data().link.with_host(|host| host.may_continue())? {
                return Ok(UpdateDeadline::Continue(1));
            }
            Ok(UpdateDeadline::Interrupt)
        });
        let store = Self {
            shared: Arc::new(SharedStore(UnsafeCell::new(store))),
            link,
            released: Released::default(),
            objects: RefCell::default(),
        };
        store.enter(host, Error::Range, |mut cx| {
            cx.data_mut().charge(STORE_BYTES)
        })?;
        Ok(store)
    }

    /// Lends the wasmtime store to `work`. `to_error` is for [`Error::classify`].
    #[inline]
    pub(crate) fn enter<R>(
        &self,
        host: &dyn Host,
        to_error: fn(String) -> Error,
        work: impl FnOnce(Context<'_>) -> wasmtime::Result<R>,
    ) -> Result<R, Error> {
        let access = Restore::after_setting(&self.link.access, Access::Busy);
        let cx = match access.earlier {
            // SAFETY: no call has borrowed the store (invariant 1).
            Access::Direct => unsafe { &mut *self.shared.0.get() }.as_context_mut(),
            // SAFETY: the import is waiting for its host, and does not use its caller meanwhile.
            Access::Import(mut caller) => unsafe { caller.as_mut() }.as_context_mut(),
            Access::Busy => return Err(Error::Trap("the instance is in use".to_owned())),
        };
        // SAFETY: this only erases the lifetime (invariant 2).
        let host = unsafe { std::mem::transmute::<&dyn Host, NonNull<dyn Host>>(host) };
        let _host = Restore::after_setting(&self.link.host, Some(host));
        work(cx).map_err(|error| Error::classify(error, to_error))
    }

    /// Calls a function of this store.
    pub fn call(
        &self,
        host: &dyn Host,
        function: &Function,
        arguments: &[Value],
    ) -> Result<Values, Error> {
        let parameters = function.signature.parameters();
        let results = function.signature.results();
        let mut raw = SmallVec::<MaybeUninit<ValRaw>, 8>::new();
        let zero = MaybeUninit::new(ValRaw::v128(0));
        raw.resize(parameters.len().max(results.len()), zero);
        self.enter(host, Error::Trap, |mut cx| {
            write_values(cx.as_context_mut(), parameters, arguments, &mut raw)?;
            let slots = std::ptr::from_mut(&mut raw[..]) as *mut [ValRaw];
            // SAFETY: the slots have the function's arguments, and then its results. wasmtime checks
            // that the function belongs to this store.
            unsafe {
                function.reference.func.call_unchecked(&mut cx, slots)?;
                read_values(cx, results, &raw)
            }
        })
    }

    /// Creates a function that makes the [`Host`] call `function`.
    pub fn import(
        &self,
        host: &dyn Host,
        signature: Arc<Signature>,
        function: Reference,
    ) -> Result<FunctionRef, Error> {
        let wasmtime_type = signature.wasmtime.clone();
        let link = self.link.clone();
        let call = move |mut caller: Caller<'_, Data>, raw: &mut [MaybeUninit<ValRaw>]| {
            // SAFETY: wasmtime passes the arguments of this signature.
            let arguments =
                unsafe { read_values(caller.as_context_mut(), signature.parameters(), raw) }?;
            let results = {
                let access = Access::Import(NonNull::from(&mut caller).cast());
                let _access = Restore::after_setting(&link.access, access);
                link.with_host(|host| host.call_import(&function, &signature, arguments))??
            };
            write_values(caller.as_context_mut(), signature.results(), &results, raw)
        };
        self.enter(host, Error::Link, |mut cx| {
            cx.data_mut().charge(IMPORT_BYTES)?;
            // SAFETY: `call` reads and writes only values of this type.
            let func = unsafe { Func::new_unchecked(&mut cx, wasmtime_type, call) };
            Ok(function_ref(&cx, func))
        })
    }

    /// Creates the reference for the host's value with this index.
    pub fn reference(&self, index: u32) -> Reference {
        Reference::new(index, self.released.clone())
    }

    /// Returns the indexes to which no [`Reference`] refers any more.
    pub fn take_released(&self) -> Vec<u32> {
        std::mem::take(&mut self.released.lock())
    }

    /// Whether a memory may have grown since the last call of this method.
    #[inline]
    pub fn take_growth(&self) -> bool {
        self.link.has_grown.replace(false)
    }

    pub(crate) fn view(&self, cx: &Context<'_>, memory: Memory) -> MemoryView {
        MemoryView {
            start: memory.data_ptr(cx),
            length: memory.data_size(cx),
            _store: self.shared.clone(),
        }
    }
}

/// The bytes that a memory had at some time. They are valid for reads and writes until this is
/// dropped, except while the store runs.
pub struct MemoryView {
    start: *mut u8,
    length: usize,
    _store: Arc<SharedStore>,
}

// SAFETY: the store owns the bytes (invariant 4), and is `Send`.
unsafe impl Send for MemoryView {}

impl MemoryView {
    pub fn bytes(&self) -> *mut [u8] {
        std::ptr::slice_from_raw_parts_mut(self.start, self.length)
    }
}

pub(crate) fn function_ref(cx: &Context<'_>, func: Func) -> FunctionRef {
    let id = func.to_raw(cx).addr();
    FunctionRef { func, id }
}

/// Converts a value. An `externref` lives as long as the current [`RootScope`].
pub(crate) fn to_val(cx: impl AsContextMut, value: &Value) -> wasmtime::Result<Val> {
    Ok(match value {
        Value::I32(number) => Val::I32(*number),
        Value::I64(number) => Val::I64(*number),
        Value::F32(number) => Val::F32(number.to_bits()),
        Value::F64(number) => Val::F64(number.to_bits()),
        Value::Extern(None) => Val::null_extern_ref(),
        Value::Extern(Some(reference)) => ExternRef::new(cx, reference.clone())?.into(),
        Value::Function(function) => Val::FuncRef(function.map(|function| function.func)),
    })
}

/// Converts a value that wasmtime has just returned, inside a [`RootScope`].
pub(crate) fn from_val(mut cx: Context<'_>, mut val: Val) -> wasmtime::Result<Value> {
    val.ensure_rooted(&mut cx)?;
    let value_type = match val {
        Val::FuncRef(_) => Type::Function,
        Val::ExternRef(_) => Type::Extern,
        _ => Type::from_wasmtime(val.ty(&cx)?),
    };
    let raw = val.to_raw(&mut cx)?;
    // SAFETY: `raw` has this type, and nothing has collected garbage since.
    unsafe { read_value(cx, value_type, raw) }
}

/// Writes `values`, which must have these types, to the start of `raw`. The result is valid until
/// the store allocates again.
fn write_values(
    cx: Context<'_>,
    types: &[Type],
    values: &[Value],
    raw: &mut [MaybeUninit<ValRaw>],
) -> wasmtime::Result<()> {
    if values.len() != types.len() || raw.len() < types.len() {
        bail!("the number of values does not match the function's type");
    }
    let mut scope = RootScope::new(cx);
    let mut references = SmallVec::<(usize, Val), 4>::new();
    for (index, (value, value_type)) in values.iter().zip(types).enumerate() {
        raw[index].write(match (value, value_type) {
            (Value::I32(number), Type::I32) => ValRaw::i32(*number),
            (Value::I64(number), Type::I64) => ValRaw::i64(*number),
            (Value::F32(number), Type::F32) => ValRaw::f32(number.to_bits()),
            (Value::F64(number), Type::F64) => ValRaw::f64(number.to_bits()),
            (Value::Extern(_), Type::Extern) | (Value::Function(_), Type::Function) => {
                references.push((index, to_val(&mut scope, value)?));
                continue;
            }
            _ => bail!("a value does not match the function's type"),
        });
    }
    // This comes last, because each new `externref` may move the earlier ones.
    for (index, reference) in references {
        raw[index].write(reference.to_raw(&mut scope)?);
    }
    Ok(())
}

/// # Safety
/// `raw` starts with valid values of these types from this store.
unsafe fn read_values(
    mut cx: Context<'_>,
    types: &[Type],
    raw: &[MaybeUninit<ValRaw>],
) -> wasmtime::Result<Values> {
    let mut values = Values::new();
    for (value_type, raw) in types.iter().zip(raw) {
        // SAFETY: see above. Reading collects no garbage, so the later values stay valid.
        values.push(unsafe { read_value(cx.as_context_mut(), *value_type, raw.assume_init()) }?);
    }
    Ok(values)
}

/// # Safety
/// `raw` is a valid value of this type from this store.
#[inline]
unsafe fn read_value(
    mut cx: Context<'_>,
    value_type: Type,
    raw: ValRaw,
) -> wasmtime::Result<Value> {
    Ok(match value_type {
        Type::I32 => Value::I32(raw.get_i32()),
        Type::I64 => Value::I64(raw.get_i64()),
        Type::F32 => Value::F32(f32::from_bits(raw.get_f32())),
        Type::F64 => Value::F64(f64::from_bits(raw.get_f64())),
        Type::V128 => return Err(Error::Vector.into()),
        Type::Extern => {
            let mut scope = RootScope::new(cx);
            let Some(rooted) = ExternRef::from_raw(&mut scope, raw.get_externref()) else {
                return Ok(Value::Extern(None));
            };
            let data = rooted.data(&scope)?;
            Value::Extern(data.and_then(|data| data.downcast_ref()).cloned())
        }
        Type::Function => {
            // SAFETY: see above.
            let func = unsafe { Func::from_raw(&mut cx, raw.get_funcref()) };
            Value::Function(func.map(|func| function_ref(&cx, func)))
        }
    })
}
