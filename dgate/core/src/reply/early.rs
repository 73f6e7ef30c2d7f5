//! Turns errors into responses before the outermost layer does, so that CORS, compression and metrics cover them.
//!
//! The error stays in the exchange. The access record names it, and error handlers and retries can take it back.

use super::{problem, problem_exposed};
use crate::body::{BoxError, Response};
use crate::error::Error;
use crate::exchange::Exchange;

/// Marks the response for the error in the exchange.
#[derive(Clone, Copy)]
struct Early;

/// The response for an error, which is logged at the end of the exchange. `exposed` selects [`problem_exposed`].
pub fn respond_early(ctx: &Exchange, error: BoxError, exposed: bool) -> Response {
    let error = Error::classify(error);
    let mut response = match exposed {
        true => problem_exposed(&error, ctx.id()),
        false => problem(&error, ctx.id()),
    };
    response.extensions_mut().insert(Early);
    ctx.set_failure(error);
    response
}

/// Whether a response stands for an error.
pub(crate) fn is_early(response: &Response) -> bool {
    response.extensions().get::<Early>().is_some()
}

/// Takes back the error that a response stands for.
pub(crate) fn take_error(ctx: &Exchange, response: &Response) -> Option<Error> {
    is_early(response).then(|| ctx.take_failure()).flatten()
}
