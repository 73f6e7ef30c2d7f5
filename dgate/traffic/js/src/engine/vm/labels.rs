//! Propagates the async context across `await` and `then`. The context consists of the *owner* (the
//! request that the code runs for) and the *frame* (its `AsyncLocalStorage` stores).
//!
//! QuickJS has no hook for this, but it runs promise jobs in FIFO order. A *label* is an extra job
//! that is queued immediately before a real job and restores its context. That context stays
//! current until the next label.
//!
//! | Code | When the label is added |
//! | --- | --- |
//! | `await promise`, `promise.then` | In the `constructor` getter, as a reaction if pending |
//! | `await` of a non-promise | When QuickJS wraps the value in a promise |
//! | `then` on a subclass | When QuickJS creates the result promise |
//! | `queueMicrotask`, `process.nextTick` | In the function itself |
//!
//! Two common cases need no label: a job added to an empty queue, and the first reaction to a newly
//! started operation.
//!
//! Awaiting a custom thenable creates a promise that is indistinguishable from any other. An engine
//! that uses thenables or `AsyncLocalStorage` therefore labels every promise: each one receives a
//! label as its first reaction, and stores it for the job that calls `then`.
//!
//! QuickJS treats a label as a rejection handler, so this module detects unhandled rejections
//! itself: a rejection is unhandled if no real reaction follows its labels.

use super::owners::Owner;
use super::stuck::detects_stuck_hooks;
use super::{Rejection, Vm, vm};
use crate::engine::invoke::Invoke;
use crate::engine::operation::Resolvers;
use crate::engine::raw;
use crate::engine::raw::native::{self, NativeCall, NativeReturn};
use crate::engine::raw::promises::{self, PromiseObserver, address};
use rquickjs::class::{ClassKind, JsCell, JsClass, Readable, Trace};
use rquickjs::function::{Constructor, Func, Params};
use rquickjs::object::Property;
use rquickjs::promise::PromiseState;
use rquickjs::{Class, Ctx, Function, JsLifetime, Object, Promise, Result, Symbol, Value};
use std::cell::{Cell, RefCell};
use std::sync::atomic::Ordering::Relaxed;

/// A callable object that restores an async context.
#[derive(Trace, JsLifetime)]
struct Label<'js> {
    #[qjs(skip_trace)]
    owner: Owner,
    /// The `AsyncLocalStorage` stores.
    frame: Option<Value<'js>>,
    /// Set if the label is a rejection handler, which receives the reason as its argument.
    #[qjs(skip_trace)]
    rejection: Option<LabelledPromise>,
}

/// Identifies a label's promise by address. A reference would form a cycle, keeping everything that
/// awaits an abandoned promise alive until the next garbage collection.
#[derive(Clone, Copy)]
struct LabelledPromise {
    address: usize,
    cause: LabelReason,
}

/// Why a promise has a label.
#[derive(Clone, Copy, PartialEq)]
enum LabelReason {
    /// The promise was just created.
    Creation,
    /// Code may be awaiting the promise. Counted in `Call::reactions`.
    Waiting,
    /// Code may be adding a handler to an already rejected promise.
    LateHandler,
}

impl<'js> JsClass<'js> for Label<'js> {
    const NAME: &'static str = "Label";
    const KIND: ClassKind = ClassKind::Callable;
    type Mutable = Readable;

    fn constructor(_: &Ctx<'js>) -> Result<Option<Constructor<'js>>> {
        Ok(None)
    }

    fn call<'a>(this: &JsCell<'js, Self>, params: Params<'a, 'js>) -> Result<Value<'js>> {
        let ctx = params.ctx();
        let vm = vm(ctx)?;
        let label = this.borrow();
        vm.apply(&label);
        if let Some(promise) = label.rejection
            && let Some(reason) = params.arg(0)
        {
            vm.note_rejection(promise, reason);
        }
        Ok(Value::new_undefined(ctx.clone()))
    }
}

