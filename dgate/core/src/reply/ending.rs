//! Records which component produced a call's response or error, for plugins and for the
//! `responded_by` log field.
//!
//! The record is stored in the result itself, so concurrent calls cannot overwrite each other's.
//! Ordinary upstream and handler responses carry no record, which avoids an allocation.

use crate::body::{BoxError, Response};
use crate::cause::ResponseCause;
use crate::error::{Error, ErrorKind, Origin, chain};
use crate::exchange::{AttemptRecord, CacheResult, CallLog, CallRecord, Exchange, RespondedBy};
use http::Extensions;
use std::sync::Arc;

/// The component that ended a call, and the error if there was one. It is preserved when an error
/// is converted to a response, including an error page or an error handler's response.
///
/// ```
/// use dgate_core::reply::{CallOutcome, EndedBy, error_to_response};
/// use dgate_core::{Error, ErrorKind, Exchange};
///
/// let ctx = Exchange::new(Default::default());
/// let error = Error::new(ErrorKind::Forbidden).with_plugin("acl");
/// let outcome = CallOutcome::from_result(&ctx, &Ok(error_to_response(&ctx, error.into(), false)));
/// assert_eq!(outcome.by, EndedBy::Plugin("acl".into()));
/// assert_eq!(outcome.error, Some(ErrorKind::Forbidden));
/// ```
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallOutcome {
    /// The component that responded or failed.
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

impl CallOutcome {
    /// Returns the outcome of the call that `ctx` belongs to, given its result.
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

    /// Makes the log describe the result that the client receives. `ctx` is the outermost call. The
    /// error response for an upstream failure is attributed to the gateway.
    pub(crate) fn adopt(&self, ctx: &Exchange, result: &Result<Response, BoxError>) {
        let no_extensions = Extensions::new();
        let extensions = match result {
            Ok(response) => response.extensions(),
            Err(error) => chain(Some(&**error))
                .find_map(|link| link.downcast_ref())
                .map_or(&no_extensions, Error::attachments),
        };
        let mut record = CallRecord::for_result(ctx, extensions);
        let names_failed_handler = CallRecord::carried(ctx, extensions).is_some()
            && matches!(record.responded_by, RespondedBy::Named(_));
        if let EndedBy::Plugin(name) = &self.by {
            record.responded_by = RespondedBy::Named(name.clone());
        } else if self.error.is_some() && !names_failed_handler {
            record.responded_by = RespondedBy::gateway();
        }
        CallLog::respond(ctx, &record, None);
        if let Some(cause) = extensions.get::<ResponseCause>() {
            CallRecord::set_cause(ctx, cause.clone());
        }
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

/// Appends the `responded_by` value for logs and traces, or nothing if an upstream responded.
#[inline]
pub(crate) fn write_responder(ctx: &Exchange, record: &CallRecord, out: &mut Vec<u8>) {
    match (&record.responded_by, ctx.cache_result()) {
        (RespondedBy::Named(name), _) => out.extend_from_slice(name.as_bytes()),
        // A stale response comes from the cache even if an upstream or handler was called, because
        // the cache did not use that result.
        (_, Some(CacheResult::Stale)) => out.extend_from_slice(b"cache"),
        (RespondedBy::Replacement(handler), _) => handler.write_name(true, out),
        (_, Some(CacheResult::Hit)) => out.extend_from_slice(b"cache"),
        (RespondedBy::Handler(handler), _) => handler.write_name(true, out),
        _ if record
            .attempt
            .as_ref()
            .is_some_and(AttemptRecord::has_response) => {}
        _ => out.extend_from_slice(b"gateway"),
    }
}

/// Records that a plugin has produced this response, for its [`CallOutcome`] and for `responded_by`
/// in logs and traces. Hooks are marked automatically, so only a plugin's tower layer needs this.
#[cold]
pub fn mark_plugin_reply(mut response: Response, plugin: &str) -> Response {
    let by = EndedBy::Plugin(plugin.into());
    // The hook may have marked its response as the result of an error.
    let error = response
        .extensions()
        .get::<CallOutcome>()
        .and_then(|ending| ending.error);
    response.extensions_mut().insert(CallOutcome { by, error });
    response
}
