//! Drives one hook call to completion within its limits.
//!
//! An invocation enters the engine, polls the asynchronous operations that JavaScript started, and
//! re-enters with their results. Each synchronous run of JavaScript is called an *entry*. All of
//! this happens in the request's own future, without a thread or task switch.
//!
//! - `group` selects an engine (`instance`), and `loading` initializes new ones.
//! - `exports` reads a loaded module's exports, and `misnamed_hooks` finds mistakes in their names.
//! - `fast_path` handles hooks that finish in their first entry.
//! - `background` runs work that outlives the hook, and `abandoned` handles client disconnects.
//! - `io_task` polls an engine's sockets and timers on the worker that `affinity` selects.
//! - `broadcasts` delivers the messages of `BroadcastChannel`.
//! - `garbage` collects between entries, and `neighbours` finds modules that delay others.

mod abandoned;
mod affinity;
mod background;
mod broadcasts;
mod exports;
mod fast_path;
mod garbage;
pub(super) mod group;
pub(super) mod instance;
mod io_task;
mod loading;
pub(crate) mod misnamed_hooks;
pub(super) mod neighbours;
mod operations;
mod queued;
mod wall;

use crate::bridge::response::as_response;
use crate::engine::body_owners::RequestBodies;
use crate::engine::call::{Call, Role};
use crate::engine::code::Hook;
use crate::engine::failure::{Failure, Limit};
use crate::engine::invoke::Invoke;
use crate::engine::operation::{Outcome, StartedOperation};
use crate::engine::raw;
use crate::engine::vm::stuck::detects_stuck_hooks;
use crate::engine::vm::{SettledPromise, Vm};
use dgate_core::Exchange;
use dgate_core::internal::exchange::Background;
pub(super) use exports::exported;
pub(super) use fast_path::FirstEntry;
use instance::EngineInstance;
use operations::Operations;
use rquickjs::promise::PromiseState;
use rquickjs::{Ctx, Value};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::num::NonZeroU64;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// Maximum number of operation results delivered per entry.
const MAX_RESULTS_PER_ENTRY: usize = 64;

/// CPU time after which an always-ready stream yields to other tasks.
const STREAM_TIME_SLICE: Duration = Duration::from_millis(1);

/// Turns the result of a hook into a Rust value, inside the engine.
pub(crate) trait Convert<T>:
    for<'js> FnOnce(&Ctx<'js>, &Vm<'js>, Value<'js>) -> rquickjs::Result<T> + Send + 'static
{
}

impl<T, F> Convert<T> for F where
    F: for<'js> FnOnce(&Ctx<'js>, &Vm<'js>, Value<'js>) -> rquickjs::Result<T> + Send + 'static
{
}

/// Calls a function in the engine.
type CallFunction<'a> =
    &'a mut dyn for<'js> FnMut(&Ctx<'js>, &Vm<'js>) -> rquickjs::Result<Value<'js>>;

/// Receives the result of a `CallFunction`.
type TakeResult<'a> =
    &'a mut dyn for<'js> FnMut(&Ctx<'js>, &Vm<'js>, Value<'js>) -> rquickjs::Result<()>;

/// A running hook and its pending operations. Dropping it before [`Self::finish`] is treated as a
/// client disconnect.
pub(crate) struct Invocation {
    engine: Arc<EngineInstance>,
    call: Arc<Call>,
    /// Keeps the exchange alive if the call holds only a weak reference.
    _exchange: Option<Exchange>,
    /// Makes a shadow request wait for `waitUntil` work.
    shadow_work: Option<Background>,
    /// Keeps the request's bodies open for background work.
    request_bodies: Option<RequestBodies>,
    stage: Stage,
    /// The hook that finished, if it belongs to a request that may still be active.
    finished_hook: Option<Hook>,
    /// Whether a caller is waiting for this invocation's results, so that it counts in
    /// `Occupancy::awaited`.
    is_awaited: bool,
    /// Whether each stream chunk resets the time limits.
    renews_limits: bool,
    operations: Operations,
    started: Vec<StartedOperation>,
    /// Finished operations that the engine has not processed yet.
    ended: VecDeque<(u64, Outcome)>,
    started_at: Instant,
    wall: Option<Pin<Box<Sleep>>>,
    /// When the `wall` clock was suspended, in nanoseconds since the invocation started.
    wall_stopped_at: Option<NonZeroU64>,
    /// Whether the last entry has found that the hook's promise can still settle.
    is_checked_for_stuck: bool,
}

/// The progress of an invocation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The hook has not returned a result yet.
    Running,
    /// The hook has returned a result.
    Returned,
    /// The remaining operations continue.
    Background,
    /// The state has been moved to another `Invocation`.
    Moved,
    /// A single entry on behalf of the engine's I/O task, which owns the operations.
    Engine,
}

