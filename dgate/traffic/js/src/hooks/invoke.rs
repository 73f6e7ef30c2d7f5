//! Invokes a hook: selects an engine according to the module's `isolation`, creates `ctx` and
//! starts the invocation.

use super::JsModule;
use super::arguments::Arguments;
use super::errors::CallError;
use super::results::FinishedHook;
use crate::bridge::context::Context;
use crate::engine::call::{Call, ExchangeRef};
use crate::engine::code::Hook;
use crate::engine::failure::Failure;
use crate::engine::forwarding::Forwarding;
use crate::engine::invoke::Invoke;
use crate::engine::json_writer::to_json;
use crate::engine::pausable::{self, Pausable};
use crate::engine::raw::fiber::Progress;
use crate::engine::vm::Vm;
use crate::invocation::group::{EngineChoice, Group};
use crate::invocation::instance::EngineInstance;
use crate::invocation::neighbours::WaitingHook;
use crate::invocation::{Convert, FirstEntry, Invocation, exported};
use dgate_core::exchange::Client;
use dgate_core::hook::Flow;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::{UseResult, redact_credentials};
use dgate_core::internal::hook::Modification;
use dgate_core::{Error, Exchange};
use dgate_model::resource::Isolation;
use dgate_model::worker::pacing::{self, Lane};
use futures_util::FutureExt;
use futures_util::future::Either;
use rquickjs::{Class, Ctx, Exception, Value};
use serde::de::DeserializeOwned;
use std::future::{Ready, ready};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

/// The engines that a request's hooks share under `isolation: request`, keyed by group pointer.
#[derive(Clone, Default)]
struct RequestEngines(Vec<(usize, Arc<EngineInstance>)>);

/// The thread that runs all of a request's hooks under `isolation: thread`, so that they see the
/// same globals.
#[derive(Clone, Copy)]
struct RequestThread(usize);

/// A hook's result, which is either ready or still pending.
type HookFuture<T> = Either<Ready<T>, Pausable<T>>;

/// Applies `continuation` to a modifier's result, without allocating if the result is ready.
#[inline]
pub(super) fn then<'a, T: Send + 'static>(
    hook_result: HookFuture<T>,
    continuation: impl FnOnce(T) -> Flow<()> + Send + 'a,
) -> Modification<'a> {
    match hook_result {
        Either::Left(ended) => Either::Left(ready(continuation(ended.into_inner()))),
        Either::Right(waiting) => Either::Right(Box::pin(waiting.map(continuation))),
    }
}

impl JsModule {
    /// Selects the engine for this request. Returns `None` if a per-request engine must be created
    /// first.
    fn engine(&self, ctx: &Exchange, hook: Hook) -> Option<EngineChoice> {
        let group = self.0.group.for_request(ctx);
        if self.0.isolation != Isolation::Request {
            let is_already_pinned =
                hook == Hook::ResponseModifier && self.has_hook(Hook::RequestModifier);
            return Some(group.engine_for((!is_already_pinned).then_some(ctx)));
        }
        let key = Arc::as_ptr(group) as usize;
        let engines: RequestEngines = ctx.request_locals().get().cloned().unwrap_or_default();
        let (_, engine) = engines.0.into_iter().find(|(k, _)| *k == key)?;
        Some(EngineChoice::Ready(engine))
    }

    /// Selects the thread for this request. All shadow requests share one thread, so they cannot
    /// occupy the others.
    fn thread(&self, ctx: &Exchange) -> usize {
        if ctx.is_shadow() {
            return 0;
        }
        let group = &self.0.group;
        if !group.has_several_hooks() {
            return group.threads().choose();
        }
        let mut locals = ctx.request_locals();
        if let Some(RequestThread(thread)) = locals.get_mut() {
            return *thread;
        }
        let thread = group.threads().choose();
        locals.insert(RequestThread(thread));
        thread
    }

