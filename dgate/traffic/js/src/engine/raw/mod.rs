//! Safe wrappers around all of the engine's `unsafe` code.
//!
//! This file loads bytecode, reads buffers and strings, and enforces the memory limit. The
//! submodules switch stacks (`fiber`), observe promises (`promises`), enforce CPU limits
//! (`interrupts`), sample call stacks (`frames`, `sampler`), speed up frequent calls (`light`,
//! `data`, `native`), replace the regular expression matcher (`regexp`) and share the memory of
//! WebAssembly (`wasm`).
//!
//! Loading untrusted bytecode is equivalent to running native code. [`Bytecode`] therefore comes only
//! from the compiler, or from the node's [`CodeStore`], which authenticates it. Buffer contents are
//! copied before any other code can run, so no slice into the JavaScript heap can dangle.
//!
//! [`CodeStore`]: dgate_model::code_store::CodeStore

#![allow(unsafe_code)]

pub(crate) mod data;
pub(crate) mod fiber;
pub(crate) mod frames;
pub(crate) mod ids;
pub(crate) mod interrupts;
pub(crate) mod light;
pub(crate) mod native;
pub(crate) mod promises;
pub(crate) mod regexp;
pub(crate) mod sampler;
mod script;
#[cfg(feature = "wasm")]
pub(crate) mod wasm;

pub(crate) use script::Script;

use super::collection::CollectionSchedule;
use interrupts::InterruptFlag;
use rquickjs::allocator::{Allocator, RustAllocator};
use rquickjs::module::Declared;
use rquickjs::{
    ArrayBuffer, Context, Ctx, Error, Module, Result, Runtime, String as JsString, TypedArray,
    Value, WriteOptions, qjs,
};
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicUsize, Ordering::Relaxed};

/// The code of a module or a script, compiled by this build.
pub(crate) struct Bytecode(Box<[u8]>);

impl Bytecode {
    /// `bytes` must come from the node's `CodeStore`.
    pub(crate) fn from_store(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Compiles a module. Syntax errors and unresolved imports are exceptions. `with_positions` keeps
/// lines and columns for stack traces.
pub(crate) fn compile(
    ctx: &Ctx<'_>,
    name: &str,
    source: &str,
    with_positions: bool,
) -> Result<Bytecode> {
    let module = Module::declare(ctx.clone(), name, source)?;
    let code = module.write(WriteOptions {
        strip_source: true,
        strip_debug: !with_positions,
        ..WriteOptions::default()
    })?;
    Ok(Bytecode(code.into()))
}

/// Loads a compiled module without evaluating it.
pub(crate) fn load<'js>(ctx: &Ctx<'js>, code: &Bytecode) -> Result<Module<'js, Declared>> {
    // SAFETY: the engine of this build has written all `Bytecode`.
    without_memory_limit(|| unsafe { Module::load(ctx.clone(), &code.0) })
}

/// Copies the bytes of an `ArrayBuffer`, a typed array or a `DataView`. `None` for other values.
pub(crate) fn copy_bytes(value: &Value<'_>) -> Option<Vec<u8>> {
    let bytes = copy_object_bytes(object(value)?);
    // A failed QuickJS type check throws, and rquickjs leaves the exception pending.
    drop(value.ctx().catch());
    bytes
}

fn copy_object_bytes(object: &rquickjs::Object<'_>) -> Option<Vec<u8>> {
    if let Some(array) = object.as_typed_array::<u8>() {
        // QuickJS reports the view's initial length, which is stale if the view tracks a resizable
        // buffer.
        let length: Option<usize> = object.get("byteLength").ok();
        // SAFETY: the getter has already run, and the slice is copied immediately.
        let bytes = unsafe { array.as_bytes() }.filter(|bytes| Some(bytes.len()) == length);
        return bytes
            .map(<[u8]>::to_vec)
            .or_else(|| copy_view_bytes(object));
    }
    if let Some(buffer) = ArrayBuffer::from_object(object.clone()) {
        // SAFETY: as above.
        return unsafe { buffer.as_bytes() }.map(<[u8]>::to_vec);
    }
    copy_view_bytes(object)
}

/// Copies the bytes of other views from the offset and length that they report, which are checked
/// against the buffer.
fn copy_view_bytes(object: &rquickjs::Object<'_>) -> Option<Vec<u8>> {
    let buffer = ArrayBuffer::from_object(object.get("buffer").ok()?)?;
    let offset: usize = object.get("byteOffset").ok()?;
    let length: usize = object.get("byteLength").ok()?;
    // SAFETY: the getters have already run, and the slice is copied immediately.
    let all = unsafe { buffer.as_bytes() }?;
    all.get(offset..offset.checked_add(length)?)
        .map(<[u8]>::to_vec)
}

