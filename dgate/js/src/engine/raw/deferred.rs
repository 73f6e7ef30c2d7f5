//! Creates, settles and watches the promises of the gateway, without function objects for each of them.
//!
//! The engine gives each new promise two resolving functions, also the promise that `then` or an async function
//! returns. They cost five times as much as the promise itself, and a hook with one `fetch` would need three pairs. So
//! this file does what the engine has no function for:
//!
//! - It creates a promise with the data that the engine would give it.
//! - It settles the promise with the one pair of resolving functions of [`Shortcuts`], which it points at the promise
//!   for that call. Thenables, jobs and unhandled rejections therefore stay with the engine.
//! - It adds a reaction without a resulting promise, as `await` does.
//!
//! [`Shortcuts::new`] compares the structs below with real objects. If they differ, ordinary promises are used.

use rquickjs::atom::PredefinedAtom;
use rquickjs::{Ctx, Error, Function, JsLifetime, Promise, Result, Value, qjs};
use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::ptr::{self, NonNull};

/// The engine's `list_head`: a link of a circular list.
#[repr(C)]
struct Link {
    previous: *mut Link,
    next: *mut Link,
}

/// The engine's `JSPromiseData`.
#[repr(C)]
struct PromiseData {
    /// 0 while it is pending.
    state: c_int,
    /// For the fulfilment and for the rejection.
    reactions: [Link; 2],
    is_handled: u8,
    result: qjs::JSValue,
}

/// The engine's `JSPromiseReactionData`.
#[repr(C)]
struct Reaction {
    link: Link,
    resolving_functions: [qjs::JSValue; 2],
    handler: qjs::JSValue,
}

/// The engine's `JSPromiseFunctionData`.
#[repr(C)]
struct ResolverData {
    promise: qjs::JSValue,
    shared: *mut SharedResolverData,
}

/// The engine's `JSPromiseFunctionDataResolved`, which both functions of a pair use.
#[repr(C)]
struct SharedResolverData {
    references: c_int,
    was_called: u8,
}

/// Gets the results of [`Promises::watch`].
pub(crate) trait SettlementListener {
    /// The promise that is watched under this id has settled. It must not panic.
    fn settled(ctx: &Ctx<'_>, id: u64);
}

/// A pending promise that [`Promises`] can settle.
#[derive(JsLifetime)]
pub(crate) struct Deferred<'js> {
    promise: Promise<'js>,
    /// Only an ordinary promise has its own.
    resolvers: Option<Box<Resolvers<'js>>>,
}

impl<'js> Deferred<'js> {
    pub(crate) fn promise(&self) -> &Promise<'js> {
        &self.promise
    }

    pub(crate) fn into_promise(self) -> Promise<'js> {
        self.promise
    }
}

#[derive(JsLifetime)]
struct Resolvers<'js> {
    resolve: Function<'js>,
    reject: Function<'js>,
}

/// The promises of the gateway in one engine.
pub(crate) struct Promises<'js> {
    /// `None` if the layout is unknown.
    shortcuts: Option<Shortcuts<'js>>,
    is_observed: Cell<bool>,
}

// SAFETY: `'js` is the lifetime of the values, and the only lifetime.
unsafe impl<'js> JsLifetime<'js> for Promises<'js> {
    type Changed<'to> = Promises<'to>;
}

impl<'js> Promises<'js> {
    /// Call it before any module runs, because a module can replace `Promise.prototype.constructor`.
    pub(crate) fn new<L: SettlementListener>(ctx: &Ctx<'js>) -> Result<Self> {
        Ok(Self {
            shortcuts: Shortcuts::new(ctx, Some(call_watcher::<L>))?,
            is_observed: Cell::new(false),
        })
    }

    /// Uses ordinary promises from now on, because an observer has to see each of them.
    pub(crate) fn set_observed(&self) {
        self.is_observed.set(true);
    }