    /// Runs a hook. `forwarding` enables `ctx.next`, and `convert` turns the result into a Rust
    /// value. A pending hook's state is boxed, which keeps the future small for synchronous hooks.
    pub(super) fn invoke<T: Send + 'static>(
        &self,
        ctx: &Exchange,
        mut arguments: Arguments,
        forwarding: Option<Forwarding>,
        convert: impl for<'js> Fn(&FinishedHook<'_, 'js>, Value<'js>) -> rquickjs::Result<T>
        + Send
        + 'static,
    ) -> HookFuture<Result<T, Error>> {
        if let Some(request) = &arguments.request {
            let head = &request.head;
            redact_credentials(ctx, &self.0.meta.namespace, &head.uri, &head.headers);
        }
        let hook = arguments.hook;
        let isolation = self.0.isolation;
        let (exchange, started_at) = match isolation {
            // Include the time needed to create the engine.
            Isolation::Request => (ExchangeRef::Weak(ctx.downgrade()), Some(Instant::now())),
            _ => (ExchangeRef::Strong(ctx.clone()), None),
        };
        let call = Call::with_forwarding(self.0.meta.clone(), exchange, forwarding);
        let convert = as_convert_fn(move |ctx, vm, value| {
            let context = hook_context(vm, hook)?;
            Context::store_state(&context, ctx)?;
            let finished = FinishedHook {
                ctx,
                vm,
                context: &context,
            };
            let converted = convert(&finished, value);
            release_context(vm, hook);
            converted
        });
        let run = HookRun {
            hook,
            is_shadow: ctx.is_shadow(),
        };
        if isolation == Isolation::Thread {
            let group = self.0.group.for_request(ctx).clone();
            let thread = self.thread(ctx);
            group.pin_thread_engines(thread, ctx);
            let timed_call = call.clone();
            let started_at = Instant::now();
            let deadline = move || {
                if timed_call.waits.is_empty() {
                    return started_at + timed_call.wall_deadline();
                }
                // The real deadline is extended only after the wait ends, so return a provisional
                // one.
                Instant::now() + timed_call.module.limits.wall
            };
            let begin = as_begin_fn(move |ctx, vm| arguments.call(ctx, vm));
            return Either::Right(Pausable::new(async move {
                let thread_group = group.clone();
                let reported_call = call.clone();
                let work = move || {
                    run_when_ready(
                        thread_group.engine_for_thread(thread),
                        Some(hook),
                        call,
                        started_at,
                        begin,
                        convert,
                    )
                };
                let result = group.threads().run(thread, deadline, work).await;
                run.end(&reported_call, result, started_at.elapsed())
            }));
        }
        let must_queue = |engine: &EngineInstance| {
            let queue = &engine.queue;
            queue.is_busy() || queue.needs_turn() || run.is_shadow && queue.needs_permit()
        };
        let engine = match self.engine(ctx, hook) {
            Some(EngineChoice::Ready(engine)) if !must_queue(&engine) => engine,
            Some(choice) => {
                let started_at = started_at.unwrap_or_else(Instant::now);
                let begin = as_begin_fn(move |ctx, vm| arguments.call(ctx, vm));
                return Either::Right(Pausable::new(async move {
                    let result = run_when_ready(
                        choice,
                        Some(hook),
                        call.clone(),
                        started_at,
                        begin,
                        convert,
                    )
                    .await;
                    run.end(&call, result, started_at.elapsed())
                }));
            }
            None => {
                let group = self.0.group.for_request(ctx).clone();
                let exchange = ctx.clone();
                let started_at = started_at.unwrap_or_else(Instant::now);
                let begin = as_begin_fn(move |ctx, vm| arguments.call(ctx, vm));
                // Create the engine inside the fiber, so that slow top-level code can yield too.
                return Either::Right(Pausable::new(async move {
                    pacing::wait(Lane::NewCalls(Arc::as_ptr(&group).addr())).await;
                    let result = match new_request_engine(&group, &exchange) {
                        Ok(choice) => {
                            run_when_ready(
                                choice,
                                Some(hook),
                                call.clone(),
                                started_at,
                                begin,
                                convert,
                            )
                            .await
                        }
                        Err(failure) => Err(failure),
                    };
                    run.end(&call, result, started_at.elapsed())
                }));
            }
        };
        // Include any time spent waiting for another thread to leave the engine.
        let started_at = started_at.or_else(|| engine.is_entered().then(Instant::now));
        // The closure is copied to the fiber's stack, so it captures as little as possible.
        let first_entry = move || {
            let mut entry = FirstEntry::new(engine, call);
            match entry.enter(|ctx, vm| arguments.call(ctx, vm), &convert) {
                Ok(Some(value)) if entry.has_no_pending_work() => {
                    let duration =
                        started_at.map_or(entry.entry_time(), |started_at| started_at.elapsed());
                    run.count(entry.call(), UseResult::Success, duration);
                    entry.close();
                    Either::Left(ready(Ok(value)))
                }
                entered => run.run_slow_path(entry.into_invocation(started_at), entered, convert),
            }
        };
        match pausable::run(first_entry) {
            Progress::Done(called) => called,
            Progress::Paused(paused) => Either::Right(Pausable::new(paused.flatten())),
        }
    }
}

