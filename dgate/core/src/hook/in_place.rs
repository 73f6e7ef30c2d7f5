//! Request and response modifiers that borrow the message instead of taking ownership. JavaScript
//! modules implement them, because most of their hooks complete synchronously.
//!
//! The methods of [`Hooks`](super::Hooks) take the message and return it from a boxed future. That
//! costs an allocation and about ten copies of the message.

use super::Flow;
use crate::body::{Request, Response};
use crate::exchange::Exchange;
use futures_util::future::{BoxFuture, Either};
use std::future::Ready;

/// The future of a modifier, which needs no allocation if the modifier completed synchronously. The
/// borrowed message may be used again only if the future resolves to `Ok`.
pub type Modification<'a> = Either<Ready<Flow<()>>, BoxFuture<'a, Flow<()>>>;

/// In-place versions of the two modifiers in [`Hooks`](super::Hooks). Both versions must behave
/// identically.
pub trait InPlaceModifiers: Send + Sync {
    /// Starts the request modifier.
    fn modify_request<'a>(&'a self, ctx: &'a Exchange, req: &'a mut Request) -> Modification<'a>;

    /// Records the request for later hooks when the request modifier is skipped.
    fn note_request(&self, ctx: &Exchange, req: &mut Request);

    /// Starts the response modifier.
    fn modify_response<'a>(&'a self, ctx: &'a Exchange, res: &'a mut Response) -> Modification<'a>;
}
