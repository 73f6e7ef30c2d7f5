//! Limits the *nested calls* of one client request: the calls that a module makes while it serves
//! another module's call to a service or a service binding, and its repeated calls of `ctx.next`
//! while it serves another module's.
//!
//! Each hook has its own `limits.fetches`, so the total could otherwise grow exponentially with the
//! depth.

use crate::exchange::Exchange;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

const MAX_NESTED_CALLS: u32 = 1000;

/// The error for a call beyond the limit.
#[derive(Debug, thiserror::Error)]
#[error(
    "this request has reached its limit of {MAX_NESTED_CALLS} nested calls to services, service bindings and `ctx.next`: check for a loop"
)]
pub struct TooManyNestedCalls;

/// The count, which the exchanges of side calls share with the client's exchange.
struct Total(AtomicU32);

/// Marks a call that has entered the plugins of a service that a module has named.
struct InCalledService;

/// Marks a call whose handler, or an outer one, has passed the request on more than once.
struct Repeated;

/// Counts one nested call.
///
/// # Errors
/// The request has reached its limit.
pub fn count_nested_call(ctx: &Exchange) -> Result<(), TooManyNestedCalls> {
    let increment = |count| (count < MAX_NESTED_CALLS).then_some(count + 1);
    with_total(ctx, |total| total.try_update(Relaxed, Relaxed, increment))
        .map(drop)
        .map_err(|_| TooManyNestedCalls)
}

/// Starts the count again, for the next message of a WebSocket.
pub fn reset_nested_calls(ctx: &Exchange) {
    if let Some(Total(total)) = ctx.request_locals().get() {
        total.store(0, Relaxed);
    }
}

/// Records that a handler passes its request on for the second time. Returns whether an outer
/// handler has done so too, which makes this handler's repetitions nested calls.
pub fn begin_repeating(ctx: &Exchange) -> bool {
    let is_nested = ctx.call_var::<Repeated>().is_some();
    ctx.set_call_var(Repeated);
    is_nested
}

/// Makes further calls to services from `ctx` nested calls.
pub(crate) fn enter_service(ctx: &Exchange) {
    ctx.set_call_var(InCalledService);
}

/// Counts a call to a service, if it is nested.
pub(crate) fn count_service_call(caller: &Exchange) -> Result<(), TooManyNestedCalls> {
    if caller.call_var::<InCalledService>().is_none() {
        return Ok(());
    }
    count_nested_call(caller)
}

/// Makes the exchange of a side call count towards its caller's total.
pub(crate) fn share_total(caller: &Exchange, side_call: &Exchange) {
    with_total(caller, |_| ());
    side_call.share_request_local::<Total>(caller);
}

/// Calls `update` with the request's count, which is created if necessary.
fn with_total<T>(ctx: &Exchange, update: impl FnOnce(&AtomicU32) -> T) -> T {
    let mut locals = ctx.request_locals();
    if let Some(Total(total)) = locals.get() {
        return update(total);
    }
    let total = AtomicU32::new(0);
    let result = update(&total);
    locals.insert(Total(total));
    result
}