    /// A new pending promise.
    pub(crate) fn deferred(&self, ctx: &Ctx<'js>) -> Result<Deferred<'js>> {
        if let Some(shortcuts) = self.shortcuts() {
            let promise = shortcuts.promise(ctx)?;
            let resolvers = None;
            return Ok(Deferred { promise, resolvers });
        }
        let (promise, resolve, reject) = Promise::new(ctx)?;
        let resolvers = Some(Box::new(Resolvers { resolve, reject }));
        Ok(Deferred { promise, resolvers })
    }

    /// Resolves a promise. Call only this or [`Self::reject`], and only once.
    pub(crate) fn resolve(&self, deferred: &Deferred<'js>, value: &Value<'js>) -> Result<()> {
        self.call_resolver(deferred, |pair| &pair.resolve, value)
    }

    pub(crate) fn reject(&self, deferred: &Deferred<'js>, reason: &Value<'js>) -> Result<()> {
        self.call_resolver(deferred, |pair| &pair.reject, reason)
    }

    fn call_resolver(
        &self,
        deferred: &Deferred<'js>,
        choose: impl for<'a> FnOnce(&'a Resolvers<'js>) -> &'a Function<'js>,
        argument: &Value<'js>,
    ) -> Result<()> {
        if let Some(own) = &deferred.resolvers {
            return choose(own).call((argument.clone(),));
        }
        let Some(shortcuts) = &self.shortcuts else {
            return Err(Error::Unknown);
        };
        // SAFETY: the function is one of the pair that `Shortcuts::new` has checked.
        unsafe { call_for(choose(&shortcuts.resolvers), &deferred.promise, argument) }
    }

    /// Tells the listener when a pending promise has settled, in the job in which `await` would continue. A rejection
    /// counts as handled. Returns false if that needs a real `await`, such as for a subclass with its own `then`.
    pub(crate) fn watch(&self, promise: &Promise<'js>, id: u64) -> Result<bool> {
        let Some(shortcuts) = self.shortcuts() else {
            return Ok(false);
        };
        let Ok(id) = usize::try_from(id) else {
            return Ok(false);
        };
        let constructor: Value = promise.get(PredefinedAtom::Constructor)?;
        if constructor != shortcuts.constructor {
            return Ok(false);
        }
        let watcher = new_watcher(promise.ctx(), shortcuts.watcher_class, id)?;
        // SAFETY: `Shortcuts::new` has checked the layout.
        unsafe { add_reactions(promise, &watcher) }
    }

    /// The shortcuts, if they may be used for another promise.
    fn shortcuts(&self) -> Option<&Shortcuts<'js>> {
        if self.is_observed.get() {
            return None;
        }
        self.shortcuts.as_ref()
    }
}

/// What an engine with the known layout needs.
struct Shortcuts<'js> {
    /// Modules never see these functions.
    resolvers: Resolvers<'js>,
    /// The original `Promise`.
    constructor: Value<'js>,
    promise_class: qjs::JSClassID,
    /// The index of the pointer to the [`PromiseData`] among the words of a promise.
    data_index: usize,
    /// The class of callable objects that hold an id.
    watcher_class: qjs::JSClassID,
}

impl<'js> Shortcuts<'js> {
    fn new(ctx: &Ctx<'js>, listener: qjs::JSClassCall) -> Result<Option<Self>> {
        let (probe, resolve, reject) = Promise::new(ctx)?;
        let resolvers = Resolvers { resolve, reject };
        let watcher_class = register_watcher_class(ctx, listener)?;
        let watcher = new_watcher(ctx, watcher_class, 0)?;
        let Some(data_index) = find_data_index(&probe) else {
            return Ok(None);
        };
        if !has_known_resolvers(&probe, &resolvers) || !has_known_data(&probe, &watcher)? {
            return Ok(None);
        }
        Ok(Some(Self {
            resolvers,
            constructor: probe.get(PredefinedAtom::Constructor)?,
            // SAFETY: the value is alive, and the function only reads it.
            promise_class: unsafe { qjs::JS_GetClassID(probe.as_raw()) },
            data_index,
            watcher_class,
        }))
    }

