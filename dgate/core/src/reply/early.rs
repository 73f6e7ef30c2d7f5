//! Converts errors to responses *early*, inside the middleware stack.
//!
//! Normally an error propagates as `Err` to the outermost layer, which renders it. Layers such as
//! CORS, compression and metrics must also process error responses, so they render the error
//! themselves. The response carries the typed error in its extensions, where the access log, error
//! handlers and retries can retrieve it. It also carries the error's `CallOutcome`, cause
//! and call record.
//!
//! The *handler depth* is the number of request handlers that have forwarded the request with
//! `Next::run`. At depth 0, a response goes to the client. At a greater depth, it goes to a
//! handler, which may return it or discard it.

use super::{CallOutcome, ResponseCause, problem, problem_exposed};
use crate::body::{BoxError, Response};
use crate::error::Error;
use crate::exchange::{CallLog, CallPath, CallRecord, ConvertedError, Exchange};
use http::Extensions;
use parking_lot::Mutex;
use std::sync::Arc;

/// Marks a response that was generated from an error.
#[derive(Clone)]
struct EarlyErrorResponse {
    error: ConvertedError,
    /// See [`is_relayed_error`].
    is_relayed: bool,
}

/// Converts an error to a response immediately, and saves the error to be logged when the exchange
/// ends. If `expose_details` is true, uses [`problem_exposed`].
pub fn error_to_response(ctx: &Exchange, error: BoxError, expose_details: bool) -> Response {
    let error = Error::classify(error);
    let mut response = if expose_details {
        problem_exposed(&error, ctx.id())
    } else {
        problem(&error, ctx.id())
    };
    *response.extensions_mut() = describe_error(ctx, &error);
    let error = Arc::new(Mutex::new(Some(error)));
    CallLog::update(ctx, |log| {
        log.error = Some(error.clone());
        log.is_error_superseded = false;
    });
    response.extensions_mut().insert(EarlyErrorResponse {
        error,
        is_relayed: false,
    });
    response
}

