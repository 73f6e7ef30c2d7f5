//! Native functions for `dgate:runtime` and related modules: timers, promise completion callbacks
//! and logging.

use crate::bridge::request::Request;
use crate::engine::call::UnsharedOperation;
use crate::engine::exception::thrown;
use crate::engine::host_environment::{is_quiet, log_while_loading};
use crate::engine::inspector::Inspector;
use crate::engine::metrics::{SENDING_STREAM, WAIT_UNTIL};
use crate::engine::operation::Outcome;
use crate::engine::raw::native::{self, NativeCall, NativeReturn};
use crate::engine::text::Text;
use crate::engine::vm::{SettledPromise, vm};
use dgate_core::internal::exchange::UseResult;
use rquickjs::convert::List;
use rquickjs::function::{Func, Opt};
use rquickjs::{CaughtError, Class, Ctx, Object, Promise, Result, Value};
use std::time::{Duration, UNIX_EPOCH};

/// The maximum timer delay, as in Node: almost 25 days.
pub(super) const MAX_TIMER_MILLIS: f64 = i32::MAX as f64;

pub(super) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    let vm = vm(ctx)?;
    vm.install_labels(ctx, native)?;
    native.set("hasSockets", vm.resources.socket_lifetime.has_sockets())?;
    install_timers::<RealDelay>(native)?;
    native.set("gatewayTime", Func::from(gateway_time))?;
    native.set("dropTimer", Func::from(drop_timer))?;
    native.set("cancel", Func::from(cancel))?;
    native.set("settle", native::function(ctx, 3, settle)?)?;
    native.set("ended", Func::from(background_ended))?;
    native.set("log", Func::from(log))?;
    native.set("mapStack", Func::from(map_stack))?;
    native.set("signalOf", Func::from(request_signal))
}

/// Returns the gateway clock's time in whole milliseconds since the Unix epoch.
fn gateway_time() -> f64 {
    let time = dgate_core::clock::now().duration_since(UNIX_EPOCH);
    time.unwrap_or_default().as_millis() as f64
}

/// Installs the functions that start timers.
pub(super) fn install_timers<D: Delay>(native: &Object<'_>) -> Result<()> {
    native.set("sleep", Func::from(sleep::<D>))?;
    native.set("timer", Func::from(timer::<D>))?;
    native.set("timeout", Func::from(timeout::<D>))
}

/// How timers wait. Tests replace it to fake the time.
pub(super) trait Delay: 'static {
    fn elapse(milliseconds: f64) -> impl Future<Output = Outcome> + Send + 'static;
}

pub(super) struct RealDelay;

impl Delay for RealDelay {
    async fn elapse(milliseconds: f64) -> Outcome {
        if milliseconds > 0.0 {
            let wait = Duration::from_secs_f64(milliseconds.min(MAX_TIMER_MILLIS) / 1000.0);
            tokio::time::sleep(wait).await;
            return Outcome::Undefined;
        }
        // As in other runtimes, a zero delay waits for at least one event loop iteration. NaN is
        // treated as 0.
        tokio::task::yield_now().await;
        Outcome::Immediate
    }
}