    fn promise(&self, ctx: &Ctx<'js>) -> Result<Promise<'js>> {
        let raw_ctx = ctx.as_raw().as_ptr();
        // SAFETY: `new` has checked the layout. The engine accepts a promise without data while it creates one, and
        // frees the data with the promise.
        unsafe {
            let promise = owned(ctx, qjs::JS_NewObjectClass(raw_ctx, self.promise_class))?;
            let data = allocate::<PromiseData>(ctx)?;
            (*data).state = 0;
            (*data).is_handled = 0;
            (*data).result = qjs::JS_UNDEFINED;
            for index in 0..2 {
                let list = &raw mut (*data).reactions[index];
                (*list).previous = list;
                (*list).next = list;
            }
            let words = qjs::JS_VALUE_GET_PTR(promise.as_raw()).cast::<*mut PromiseData>();
            words.add(self.data_index).write(data);
            Ok(promise.ref_promise().clone())
        }
    }
}

/// Calls a resolving function as if it belonged to this promise.
///
/// # Safety
/// `resolver` is a resolving function, and has the layout of [`ResolverData`].
unsafe fn call_for<'js>(
    resolver: &Function<'js>,
    promise: &Promise<'js>,
    argument: &Value<'js>,
) -> Result<()> {
    let ctx = promise.ctx();
    let raw_ctx = ctx.as_raw().as_ptr();
    let data = data_of::<ResolverData>(resolver);
    let mut argument = argument.as_raw();
    // SAFETY: the function holds a counted reference at all times, as the garbage collector expects. A getter of `then`
    // may settle other promises during the call, so each call restores the promise that it has found.
    unsafe {
        let target = &raw mut (*data).promise;
        let outer = target.replace(qjs::JS_DupValue(raw_ctx, promise.as_raw()));
        (*(*data).shared).was_called = 0;
        let this = qjs::JS_UNDEFINED;
        let result = qjs::JS_Call(raw_ctx, resolver.as_raw(), this, 1, &raw mut argument);
        qjs::JS_FreeValue(raw_ctx, target.replace(outer));
        owned(ctx, result).map(drop)
    }
}

/// Adds a handler for both results of a promise. Returns false if the promise is not pending.
///
/// # Safety
/// The engine has the layouts of [`PromiseData`] and [`Reaction`].
unsafe fn add_reactions<'js>(promise: &Promise<'js>, handler: &Value<'js>) -> Result<bool> {
    let ctx = promise.ctx();
    let data = data_of::<PromiseData>(promise);
    // SAFETY: `promise` keeps its data alive. The engine frees the reactions and their values.
    unsafe {
        if !qjs::JS_IsPromise(promise.as_raw()) || (*data).state != 0 {
            return Ok(false);
        }
        for index in 0..2 {
            let list = &raw mut (*data).reactions[index];
            let last = (*list).previous;
            let reaction = allocate::<Reaction>(ctx)?;
            reaction.write(Reaction {
                link: Link {
                    previous: last,
                    next: list,
                },
                resolving_functions: [qjs::JS_UNDEFINED; 2],
                handler: qjs::JS_DupValue(ctx.as_raw().as_ptr(), handler.as_raw()),
            });
            (*last).next = reaction.cast();
            (*list).previous = reaction.cast();
        }
        (*data).is_handled = 1;
    }
    Ok(true)
}

fn register_watcher_class(ctx: &Ctx<'_>, call: qjs::JSClassCall) -> Result<qjs::JSClassID> {
    let definition = qjs::JSClassDef {
        class_name: c"Function".as_ptr(),
        finalizer: None,
        gc_mark: None,
        call,
        exotic: ptr::null_mut(),
    };
    let mut class = 0;
    // SAFETY: the context is alive, and the engine copies the definition.
    let status = unsafe {
        let runtime = qjs::JS_GetRuntime(ctx.as_raw().as_ptr());
        qjs::JS_NewClassID(runtime, &raw mut class);
        qjs::JS_NewClass(runtime, class, &raw const definition)
    };
    if status < 0 {
        return Err(Error::Allocation);
    }
    Ok(class)
}

fn new_watcher<'js>(ctx: &Ctx<'js>, class: qjs::JSClassID, id: usize) -> Result<Value<'js>> {
    // SAFETY: the class is registered, and nothing follows its pointer, which is only a number.
    unsafe {
        let watcher = owned(ctx, qjs::JS_NewObjectClass(ctx.as_raw().as_ptr(), class))?;
        qjs::JS_SetOpaque(watcher.as_raw(), ptr::without_provenance_mut(id));
        Ok(watcher)
    }
}