/// The result of the first entry.
pub(crate) enum Start<T, C> {
    Ended(Result<T, Failure>),
    /// The hook is pending. Contains the function that will convert its result.
    Pending(C),
}

impl Invocation {
    pub(crate) fn new(engine: Arc<EngineInstance>, call: Arc<Call>, started_at: Instant) -> Self {
        FirstEntry::new(engine, call).into_invocation(Some(started_at))
    }

    /// Creates an invocation that has no operations and is not awaited.
    #[inline]
    fn at_stage(
        engine: Arc<EngineInstance>,
        call: Arc<Call>,
        stage: Stage,
        started_at: Instant,
    ) -> Self {
        Self {
            engine,
            _exchange: call.upgrade_weak_exchange(),
            call,
            shadow_work: None,
            request_bodies: None,
            stage,
            finished_hook: None,
            is_awaited: false,
            renews_limits: true,
            operations: Operations::default(),
            started: Vec::new(),
            ended: VecDeque::new(),
            started_at,
            wall: None,
            wall_stopped_at: None,
            is_checked_for_stuck: false,
        }
    }

    /// Starts polling the operations of an engine-owned call.
    fn continue_for_engine(engine: &Arc<EngineInstance>, call: Arc<Call>) {
        match call.role {
            Role::Engine => Self::spawn_io_task(engine, call),
            _ => Self::new(engine.clone(), call, Instant::now()).finish(),
        }
    }

    pub(crate) fn call(&self) -> &Arc<Call> {
        &self.call
    }

    /// The time since the invocation began.
    pub(crate) fn age(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// Stops stream chunks from resetting the time limits, because there is no client that could
    /// cancel an endless stream.
    pub(crate) fn without_client(mut self) -> Self {
        self.renews_limits = false;
        self
    }

    /// Calls a function in the engine and waits for its promise. `convert` turns the result into a
    /// Rust value, inside the engine.
    pub(crate) async fn run<T: Send + 'static>(
        &mut self,
        begin: impl for<'js> FnOnce(&Ctx<'js>, &Vm<'js>) -> rquickjs::Result<Value<'js>>,
        convert: impl Convert<T>,
    ) -> Result<T, Failure> {
        match self.start(begin, convert) {
            Start::Ended(result) => result,
            Start::Pending(convert) => self.wait(convert).await,
        }
    }

