//! An engine's Rust-side state: the current invocation, pending operations, and the JavaScript
//! functions that Rust calls. It is stored as runtime userdata, because a JavaScript value that
//! outlived the runtime would abort the process.
//!
//! `labels` propagates async context through promises, `owners` attributes running code to
//! requests, `long_lived` starts sockets and timers, `broken` detects permanently failed
//! clients, `broadcasts` calls the listeners of `BroadcastChannel`, and `stuck` finds promises that
//! can never settle.

pub(crate) mod broadcasts;
mod broken;
mod labels;
mod long_lived;
mod owners;
pub(crate) mod stuck;

use super::call::{Call, Role};
use super::call_site::CallSite;
use super::clock::Clock;
use super::code::{Hook, TopLevel};
use super::glue::Glue;
use super::header_strings::HeaderStringCache;
use super::host_environment::HostEnvironment;
use super::json::Parser;
use super::keys::KeyCache;
use super::message_memory::{Exemptions, MAX_EXEMPT_BYTES, MessageMemory};
use super::missing_members::MissingMembers;
use super::operation::{Outcome, Resolvers, StartedOperation, dom_exception, throw_dom};
use super::plugin_entry::EntryPrototypes;
use super::raw::data::{self, DataRef};
use super::raw::ids::IdMap;
use super::raw::promises::address;
use super::raw::{Memory, MemoryCharge};
use super::resources::EngineResources;
use super::source_maps::SourceMaps;
use super::states::RetainedStates;
use crate::engine::invoke::Invoke;
use broadcasts::Channels;
use futures_util::future::{AbortHandle, BoxFuture};
use labels::Labels;
use long_lived::DeferredOperation;
use owners::{Owner, Owners};
use rquickjs::{Ctx, Exception, Function, JsLifetime, Object, Promise, Result, Value};
use std::borrow::Cow;
use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use stuck::{PromiseOrigins, detects_stuck_hooks};
use url::Url;

/// The longest cached URL, in bytes.
const MAX_CACHED_URL: usize = 1024;

/// A promise that an operation will settle.
#[derive(JsLifetime)]
struct PendingOperation<'js> {
    promise: Promise<'js>,
    resolvers: Resolvers<'js>,
    owner: Owner,
    abort: Option<AbortHandle>,
    /// Whether this is a timer or socket operation. These may end without settling their promise,
    /// through `clearTimeout` or with their invocation.
    timer: bool,
    /// The ID of the socket that the operation uses.
    socket: Option<u64>,
}

/// What an operation waits for, and what happens to its promise if it is cancelled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OperationKind {
    /// I/O. The promise is rejected.
    Work,
    /// Time. The promise is rejected.
    Sleep,
    /// Time. The promise never settles.
    Timer,
}

/// An operation whose invocation has ended.
#[derive(JsLifetime)]
struct Orphan<'js> {
    pending: PendingOperation<'js>,
    reason: String,
}

/// Maximum number of unhandled rejections reported per entry into the engine.
const MAX_UNHANDLED: usize = 64;

/// A rejected promise and its reason.
#[derive(JsLifetime)]
pub(crate) struct Rejection<'js> {
    /// `None` if `labels.rs` detected the rejection, because it knows only the address.
    pub(crate) promise: Option<Value<'js>>,
    pub(crate) address: usize,
    pub(crate) reason: Value<'js>,
    /// The call that rejected the promise, or `None` for top-level code.
    pub(crate) call: Option<Arc<Call>>,
}

/// The result of an awaited hook.
#[derive(JsLifetime)]
pub(crate) enum SettledPromise<'js> {
    Fulfilled(Value<'js>),
    Rejected(Value<'js>),
}

/// An invocation and the result of its hook.
#[derive(JsLifetime)]
struct RegisteredCall<'js> {
    call: Weak<Call>,
    settled: Option<SettledPromise<'js>>,
    /// A `WeakRef` to the hook's promise, while stuck hooks are being detected.
    promise: Option<Object<'js>>,
}

