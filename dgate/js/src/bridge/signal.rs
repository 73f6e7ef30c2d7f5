//! `request.signal`, which aborts when the client disconnects.

use crate::engine::call::Timeout;
use crate::engine::operation::Outcome;
use crate::engine::vm::vm;
use dgate_core::Exchange;
use rquickjs::function::Func;
use rquickjs::{Ctx, Result, Value};
use std::sync::atomic::Ordering::Relaxed;

/// A signal for the client of this exchange. Without an exchange, it never aborts.
pub(super) fn of_client<'js>(ctx: &Ctx<'js>, exchange: Option<Exchange>) -> Result<Value<'js>> {
    let vm = vm(ctx)?;
    let left = exchange.map(|exchange| exchange.client_left());
    let call = vm.current.borrow().clone();
    let mut changed = None;
    if let (Some(mut left), Some(call)) = (left.clone(), call)
        && !call.closed.load(Relaxed)
    {
        // Like the timeout of a signal, this does not keep the invocation running.
        let running = Timeout::of(&call);
        let work = async move {
            drop(left.wait_for(|left| *left).await);
            drop(running);
            Outcome::Undefined
        };
        changed = Some(vm.start(ctx, &call, work)?.1);
    }
    let has_left = Func::from(move || left.as_ref().is_some_and(|left| *left.borrow()));
    let glue = vm.glue()?;
    glue.signal.call((has_left, changed))
}