    /// Runs the first entry.
    pub(crate) fn start<T, C>(
        &mut self,
        begin: impl for<'js> FnOnce(&Ctx<'js>, &Vm<'js>) -> rquickjs::Result<Value<'js>>,
        convert: C,
    ) -> Start<T, C>
    where
        C: for<'js> FnOnce(&Ctx<'js>, &Vm<'js>, Value<'js>) -> rquickjs::Result<T>,
    {
        let mut begin = Some(begin);
        let mut convert = Some(convert);
        let mut converted = None;
        let entered = first_entry(
            &self.engine,
            &self.call,
            &mut self.started,
            &mut |ctx, vm| match begin.take() {
                Some(begin) => begin(ctx, vm),
                None => Err(rquickjs::Error::Unknown),
            },
            &mut |ctx, vm, value| {
                if let Some(convert) = convert.take() {
                    converted = Some(convert(ctx, vm, value)?);
                }
                Ok(())
            },
        );
        match (entered, converted, convert) {
            (Err(failure), ..) => Start::Ended(Err(failure)),
            (Ok(()), Some(converted), _) => Start::Ended(Ok(converted)),
            (Ok(()), None, Some(convert)) => Start::Pending(convert),
            (Ok(()), None, None) => {
                Start::Ended(Err(Failure::Internal("the hook returned twice".to_owned())))
            }
        }
    }

    /// Waits for a hook that is still pending after its first entry.
    pub(crate) async fn wait<T: Send + 'static>(
        &mut self,
        convert: impl Convert<T>,
    ) -> Result<T, Failure> {
        let mut convert = Some(convert);
        let mut entry = move |this: &mut Self| {
            if detects_stuck_hooks() {
                this.fail_if_stuck()?;
            }
            this.enter(|ctx, vm, call| {
                let Some(settled) = vm.take_settled(call) else {
                    return Ok(None);
                };
                let value = match settled {
                    SettledPromise::Fulfilled(value) => value,
                    SettledPromise::Rejected(reason) => return Err(ctx.throw(reason)),
                };
                match convert.take() {
                    Some(convert) => convert(ctx, vm, value).map(Some),
                    None => Ok(None),
                }
            })
        };
        loop {
            if let Some(value) = poll_fn(|cx| self.poll_entries(cx, &mut entry)).await? {
                return Ok(value);
            }
            // Box this rarely used path, so that it does not enlarge every invocation's future.
            let queued = Box::pin(self.enter_queued(move |this| (entry(this), entry)));
            let (result, returned_entry) = queued.await?;
            if let Some(value) = result? {
                return Ok(value);
            }
            entry = returned_entry;
        }
    }

    /// Calls `entry` whenever operations complete, until it returns a value or `limits.wall`
    /// expires. Returns `None` if the next entry must go through [`Self::enter_queued`].
    fn poll_entries<T>(
        &mut self,
        cx: &mut Context<'_>,
        mut entry: impl FnMut(&mut Self) -> Result<Option<T>, Failure>,
    ) -> Poll<Result<Option<T>, Failure>> {
        let mut streamed = Duration::ZERO;
        self.resume_wall();
        loop {
            self.call.waker.register(cx.waker());
            self.call.take_inherited(&mut self.started);
            self.operations
                .poll_all(cx, &mut self.started, &mut self.ended);
            // Stream activity resets the limits only while a client depends on it. Otherwise,
            // background work that reads an endless stream would never time out.
            if self.call.take_stream_activity() && self.renews_limits && self.serves_a_client() {
                streamed += self.call.restart_limits(self.age());
                if streamed > STREAM_TIME_SLICE
                    && pin!(tokio::task::yield_now()).poll(cx).is_pending()
                {
                    return Poll::Pending;
                }
            }
            if self.ended.is_empty()
                && !self.call.settled.swap(false, Relaxed)
                && !self.needs_stuck_check()
            {
                let has_stalled =
                    self.engine.resources.has_channels() && self.end_streams_without_broadcasts();
                if !has_stalled {
                    ready!(self.poll_wall(cx));
                }
                // A WebSocket has its own idle timeout, and so has the peer of a stream.
                if self.call.serves_socket() || self.waits_for_peer() || self.waits_for_broadcasts()
                {
                    self.call.restart_limits(self.age());
                    continue;
                }
                let _ = self.call.exceeded.set(Limit::Wall);
                return Poll::Ready(Err(self.wall_failure()));
            }
            if self.must_queue() {
                return Poll::Ready(Ok(None));
            }
            if let Some(value) = entry(self)? {
                return Poll::Ready(Ok(Some(value)));
            }
        }
    }

    /// Whether the hook is running, or is writing to a stream of its own or of another request.
    fn serves_a_client(&self) -> bool {
        self.stage == Stage::Running
            || self.call.open_streams() > 0
            || self.call.bodies.take_has_fed_others()
    }

    /// Enters the engine with the results of operations, and then calls `done`.
    fn enter<T>(
        &mut self,
        done: impl for<'js> FnOnce(&Ctx<'js>, &Vm<'js>, &Call) -> rquickjs::Result<Option<T>>,
    ) -> Result<Option<T>, Failure> {
        let engine = &self.engine;
        let call = &self.call;
        let ended = &mut self.ended;
        // Engine-owned callbacks run one at a time, because each has its own limits.
        let batch = if self.stage == Stage::Engine {
            1
        } else {
            MAX_RESULTS_PER_ENTRY
        };
        engine.enter(call, &mut self.started, |ctx, vm| {
            if vm.has_orphaned_promises() {
                vm.reject_orphaned_promises(ctx)?;
                vm.run_jobs(ctx);
            }
            for _ in 0..batch {
                let Some((id, outcome)) = ended.pop_front() else {
                    break;
                };
                vm.complete(ctx, id, outcome)?;
                // Each result is a separate event loop task, so its microtasks run before the next
                // result is delivered.
                if !vm.run_jobs(ctx) {
                    return Ok(None);
                }
            }
            done(ctx, vm, call)
        })
    }

    /// Moves everything into a new invocation at this stage.
    fn take(&mut self, stage: Stage) -> Self {
        Self {
            engine: self.engine.clone(),
            call: self.call.clone(),
            _exchange: self.call.upgrade_weak_exchange(),
            shadow_work: self.shadow_work.take(),
            request_bodies: self.request_bodies.take(),
            stage,
            finished_hook: self.finished_hook,
            is_awaited: std::mem::replace(&mut self.is_awaited, false),
            renews_limits: self.renews_limits,
            operations: std::mem::take(&mut self.operations),
            started: std::mem::take(&mut self.started),
            ended: std::mem::take(&mut self.ended),
            started_at: self.started_at,
            wall: self.wall.take(),
            wall_stopped_at: self.wall_stopped_at.take(),
            is_checked_for_stuck: self.is_checked_for_stuck,
        }
    }

    /// Marks the hook as finished, with a result or an error.
    pub(crate) fn finish(mut self) {
        if self.stage == Stage::Running {
            self.stage = Stage::Returned;
        }
    }

    /// Like [`Self::finish`], but lets the hook's pending work continue while its request is
    /// active.
    pub(crate) fn finish_hook(mut self, hook: Hook) {
        self.finished_hook = Some(hook);
        self.finish();
    }
}

