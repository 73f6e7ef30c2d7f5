//! Delays a successful response until the request body has been fully received, if background work
//! still needs that body.
//!
//! For example, a handler may call `ctx.waitUntil(ctx.next())` and return 202 immediately. Clients
//! stop uploading once they receive a response, so the upstream would get a truncated request even
//! though the client saw a success.
//!
//! The body is buffered up to the configured limits, after which backpressure applies. Streaming
//! responses are never delayed, because the client may wait for response data before it sends more.

use super::body_buffer::{BodyReceiver, BodyStart};
use super::budget::BufferBudget;
use super::response::as_response;
use crate::engine::call::Call;
use crate::engine::vm::Vm;
use dgate_core::internal::hook::Modification;
use dgate_core::{Error, ErrorKind, Interrupt, Response};
use futures_util::future::Either;
use http_body::Body as _;
use rquickjs::{Ctx, Value};
use std::future::{poll_fn, ready};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How often to check whether the background work has ended, or has made room in the buffer.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A request body that is still being received. It is passed out of the JavaScript engine as an
/// extension on the hook's response.
#[derive(Clone)]
pub(crate) struct PendingUpload {
    body: BodyReceiver,
    call: Arc<Call>,
    budget: BufferBudget,
}

impl PendingUpload {
    /// Returns the unfinished upload if the hook has pending background work and its result,
    /// `value`, is not a streaming response.
    #[inline]
    pub(crate) fn find<'js>(
        ctx: &Ctx<'js>,
        vm: &Vm<'js>,
        body: Option<&BodyStart>,
        value: &Value<'js>,
    ) -> Option<Self> {
        let body = body?;
        let call = vm.current.borrow().clone()?;
        if call.background.load(Relaxed) == 0 {
            return None;
        }
        if let Some(response) = as_response(value)
            && !response.try_borrow().ok()?.body.is_complete()
        {
            return None;
        }
        Some(Self {
            body: body.receiver_if_incomplete()?,
            call,
            budget: BufferBudget::current(ctx, vm),
        })
    }

    /// Attaches the upload to a successful, non-streaming response. gRPC responses are excluded,
    /// because their status is 200 even for errors.
    pub(crate) fn attach(self, response: &mut Response) {
        if response.status().is_success()
            && response.body().size_hint().exact().is_some()
            && !dgate_core::grpc::is_grpc(response.headers())
        {
            response.extensions_mut().insert(self);
        }
    }

    /// Waits until the body has arrived, or until no background work needs it.
    pub(crate) async fn receive(self) -> Result<(), Error> {
        let Self { body, call, budget } = &self;
        let limit = call.exchange().max_buffered_body();
        while call.background.load(Relaxed) > 0 && !call.closed.load(Relaxed) {
            let received = poll_fn(|cx| body.poll_receive(cx, budget, limit));
            if let Ok(result) = tokio::time::timeout(CHECK_INTERVAL, received).await {
                result.map_err(Error::classify)?;
                break;
            }
        }
        if let Some(error) = body.failure() {
            return Err(error);
        }
        if let Some(exceeded) = call.exceeded.get() {
            let detail = call.module.limit_message(*exceeded);
            return Err(Error::new(ErrorKind::ModuleLimit).with_private_detail(detail));
        }
        call.oversized_upload.lock().take().map_or(Ok(()), Err)
    }
}

/// Delays the reply of a request modifier if a [`PendingUpload`] is attached to it.
pub(crate) fn delay_reply(modification: Modification<'_>) -> Modification<'_> {
    let modification = match modification {
        Either::Left(ended) => match ended.into_inner() {
            Ok(()) => return Either::Left(ready(Ok(()))),
            interrupted => Either::Left(ready(interrupted)),
        },
        waiting => waiting,
    };
    Either::Right(Box::pin(async move {
        let mut flow = modification.await;
        if let Err(Interrupt::Reply(response)) = &mut flow
            && let Some(upload) = response.extensions_mut().remove::<PendingUpload>()
            && let Err(error) = upload.receive().await
        {
            return Err(error.into());
        }
        flow
    }))
}