/// Passes a string's bytes to `read` without copying. They are UTF-8, except for lone surrogates.
pub(crate) fn with_bytes<T>(string: &JsString<'_>, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
    light::OwnedJsValue::from_value(string).with_bytes(read)
}

/// Casts a value to an object. This is faster than [`Value::as_object`], which first distinguishes
/// six kinds of object.
pub(crate) fn object<'a, 'js>(value: &'a Value<'js>) -> Option<&'a rquickjs::Object<'js>> {
    // SAFETY: the value has the tag of an object.
    value.is_object().then(|| unsafe { value.ref_object() })
}

/// The address of a string. `None` for other values.
#[inline]
pub(crate) fn address_of_string(value: &Value<'_>) -> Option<usize> {
    let value = value.as_raw();
    // SAFETY: the functions only read the tag and the pointer.
    unsafe { qjs::JS_IsString(value).then(|| qjs::JS_VALUE_GET_PTR(value).addr()) }
}

/// Runs the next job, and returns false if there is none. If the job fails, its exception stays
/// pending. rquickjs can only run all jobs, but each one may belong to a different request.
#[inline]
pub(crate) fn run_pending_job(ctx: &Ctx<'_>) -> bool {
    let mut job_context = std::ptr::null_mut();
    // SAFETY: the context is alive, and `Ctx` proves that this thread holds the runtime's lock.
    unsafe {
        let runtime = qjs::JS_GetRuntime(ctx.as_raw().as_ptr());
        qjs::JS_ExecutePendingJob(runtime, &raw mut job_context) != 0
    }
}

/// Whether a job is queued. On an empty queue, this costs a fifth as much as [`run_pending_job`].
#[inline]
pub(crate) fn has_pending_job(ctx: &Ctx<'_>) -> bool {
    // SAFETY: the context is alive, and the functions only read it.
    unsafe { qjs::JS_IsJobPending(qjs::JS_GetRuntime(ctx.as_raw().as_ptr())) }
}

/// `JS_CLASS_OBJECT`, the first QuickJS class ID.
const OBJECT_CLASS: qjs::JSClassID = 1;

/// Whether an object is one of JavaScript's plain objects or arrays.
pub(crate) fn is_plain(object: &rquickjs::Object<'_>) -> bool {
    // SAFETY: the value is alive, and the function only reads it.
    object.is_array() || unsafe { qjs::JS_GetClassID(object.as_raw()) } == OBJECT_CLASS
}

/// Lets the pending exception pass every `catch`, as the engine's own interruption does.
#[cold]
pub(crate) fn make_uncatchable(ctx: &Ctx<'_>) -> rquickjs::Error {
    let exception = ctx.catch();
    // SAFETY: the value is alive, and the function ignores anything but an `Error` object.
    unsafe { qjs::JS_SetUncatchableError(ctx.as_raw().as_ptr(), exception.as_raw()) };
    ctx.throw(exception)
}

/// Creates an `ArrayBuffer`. The bytes are copied, because the engine would not count memory that
/// it has not allocated, and `transfer` could resize it without a limit.
pub(crate) fn buffer<'js>(ctx: &Ctx<'js>, bytes: &[u8]) -> Result<ArrayBuffer<'js>> {
    ArrayBuffer::new_copy(ctx.clone(), bytes)
}

/// Creates a `Uint8Array`. The bytes are copied, as in [`buffer`].
pub(crate) fn bytes_array<'js>(ctx: &Ctx<'js>, bytes: &[u8]) -> Result<TypedArray<'js, u8>> {
    TypedArray::from_arraybuffer(buffer(ctx, bytes)?)
}

/// Additional memory above the limit for the engine's own needs: to create an error, to unwind, and
/// to run the jobs of other requests.
const RESERVE_BYTES: usize = 512 * 1024;

/// Extra memory for creating an interrupt's error, on top of the engine's current usage.
const INTERRUPT_RESERVE: usize = 64 * 1024;

/// The largest allocation from the reserve.
const MAX_RESERVE_ALLOCATION: usize = 16 * 1024;

/// Memory that engines leave free for Rust code, where a failed allocation would abort the process.
const HEADROOM: usize = 8 * 1024 * 1024;

/// How much an engine may grow between two checks of [`HEADROOM`].
const GROWTH_STEP: usize = 2 * 1024 * 1024;