/// Enters the engine and calls `begin`, followed by `end` if the result is available synchronously.
fn first_entry(
    engine: &Arc<EngineInstance>,
    call: &Arc<Call>,
    started: &mut Vec<StartedOperation>,
    begin: CallFunction<'_>,
    end: TakeResult<'_>,
) -> Result<(), Failure> {
    let id = call.id;
    engine.enter_once(call, started, &mut |ctx, vm| {
        let value = begin(ctx, vm)?;
        vm.run_jobs(ctx);
        if let Some(value) = settled_or_watch(vm, id, value)? {
            end(ctx, vm, value)?;
        }
        Ok(())
    })
}

/// Closes the call and notifies the host environment.
#[inline]
fn close(engine: &EngineInstance, call: &Call) {
    call.close();
    call.deferred_charges.settle(&engine.memory);
    if let Some(host_environment) = &call.module.services.host_environment
        && !call.is_reported_idle.swap(false, Relaxed)
    {
        host_environment.hook_ended();
    }
}

/// Returns the result if it is a plain value or a settled promise. Otherwise watches the promise
/// and returns `None`.
fn settled_or_watch<'js>(
    vm: &Vm<'js>,
    id: u64,
    value: Value<'js>,
) -> rquickjs::Result<Option<Value<'js>>> {
    let Some(object) = raw::object(&value) else {
        return Ok(Some(value));
    };
    let promise = match value.is_promise().then(|| value.as_promise()).flatten() {
        Some(promise) => promise.clone(),
        None if is_thenable(object)? => {
            let glue = vm.glue()?;
            glue.resolve.invoke((object.clone(),))?
        }
        None => return Ok(Some(value)),
    };
    match promise.state() {
        PromiseState::Resolved => Ok(Some(promise.result().ok_or(rquickjs::Error::Unknown)??)),
        PromiseState::Rejected => {
            // Reading the result throws the reason.
            drop(promise.result::<Value>());
            let reason = promise.ctx().catch();
            // The gateway reports the rejection, so it is handled.
            vm.remove_unhandled(promise.as_value(), &reason);
            Err(promise.ctx().throw(reason))
        }
        PromiseState::Pending => {
            if let Some(call) = &*vm.current.borrow() {
                vm.register(call);
            }
            vm.watch(id, promise)?;
            Ok(None)
        }
    }
}

fn is_thenable(object: &rquickjs::Object<'_>) -> rquickjs::Result<bool> {
    if as_response(object.as_value()).is_some() {
        return Ok(false);
    }
    let then: Value = object.get("then")?;
    Ok(then.is_function())
}
