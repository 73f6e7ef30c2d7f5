//! Records who ended a call, and why.
//!
//! The record travels with the result, so concurrent calls cannot confuse theirs. Ordinary responses
//! of upstreams and request handlers carry none, which keeps them free of allocations.

use crate::body::{BoxError, Response};
use crate::error::{Error, ErrorKind, Origin};
use crate::exchange::Exchange;
use std::sync::Arc;

/// Who ended a call, and why. An error keeps its ending when it becomes a response, including an
/// error page or an error handler's response.
///
/// ```
/// use dgate_core::reply::{EndedBy, Ending, respond_early};
/// use dgate_core::{Error, ErrorKind, Exchange};
///
/// let ctx = Exchange::new(Default::default());
/// let error = Error::new(ErrorKind::Forbidden).with_plugin("acl");
/// let ending = Ending::from_result(&ctx, &Ok(respond_early(&ctx, error.into(), false)));
/// assert_eq!(ending.by, EndedBy::Plugin("acl".into()));
/// assert_eq!(ending.error, Some(ErrorKind::Forbidden));
/// ```
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ending {
    /// Who responded or failed.
    pub by: EndedBy,
    /// The kind of error, or `None` if the call ended with a response.
    pub error: Option<ErrorKind>,
}

/// The part of a stack that ended a call.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EndedBy {
    /// An upstream responded or failed. A request handler may have changed its response.
    Upstream,
    /// A request handler, such as a function or the cache, responded or failed.
    Handler,
    /// The named plugin or module responded or failed outside its request handler.
    Plugin(Arc<str>),
    /// The gateway or a tower layer, for example because of a limit or `require_auth`.
    Gateway,
}

impl Ending {
    /// Returns the ending of the call that `ctx` belongs to, given its result.
    pub fn from_result(ctx: &Exchange, result: &Result<Response, BoxError>) -> Self {
        let response = match result {
            Ok(response) => response,
            Err(error) => {
                return match error.downcast_ref() {
                    Some(error) => Self::from_error(ctx, error),
                    None => Self::from_kind(ctx, ErrorKind::of(&**error)),
                };
            }
        };
        if let Some(recorded) = response.extensions().get::<Self>() {
            return recorded.clone();
        }
        let by = if ctx.has_reached_upstream() {
            EndedBy::Upstream
        } else if ctx.has_reached_handler() {
            EndedBy::Handler
        } else {
            EndedBy::Gateway
        };
        Self { by, error: None }
    }

    pub(crate) fn from_error(ctx: &Exchange, error: &Error) -> Self {
        let mut ending = Self::from_kind(ctx, Some(error.kind()));
        if let Some(plugin) = error.plugin() {
            ending.by = EndedBy::Plugin(plugin.into());
        }
        ending
    }

    /// `kind` is `None` for an application's own error type.
    fn from_kind(ctx: &Exchange, kind: Option<ErrorKind>) -> Self {
        let by = match kind {
            Some(kind) if kind.origin() == Origin::Upstream && ctx.has_reached_upstream() => {
                EndedBy::Upstream
            }
            None | Some(ErrorKind::Module | ErrorKind::ModuleLimit | ErrorKind::NoFile)
                if ctx.has_reached_handler() =>
            {
                EndedBy::Handler
            }
            _ => EndedBy::Gateway,
        };
        Self {
            by,
            error: kind.or(Some(ErrorKind::Internal)),
        }
    }
}

/// Records that a plugin's hook has produced this response.
#[cold]
pub(crate) fn mark_plugin_reply(mut response: Response, plugin: &str) -> Response {
    let by = EndedBy::Plugin(plugin.into());
    // The hook may have marked its response as the result of an error.
    let error = response
        .extensions()
        .get::<Ending>()
        .and_then(|ending| ending.error);
    response.extensions_mut().insert(Ending { by, error });
    response
}