/// Whether the process can allocate `size` more bytes, which `ulimit -v` or `ulimit -d` may
/// prevent.
pub(crate) fn process_has_room(size: usize) -> bool {
    // The memory is never written, so it takes no pages.
    let mut probe = Vec::<u8>::new();
    let reserved = probe.try_reserve_exact(size.saturating_add(HEADROOM));
    std::hint::black_box(&probe);
    reserved.is_ok()
}

thread_local! { static IS_LIMIT_SUSPENDED: Cell<bool> = const { Cell::new(false) }; }

/// Runs a bounded step in which QuickJS cannot safely handle allocation failure. Exceeding the
/// limit is recorded but not enforced.
fn without_memory_limit<T>(step: impl FnOnce() -> T) -> T {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_LIMIT_SUSPENDED.set(self.0);
        }
    }
    let _restore = Restore(IS_LIMIT_SUSPENDED.replace(true));
    step()
}

/// Tracks and limits an engine's memory. QuickJS's built-in limit is not sufficient: it throws
/// `null` when it cannot allocate an error, and drops jobs that it cannot queue, so their promises
/// never settle.
#[derive(Debug)]
pub(crate) struct Memory {
    limit: usize,
    /// How much of the limit the process is known to be able to allocate.
    granted: AtomicUsize,
    used: AtomicUsize,
    /// Rust memory held by JavaScript objects, such as bodies.
    external: AtomicUsize,
    /// The total usage allowed while handling the last interrupt, even if the reserve is exhausted.
    interrupt_limit: AtomicUsize,
    exceeded: AtomicBool,
    /// Checked by the allocator, because most slow native calls allocate.
    interrupt_flag: Arc<InterruptFlag>,
    pub(crate) collections: CollectionSchedule,
    /// Null until the runtime exists. Only the allocator may use it, because `Memory` outlives the
    /// runtime.
    runtime: AtomicPtr<qjs::JSRuntime>,
}

impl Memory {
    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// Returns whether the limit was exceeded since the last call.
    pub(crate) fn exceeded(&self) -> bool {
        self.exceeded.load(Relaxed) && self.exceeded.swap(false, Relaxed)
    }

    /// Makes the engine call its interrupt handler soon.
    pub(crate) fn request_interrupt(&self) {
        self.interrupt_flag.request();
    }

    pub(crate) fn interrupt_flag(&self) -> &InterruptFlag {
        &self.interrupt_flag
    }

    /// Reserves memory for an interrupt's error. Call this before interrupting, or QuickJS may
    /// throw a catchable `null` instead, which aborts the process if it happens at the end of an
    /// async function.
    pub(crate) fn reserve_for_interrupt(&self) {
        let limit = self.total().saturating_add(INTERRUPT_RESERVE);
        self.interrupt_limit.store(limit, Relaxed);
    }

    pub(crate) fn total(&self) -> usize {
        self.used.load(Relaxed) + self.external.load(Relaxed)
    }

    /// The bytes that are left below the limit.
    #[cfg(feature = "wasm")]
    pub(crate) fn room(&self) -> usize {
        self.limit.saturating_sub(self.total())
    }

    /// Whether an allocation outside the heap is a reason to collect garbage now.
    #[cfg(feature = "wasm")]
    pub(crate) fn needs_collection_for(&self, size: usize) -> bool {
        self.collections.is_urgent_at(self.total(), size)
    }

    fn has_room(&self, size: usize) -> bool {
        let new_total = self.total().saturating_add(size);
        new_total <= self.granted.load(Relaxed) || self.grow(size, new_total)
    }

    #[cold]
    fn grow(&self, size: usize, new_total: usize) -> bool {
        if new_total <= self.limit && process_has_room(size) {
            self.granted.store(
                new_total.saturating_add(GROWTH_STEP).min(self.limit),
                Relaxed,
            );
            return true;
        }
        self.exceeded.store(true, Relaxed);
        let with_reserve = self.granted.load(Relaxed).saturating_add(RESERVE_BYTES);
        let max_bytes = with_reserve.max(self.interrupt_limit.load(Relaxed));
        size <= MAX_RESERVE_ALLOCATION && new_total <= max_bytes || IS_LIMIT_SUSPENDED.get()
    }

    // No atomic add is needed, because only one thread runs an engine at a time.
    fn add(&self, size: usize) {
        self.used.store(self.used.load(Relaxed) + size, Relaxed);
    }

    fn subtract(&self, size: usize) {
        self.used
            .store(self.used.load(Relaxed).saturating_sub(size), Relaxed);
    }
}

/// Charges Rust memory held by a JavaScript object to the engine's limit until dropped.
#[derive(Debug)]
pub(crate) struct MemoryCharge {
    memory: Arc<Memory>,
    size: usize,
}

