//! Calls a hook: chooses its slot by the isolation of the module, creates its context, and starts the invocation.

use super::JsModule;
use super::arguments::Given;
use super::results::Finished;
use crate::js::bridge::class::instance;
use crate::js::bridge::context::Context;
use crate::js::bridge::env;
use crate::js::bridge::incoming::Incoming;
use crate::js::bridge::response::Response;
use crate::js::engine::call::{Call, Held};
use crate::js::engine::code::Hook;
use crate::js::engine::failure::Failure;
use crate::js::engine::vm::Vm;
use crate::js::invocation::group::SlotChoice;
use crate::js::invocation::slot::Slot;
use crate::js::invocation::{Convert, Invocation, Start, exported};
use crate::resource::Isolation;
use dgate_core::exchange::Client;
use dgate_core::{BoxFuture, Error, Exchange};
use futures_util::future::Either;
use rquickjs::{Ctx, Exception, Value};
use std::future::{Ready, ready};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tokio::time::Instant;

/// The slots of `isolation: request` for all hooks of a request, by group.
#[derive(Clone, Default)]
struct RequestSlots(Vec<(usize, Arc<Slot>)>);

/// A called hook: it has ended, or it waits.
type Step<T> = Either<Ready<T>, BoxFuture<T>>;

impl JsModule {
    /// The slot for the hooks of this request.
    fn slot(&self, ctx: &Exchange) -> Result<SlotChoice, Failure> {
        let group = self.0.group.of(ctx);
        if self.0.isolation != Isolation::Request {
            return Ok(group.slot_for(ctx));
        }
        let key = Arc::as_ptr(group) as usize;
        let own: RequestSlots = ctx.vars().get().cloned().unwrap_or_default();
        if let Some((_, slot)) = own.0.iter().find(|(k, _)| *k == key) {
            return Ok(SlotChoice::Here(slot.clone()));
        }
        let slot = group.fresh()?;
        let mut vars = ctx.vars();
        let own = vars.get_or_insert_default::<RequestSlots>();
        own.0.push((key, slot.clone()));
        Ok(SlotChoice::Here(slot))
    }

    /// Runs a hook. `convert` reads its result. The state of a waiting hook is boxed, so that the future
    /// of a hook that does not wait stays small.
    pub(super) fn invoke<T: Send + 'static>(
        &self,
        ctx: &Exchange,
        hook: Hook,
        request: Option<Incoming>,
        given: Given,
        convert: impl for<'js> FnOnce(&Finished<'_, 'js>, Value<'js>) -> rquickjs::Result<T>
        + Send
        + 'static,
    ) -> Step<Result<T, Error>> {
        let begun = Instant::now();
        let meta = &self.0.meta;
        let exchange = match self.0.isolation {
            Isolation::Request => Held::Keeper(ctx.downgrade()),
            _ => Held::Kept(ctx.clone()),
        };
        let call = Call::new(meta.clone(), exchange);
        let (index, one, two) = (meta.index, call.clone(), call.clone());
        let begin = beginning(move |ctx, vm| {
            let (response, error) = match given {
                Given::Nothing => (None, None),
                Given::Onward(onward) => {
                    *one.onward.lock() = onward;
                    (None, None)
                }
                Given::Response(status, headers, body) => {
                    let response = Response::given(status, headers, body);
                    (Some(instance(vm, |known| &known.response, response)?), None)
                }
                Given::Error(error) => (None, Some(error)),
            };
            let id = one.id;
            let context = Context::new(one, request, response);
            let context = instance(vm, |known| &known.context, context)?;
            let function = vm.hook(index, hook);
            let missing = || Exception::throw_type(ctx, "the hook does not exist");
            let function = function.ok_or_else(missing)?;
            let object = context.as_inner().clone();
            vm.contexts.borrow_mut().insert(id, object);
            match error {
                Some(error) => function.call((context, error.into_value(ctx)?)),
                None if hook == Hook::Fetch => {
                    let request = context.try_borrow_mut()?.handled(vm)?;
                    let values = context.try_borrow()?.call().module.env.clone();
                    function.call((request, env::object(ctx, vm, &values)?, context))
                }
                None => function.call((context,)),
            }
        });
        let convert = ending(move |ctx, vm, value| {
            let keep = two.background.load(Relaxed) > 0;
            let context = match hook {
                Hook::Fetch => vm.contexts.borrow().get(two.id).cloned(),
                _ => vm.contexts.borrow_mut().remove(two.id),
            };
            let context = context.as_ref().and_then(|context| context.as_class());
            let context = context.ok_or(rquickjs::Error::Unknown)?;
            Context::store_state(context, ctx)?;
            let finished = Finished {
                ctx,
                vm,
                context,
                keep,
            };
            let converted = convert(&finished, value);
            // The work of `waitUntil`, and the code behind a stream, may still pass the request of `fetch` on.
            if hook == Hook::Fetch && two.background.load(Relaxed) == 0 {
                vm.contexts.borrow_mut().remove(two.id);
            }
            converted
        });
        let (owner, is_copy) = (call.clone(), ctx.is_shadow());
        let end = move |result: Result<T, Failure>| {
            if !is_copy {
                owner
                    .module
                    .metrics
                    .ran(hook, result.is_ok(), begun.elapsed());
            }
            result.map_err(|failure| owner.error(hook, failure))
        };
        if self.0.isolation == Isolation::Thread {
            let group = self.0.group.of(ctx).clone();
            let timed = call.clone();
            let wall = move || begun + timed.wall();
            return Either::Right(Box::pin(async move {
                let theirs = group.clone();
                let work =
                    move |thread| whole(theirs.slot_of_thread(thread), call, begun, begin, convert);
                end(group.threads().run(is_copy, wall, work).await)
            }));
        }
        let slot = match self.slot(ctx) {
            Ok(SlotChoice::Here(slot)) if !(is_copy && slot.turns.is_needed()) => slot,
            Ok(soon) => {
                return Either::Right(Box::pin(async move {
                    end(whole(soon, call, begun, begin, convert).await)
                }));
            }
            Err(failure) => return Either::Left(ready(end(Err(failure)))),
        };
        let mut invocation = Invocation::new(slot, call, begun);
        match invocation.start(begin, convert) {
            Start::Ended(result) => {
                invocation.finish();
                Either::Left(ready(end(result)))
            }
            Start::Waits(convert) => Either::Right(Box::pin(async move {
                let result = invocation.wait(convert).await;
                invocation.finish();
                end(result)
            })),
        }
    }
}