/// Creates a per-request engine for `isolation: request`.
fn new_request_engine(group: &Arc<Group>, ctx: &Exchange) -> Result<EngineChoice, Failure> {
    let engine = group.new_engine()?;
    let mut locals = ctx.request_locals();
    let engines = locals.get_or_insert_default::<RequestEngines>();
    engines
        .0
        .push((Arc::as_ptr(group) as usize, engine.clone()));
    Ok(EngineChoice::Ready(engine))
}

/// Records a hook's metrics and converts its failures to errors.
#[derive(Clone, Copy)]
struct HookRun {
    hook: Hook,
    is_shadow: bool,
}

impl HookRun {
    /// A hook that passes on the failure of a body or a disconnect has worked as intended.
    fn classify<T>(self, call: &Call, result: &Result<T, Failure>) -> UseResult {
        match result {
            Ok(_) => UseResult::Success,
            Err(Failure::Thrown(thrown)) if call.external_cause(thrown).is_some() => {
                UseResult::Success
            }
            Err(failure) if failure.rejection(self.hook).is_some() => UseResult::Rejection,
            Err(_) => UseResult::Error,
        }
    }

    fn count(self, call: &Call, result: UseResult, duration: Duration) {
        let module = &call.module;
        if !self.is_shadow {
            let is_ok = result != UseResult::Error;
            module.metrics.record_run(self.hook, is_ok, duration);
            let outages = &module.metrics.outages;
            if is_ok {
                outages.record_success(self.hook);
            } else if self.hook == Hook::RequestComplete && call.exchange().candidate_id().is_none()
            {
                outages.record_failed_completion();
            }
        }
        module.report_use(&call.exchange(), self.hook.name(), result);
    }

    fn end<T>(
        self,
        call: &Call,
        result: Result<T, Failure>,
        duration: Duration,
    ) -> Result<T, Error> {
        self.count(call, self.classify(call, &result), duration);
        result.map_err(|failure| call.error(self.hook, failure))
    }

    /// The slow path, for a hook that failed, is still pending, or started background work.
    #[inline(never)]
    fn run_slow_path<T: Send + 'static>(
        self,
        mut invocation: Invocation,
        entered: Result<Option<T>, Failure>,
        convert: impl Convert<T>,
    ) -> HookFuture<Result<T, Error>> {
        if self.hook.is_observer() {
            invocation = invocation.without_client();
        }
        match entered.transpose() {
            Some(result) => Either::Left(ready(self.finish(invocation, result))),
            None => Either::Right(Pausable::new(async move {
                let result = invocation.wait(convert).await;
                self.finish(invocation, result)
            })),
        }
    }

    /// Like [`Self::end`], but also finishes the invocation. The call is cloned only on failure.
    fn finish<T>(self, invocation: Invocation, result: Result<T, Failure>) -> Result<T, Error> {
        let call = invocation.call();
        self.count(call, self.classify(call, &result), invocation.age());
        let result = result.map_err(|failure| (call.clone(), failure));
        invocation.finish_hook(self.hook);
        result.map_err(|(call, failure)| call.error(self.hook, failure))
    }
}

/// Returns the `ctx` of the hook that has just finished.
fn hook_context<'js>(vm: &Vm<'js>, hook: Hook) -> rquickjs::Result<Class<'js, Context<'js>>> {
    if let Some(call) = &*vm.current.borrow() {
        let context = match hook {
            Hook::Fetch => vm.contexts.borrow().get(call.id).cloned(),
            _ => vm.contexts.borrow_mut().remove(call.id),
        };
        if let Some(context) = context
            && let Some(context) = Class::from_object(&context)
        {
            return Ok(context);
        }
    }
    Err(rquickjs::Error::Unknown)
}

/// Releases a hook's `ctx` after its result has been converted.
fn release_context(vm: &Vm<'_>, hook: Hook) {
    // Keep it while `waitUntil` or a stream may still forward a `fetch` handler's request.
    if hook == Hook::Fetch
        && let Some(call) = &*vm.current.borrow()
        && call.background.load(Relaxed) == 0
    {
        vm.contexts.borrow_mut().remove(call.id);
    }
}