/// The `ctx` objects of running hooks, by invocation ID. The newest is stored inline, because most
/// hooks finish synchronously.
#[derive(Default, JsLifetime)]
pub(crate) struct Contexts<'js> {
    newest: u64,
    context: Option<Object<'js>>,
    others: IdMap<Object<'js>>,
}

impl<'js> Contexts<'js> {
    pub(crate) fn insert(&mut self, id: u64, context: Object<'js>) {
        let older = std::mem::replace(&mut self.newest, id);
        if let Some(context) = self.context.replace(context) {
            self.others.insert(older, context);
        }
    }

    pub(crate) fn get(&self, id: u64) -> Option<&Object<'js>> {
        if self.newest == id {
            self.context.as_ref()
        } else {
            self.others.get(&id)
        }
    }

    pub(crate) fn remove(&mut self, id: u64) -> Option<Object<'js>> {
        if self.newest == id {
            self.context.take()
        } else {
            self.others.remove(&id)
        }
    }
}

/// The memory that an engine's bodies use outside the JavaScript heap, in bytes.
#[derive(Default)]
pub(crate) struct BufferUsage {
    pub(crate) bodies: AtomicUsize,
    /// Decompression windows for request bodies.
    pub(crate) windows: AtomicUsize,
    /// The engine, once it has loaded.
    pub(crate) collector: OnceLock<Weak<dyn GarbageCollector>>,
}

/// Lets code outside an engine free the objects that only reference cycles keep alive.
pub(crate) trait GarbageCollector: Send + Sync {
    /// Collects garbage, unless the engine is in use or has done so recently.
    fn collect_garbage(self: Arc<Self>);
}

/// The functions of one module, in the order of [`Hook`].
pub(crate) type HookFunctions<'js> = Vec<Option<Function<'js>>>;

/// The per-engine state that native functions access through `vm(ctx)`.
#[derive(JsLifetime)]
pub(crate) struct Vm<'js> {
    /// Lets native loops check the CPU limit, because the interrupt handler cannot stop them.
    pub(crate) clock: Arc<Clock>,
    pub(crate) parser: Parser<'js>,
    /// The original QuickJS `JSON.parse`.
    pub(crate) quickjs_json_parse: RefCell<Option<Function<'js>>>,
    /// The object keys that were recently written as JSON, each with its quotes and colon.
    pub(crate) serialized_keys: KeyCache<'js>,
    pub(crate) header_strings: HeaderStringCache<'js>,
    pub(crate) memory: Arc<Memory>,
    /// Source maps for `error.stack`.
    pub(crate) maps: Arc<SourceMaps>,
    /// Each module's hooks, by module index.
    pub(crate) hooks: RefCell<Vec<HookFunctions<'js>>>,
    /// All exports of each module, by the same index.
    pub(crate) exports: RefCell<Vec<Object<'js>>>,
    pub(crate) glue: RefCell<Option<Glue<'js>>>,
    labels: Labels<'js>,
    owners: Owners,
    origins: PromiseOrigins<'js>,
    pub(crate) resources: Arc<EngineResources>,
    deferred: RefCell<Vec<DeferredOperation>>,
    channels: Channels<'js>,
    /// The promises that were still pending after loading. Tracked only in engines with persistent
    /// sockets.
    top_level_promises: RefCell<Vec<Value<'js>>>,
    /// The exports of loaded optional built-in modules. An entry is `None` while its module is
    /// being evaluated.
    pub(crate) optional_exports: RefCell<BTreeMap<String, Option<Object<'js>>>>,
    /// Each module's load-time environment.
    pub(crate) top_level: Arc<[TopLevel]>,
    /// The index of the module that is loading.
    pub(crate) loading: Cell<usize>,
    /// Receives top-level console output during an Admin API test run.
    pub(crate) isolated: Option<Arc<dyn HostEnvironment>>,
    /// Cached `env` objects, by `Env::id`.
    pub(crate) envs: RefCell<BTreeMap<u64, Object<'js>>>,
    pub(crate) entry_prototypes: EntryPrototypes<'js>,
    pub(crate) exempt_messages: Exemptions,
    pub(crate) missing_members: MissingMembers,
    pub(crate) states: RefCell<RetainedStates<'js>>,
    /// The stack pointer at the time the engine was entered.
    pub(crate) stack_top: Cell<usize>,
    pending: RefCell<IdMap<PendingOperation<'js>>>,
    orphans: RefCell<Vec<Orphan<'js>>>,
    /// The call that owns the running code. It can change between promise jobs.
    pub(crate) current: RefCell<Option<Arc<Call>>>,
    pub(crate) contexts: RefCell<Contexts<'js>>,
    /// Invocations that JavaScript refers to by id.
    calls: RefCell<IdMap<RegisteredCall<'js>>>,
    /// Newly started operations, which the call that entered the engine will poll.
    pub(crate) outbox: RefCell<Vec<StartedOperation>>,
    /// Unhandled rejections.
    pub(crate) unhandled: RefCell<Vec<Rejection<'js>>>,
    pub(crate) buffered: Arc<BufferUsage>,
    /// The low-water mark of `buffered` since it last triggered garbage collection.
    pub(crate) buffered_low_water: Cell<usize>,
    last_id: Cell<u64>,
    /// Caches the last parsed URL, because modules often fetch the same URL repeatedly.
    url: RefCell<Option<(Box<str>, Url)>>,
}