impl Drop for Label<'_> {
    fn drop(&mut self) {
        if self
            .rejection
            .is_some_and(|promise| promise.cause == LabelReason::Waiting)
            && let Some(call) = self.owner.call.upgrade()
        {
            call.reactions.fetch_sub(1, Relaxed);
        }
    }
}

/// Identifies a rejected promise. The reason is included because addresses can be reused.
#[derive(PartialEq, JsLifetime)]
struct Rejected<'js> {
    address: usize,
    reason: Value<'js>,
}

/// An engine's async context tracking state.
#[derive(Default, JsLifetime)]
pub(super) struct Labels<'js> {
    /// The value of `Promise.prototype.constructor`.
    promise_class: RefCell<Option<Value<'js>>>,
    /// The property in which a promise stores its creation label. Set only when every promise is
    /// labelled.
    key: RefCell<Option<Symbol<'js>>>,
    /// The current `AsyncLocalStorage` frame.
    frame: RefCell<Option<Value<'js>>>,
    /// The frame that the last label restored.
    labelled_frame: RefCell<Option<Value<'js>>>,
    /// The cached label for the current frame and the owner with ID `cached_owner_id`.
    current: RefCell<Option<Class<'js, Label<'js>>>>,
    cached_owner_id: Cell<u64>,
    /// A promise address and an owner ID. That owner's next reaction to the promise needs no label.
    skipped: Cell<(usize, u64)>,
    /// The address of the promise whose `constructor` was read last.
    last_constructor_read: Cell<usize>,
    /// Set while the gateway creates an internal promise that needs no label.
    is_creating: Cell<bool>,
    /// Whether the running job may be a reaction in module code, as opposed to a label.
    is_reaction: Cell<bool>,
    /// The rejection that the previous job labelled. It counts as handled if a real reaction runs
    /// next.
    pending_rejection: RefCell<Option<Rejected<'js>>>,
    /// The most recent rejection that was found to be handled.
    handled: RefCell<Option<Rejected<'js>>>,
    is_in_job: Cell<bool>,
    /// Callbacks that jobs passed to `process.nextTick`. As in Node, they run once the job queue is
    /// empty.
    ticks: RefCell<Vec<Tick<'js>>>,
}

/// A deferred `run(callback)` job and its label.
#[derive(JsLifetime)]
struct Tick<'js> {
    label: Class<'js, Label<'js>>,
    run: Value<'js>,
    callback: Value<'js>,
}

impl<'js> Vm<'js> {
    /// Starts observing promises and installs the native functions that `dgate:runtime` uses for
    /// labels.
    pub(crate) fn install_labels(&self, ctx: &Ctx<'js>, natives: &Object<'js>) -> Result<()> {
        promises::observe::<Observer>(ctx);
        let class = ctx.globals().get("Promise")?;
        self.labels.promise_class.replace(Some(class));
        natives.set("promiseClass", native::function(ctx, 0, promise_class)?)?;
        natives.set("setPromiseClass", Func::from(set_promise_class))?;
        natives.set("labelAll", Func::from(label_all))?;
        natives.set("queueJob", native::function(ctx, 2, queue_job)?)?;
        natives.set("queueTick", native::function(ctx, 2, queue_tick)?)
    }

    /// Labels all promises from now on.
    pub(crate) fn label_all(&self, ctx: &Ctx<'js>) -> Result<()> {
        if !self.labels_all() {
            let create: Function = ctx.globals().get("Symbol")?;
            self.labels.key.replace(Some(create.invoke(("label",))?));
        }
        Ok(())
    }

    fn labels_all(&self) -> bool {
        self.labels.key.borrow().is_some()
    }

