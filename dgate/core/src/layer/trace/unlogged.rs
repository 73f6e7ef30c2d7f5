//! Runs completion hooks for service stacks that have no gateway or trace layer around them.
//!
//! These hooks are normally started by the access log `Record` when the response body ends. Such
//! stacks use a `Record` with logging and metrics disabled.

use super::{Record, RecordedBody};
use crate::body::{BoxError, Request, Response};
use crate::error::{Error, ErrorKind, chain};
use crate::exchange::Exchange;
use crate::reply::CallOutcome;
use http::Method;

impl Record {
    /// Creates a record that writes no access log and no metrics.
    pub(crate) fn unlogged(ctx: Exchange, req: &Request) -> Self {
        let mut record = Self::silent(ctx);
        record.is_written = false;
        record.is_unlogged = true;
        record.is_head_request = req.method() == Method::HEAD;
        record
    }

    /// Completes the record when the response body ends, or immediately on an error. Unlike
    /// [`Self::finish`], it returns the error unchanged, because outer layers may downcast it.
    pub(crate) fn follow(
        mut self,
        result: Result<Response, BoxError>,
    ) -> Result<Response, BoxError> {
        CallOutcome::from_result(&self.ctx, &result).adopt(self.ctx.root(), &result);
        let error = match result {
            Ok(response) => {
                let error = response
                    .extensions()
                    .get::<CallOutcome>()
                    .and_then(|ending| ending.error);
                return Ok(self
                    .attach_to_body(response, error)
                    .map(RecordedBody::boxed));
            }
            Err(error) => error,
        };
        let cause: &(dyn std::error::Error + 'static) = &*error;
        let kind = ErrorKind::of(cause)
            .or_else(|| chain(Some(cause)).find_map(ErrorKind::from_foreign))
            .unwrap_or(ErrorKind::Internal);
        let status = cause.downcast_ref().map_or(kind.status(), Error::status);
        self.write(status, 0, Some(kind));
        Err(error)
    }
}