impl<'js> Vm<'js> {
    pub(crate) fn new(
        clock: Arc<Clock>,
        memory: Arc<Memory>,
        resources: Arc<EngineResources>,
        maps: Arc<SourceMaps>,
        top_level: Arc<[TopLevel]>,
        isolated: Option<Arc<dyn HostEnvironment>>,
    ) -> Self {
        Self {
            parser: Parser::new(clock.clone()),
            quickjs_json_parse: RefCell::default(),
            serialized_keys: KeyCache::default(),
            clock,
            memory,
            maps,
            header_strings: HeaderStringCache::default(),
            hooks: RefCell::default(),
            exports: RefCell::default(),
            glue: RefCell::default(),
            labels: Labels::default(),
            owners: Owners::default(),
            origins: PromiseOrigins::default(),
            resources,
            deferred: RefCell::default(),
            channels: Channels::default(),
            top_level_promises: RefCell::default(),
            optional_exports: RefCell::default(),
            top_level,
            loading: Cell::default(),
            isolated,
            envs: RefCell::default(),
            entry_prototypes: EntryPrototypes::default(),
            exempt_messages: Exemptions::default(),
            missing_members: MissingMembers::default(),
            states: RefCell::default(),
            stack_top: Cell::default(),
            pending: RefCell::default(),
            orphans: RefCell::default(),
            current: RefCell::default(),
            contexts: RefCell::default(),
            calls: RefCell::default(),
            outbox: RefCell::default(),
            unhandled: RefCell::default(),
            buffered: Arc::default(),
            buffered_low_water: Cell::default(),
            last_id: Cell::default(),
            url: RefCell::default(),
        }
    }

    /// Records the current stack pointer.
    #[inline]
    pub(crate) fn mark_stack(&self) {
        let here = 0_u8;
        self.stack_top.set(std::ptr::from_ref(&here).addr());
    }

    /// Returns the stack growth since [`Self::mark_stack`], in bytes.
    pub(crate) fn stack_used(&self) -> usize {
        let here = 0_u8;
        self.stack_top
            .get()
            .abs_diff(std::ptr::from_ref(&here).addr())
    }