    /// Returns the current `AsyncLocalStorage` stores.
    pub(crate) fn frame(&self) -> Option<Value<'js>> {
        self.labels.frame.borrow().clone()
    }

    pub(crate) fn set_frame(&self, frame: Option<Value<'js>>) {
        let labels = &self.labels;
        if *labels.frame.borrow() != frame {
            labels.frame.replace(frame);
            labels.current.take();
            labels.skipped.take();
        }
    }

    /// Runs the next job. Returns false if there is none.
    pub(crate) fn run_job(&self, ctx: &Ctx<'js>) -> bool {
        let labels = &self.labels;
        let pending_rejection = labels.pending_rejection.take();
        labels.is_reaction.set(true);
        let was_in_job = labels.is_in_job.replace(true);
        let has_run = self
            .clock
            .with_deferred_interrupt(|| raw::run_pending_job(ctx));
        labels.is_in_job.set(was_in_job);
        let has_ticks = !labels.ticks.borrow().is_empty();
        if has_ticks && !raw::has_pending_job(ctx) && self.queue_ticks().is_err() {
            // The engine is out of memory, which is reported when it returns.
            drop(ctx.catch());
        }
        if has_run && labels.is_reaction.get() {
            if let Some(rejected) = pending_rejection {
                let mut unhandled = self.unhandled.borrow_mut();
                unhandled.retain(|other| !rejected.is_same_as(other));
                labels.handled.replace(Some(rejected));
            }
            if self.labels_all() {
                // Reset the frame, because this job may have called `enterWith` and the next job
                // may share its label.
                let frame = labels.labelled_frame.borrow().clone();
                self.set_frame(frame);
            }
        }
        has_run
    }

    #[cold]
    fn queue_ticks(&self) -> Result<()> {
        for tick in self.labels.ticks.take() {
            promises::enqueue(&tick.label, &tick.label)?;
            promises::enqueue(&tick.run, &tick.callback)?;
        }
        Ok(())
    }

    /// Clears the state that is valid only within one event loop task.
    #[inline]
    pub(super) fn end_labels(&self) {
        let labels = &self.labels;
        if self.labels_all() {
            labels.labelled_frame.take();
            self.set_frame(None);
        }
        labels.pending_rejection.take();
        labels.handled.take();
    }

    /// Creates an operation's promise. The next code to await it resumes as `owner`.
    pub(super) fn operation_promise(
        &self,
        ctx: &Ctx<'js>,
        owner: &Owner,
    ) -> Result<(Promise<'js>, Resolvers<'js>)> {
        let (promise, resolvers) = self.unlabelled(|| Resolvers::new(ctx))?;
        if self.labels.frame.borrow().is_some() {
            let label = self.new_label(ctx, owner.clone(), None)?;
            self.add_label(&promise, &label, LabelReason::Creation)?;
        }
        self.skip_next_label(&promise);
        Ok((promise, resolvers))
    }

    /// Skips the label for the next reaction to a pending promise.
    pub(super) fn skip_next_label(&self, promise: &Value<'js>) {
        self.labels.skipped.set((address(promise), self.owner_id()));
    }

    pub(super) fn clear_skipped_label(&self) {
        self.labels.skipped.take();
    }

    /// Labels the reaction to an operation that other code is about to reject.
    pub(super) fn label_rejection(
        &self,
        promise: &Value<'js>,
        owner: Owner,
        reason: &Value<'js>,
    ) -> Result<()> {
        let rejection = LabelledPromise {
            address: address(promise),
            cause: LabelReason::LateHandler,
        };
        let label = Label {
            owner,
            frame: None,
            rejection: Some(rejection),
        };
        let label = Class::instance(promise.ctx().clone(), label)?;
        promises::enqueue(&label, reason)
    }

    /// Treats the next job as the rejection handler of a failed operation, because an operation's
    /// first reaction has no label.
    pub(super) fn expect_rejection_handler(&self, promise: &Promise<'js>) {
        if promise.state() == PromiseState::Rejected {
            self.labels.pending_rejection.replace(Some(Rejected {
                address: address(promise),
                reason: rejection_reason(promise),
            }));
        }
    }

    fn unlabelled<T>(&self, create: impl FnOnce() -> T) -> T {
        let before = self.labels.is_creating.replace(true);
        let created = create();
        self.labels.is_creating.set(before);
        created
    }

    /// Creates a label that captures the current frame.
    fn new_label(
        &self,
        ctx: &Ctx<'js>,
        owner: Owner,
        rejection: Option<LabelledPromise>,
    ) -> Result<Class<'js, Label<'js>>> {
        let label = Label {
            owner,
            frame: self.frame(),
            rejection,
        };
        Class::instance(ctx.clone(), label)
    }

    /// Returns a label for the current async context.
    fn current_label(&self, ctx: &Ctx<'js>) -> Result<Class<'js, Label<'js>>> {
        let labels = &self.labels;
        let id = self.owner_id();
        if labels.cached_owner_id.get() == id
            && let Some(label) = &*labels.current.borrow()
        {
            return Ok(label.clone());
        }
        let label = self.new_label(ctx, self.owner(), None)?;
        labels.current.replace(Some(label.clone()));
        labels.cached_owner_id.set(id);
        Ok(label)
    }

    /// Makes a label the next reaction of a pending promise.
    fn add_label(
        &self,
        promise: &Value<'js>,
        label: &Class<'js, Label<'js>>,
        cause: LabelReason,
    ) -> Result<()> {
        let owner = label.borrow().owner.clone();
        if cause == LabelReason::Waiting
            && let Some(call) = owner.call.upgrade()
        {
            call.reactions.fetch_add(1, Relaxed);
        }
        let address = address(promise);
        let rejection = Some(LabelledPromise { address, cause });
        let on_rejected = self.new_label(promise.ctx(), owner, rejection)?;
        self.unlabelled(|| promises::add_reaction(promise, label, &on_rejected))?;
        self.skip_next_label(promise);
        Ok(())
    }

    /// Labels the job that the running code queues next.
    #[inline]
    fn label_job(&self, ctx: &Ctx<'js>) -> Result<()> {
        // With `AsyncLocalStorage`, even an empty queue needs a label, because the frame can change
        // before the job runs.
        if !raw::has_pending_job(ctx) && !self.labels_all() {
            return Ok(());
        }
        let label = self.current_label(ctx)?;
        promises::enqueue(&label, &label)
    }

    /// Labels the reaction that the running code may add to a promise next. Ignores other values.
    fn label_reaction(&self, value: &Value<'js>) -> Result<()> {
        let Some(promise) = value.is_promise().then(|| value.as_promise()).flatten() else {
            return Ok(());
        };
        let ctx = value.ctx();
        let address = address(value);
        match promise.state() {
            PromiseState::Resolved => self.label_job(ctx),
            PromiseState::Pending if self.labels.skipped.get() == (address, self.owner_id()) => {
                Ok(())
            }
            PromiseState::Pending => {
                self.add_label(value, &self.current_label(ctx)?, LabelReason::Waiting)
            }
            PromiseState::Rejected => {
                let reason = rejection_reason(promise);
                let cause = LabelReason::LateHandler;
                let rejection = Some(LabelledPromise { address, cause });
                let label = self.new_label(ctx, self.owner(), rejection)?;
                promises::enqueue(&label, &reason)
            }
        }
    }

    fn apply(&self, label: &Label<'js>) {
        self.labels.is_reaction.set(false);
        self.switch_to_owner(&label.owner);
        if self.labels_all() {
            self.labels.labelled_frame.replace(label.frame.clone());
            self.set_frame(label.frame.clone());
        }
    }

    /// Records a rejection as unhandled until a real reaction follows.
    fn note_rejection(&self, promise: LabelledPromise, reason: Value<'js>) {
        self.check_awaited_rejection(promise.address);
        let rejected = Rejected {
            address: promise.address,
            reason,
        };
        let is_recorded = promise.cause == LabelReason::LateHandler
            || self.labels.handled.borrow().as_ref() == Some(&rejected)
            || self
                .unhandled
                .borrow()
                .iter()
                .any(|rejection| rejected.is_same_as(rejection));
        if !is_recorded {
            self.add_unhandled(None, rejected.address, rejected.reason.clone());
        }
        self.labels.pending_rejection.replace(Some(rejected));
    }
}