impl JsModule {
    /// Calls an exported function with two texts, outside any request and in an engine of its own.
    ///
    /// # Errors
    /// A description of what the function threw, or of the limit that it exceeded.
    pub(crate) async fn call(
        &self,
        name: &'static str,
        texts: (String, String),
    ) -> Result<(), String> {
        let meta = &self.0.meta;
        let call = Call::new(meta.clone(), Held::Kept(Exchange::new(Client::default())));
        let index = meta.index;
        let begin = beginning(move |ctx, vm| {
            let exports = vm.exports.borrow().get(index).cloned();
            let missing =
                || Exception::throw_type(ctx, &format!("it exports no function `{name}`"));
            let function = exported(&exports.ok_or_else(missing)?, name)?;
            function.ok_or_else(missing)?.call(texts)
        });
        let result = match self.0.group.fresh() {
            Ok(slot) => {
                let ignore = ending(|_, _, _| Ok(()));
                whole(SlotChoice::Here(slot), call, Instant::now(), begin, ignore).await
            }
            Err(failure) => Err(failure),
        };
        result.map_err(|failure| meta.explain(&failure))
    }
}

/// Runs a hook completely if its slot belongs to another thread or is not ready yet.
async fn whole<T: Send + 'static>(
    choice: SlotChoice,
    call: Arc<Call>,
    begun: Instant,
    begin: impl for<'js> FnOnce(&Ctx<'js>, &Vm<'js>) -> rquickjs::Result<Value<'js>> + Send + 'static,
    convert: impl Convert<T>,
) -> Result<T, Failure> {
    let (slot, turn) = choice.ready().await?;
    let mut invocation = Invocation::new(slot, call, begun);
    let result = match turn {
        Some(turn) => invocation.run_in_turn(turn, begin, convert).await,
        None => invocation.run(begin, convert).await,
    };
    invocation.finish();
    result
}

// Closures get the lifetimes of the engine only if a function requires them.
pub(super) fn beginning<F>(begin: F) -> F
where
    F: for<'js> FnOnce(&Ctx<'js>, &Vm<'js>) -> rquickjs::Result<Value<'js>>,
{
    begin
}

pub(super) fn ending<T, F>(convert: F) -> F
where
    F: for<'js> FnOnce(&Ctx<'js>, &Vm<'js>, Value<'js>) -> rquickjs::Result<T>,
{
    convert
}
