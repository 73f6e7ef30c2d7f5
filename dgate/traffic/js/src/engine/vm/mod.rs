//! The Rust data of a slot: the running invocation, the table of pending operations, and the JavaScript functions that
//! Rust calls. It is stored in the runtime's userdata, because a JavaScript value elsewhere would abort the process
//! when the runtime is dropped.
//!
//! `labels` follows promises, so that `owners` knows whose code runs. `outliving` starts sockets and timers.
//! `broken` detects failed clients.

mod broken;
mod labels;
mod outliving;
mod owners;

use super::call::Call;
use super::call_site::CallSite;
use super::clock::Clock;
use super::code::{Hook, TopLevel};
use super::glue::Glue;
use super::header_strings::HeaderStrings;
use super::host_environment::HostEnvironment;
use super::json::Parser;
use super::keys::Keys;
use super::lasting::Lasting;
use super::missing_members::MissingMembers;
use super::operation::{Outcome, Resolvers, StartedOperation, dom_exception, throw_dom};
use super::plugin_entry::EntryPrototypes;
use super::raw::data::{self, DataRef};
use super::raw::ids::ById;
use super::raw::promises::address;
use super::raw::{Memory, MemoryCharge};
use super::states::States;
use super::trace::SourceMaps;
use dgate_core::internal::plugin::redact_credentials;
use futures_util::future::{AbortHandle, BoxFuture};
use labels::Labels;
use outliving::Parked;
use owners::{Owner, Owners};
use rquickjs::{Ctx, Exception, Function, JsLifetime, Object, Promise, Result, Value};
use std::borrow::Cow;
use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use url::Url;

/// The longest cached URL, in bytes.
const MAX_CACHED_URL: usize = 1024;

/// A promise that an operation will settle.
#[derive(JsLifetime)]
struct Pending<'js> {
    promise: Promise<'js>,
    resolvers: Resolvers<'js>,
    owner: Owner,
    abort: Option<AbortHandle>,
    /// A timer or a socket. It may end without settling its promise, through `clearTimeout` or with its invocation.
    timer: bool,
    /// The id of its socket.
    socket: Option<u64>,
}

/// An operation whose invocation has ended.
#[derive(JsLifetime)]
struct Orphan<'js> {
    pending: Pending<'js>,
    reason: String,
}

/// Maximum number of unhandled rejections that one entry reports.
const MAX_UNHANDLED: usize = 64;

/// A rejected promise and its reason.
#[derive(JsLifetime)]
pub(crate) struct Rejection<'js> {
    /// `None` if a label has noticed the rejection.
    pub(crate) promise: Option<Value<'js>>,
    pub(crate) address: usize,
    pub(crate) reason: Value<'js>,
    /// The call whose code has rejected it. `None` for the top level.
    pub(crate) call: Option<Arc<Call>>,
}

/// The result of an awaited hook.
#[derive(JsLifetime)]
pub(crate) enum Settled<'js> {
    Fulfilled(Value<'js>),
    Rejected(Value<'js>),
}

/// An invocation and the result of its hook.
#[derive(JsLifetime)]
struct RegisteredCall<'js> {
    call: Weak<Call>,
    settled: Option<Settled<'js>>,
}

/// The `ctx` objects of running hooks, by the id of the invocation. Most hooks end in their first entry, so the newest
/// has its own field.
#[derive(Default, JsLifetime)]
pub(crate) struct Contexts<'js> {
    newest: u64,
    context: Option<Object<'js>>,
    others: ById<Object<'js>>,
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

/// The bytes that the bodies of an engine take outside its heap.
#[derive(Default)]
pub(crate) struct Buffered {
    pub(crate) bodies: AtomicUsize,
    /// The windows of the decoders of uploads.
    pub(crate) windows: AtomicUsize,
}

/// The functions of one module, in the order of [`Hook`].
pub(crate) type HookFunctions<'js> = Vec<Option<Function<'js>>>;