/// Returns a promise that is fulfilled after the delay, or rejected if the request ends first.
fn sleep<D: Delay>(ctx: Ctx<'_>, milliseconds: f64) -> Result<Promise<'_>> {
    let vm = vm(&ctx)?;
    let call = vm.call(&ctx, "a timer")?;
    Ok(vm.start_sleep(&ctx, &call, D::elapse(milliseconds))?.1)
}

/// Starts a timer and returns its ID and promise. An interval passes `id` to keep the same ID
/// across repetitions.
fn timer<D: Delay>(
    ctx: Ctx<'_>,
    milliseconds: f64,
    is_immediate: bool,
    id: Opt<Option<f64>>,
) -> Result<List<(f64, Promise<'_>)>> {
    let vm = vm(&ctx)?;
    let id = id.0.flatten().map(|id| id as u64);
    let (id, promise) = vm.start_global_timer(&ctx, id, is_immediate, D::elapse(milliseconds))?;
    Ok(List((id as f64, promise)))
}

/// Starts the timer for `AbortSignal.timeout`, which does not keep the invocation alive.
fn timeout<D: Delay>(ctx: Ctx<'_>, milliseconds: f64) -> Result<Promise<'_>> {
    let vm = vm(&ctx)?;
    let call = vm.call(&ctx, "a timer")?;
    let guard = UnsharedOperation::start(&call);
    let delay = D::elapse(milliseconds);
    let work = async move {
        let elapsed = delay.await;
        drop(guard);
        elapsed
    };
    Ok(vm.start_timer(&ctx, &call, None, work)?.1)
}

fn drop_timer(ctx: Ctx<'_>, id: f64) -> Result<()> {
    vm(&ctx)?.drop_timer(id as u64);
    Ok(())
}

fn cancel<'js>(ctx: Ctx<'js>, operation: f64, reason: Value<'js>) -> Result<()> {
    vm(&ctx)?.cancel(operation as u64, reason)
}

/// Receives the result of a promise that Rust is waiting for.
fn settle<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
    let [id, is_fulfilled, value] = call.arguments()?;
    let settled = if is_fulfilled.get()? {
        SettledPromise::Fulfilled(value)
    } else {
        SettledPromise::Rejected(value)
    };
    vm(call.ctx())?.settle(id.get()?, settled);
    Ok(NativeReturn::UNDEFINED)
}

/// Records the end of a `waitUntil` task or an outgoing stream, and logs its error if it failed.
fn background_ended<'js>(
    ctx: Ctx<'js>,
    call: f64,
    is_stream: bool,
    error: Opt<Value<'js>>,
) -> Result<()> {
    let Some(call) = vm(&ctx)?.background_ended(call as u64) else {
        return Ok(());
    };
    let exchange = call.exchange();
    let work = if is_stream {
        SENDING_STREAM
    } else {
        WAIT_UNTIL
    };
    let Some(error) = error.0 else {
        call.module
            .report_background(&exchange, work, UseResult::Success);
        return Ok(());
    };
    let thrown = thrown(&ctx, CaughtError::Value(error));
    let text = call.module.describe(&thrown);
    // The work is incomplete, but a broken body or a disconnect is not the module's failure.
    let level = if call.external_cause(&thrown).is_some() {
        "warn"
    } else {
        call.module.count_failure(&exchange, work);
        call.module
            .record_exception(&exchange, work, &thrown.name, &text, &thrown.stack);
        call.module
            .report_background(&exchange, work, UseResult::Error);
        "error"
    };
    call.module
        .log_uncaught(&exchange, level, &format!("{work}: {text}"));
    if !is_stream {
        call.rejected_work.get_or_init(|| Box::new(thrown));
    }
    Ok(())
}

fn log(ctx: Ctx<'_>, Text(level): Text, Text(text): Text) -> Result<()> {
    let vm = vm(&ctx)?;
    if let Some(inspector) = Inspector::current()
        && !is_quiet()
    {
        inspector.console(&level, &text);
    }
    match &*vm.current.borrow() {
        Some(call) => call.module.log(&call.exchange(), &level, &text),
        None => {
            let namespace = vm.top_level.first().map(|module| &*module.namespace);
            log_while_loading(vm.isolated.as_deref(), namespace, &level, text);
        }
    }
    Ok(())
}

fn map_stack(ctx: Ctx<'_>, Text(stack): Text) -> Result<String> {
    Ok(vm(&ctx)?.maps.stack(&stack))
}

fn request_signal<'js>(request: Class<'js, Request<'js>>) -> Result<Option<Value<'js>>> {
    Ok(request.try_borrow()?.signal_if_any())
}
