//! Converts the error of a native body to the exception that its JavaScript reader gets.

use super::body_buffer::{BodyCancelled, BodySource};
use super::budget::OverBudget;
use crate::engine::call::Call;
use crate::engine::gateway_error::GatewayException;
use crate::engine::operation::{IntoObject, OperationError, Outcome, throw_dom};
use dgate_core::internal::exchange::CallRecord;
use dgate_core::{Error, ErrorKind};
use rquickjs::{Ctx, Result, Value};

/// Returns the result of a read that has failed with `error`.
#[cold]
pub(super) fn read_failure(call: &Call, source: BodySource, mut error: Error) -> Outcome {
    if let Some(reason) = find_cause::<BodyCancelled>(&error) {
        return Outcome::Object(Box::new(*reason));
    }
    let message = format!("reading the body failed: {}", error.detail());
    if !source.is_upload() && find_cause::<OverBudget>(&error).is_some() {
        // An oversized response is the module's error, not the client's.
        return Outcome::Fail(OperationError {
            code: Some(error.code()),
            ..OperationError::type_error(message)
        });
    }
    if source.is_upload() && error.kind() == ErrorKind::BodyTooLarge {
        *call.oversized_upload.lock() = Some(error.duplicate());
    }
    if let BodySource::Service(number) = source {
        attach_record(call, number, &mut error);
    }
    GatewayException::new(message, error).into()
}

/// Makes the error of a service's body carry the record of the `ctx.next` call with this number.
fn attach_record(call: &Call, number: u32, error: &mut Error) {
    if let Some(forwarding) = &*call.forwarding.lock()
        && let Some(progress) = &forwarding.progress
        && let Some(result) = progress
            .results
            .iter()
            .find(|result| result.number == number)
        && let Ok(extensions) = &result.outcome
    {
        CallRecord::pass_on(extensions, error.attachments_mut());
    }
}

fn find_cause<E: std::error::Error + 'static>(error: &Error) -> Option<&E> {
    let mut causes = std::iter::successors(std::error::Error::source(error), |e| e.source());
    causes.find_map(|cause| cause.downcast_ref())
}

impl IntoObject for BodyCancelled {
    fn into_object<'js>(self: Box<Self>, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        Err(throw_dom(ctx, "AbortError", &self.to_string()))
    }
}