unsafe extern "C" fn call_watcher<L: SettlementListener>(
    raw_ctx: *mut qjs::JSContext,
    watcher: qjs::JSValue,
    _this: qjs::JSValue,
    _count: c_int,
    _arguments: *mut qjs::JSValue,
    _flags: c_int,
) -> qjs::JSValue {
    if let Some(context) = NonNull::new(raw_ctx) {
        let mut class = 0;
        // SAFETY: the engine calls this on the thread that holds its lock, and nothing here outlives the call.
        unsafe {
            let id = qjs::JS_GetAnyOpaque(watcher, &raw mut class).addr();
            L::settled(&Ctx::from_raw(context), id as u64);
        }
    }
    qjs::JS_UNDEFINED
}

/// Finds the word of a promise that points to its data.
fn find_data_index(promise: &Promise<'_>) -> Option<usize> {
    let data = data_of::<c_void>(promise);
    // SAFETY: an object is one allocation of the engine, which is read only within its size.
    unsafe {
        let words = qjs::JS_VALUE_GET_PTR(promise.as_raw()).cast::<*mut c_void>();
        let count = allocated_size(promise.ctx(), words) / size_of::<*mut c_void>();
        (0..count).find(|index| words.add(*index).read_volatile() == data)
    }
}

/// Whether the functions of a new promise have the layout of [`ResolverData`].
fn has_known_resolvers<'js>(promise: &Promise<'js>, resolvers: &Resolvers<'js>) -> bool {
    let ctx = promise.ctx();
    let resolve = data_of::<ResolverData>(&resolvers.resolve);
    let reject = data_of::<ResolverData>(&resolvers.reject);
    // SAFETY: each struct is read only after its size was checked.
    unsafe {
        let is_for_promise =
            |data: *mut ResolverData| has_size_of(ctx, data) && is_same((*data).promise, promise);
        if !is_for_promise(resolve) || !is_for_promise(reject) {
            return false;
        }
        let shared = (*resolve).shared;
        shared == (*reject).shared
            && has_size_of(ctx, shared)
            && (*shared).references == 2
            && (*shared).was_called == 0
    }
}

/// Whether a new promise has the layout of [`PromiseData`], and then gets reactions with that of [`Reaction`].
fn has_known_data<'js>(promise: &Promise<'js>, handler: &Value<'js>) -> Result<bool> {
    let ctx = promise.ctx();
    let data = data_of::<PromiseData>(promise);
    // SAFETY: each struct is read only after its size was checked. The result of `then` is ours.
    unsafe {
        if !has_size_of(ctx, data) {
            return Ok(false);
        }
        let lists = [0, 1].map(|index| &raw mut (*data).reactions[index]);
        let is_empty = |list: *mut Link| (*list).next == list && (*list).previous == list;
        let is_new = (*data).state == 0
            && (*data).is_handled == 0
            && qjs::JS_IsUndefined((*data).result)
            && lists.into_iter().all(is_empty);
        if !is_new {
            return Ok(false);
        }
        let raw_ctx = ctx.as_raw().as_ptr();
        let raw_handler = handler.as_raw();
        let derived = qjs::JS_PromiseThen(raw_ctx, promise.as_raw(), raw_handler, raw_handler);
        owned(ctx, derived)?;
        let has_reaction = |list: *mut Link| {
            let reaction = (*list).next.cast::<Reaction>();
            !is_empty(list) && has_size_of(ctx, reaction) && is_same((*reaction).handler, handler)
        };
        Ok((*data).is_handled == 1 && lists.into_iter().all(has_reaction))
    }
}

fn is_same(raw: qjs::JSValue, object: &Value<'_>) -> bool {
    // SAFETY: the functions read the tag and the pointer, and do not follow it.
    unsafe {
        qjs::JS_IsObject(raw)
            && qjs::JS_VALUE_GET_PTR(raw) == qjs::JS_VALUE_GET_PTR(object.as_raw())
    }
}

/// The native data of an object.
fn data_of<T>(object: &Value<'_>) -> *mut T {
    let mut class = 0;
    // SAFETY: the value is alive, and the function only reads it.
    unsafe { qjs::JS_GetAnyOpaque(object.as_raw(), &raw mut class).cast() }
}

/// # Safety
/// `block` is null or an allocation of the engine.
unsafe fn allocated_size<T>(ctx: &Ctx<'_>, block: *mut T) -> usize {
    // SAFETY: see above.
    unsafe { qjs::js_malloc_usable_size(ctx.as_raw().as_ptr(), block.cast_const().cast()) as usize }
}