/// Returns the extensions for a response that stands for `error`.
pub(crate) fn describe_error(ctx: &Exchange, error: &Error) -> Extensions {
    let mut extensions = error.attachments().clone();
    extensions.insert(CallOutcome::from_error(ctx, error));
    if let Some(cause) = error.response_cause() {
        extensions.insert(cause);
    }
    extensions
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
pub(crate) fn result_to_response(ctx: &Exchange, result: Result<Response, BoxError>) -> Response {
    let mut response = result.unwrap_or_else(|error| {
        let expose_details = ctx.request_locals().get::<ExposeModuleErrors>().is_some();
        error_to_response(ctx, error, expose_details)
    });
    set_relayed(&mut response, false);
    response
}

/// Marks the response of an error handler.
#[derive(Clone, Copy)]
struct FromErrorHandler;

/// A callback that adds data that every response must carry, such as a renewed session cookie.
type ResponseCallback = Arc<dyn Fn(&Exchange, &mut Response) + Send + Sync>;

/// The callbacks, each with the call that registered it and that call's handler depth.
#[derive(Clone, Default)]
struct ResponseCallbacks(Vec<(CallPath, u16, ResponseCallback)>);

/// Registers a callback that runs if an error handler produces this exchange's response. Such
/// responses bypass response modifiers.
///
/// The callback receives the error handler's exchange. That may be an outer call, which does not see
/// this call's [variables](Exchange::set_call_var), so move the data into the closure. Do not capture
/// the exchange itself, because the exchange owns the callback.
pub fn on_error_handler_response(
    ctx: &Exchange,
    callback: impl Fn(&Exchange, &mut Response) + Send + Sync + 'static,
) {
    let mut locals = ctx.request_locals();
    let ResponseCallbacks(callbacks) = locals.get_or_insert_default();
    callbacks.push((CallPath::of(ctx), ctx.handler_depth(), Arc::new(callback)));
}

/// Marks a response as produced by an error handler, and runs the registered callbacks.
/// `description` is the result of [`describe_error`] for the original error.
pub(crate) fn mark_handled(ctx: &Exchange, response: &mut Response, description: Extensions) {
    response.extensions_mut().insert(FromErrorHandler);
    response.extensions_mut().extend(description);
    run_callbacks(ctx, response);
}

/// Runs the callbacks registered at the current handler depth or deeper. Callbacks registered
/// outside the enclosing request handler wait until that handler returns this response, because it
/// may return a different one. Callbacks of sibling calls belong to other responses.
fn run_callbacks(ctx: &Exchange, response: &mut Response) {
    let ready_callbacks: Vec<_> = match ctx.request_locals().get_mut() {
        Some(ResponseCallbacks(callbacks)) => callbacks
            .extract_if(.., |(call, depth, _)| {
                let is_related = call.encloses(ctx) || call.is_within(ctx);
                is_related && *depth >= ctx.handler_depth()
            })
            .collect(),
        None => return,
    };
    for (_, _, callback) in ready_callbacks {
        callback(ctx, response);
    }
}

/// Makes the response that a request handler returned the result of its call, with `record` as its
/// description. For an error handler's response, runs the callbacks, which were postponed in case
/// the handler discarded it.
#[inline]
pub(crate) fn adopt_response(ctx: &Exchange, response: &mut Response, record: CallRecord) {
    if response.extensions().get::<FromErrorHandler>().is_some() {
        run_callbacks(ctx, response);
    }
    let marker = response.extensions().get::<EarlyErrorResponse>();
    CallLog::respond(ctx, &record, marker.map(|marker| &marker.error));
    // Other responses get no extension, which would cost an allocation.
    if CallRecord::carried(ctx, response.extensions()).is_some() {
        record.attach(ctx, response.extensions_mut());
    }
}

/// Returns whether a response was generated from an error or by an error handler. Response
/// modifiers skip both kinds.
pub fn is_for_error(response: &Response) -> bool {
    is_converted_error(response) || response.extensions().get::<FromErrorHandler>().is_some()
}

/// Returns whether [`error_to_response`] created this response from an error.
pub fn is_converted_error(response: &Response) -> bool {
    response.extensions().get::<EarlyErrorResponse>().is_some()
}

/// Returns whether this is an error response that a module received from `ctx.next` and returned.
///
/// Without the module, outer layers would have seen an `Err` instead of a response. A layer that
/// ignores errors should therefore ignore this response too, so that adding a pass-through module
/// to a route does not change its error responses.
pub fn is_relayed_error(response: &Response) -> bool {
    let marker = response.extensions().get::<EarlyErrorResponse>();
    marker.is_some_and(|marker| marker.is_relayed)
}

/// Sets [`is_relayed_error`], if the response was generated from an error.
pub fn set_relayed(response: &mut Response, is_relayed: bool) {
    if let Some(marker) = response.extensions_mut().get_mut::<EarlyErrorResponse>() {
        marker.is_relayed = is_relayed;
    }
}

/// Removes the error markers, so that response modifiers treat this as an ordinary response.
pub fn remove_error_marks(response: &mut Response) {
    let extensions = response.extensions_mut();
    extensions.remove::<EarlyErrorResponse>();
    extensions.remove::<FromErrorHandler>();
    extensions.remove::<CallOutcome>();
    extensions.remove::<ResponseCause>();
}

/// Takes the typed error from which a response was generated.
#[inline]
pub(crate) fn take_error(response: &Response) -> Option<Error> {
    response
        .extensions()
        .get::<EarlyErrorResponse>()?
        .error
        .lock()
        .take()
}

/// Puts back the error that [`take_error`] returned.
pub(crate) fn restore_error(response: &Response, error: Error) {
    if let Some(marker) = response.extensions().get::<EarlyErrorResponse>() {
        *marker.error.lock() = Some(error);
    }
}