/// The data of a slot, as described at the top of this file.
#[derive(JsLifetime)]
pub(crate) struct Vm<'js> {
    /// For native loops, which the interrupt handler cannot stop.
    pub(crate) clock: Arc<Clock>,
    pub(crate) parser: Parser<'js>,
    /// The engine's own `JSON.parse`.
    pub(crate) engine_parse: RefCell<Option<Function<'js>>>,
    /// The object keys that were recently written as JSON, each with its quotes and colon.
    pub(crate) written_keys: Keys<'js>,
    pub(crate) header_strings: HeaderStrings<'js>,
    memory: Arc<Memory>,
    /// For `error.stack`.
    pub(crate) maps: Arc<SourceMaps>,
    /// By the module's index in its group.
    pub(crate) hooks: RefCell<Vec<HookFunctions<'js>>>,
    /// All exports of each module, by the same index.
    pub(crate) exports: RefCell<Vec<Object<'js>>>,
    pub(crate) glue: RefCell<Option<Glue<'js>>>,
    labels: Labels<'js>,
    owners: Owners,
    pub(crate) lasting: Arc<Lasting>,
    parked: RefCell<Vec<Parked>>,
    /// The promises that were pending when the modules had loaded, in an engine with lasting sockets.
    top_level_promises: RefCell<Vec<Value<'js>>>,
    /// The exports of the optional built-in modules that are loaded. `None` while one is evaluated.
    pub(crate) optional_exports: RefCell<BTreeMap<String, Option<Object<'js>>>>,
    /// What each module sees while it is loaded, and the index of the one that is being loaded.
    pub(crate) top_level: Arc<[TopLevel]>,
    pub(crate) loading: Cell<usize>,
    /// Gets the console output of the top level, in a try.
    pub(crate) isolated: Option<Arc<dyn HostEnvironment>>,
    /// The objects for each `env`, by its id.
    pub(crate) envs: RefCell<BTreeMap<u64, Object<'js>>>,
    pub(crate) entry_prototypes: EntryPrototypes<'js>,
    pub(crate) missing_members: MissingMembers,
    pub(crate) states: RefCell<States<'js>>,
    /// An address on the stack from before the engine was entered.
    pub(crate) stack_top: Cell<usize>,
    pending: RefCell<ById<Pending<'js>>>,
    orphans: RefCell<Vec<Orphan<'js>>>,
    /// The call whose code runs. It can change between two jobs.
    pub(crate) current: RefCell<Option<Arc<Call>>>,
    pub(crate) contexts: RefCell<Contexts<'js>>,
    /// Invocations that JavaScript refers to by id.
    calls: RefCell<ById<RegisteredCall<'js>>>,
    /// The new operations of the call that has entered the engine.
    pub(crate) outbox: RefCell<Vec<StartedOperation>>,
    /// Unhandled rejections.
    pub(crate) unhandled: RefCell<Vec<Rejection<'js>>>,
    /// Bytes of buffered bodies, and their lowest number since the last garbage collection for them.
    pub(crate) buffered: Arc<Buffered>,
    pub(crate) collected: Cell<usize>,
    last_id: Cell<u64>,
    /// The last parsed URL and its text, because the modules of a slot often fetch the same URL.
    url: RefCell<Option<(Box<str>, Url)>>,
}

impl<'js> Vm<'js> {
    pub(crate) fn new(
        clock: Arc<Clock>,
        memory: Arc<Memory>,
        lasting: Arc<Lasting>,
        maps: Arc<SourceMaps>,
        top_level: Arc<[TopLevel]>,
        isolated: Option<Arc<dyn HostEnvironment>>,
    ) -> Self {
        Self {
            parser: Parser::new(clock.clone()),
            engine_parse: RefCell::default(),
            written_keys: Keys::default(),
            clock,
            memory,
            maps,
            header_strings: HeaderStrings::default(),
            hooks: RefCell::default(),
            exports: RefCell::default(),
            glue: RefCell::default(),
            labels: Labels::default(),
            owners: Owners::default(),
            lasting,
            parked: RefCell::default(),
            top_level_promises: RefCell::default(),
            optional_exports: RefCell::default(),
            top_level,
            loading: Cell::default(),
            isolated,
            envs: RefCell::default(),
            entry_prototypes: EntryPrototypes::default(),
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
            collected: Cell::default(),
            last_id: Cell::default(),
            url: RefCell::default(),
        }
    }

    /// Records how deep the stack is now.
    #[inline]
    pub(crate) fn mark_stack(&self) {
        let here = 0_u8;
        self.stack_top.set(std::ptr::from_ref(&here).addr());
    }

    /// The bytes of stack that are used since [`Self::mark_stack`].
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

    /// The glue. It is missing until the built-in modules are loaded.
    pub(crate) fn glue(&self) -> Result<Ref<'_, Glue<'js>>> {
        Ref::filter_map(self.glue.borrow(), Option::as_ref).map_err(|_| rquickjs::Error::Unknown)
    }