impl MemoryCharge {
    /// Reserves `size` bytes. Returns `None` if that would exceed the limit.
    pub(crate) fn new(memory: &Arc<Memory>, size: usize) -> Option<Self> {
        let allowed = memory.has_room(size);
        allowed.then(|| {
            // This must be atomic, because a body handed to Rust may be dropped on any thread.
            memory.external.fetch_add(size, Relaxed);
            Self {
                memory: memory.clone(),
                size,
            }
        })
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.memory.external.fetch_sub(self.size, Relaxed);
    }
}

/// Creates a QuickJS runtime and context with a memory limit of `limit` bytes.
pub(crate) fn engine(limit: usize) -> Result<(Context, Arc<Memory>)> {
    if !process_has_room(0) {
        return Err(Error::Allocation);
    }
    let memory = Arc::new(Memory {
        limit,
        granted: AtomicUsize::new(GROWTH_STEP.min(limit)),
        used: AtomicUsize::new(0),
        external: AtomicUsize::new(0),
        interrupt_limit: AtomicUsize::new(0),
        exceeded: AtomicBool::new(false),
        interrupt_flag: Arc::default(),
        collections: CollectionSchedule::new(limit),
        runtime: AtomicPtr::default(),
    });
    let context = without_memory_limit(|| {
        Context::full(&Runtime::new_with_alloc(CountingAllocator(memory.clone()))?)
    })?;
    memory.runtime.store(context.get_runtime_ptr(), Relaxed);
    context.with(|ctx| regexp::add_matcher(&ctx, &memory))?;
    context.with(|ctx| frames::save_position_getters(&ctx))?;
    Ok((context, memory))
}

/// Wraps the global allocator to track and limit an engine's memory.
struct CountingAllocator(Arc<Memory>);

impl CountingAllocator {
    fn has_room(&self, size: usize) -> bool {
        // SAFETY: only the engine calls its allocator.
        unsafe { self.0.interrupt_flag.apply_request(&self.0.runtime) };
        let has_room = self.0.has_room(size);
        if has_room && self.0.collections.is_urgent_at(self.0.total(), size) {
            self.request_collection();
        }
        has_room
    }

    /// Makes QuickJS collect garbage before it creates the next object. Collecting inside an
    /// allocation would not be safe.
    #[cold]
    fn request_collection(&self) {
        let runtime = self.0.runtime.load(Relaxed);
        if !runtime.is_null() {
            // SAFETY: only this runtime calls its allocator, so it is alive, and no other thread
            // uses it. The function only stores the number.
            unsafe { qjs::JS_SetGCThreshold(runtime, 0) };
        }
    }

    fn counted(&self, pointer: *mut u8) -> *mut u8 {
        if !pointer.is_null() {
            // SAFETY: `RustAllocator` has just allocated it.
            self.0.add(unsafe { RustAllocator::usable_size(pointer) });
        }
        pointer
    }
}

// SAFETY: `RustAllocator` allocates, measures and frees all memory according to the contract. This
// type only returns null in some cases, which the contract allows.
unsafe impl Allocator for CountingAllocator {
    fn alloc(&mut self, size: usize) -> *mut u8 {
        if self.has_room(size) {
            self.counted(RustAllocator.alloc(size))
        } else {
            std::ptr::null_mut()
        }
    }

    fn calloc(&mut self, count: usize, size: usize) -> *mut u8 {
        if self.has_room(count.saturating_mul(size)) {
            self.counted(RustAllocator.calloc(count, size))
        } else {
            std::ptr::null_mut()
        }
    }

    unsafe fn dealloc(&mut self, pointer: *mut u8) {
        // SAFETY: the engine returns a pointer that it got from here.
        unsafe {
            self.0.subtract(RustAllocator::usable_size(pointer));
            RustAllocator.dealloc(pointer);
        }
    }

    unsafe fn realloc(&mut self, pointer: *mut u8, size: usize) -> *mut u8 {
        if pointer.is_null() {
            return self.alloc(size);
        }
        // SAFETY: as above. If resizing fails, the memory stays unchanged.
        unsafe {
            let before = RustAllocator::usable_size(pointer);
            if size > before && !self.has_room(size - before) {
                return std::ptr::null_mut();
            }
            let resized = RustAllocator.realloc(pointer, size);
            if !resized.is_null() {
                self.0.subtract(before);
                self.0.add(RustAllocator::usable_size(resized));
            }
            resized
        }
    }

    unsafe fn usable_size(pointer: *mut u8) -> usize {
        // SAFETY: as above.
        unsafe { RustAllocator::usable_size(pointer) }
    }
}