// Needed by `dgate-acme`.
#[doc(hidden)]
impl JsModule {
    /// Calls an exported function in a dedicated engine, outside any request. ACME DNS hooks
    /// receive their record's name and value this way.
    ///
    /// # Errors
    /// The function threw, or exceeded a limit.
    pub async fn call(
        &self,
        name: &'static str,
        arguments: (String, String),
    ) -> Result<(), CallError> {
        let ignore = as_convert_fn(|_, _, _| Ok(()));
        self.call_export(name, arguments, ignore).await
    }

    /// Like [`Self::call`], but deserializes the function's result from JSON.
    ///
    /// # Errors
    /// Also fails if the result is not a `T`.
    pub async fn call_json<T: DeserializeOwned>(
        &self,
        name: &'static str,
        arguments: (String, String),
    ) -> Result<T, CallError> {
        let read = as_convert_fn(|ctx, _, value| to_json(ctx, &value));
        let json = self.call_export(name, arguments, read).await?;
        serde_json::from_slice(json.as_deref().unwrap_or(b"null")).map_err(|cause| {
            CallError::InvalidResult {
                function: name,
                cause,
            }
        })
    }

    /// Like [`Self::call`], for a predicate that returns `true` or `false`.
    ///
    /// # Errors
    /// Also fails on a non-boolean result, because a `Response` with status 403 must not count as
    /// `true`.
    pub async fn call_predicate(
        &self,
        name: &'static str,
        argument: String,
    ) -> Result<bool, CallError> {
        let read = as_convert_fn(|_, _, value| Ok(value.as_bool()));
        let result = self.call_export(name, (argument,), read).await?;
        result.ok_or(CallError::NotBoolean { function: name })
    }

    async fn call_export<T: Send + 'static>(
        &self,
        name: &'static str,
        arguments: impl for<'js> crate::engine::invoke::Arguments<'js> + Send + 'static,
        convert: impl Convert<T>,
    ) -> Result<T, CallError> {
        let meta = &self.0.meta;
        let call = Call::new(
            meta.clone(),
            ExchangeRef::Strong(Exchange::new(Client::default())),
        );
        let index = meta.index;
        let begin = as_begin_fn(move |ctx, vm| {
            let exports = vm.exports.borrow().get(index).cloned();
            let missing =
                || Exception::throw_type(ctx, &format!("it exports no function `{name}`"));
            let function = exported(&exports.ok_or_else(missing)?, name)?;
            function.ok_or_else(missing)?.invoke(arguments)
        });
        let result = match self.0.group.new_engine() {
            Ok(engine) => {
                run_when_ready(
                    EngineChoice::Ready(engine),
                    None,
                    call,
                    Instant::now(),
                    begin,
                    convert,
                )
                .await
            }
            Err(failure) => Err(failure),
        };
        result.map_err(|failure| CallError::new(meta, &failure))
    }
}

/// Waits until the engine is available, then runs a hook to completion.
async fn run_when_ready<T: Send + 'static>(
    choice: EngineChoice,
    hook: Option<Hook>,
    call: Arc<Call>,
    started_at: Instant,
    begin: impl for<'js> FnOnce(&Ctx<'js>, &Vm<'js>) -> rquickjs::Result<Value<'js>> + Send + 'static,
    convert: impl Convert<T>,
) -> Result<T, Failure> {
    let module = &*call.module;
    let live_hook = hook.filter(|_| !call.exchange().is_shadow());
    let waiting = live_hook.map(|hook| WaitingHook { module, hook });
    let (engine, permit) = choice.ready(waiting).await?;
    let mut invocation = Invocation::new(engine, call, started_at);
    if hook.is_some_and(Hook::is_observer) {
        invocation = invocation.without_client();
    }
    let result = match permit {
        Some(permit) => invocation.run_with_permit(permit, begin, convert).await,
        None => invocation.run(begin, convert).await,
    };
    match hook {
        Some(hook) => invocation.finish_hook(hook),
        None => invocation.finish(),
    }
    result
}

// These identity functions make the compiler infer higher-ranked lifetimes for closures.
pub(super) fn as_begin_fn<F>(begin: F) -> F
where
    F: for<'js> FnOnce(&Ctx<'js>, &Vm<'js>) -> rquickjs::Result<Value<'js>>,
{
    begin
}

pub(super) fn as_convert_fn<T, F>(convert: F) -> F
where
    F: for<'js> Fn(&Ctx<'js>, &Vm<'js>, Value<'js>) -> rquickjs::Result<T>,
{
    convert
}