    /// The function that the module with this index exports for a hook.
    pub(crate) fn hook(&self, index: usize, hook: Hook) -> Option<Function<'js>> {
        self.hooks.borrow().get(index)?[hook as usize].clone()
    }

    /// The current invocation.
    ///
    /// # Errors
    /// There is none, such as while a module is loaded, or it has ended.
    pub(crate) fn call(&self, ctx: &Ctx<'js>, what: &str) -> Result<Arc<Call>> {
        match &*self.current.borrow() {
            Some(call) if !call.closed.load(Relaxed) => Ok(call.clone()),
            Some(call) => Err(throw_dom(ctx, "AbortError", &call.describe_end(""))),
            None => Err(Exception::throw_type(
                ctx,
                &format!(
                    "{what} is only possible during a request, not while the module is loaded"
                ),
            )),
        }
    }

    /// Counts memory that an object holds outside the engine.
    ///
    /// # Errors
    /// The memory limit is exceeded. The invocation ends as soon as the engine returns.
    pub(crate) fn charge(&self, ctx: &Ctx<'js>, size: usize) -> Result<MemoryCharge> {
        MemoryCharge::new(&self.memory, size).ok_or_else(|| {
            Exception::throw_range(ctx, "the memory limit of the module is exceeded")
        })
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

    /// Starts an operation for the current invocation, and returns its id and its promise. The argument `call` proves
    /// that there is one.
    pub(crate) fn start(
        &self,
        ctx: &Ctx<'js>,
        _: &Call,
        work: impl Future<Output = Outcome> + Send + 'static,
    ) -> Result<(u64, Promise<'js>)> {
        self.begin(ctx, None, false, None, Box::pin(work))
    }

    /// Like [`Self::start`], for an operation that [`Self::cancel`] can end.
    pub(crate) fn start_cancellable(
        &self,
        ctx: &Ctx<'js>,
        _: &Call,
        work: impl Future<Output = Outcome> + Send + 'static,
    ) -> Result<(u64, Promise<'js>)> {
        self.abortable(ctx, None, false, work)
    }

    /// Like [`Self::start`], for a timer of the gateway. If it ends early, its promise is dropped without being settled.
    pub(crate) fn start_timer(
        &self,
        ctx: &Ctx<'js>,
        _: &Call,
        id: Option<u64>,
        work: impl Future<Output = Outcome> + Send + 'static,
    ) -> Result<(u64, Promise<'js>)> {
        self.abortable(ctx, id, true, work)
    }

    fn abortable(
        &self,
        ctx: &Ctx<'js>,
        id: Option<u64>,
        timer: bool,
        work: impl Future<Output = Outcome> + Send + 'static,
    ) -> Result<(u64, Promise<'js>)> {
        let (work, abort) = futures_util::future::abortable(work);
        let work = Box::pin(async move { work.await.unwrap_or(Outcome::Undefined) });
        self.begin(ctx, id, timer, Some(abort), work)
    }

    fn next_id(&self) -> u64 {
        // Ids start at 1, so that the id of a timer is truthy.
        self.last_id.set(self.last_id.get() + 1);
        self.last_id.get()
    }

    /// Gives an operation to the call that polls it.
    fn deliver(&self, call: &Call, operation: StartedOperation) {
        if self.is_host(call) {
            self.outbox.borrow_mut().push(operation);
        } else {
            call.inherit(operation);
        }
    }

    fn begin(
        &self,
        ctx: &Ctx<'js>,
        id: Option<u64>,
        timer: bool,
        abort: Option<AbortHandle>,
        work: BoxFuture<'static, Outcome>,
    ) -> Result<(u64, Promise<'js>)> {
        let owner = self.owner();
        let (promise, resolvers) = self.operation_promise(ctx, &owner)?;
        let id = id.unwrap_or_else(|| self.next_id());
        let pending = Pending {
            promise: promise.clone(),
            resolvers,
            owner,
            abort,
            timer,
            socket: None,
        };
        self.pending.borrow_mut().insert(id, pending);
        if let Some(call) = &*self.current.borrow() {
            self.deliver(call, StartedOperation { id, work });
        }
        Ok((id, promise))
    }

    /// Lets the error of an operation have the stack of the running code.
    pub(crate) fn keep_call_site(&self, ctx: &Ctx<'js>, id: u64) -> Result<()> {
        // This may run `Error.prepareStackTrace` of a module, so nothing is borrowed yet.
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

    /// Ends a timer. Ignores ids of other operations.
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
        self.announce_if_rejected(&pending.promise);
        Ok(())
    }

    /// Removes the operations of an ended invocation. The promises of timers are dropped. [`Self::settle_orphans`]
    /// rejects the others, because globals of a module may refer to them.
    pub(crate) fn abandon(&self, call: &Call, operations: &[u64]) {
        let mut pending = self.pending.borrow_mut();
        let abandoned = operations.iter().filter_map(|id| pending.remove(id));
        let orphans = abandoned.filter(|one| !one.timer).map(|pending| Orphan {
            pending,
            reason: call.describe_end(" that started this operation"),
        });
        self.orphans.borrow_mut().extend(orphans);
    }

    /// Whether the hook of an invocation has no result yet.
    pub(crate) fn is_waiting(&self, call: &Call) -> bool {
        let calls = self.calls.borrow();
        calls
            .get(&call.id)
            .is_some_and(|entry| entry.settled.is_none())
    }

    /// Cancels the stream in the result of a hook whose client has disconnected, as background work.
    pub(crate) fn discard_result(&self, call: &Arc<Call>) -> Result<()> {
        let result = match self
            .calls
            .borrow()
            .get(&call.id)
            .map(|entry| &entry.settled)
        {
            Some(Some(Settled::Fulfilled(result))) => result.clone(),
            _ => return Ok(()),
        };
        let discard = self.glue()?.discard.clone();
        self.background_begins(call);
        discard.call((result, call.id as f64))
    }

    /// Whether these operations are timers or have ended.
    pub(crate) fn are_timers(&self, operations: &[u64]) -> bool {
        let pending = self.pending.borrow();
        operations
            .iter()
            .filter_map(|id| pending.get(id))
            .all(|one| one.timer)
    }

    /// Whether [`Self::settle_orphans`] has anything to do.
    pub(crate) fn has_orphans(&self) -> bool {
        !self.orphans.borrow().is_empty()
    }

    /// Rejects the remaining promises of ended invocations.
    pub(crate) fn settle_orphans(&self, ctx: &Ctx<'js>) -> Result<()> {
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
            call.request_entry();
        }
    }

    /// An invocation other than `except` that can continue its remaining work: the newest, because it has the most time
    /// left.
    pub(crate) fn other_open_call(&self, except: u64) -> Option<Arc<Call>> {
        let mut newest: Option<Arc<Call>> = None;
        // Thousands of clients may disconnect at once, so this reads only the invocations whose id could win.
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
            };
            self.calls.borrow_mut().insert(call.id, entry);
        }
    }

    /// Passes the result of a pending promise to [`Self::settle`] as soon as there is one. The invocation must be
    /// registered.
    pub(crate) fn watch(&self, id: u64, promise: Promise<'js>) -> Result<()> {
        // It does not matter who reports the result.
        self.cover(&promise);
        let watch = self.glue()?.watch.clone();
        watch.call::<_, ()>((promise, id as f64))?;
        self.uncover();
        Ok(())
    }

    /// The result of an invocation's hook, if it has ended. The invocation is then removed, unless it has background
    /// work.
    pub(crate) fn take_settled(&self, call: &Call) -> Option<Settled<'js>> {
        let mut calls = self.calls.borrow_mut();
        let settled = calls.get_mut(&call.id)?.settled.take()?;
        if call.background.load(Relaxed) == 0 {
            calls.remove(&call.id);
            call.registered.store(false, Relaxed);
        }
        Some(settled)
    }

    /// Records that an invocation has background work after its response, until [`Self::background_ended`].
    pub(crate) fn background_begins(&self, call: &Arc<Call>) {
        self.register(call);
        call.background.fetch_add(1, Relaxed);
    }

    /// Stores the result of a watched promise. It may belong to an invocation other than the current one.
    pub(crate) fn settle(&self, id: u64, settled: Settled<'js>) {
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
        // A promise with its own `then` may report this more than once.
        let _ = call
            .background
            .fetch_update(Relaxed, Relaxed, |count: u32| count.checked_sub(1));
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
        // A dry run shows the errors of loading, so a module without secrets must not be able to test guesses with them.
        let mut secrets = self
            .top_level
            .iter()
            .flat_map(|module| module.env.secrets());
        if self.current.borrow().is_none() && secrets.next().is_none() {
            return Cow::Borrowed(text);
        }
        let text = match self.top_level.first() {
            Some(module) => module.env.redact(text),
            None => Cow::Borrowed(text),
        };
        match &*self.current.borrow() {
            Some(call) => redact_credentials(&call.exchange(), text),
            None => text,
        }
    }
}

/// The userdata of a slot.
#[inline]
pub(crate) fn vm<'a, 'js>(ctx: &'a Ctx<'js>) -> Result<DataRef<'a, Vm<'js>>> {
    // `ok_or` would create and drop the error in each call.
    let Some(vm) = data::get(ctx) else {
        return Err(rquickjs::Error::Unknown);
    };
    Ok(vm)
}
