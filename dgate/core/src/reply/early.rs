//! Turns errors into responses before the outermost layer does, so that CORS, compression and
//! metrics cover them.
//!
//! The response carries the typed error in its extensions, where the access log, error handlers and
//! retries can retrieve it.

use super::{Ending, problem, problem_exposed};
use crate::body::{BoxError, Response};
use crate::error::Error;
use crate::exchange::{ErrorSlot, Exchange};
use std::sync::Arc;

/// Marks a response that was generated from an error.
#[derive(Clone)]
struct EarlyErrorResponse {
    slot: Arc<ErrorSlot>,
    /// See [`is_relayed_error`].
    is_relayed: bool,
}

/// Converts an error to a response immediately, and saves the error to be logged when the exchange
/// ends. If `exposed` is true, uses [`problem_exposed`].
pub fn respond_early(ctx: &Exchange, error: BoxError, exposed: bool) -> Response {
    let error = Error::classify(error);
    let mut response = if exposed {
        problem_exposed(&error, ctx.id())
    } else {
        problem(&error, ctx.id())
    };
    response
        .extensions_mut()
        .insert(Ending::from_error(ctx, &error));
    let slot = ErrorSlot::new(error);
    // A request handler may discard the responses to its calls.
    if ctx.handler_depth() == 0 {
        ctx.set_last_error(slot.clone());
    }
    response.extensions_mut().insert(EarlyErrorResponse {
        slot,
        is_relayed: false,
    });
    response
}

/// Marks an exchange whose client may see module error details.
#[derive(Clone, Copy)]
struct ExposeModuleErrors;

/// Includes module error details in the error responses that an `OnResponseLayer` generates.
// Used by `dgate-gateway`.
#[doc(hidden)]
pub fn expose_module_errors(ctx: &Exchange) {
    ctx.request_locals().insert(ExposeModuleErrors);
}

/// Converts a stack's result to a response, rendering any error as the gateway would.
pub(crate) fn respond(ctx: &Exchange, result: Result<Response, BoxError>) -> Response {
    let mut response = result.unwrap_or_else(|error| {
        let exposed = ctx.request_locals().get::<ExposeModuleErrors>().is_some();
        respond_early(ctx, error, exposed)
    });
    set_relayed(&mut response, false);
    response
}

/// Marks the response of an error handler.
#[derive(Clone, Copy)]
struct FromErrorHandler;

/// A callback that adds data that every response must carry, such as a renewed session cookie.
type Completion = fn(&Exchange, &mut Response);

/// The callbacks, each with the handler depth of the call that registered it.
#[derive(Clone, Default)]
struct Completions(Vec<(u16, Completion)>);

/// Registers a callback that runs if an error handler produces this exchange's response. Such
/// responses bypass response modifiers.
pub fn complete_handled(ctx: &Exchange, completion: Completion) {
    let mut locals = ctx.request_locals();
    let Completions(all) = locals.get_or_insert_default();
    all.push((ctx.handler_depth(), completion));
}

/// Finishes the response of an error handler. `ending` describes the error that it replaces.
pub(crate) fn mark_handled(ctx: &Exchange, response: &mut Response, ending: Ending) {
    response.extensions_mut().insert(FromErrorHandler);
    response.extensions_mut().insert(ending);
    run_completions(ctx, response);
}

/// Runs the callbacks that are due. Callbacks registered outside a request handler are deferred
/// until the handler returns this response, because it may return a different one.
fn run_completions(ctx: &Exchange, response: &mut Response) {
    let due: Vec<_> = match ctx.request_locals().get_mut() {
        Some(Completions(all)) => all
            .extract_if(.., |(depth, _)| *depth >= ctx.handler_depth())
            .collect(),
        None => return,
    };
    for (_, completion) in due {
        completion(ctx, response);
    }
}

/// Attributes an inner call's error response to the request handler that returned it.
#[inline]
pub(crate) fn adopt_response(ctx: &Exchange, response: &mut Response) {
    if response.extensions().is_empty() {
        return;
    }
    if response.extensions().get::<FromErrorHandler>().is_some() {
        run_completions(ctx, response);
    }
    if ctx.handler_depth() == 0
        && let Some(early) = response.extensions().get::<EarlyErrorResponse>()
    {
        ctx.set_last_error(early.slot.clone());
    }
}

/// Returns whether a response was generated from an error or by an error handler. Response
/// modifiers skip both kinds.
pub fn is_for_error(response: &Response) -> bool {
    is_early(response) || response.extensions().get::<FromErrorHandler>().is_some()
}

/// Returns whether [`respond_early`] created this response from an error.
pub fn is_early(response: &Response) -> bool {
    response.extensions().get::<EarlyErrorResponse>().is_some()
}

/// Returns whether this is an error that a module received from `ctx.next` as a response, and
/// passed on. A layer that leaves errors unchanged should also leave this response unchanged, so
/// that the module makes no difference.
pub fn is_relayed_error(response: &Response) -> bool {
    let early = response.extensions().get::<EarlyErrorResponse>();
    early.is_some_and(|early| early.is_relayed)
}

/// Sets [`is_relayed_error`], if the response was generated from an error.
pub fn set_relayed(response: &mut Response, is_relayed: bool) {
    if let Some(early) = response.extensions_mut().get_mut::<EarlyErrorResponse>() {
        early.is_relayed = is_relayed;
    }
}

/// Removes the error markers, so that response modifiers treat this as an ordinary response.
pub fn remove_error_marks(response: &mut Response) {
    let extensions = response.extensions_mut();
    extensions.remove::<EarlyErrorResponse>();
    extensions.remove::<FromErrorHandler>();
    extensions.remove::<Ending>();
}

/// Takes the typed error from which a response was generated.
#[inline]
pub(crate) fn take_error(response: &Response) -> Option<Error> {
    response
        .extensions()
        .get::<EarlyErrorResponse>()?
        .slot
        .take()
}

/// Puts back the error that [`take_error`] returned.
pub(crate) fn restore_error(response: &Response, error: Error) {
    if let Some(early) = response.extensions().get::<EarlyErrorResponse>() {
        *early.slot.error.lock() = Some(error);
    }
}