impl<'js> Rejected<'js> {
    fn is_same_as(&self, other: &Rejection<'js>) -> bool {
        other.address == self.address && other.reason == self.reason
    }
}

/// The reason of a rejected promise.
fn rejection_reason<'js>(promise: &Promise<'js>) -> Value<'js> {
    // Reading the result throws it.
    drop(promise.result::<Value>());
    promise.ctx().catch()
}

/// The getter of `Promise.prototype.constructor`.
fn promise_class<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
    let vm = vm(call.ctx())?;
    let promise = call.this_value();
    vm.label_reaction(promise)?;
    vm.labels.last_constructor_read.set(address(promise));
    let class = vm.labels.promise_class.borrow();
    Ok(class
        .as_ref()
        .map_or(NativeReturn::UNDEFINED, NativeReturn::shared))
}

fn set_promise_class<'js>(ctx: Ctx<'js>, class: Value<'js>) -> Result<()> {
    vm(&ctx)?.labels.promise_class.replace(Some(class));
    Ok(())
}

fn label_all(ctx: Ctx<'_>) -> Result<()> {
    vm(&ctx)?.label_all(&ctx)
}

/// Queues the job `run(callback)`.
fn queue_job<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
    let [run, callback] = call.arguments()?;
    vm(call.ctx())?.label_job(call.ctx())?;
    promises::enqueue(&run, &callback)?;
    Ok(NativeReturn::UNDEFINED)
}