    /// The exports of an optional built-in module, if it is loaded.
    pub(crate) fn loaded(&self, name: &str) -> Option<Object<'js>> {
        self.optional_exports.borrow().get(name)?.clone()
    }

    /// Returns the JavaScript glue functions. Fails until the built-in modules have loaded.
    pub(crate) fn glue(&self) -> Result<Ref<'_, Glue<'js>>> {
        Ref::filter_map(self.glue.borrow(), Option::as_ref).map_err(|_| rquickjs::Error::Unknown)
    }

    /// The function that the module with this index exports for a hook.
    pub(crate) fn hook(&self, index: usize, hook: Hook) -> Option<Function<'js>> {
        self.hooks.borrow().get(index)?[hook as usize].clone()
    }

    /// Returns the current invocation. `what` names the attempted action in error messages.
    ///
    /// # Errors
    /// The module is still loading, or the invocation has ended.
    pub(crate) fn call(&self, ctx: &Ctx<'js>, what: &str) -> Result<Arc<Call>> {
        match &*self.current.borrow() {
            Some(call) if !call.closed.load(Relaxed) => Ok(call.clone()),
            Some(call) => Err(throw_dom(ctx, "AbortError", &call.describe_end(""))),
            None => Err(Exception::throw_type(
                ctx,
                &format!(
                    "{what} is only possible during a request, not while the module is loading"
                ),
            )),
        }
    }

    /// Charges Rust memory held by a JavaScript object to the memory limit.
    ///
    /// # Errors
    /// The memory limit is exceeded. The invocation ends as soon as the engine returns.
    pub(crate) fn charge(&self, ctx: &Ctx<'js>, size: usize) -> Result<MemoryCharge> {
        MemoryCharge::new(&self.memory, size).ok_or_else(|| {
            Exception::throw_range(ctx, "the memory limit of the module is exceeded")
        })
    }

    /// Like [`Self::charge`], for a message. See `message_memory.rs`.
    #[inline]
    pub(crate) fn charge_message(&self, ctx: &Ctx<'js>, size: usize) -> Result<MessageMemory> {
        if size <= MAX_EXEMPT_BYTES
            && let Some(memory) = self.exempt_messages.take()
        {
            return Ok(memory);
        }
        if let Some(call) = &*self.current.borrow()
            && call.role == Role::Hook
            && !call.closed.load(Relaxed)
            && let Some(memory) = call.deferred_charges.defer(size)
        {
            return Ok(memory);
        }
        Ok(MessageMemory::charged(size, self.charge(ctx, size)?))
    }

    /// Whether the running hook's module has `api: workers`. `None` while the modules are loading.
    pub(crate) fn runs_worker(&self) -> Option<bool> {
        let index = self.current.borrow().as_ref()?.module.index;
        let module = self.top_level.get(index);
        Some(module.is_some_and(|module| module.is_worker))
    }

    /// Charges the running function in a profile with time that another thread has used for it.
    pub(crate) fn profile_offloaded_time(&self, ctx: &Ctx<'js>, spent: Duration) {
        let flag = self.memory.interrupt_flag();
        if flag.is_sampling() {
            flag.sampler().add_offloaded_time(spent);
            flag.sample(ctx);
        }
    }

    /// Parses an absolute URL.
    pub(crate) fn parse_url(&self, text: &str) -> std::result::Result<Url, url::ParseError> {
        if let Some((entry, url)) = &*self.url.borrow()
            && **entry == *text
        {
            return Ok(url.clone());
        }
        let url = Url::parse(text)?;
        if text.len() <= MAX_CACHED_URL {
            self.url.replace(Some((text.into(), url.clone())));
        }
        Ok(url)
    }

    /// Starts an operation for the current invocation and returns its ID and promise. The `Call`
    /// argument proves that an invocation exists.
    pub(crate) fn start(
        &self,
        ctx: &Ctx<'js>,
        _: &Call,
        work: impl Future<Output = Outcome> + Send + 'static,
    ) -> Result<(u64, Promise<'js>)> {
        self.begin(ctx, None, OperationKind::Work, None, Box::pin(work))
    }

    /// Like [`Self::start`], for a delay.
    pub(crate) fn start_sleep(
        &self,
        ctx: &Ctx<'js>,
        _: &Call,
        delay: impl Future<Output = Outcome> + Send + 'static,
    ) -> Result<(u64, Promise<'js>)> {
        self.begin(ctx, None, OperationKind::Sleep, None, Box::pin(delay))
    }

    /// Like [`Self::start`], for an operation that [`Self::cancel`] can end.
    pub(crate) fn start_cancellable(
        &self,
        ctx: &Ctx<'js>,
        _: &Call,
        work: impl Future<Output = Outcome> + Send + 'static,
    ) -> Result<(u64, Promise<'js>)> {
        self.abortable(ctx, None, OperationKind::Work, work)
    }

    /// Like [`Self::start`], for an internal timer. If the timer is cancelled, its promise never
    /// settles.
    pub(crate) fn start_timer(
        &self,
        ctx: &Ctx<'js>,
        _: &Call,
        id: Option<u64>,
        work: impl Future<Output = Outcome> + Send + 'static,
    ) -> Result<(u64, Promise<'js>)> {
        self.abortable(ctx, id, OperationKind::Timer, work)
    }

    fn abortable(
        &self,
        ctx: &Ctx<'js>,
        id: Option<u64>,
        kind: OperationKind,
        work: impl Future<Output = Outcome> + Send + 'static,
    ) -> Result<(u64, Promise<'js>)> {
        let (work, abort) = futures_util::future::abortable(work);
        let work = Box::pin(async move { work.await.unwrap_or(Outcome::Undefined) });
        self.begin(ctx, id, kind, Some(abort), work)
    }

    fn next_id(&self) -> u64 {
        // IDs start at 1, so that timer IDs are truthy.
        self.last_id.set(self.last_id.get() + 1);
        self.last_id.get()
    }

    /// Hands an operation to the call that will poll it.
    fn deliver(&self, call: &Call, operation: StartedOperation) {
        if self.is_initiator(call) {
            self.outbox.borrow_mut().push(operation);
        } else {
            call.inherit(operation);
        }
    }

    fn begin(
        &self,
        ctx: &Ctx<'js>,
        id: Option<u64>,
        kind: OperationKind,
        abort: Option<AbortHandle>,
        work: BoxFuture<'static, Outcome>,
    ) -> Result<(u64, Promise<'js>)> {
        let owner = self.owner();
        let (promise, resolvers) = self.operation_promise(ctx, &owner)?;
        let id = id.unwrap_or_else(|| self.next_id());
        let pending = PendingOperation {
            promise: promise.clone(),
            resolvers,
            owner,
            abort,
            timer: kind == OperationKind::Timer,
            socket: None,
        };
        self.pending.borrow_mut().insert(id, pending);
        if let Some(call) = &*self.current.borrow() {
            let is_timer = kind != OperationKind::Work;
            self.deliver(call, StartedOperation { id, work, is_timer });
        }
        Ok((id, promise))
    }

    /// Captures the current stack trace for use if the operation fails.
    pub(crate) fn capture_call_site(&self, ctx: &Ctx<'js>, id: u64) -> Result<()> {
        // Capture before borrowing, because this may run a module's `Error.prepareStackTrace`.
        let call_site = CallSite::capture(ctx)?;
        if let Some(pending) = self.pending.borrow_mut().get_mut(&id) {
            pending.resolvers.call_site = Some(call_site);
        }
        Ok(())
    }

    /// Ends an operation early and rejects its promise with `reason`.
    pub(crate) fn cancel(&self, id: u64, reason: Value<'js>) -> Result<()> {
        let Some(pending) = self.pending.borrow_mut().remove(&id) else {
            return Ok(());
        };
        if let Some(abort) = pending.abort {
            abort.abort();
        }
        self.label_rejection(&pending.promise, pending.owner, &reason)?;
        pending.resolvers.reject(reason)
    }

    /// Cancels a timer. IDs of other operations are ignored.
    pub(crate) fn drop_timer(&self, id: u64) {
        let mut pending = self.pending.borrow_mut();
        if pending
            .get(&id)
            .is_some_and(|p| p.timer && p.abort.is_some())
            && let Some(abort) = pending.remove(&id).and_then(|p| p.abort)
        {
            abort.abort();
        }
    }

    /// Settles the promise of a finished operation.
    pub(crate) fn complete(&self, ctx: &Ctx<'js>, id: u64, outcome: Outcome) -> Result<()> {
        // Missing if the operation was cancelled.
        let Some(pending) = self.pending.borrow_mut().remove(&id) else {
            return Ok(());
        };
        self.owners.socket.set(pending.socket);
        let value = outcome.value(ctx, &self.parser);
        pending.resolvers.settle(ctx, value)?;
        self.expect_rejection_handler(&pending.promise);
        Ok(())
    }

    /// Removes an ended invocation's operations. Timer promises are dropped.
    /// [`Self::reject_orphaned_promises`] rejects the other promises, because module globals may
    /// still reference them.
    pub(crate) fn abandon(&self, call: &Call, operations: &[u64]) {
        let mut pending = self.pending.borrow_mut();
        let abandoned = operations.iter().filter_map(|id| pending.remove(id));
        let orphans = abandoned
            .filter(|operation| !operation.timer)
            .map(|pending| Orphan {
                pending,
                reason: call.describe_end(" that started this operation"),
            });
        self.orphans.borrow_mut().extend(orphans);
    }

    /// Whether the hook's promise is still pending.
    pub(crate) fn is_waiting(&self, call: &Call) -> bool {
        let calls = self.calls.borrow();
        calls
            .get(&call.id)
            .is_some_and(|entry| entry.settled.is_none())
    }

    /// Cancels a hook's response stream in the background after the client has disconnected.
    pub(crate) fn discard_result(&self, call: &Arc<Call>) -> Result<()> {
        let result = match self
            .calls
            .borrow()
            .get(&call.id)
            .map(|entry| &entry.settled)
        {
            Some(Some(SettledPromise::Fulfilled(result))) => result.clone(),
            _ => return Ok(()),
        };
        let discard = self.glue()?.discard.clone();
        self.begin_background_work(call);
        discard.invoke((result, call.id as f64))
    }

    /// Whether these operations are timers or have ended.
    pub(crate) fn are_timers(&self, operations: &[u64]) -> bool {
        let pending = self.pending.borrow();
        operations
            .iter()
            .filter_map(|id| pending.get(id))
            .all(|operation| operation.timer)
    }

    /// Whether [`Self::reject_orphaned_promises`] has anything to do.
    pub(crate) fn has_orphaned_promises(&self) -> bool {
        !self.orphans.borrow().is_empty()
    }

    /// Rejects the remaining promises of ended invocations.
    pub(crate) fn reject_orphaned_promises(&self, ctx: &Ctx<'js>) -> Result<()> {
        for Orphan { pending, reason } in self.orphans.take() {
            let error = dom_exception(ctx, "AbortError", &reason)?;
            self.label_rejection(&pending.promise, pending.owner, &error)?;
            pending.resolvers.reject(error)?;
        }
        Ok(())
    }

    /// Records a rejection that nothing has handled so far.
    pub(crate) fn add_unhandled(
        &self,
        promise: Option<Value<'js>>,
        address: usize,
        reason: Value<'js>,
    ) {
        let mut unhandled = self.unhandled.borrow_mut();
        if unhandled.len() < MAX_UNHANDLED {
            unhandled.push(Rejection {
                promise,
                address,
                reason,
                call: self.current.borrow().clone(),
            });
        }
    }

    /// Records that the rejection of a promise is handled.
    pub(crate) fn remove_unhandled(&self, promise: &Value<'js>, reason: &Value<'js>) {
        let address = address(promise);
        let mut unhandled = self.unhandled.borrow_mut();
        unhandled.retain(|known| known.address != address || known.reason != *reason);
    }

    /// Makes all waiting invocations enter the engine.
    pub(crate) fn wake_all(&self) {
        let calls = self.calls.borrow();
        for call in calls.values().filter_map(|entry| entry.call.upgrade()) {
            call.request_reentry();
        }
    }

    /// Returns an open invocation that can take over the remaining work of `except`. Picks the
    /// newest, because it has the most time left.
    pub(crate) fn other_open_call(&self, except: u64) -> Option<Arc<Call>> {
        let mut newest: Option<Arc<Call>> = None;
        // Compare IDs before upgrading, because thousands of clients may disconnect simultaneously.
        for (&id, entry) in self.calls.borrow().iter() {
            let is_newer = newest.as_ref().is_none_or(|newest| id > newest.id);
            if is_newer
                && id != except
                && let Some(call) = entry.call.upgrade()
                && !call.closed.load(Relaxed)
            {
                newest = Some(call);
            }
        }
        newest
    }

    /// Registers an invocation by its id, for [`Self::settle`] and [`Self::background_ended`].
    pub(crate) fn register(&self, call: &Arc<Call>) {
        if !call.registered.swap(true, Relaxed) {
            let entry = RegisteredCall {
                call: Arc::downgrade(call),
                settled: None,
                promise: None,
            };
            self.calls.borrow_mut().insert(call.id, entry);
        }
    }

    /// Passes the result of a pending promise to [`Self::settle`] as soon as there is one. The
    /// invocation must be registered.
    pub(crate) fn watch(&self, id: u64, promise: Promise<'js>) -> Result<()> {
        if detects_stuck_hooks() {
            self.track_result(id, &promise)?;
        }
        // The reaction only stores the result, so it needs no async context.
        self.skip_next_label(&promise);
        let watch = self.glue()?.watch.clone();
        watch.invoke::<()>((promise, id as f64))?;
        self.clear_skipped_label();
        Ok(())
    }

    /// Takes the hook's result if its promise has settled, and unregisters the invocation unless it
    /// has background work.
    pub(crate) fn take_settled(&self, call: &Call) -> Option<SettledPromise<'js>> {
        let mut calls = self.calls.borrow_mut();
        let settled = calls.get_mut(&call.id)?.settled.take()?;
        if call.background.load(Relaxed) == 0 {
            calls.remove(&call.id);
            call.registered.store(false, Relaxed);
        }
        Some(settled)
    }

    /// Records that an invocation has background work after its response, until
    /// [`Self::background_ended`].
    pub(crate) fn begin_background_work(&self, call: &Arc<Call>) {
        self.register(call);
        call.background.fetch_add(1, Relaxed);
    }

    /// Stores the result of a watched promise. It may belong to an invocation other than the
    /// current one.
    pub(crate) fn settle(&self, id: u64, settled: SettledPromise<'js>) {
        let mut calls = self.calls.borrow_mut();
        let Some(entry) = calls.get_mut(&id) else {
            return;
        };
        entry.settled = Some(settled);
        let Some(call) = entry.call.upgrade() else {
            return;
        };
        call.settled.store(true, Relaxed);
        // The current invocation checks this itself when it leaves the engine.
        let current = self.current.borrow();
        if current.as_ref().is_none_or(|current| current.id != id) {
            call.waker.wake();
        }
    }

    /// Records that background work has ended.
    pub(crate) fn background_ended(&self, id: u64) -> Option<Arc<Call>> {
        let call = self.calls.borrow().get(&id)?.call.upgrade()?;
        // A custom thenable may report completion more than once.
        let _ = call
            .background
            .try_update(Relaxed, Relaxed, |count: u32| count.checked_sub(1));
        call.waker.wake();
        Some(call)
    }

    /// Removes an ended invocation.
    pub(crate) fn forget(&self, id: u64) {
        self.calls.borrow_mut().remove(&id);
        self.contexts.borrow_mut().remove(id);
    }

    /// Removes the secrets of the engine's namespace, and the request's credentials, from a string.
    pub(crate) fn without_secrets<'t>(&self, text: &'t str) -> Cow<'t, str> {
        if let Some(call) = &*self.current.borrow() {
            return call.module.env.redact_for(&call.exchange(), text);
        }
        // Skip redaction while loading a module that has no secrets. Dry runs return load errors to
        // the caller, who could otherwise throw a guessed value and see whether it is redacted as
        // another module's secret.
        let mut modules = self.top_level.iter();
        match modules.find(|module| module.env.secrets().next().is_some()) {
            Some(module) => module.env.redact(text),
            None => Cow::Borrowed(text),
        }
    }
}

/// Returns the engine's `Vm`.
#[inline]
pub(crate) fn vm<'a, 'js>(ctx: &'a Ctx<'js>) -> Result<DataRef<'a, Vm<'js>>> {
    // `ok_or` would create and drop the error in each call.
    let Some(vm) = data::get(ctx) else {
        return Err(rquickjs::Error::Unknown);
    };
    Ok(vm)
}
