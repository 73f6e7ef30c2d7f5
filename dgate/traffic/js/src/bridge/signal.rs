//! `request.signal`, which aborts when the client disconnects.

use crate::engine::call::UnsharedOperation;
use crate::engine::invoke::Invoke;
use crate::engine::operation::Outcome;
use crate::engine::vm::vm;
use dgate_core::Exchange;
use rquickjs::function::Func;
use rquickjs::{Ctx, Result, Value};
use std::sync::atomic::Ordering::Relaxed;

/// Creates an `AbortSignal` for the exchange's client. Without an exchange, the signal never
/// aborts.
pub(super) fn for_client<'js>(ctx: &Ctx<'js>, exchange: Option<Exchange>) -> Result<Value<'js>> {
    let vm = vm(ctx)?;
    let client_disconnected = exchange.map(|exchange| exchange.client_disconnected());
    let call = vm.current.borrow().clone();
    let mut changed = None;
    if let Some(mut client_disconnected) = client_disconnected.clone()
        && let Some(call) = call
        && !call.closed.load(Relaxed)
    {
        // As with `AbortSignal.timeout`, this operation must not keep the invocation alive.
        let guard = UnsharedOperation::start(&call);
        let work = async move {
            drop(
                client_disconnected
                    .wait_for(|client_disconnected| *client_disconnected)
                    .await,
            );
            drop(guard);
            Outcome::Undefined
        };
        changed = Some(vm.start(ctx, &call, work)?.1);
    }
    let has_left = Func::from(move || {
        client_disconnected
            .as_ref()
            .is_some_and(|client_disconnected| *client_disconnected.borrow())
    });
    let glue = vm.glue()?;
    glue.signal.invoke((has_left, changed))
}