/// Like [`queue_job`], for `process.nextTick`.
fn queue_tick<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
    let vm = vm(call.ctx())?;
    if !vm.labels.is_in_job.get() {
        return queue_job(call);
    }
    let [run, callback] = call.arguments()?;
    let label = vm.current_label(call.ctx())?;
    vm.labels.ticks.borrow_mut().push(Tick {
        label,
        run,
        callback,
    });
    Ok(NativeReturn::UNDEFINED)
}

struct Observer;

impl PromiseObserver for Observer {
    fn created<'js>(promise: &Object<'js>, parent: &Value<'js>) -> Result<()> {
        let ctx = promise.ctx();
        let vm = vm(ctx)?;
        let labels = &vm.labels;
        if labels.skipped.get().0 == address(promise) {
            // The new promise reuses the address of a freed one.
            labels.skipped.take();
        }
        if detects_stuck_hooks() {
            vm.record_origin(promise, labels.is_creating.get())?;
        }
        if labels.is_creating.get() {
            return Ok(());
        }
        vm.track_if_top_level(promise);
        let key = labels.key.borrow().clone();
        if let Some(key) = &key {
            promise.prop(key.clone(), Property::from(vm.current_label(ctx)?))?;
        }
        if parent.is_object() {
            if labels.last_constructor_read.take() == address(parent) {
                return Ok(());
            }
            return vm.label_reaction(parent);
        }
        if key.is_none() {
            return vm.label_job(ctx);
        }
        vm.add_label(promise, &vm.current_label(ctx)?, LabelReason::Creation)?;
        // Code that awaits this promise must still be counted in `Call::reactions`.
        vm.clear_skipped_label();
        Ok(())
    }

    #[inline]
    fn observes_fulfillment() -> bool {
        detects_stuck_hooks()
    }

    fn fulfilled(promise: &Object<'_>) -> Result<()> {
        vm(promise.ctx())?.forget_origin(promise);
        Ok(())
    }

    fn adopts(promise: &Object<'_>) -> Result<()> {
        let vm = vm(promise.ctx())?;
        vm.labels.is_reaction.set(false);
        let Some(key) = vm.labels.key.borrow().clone() else {
            return Ok(());
        };
        if let Some(label) = promise.get::<_, Option<Class<Label>>>(key)? {
            vm.apply(&label.borrow());
        }
        Ok(())
    }
}