/// # Safety
/// As for [`allocated_size`].
unsafe fn has_size_of<T>(ctx: &Ctx<'_>, block: *mut T) -> bool {
    /// The engine rounds the sizes of small allocations up to a multiple of this.
    const ALIGNMENT: usize = 8;
    // SAFETY: see above.
    unsafe { allocated_size(ctx, block) == size_of::<T>().next_multiple_of(ALIGNMENT) }
}

/// Uninitialized memory that the engine can free.
fn allocate<T>(ctx: &Ctx<'_>) -> Result<*mut T> {
    // SAFETY: the context is alive. The function throws if it returns null.
    let block = unsafe { qjs::js_malloc(ctx.as_raw().as_ptr(), size_of::<T>() as qjs::size_t) };
    if block.is_null() {
        return Err(Error::Exception);
    }
    Ok(block.cast())
}

/// # Safety
/// The caller owns `result`, which comes from a function of this engine.
unsafe fn owned<'js>(ctx: &Ctx<'js>, result: qjs::JSValue) -> Result<Value<'js>> {
    // SAFETY: see above.
    unsafe {
        if qjs::JS_IsException(result) {
            return Err(Error::Exception);
        }
        Ok(Value::from_raw(ctx.clone(), result))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes the ids to the global `log`.
    struct Logger;

    impl SettlementListener for Logger {
        fn settled(ctx: &Ctx<'_>, id: u64) {
            ctx.eval::<(), _>(format!("void log.push({id})")).unwrap();
        }
    }

    /// Runs a test and its jobs, and returns the log.
    fn logged(test: impl for<'js> FnOnce(&Ctx<'js>, &Promises<'js>)) -> String {
        let (context, _) = crate::engine::raw::engine(usize::MAX).unwrap();
        context.with(|ctx| {
            ctx.eval::<(), _>("var log = [];").unwrap();
            let promises = Promises::new::<Logger>(&ctx).unwrap();
            test(&ctx, &promises);
            ctx.run_gc();
            while ctx.execute_pending_job() {}
            ctx.eval("log.join()").unwrap()
        })
    }

    fn value<'js>(ctx: &Ctx<'js>, source: &str) -> Value<'js> {
        ctx.eval(source).unwrap()
    }

    #[test]
    fn the_engine_has_the_known_layout() {
        logged(|_, promises| assert!(promises.shortcuts().is_some()));
    }

    #[test]
    fn promises_settle_like_ordinary_ones() {
        for is_observed in [false, true] {
            let log = logged(|ctx, promises| {
                if is_observed {
                    promises.set_observed();
                }
                let all = [(); 3].map(|()| promises.deferred(ctx).unwrap());
                let follow = "(p) => void p.then((v) => log.push(v), (e) => log.push(`!${e}`))";
                let follow: Function = ctx.eval(follow).unwrap();
                for deferred in &all {
                    follow.call::<_, ()>((deferred.promise().clone(),)).unwrap();
                }
                let thenable = value(ctx, "({ then: (resolve) => resolve('a') })");
                promises.resolve(&all[0], &thenable).unwrap();
                promises.reject(&all[1], &value(ctx, "'b'")).unwrap();
                promises.resolve(&all[2], &value(ctx, "'c'")).unwrap();
            });
            assert_eq!(log, "!b,c,a");
        }
    }

    #[test]
    fn watchers_run_in_the_order_of_the_reactions() {
        for settle in ["resolve", "reject"] {
            let log = logged(|ctx, promises| {
                value(ctx, "var made = Promise.withResolvers();");
                value(ctx, "made.promise.finally(() => log.push('before'))");
                let promise: Promise = ctx.eval("made.promise").unwrap();
                assert!(promises.watch(&promise, 7).unwrap());
                value(ctx, "made.promise.finally(() => log.push('after'))");
                value(ctx, &format!("made.{settle}()"));
            });
            assert_eq!(log, "before,7,after");
        }
    }

    #[test]
    fn subclasses_and_settled_promises_need_await() {
        logged(|ctx, promises| {
            for source in [
                "new (class extends Promise {})(() => {})",
                "Promise.resolve()",
            ] {
                let promise: Promise = ctx.eval(source).unwrap();
                assert!(!promises.watch(&promise, 1).unwrap(), "{source}");
            }
        });
    }
}
