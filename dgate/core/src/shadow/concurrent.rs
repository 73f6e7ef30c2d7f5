//! Mirrors a request, including its body, concurrently with the original. The response to the copy
//! is discarded.

use super::{can_be_copied, copy_head, mirrored_uses};
use crate::authenticate::share_hidden_credentials;
use crate::body::{Body, Request, observe};
use crate::content::declared_length;
use crate::error::{Error, ErrorKind, panic_to_error};
use crate::exchange::Exchange;
use crate::exchange::features::choice::ServiceHistory;
use crate::exchange::features::client_headers::ClientHeaders;
use crate::exchange::features::observer::Observers;
use crate::exchange::features::shadow::Shadow;
use crate::exchange::features::side_call::share_routed_request;
use crate::exchange::features::uses::UseRecorder;
use crate::pipeline::Pipeline;
use crate::placeholder::values::share_placeholder_values;
use http::{HeaderValue, header};
use http_body::Body as _;
use http_body_util::BodyExt;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The total buffer size for all mirrored request bodies, unless the per-body limit is higher.
const MIN_BUFFER_BUDGET: usize = 32 << 20;

/// The maximum number of copies in flight, each of which may use a connection.
const MAX_IN_FLIGHT: usize = 256;
/// The timeout for a copy, including reading its response.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Mirrors requests to another service, without delaying the original requests.
///
/// A copy has its own [`Exchange`], for which [`Exchange::is_shadow`] is true.
#[derive(Clone)]
#[doc(alias = "Mirror")]
pub struct RequestCopies(Arc<MirrorState>);

struct MirrorState {
    shadow_header: HeaderValue,
    max_body: u64,
    in_flight: Arc<Semaphore>,
    buffer_budget: Arc<Semaphore>,
    report: Box<dyn Fn(&'static str) + Send + Sync>,
}

/// A mirrored request that is buffering its body or is in flight. Dropping it reports its result.
struct RequestCopy {
    shared: Arc<MirrorState>,
    body: Vec<u8>,
    buffer_permit: Option<OwnedSemaphorePermit>,
    /// Set if a rollout observes the original request.
    use_recorder: Option<Arc<dyn UseRecorder>>,
    result: &'static str,
}

impl Drop for RequestCopy {
    fn drop(&mut self) {
        (self.shared.report)(self.result);
    }
}

impl RequestCopies {
    /// The possible results of a mirrored request: a response below 500, a failure, or one of the
    /// reasons for not sending it.
    pub const RESULTS: [&str; 6] = [
        "sent",
        "failed",
        "too_large",
        "incomplete",
        "stream",
        "busy",
    ];

    /// Creates a request mirror that sends `shadow_header` in `X-DGate-Shadow` and copies bodies of
    /// up to `max_body` bytes. `report` receives one of [`Self::RESULTS`] for each request.
    pub fn new(
        shadow_header: HeaderValue,
        max_body: u64,
        report: impl Fn(&'static str) + Send + Sync + 'static,
    ) -> Self {
        let bytes = usize::try_from(max_body)
            .unwrap_or(usize::MAX)
            .clamp(MIN_BUFFER_BUDGET, Semaphore::MAX_PERMITS);
        Self(Arc::new(MirrorState {
            shadow_header,
            max_body,
            in_flight: Arc::new(Semaphore::new(MAX_IN_FLIGHT)),
            buffer_budget: Arc::new(Semaphore::new(bytes)),
            report: Box::new(report),
        }))
    }

    /// Immediately sends a copy of the request without its body.
    pub fn send_head(&self, ctx: &Exchange, req: &Request, service: Pipeline) {
        let mut head = copy_head(req);
        for name in [
            header::CONTENT_LENGTH,
            header::TRANSFER_ENCODING,
            header::CONTENT_ENCODING,
        ] {
            head.headers_mut().remove(name);
        }
        self.send(ctx, &mut head, service);
    }

    /// Copies a request to a service. The copy starts when the original's body has been read to its
    /// end.
    pub fn send(&self, ctx: &Exchange, req: &mut Request, service: Pipeline) {
        let content_length = declared_length(req.headers());
        if !can_be_copied(ctx, req) {
            return (self.0.report)("stream");
        }
        if content_length.unwrap_or(req.body().size_hint().lower()) > self.0.max_body {
            return (self.0.report)("too_large");
        }
        let copy = RequestCopy {
            shared: self.0.clone(),
            body: Vec::new(),
            buffer_permit: None,
            use_recorder: Observers::use_recorder(ctx),
            result: "incomplete",
        };
        let ctx = exchange_for_copy(ctx, self.0.shadow_header.clone());
        let head = copy_head(req);
        if req.body().is_end_stream() {
            return copy.start(ctx, head, service);
        }
        let mut pending_copy = Some((copy, ctx, head, service));
        observe(req.body_mut(), move |polled, rest| {
            let Poll::Ready(frame) = polled else {
                return;
            };
            let Some((copy, ..)) = &mut pending_copy else {
                return;
            };
            let is_buffered = match frame {
                Some(Ok(frame)) => frame.data_ref().is_none_or(|data| copy.buffer(data)),
                Some(Err(_)) => false,
                None => true,
            };
            if !is_buffered {
                pending_copy = None;
                return;
            }
            // Readers may stop at the last declared byte without polling for the end of the stream.
            let has_ended = frame.is_none()
                || rest.is_end_stream()
                || content_length == Some(copy.body.len() as u64);
            if has_ended && let Some((copy, ctx, head, service)) = pending_copy.take() {
                copy.start(ctx, head, service);
            }
        });
    }
}

/// Creates the exchange in which a copy passes the plugins of its service.
fn exchange_for_copy(original: &Exchange, shadow_header: HeaderValue) -> Exchange {
    // A copy of a rollout's shadow request keeps that request's restrictions.
    let is_mirrored = !original.is_shadow() || Shadow::is_mirrored(original);
    let copy = Shadow::bare_copy(original, shadow_header, is_mirrored);
    share_routed_request(original, &copy);
    share_hidden_credentials(original, &copy);
    share_placeholder_values(original, &copy);
    copy.share_local::<ServiceHistory>(original);
    copy.share_request_local::<ClientHeaders>(original);
    copy
}

impl RequestCopy {
    /// Buffers a body chunk. Returns `false` if the per-body or total limit is exceeded.
    fn buffer(&mut self, data: &[u8]) -> bool {
        if (self.body.len() + data.len()) as u64 > self.shared.max_body {
            self.result = "too_large";
            return false;
        }
        let count = u32::try_from(data.len()).unwrap_or(u32::MAX);
        let Ok(permit) = self
            .shared
            .buffer_budget
            .clone()
            .try_acquire_many_owned(count)
        else {
            self.result = "busy";
            return false;
        };
        match &mut self.buffer_permit {
            Some(existing) => existing.merge(permit),
            None => self.buffer_permit = Some(permit),
        }
        self.body.extend_from_slice(data);
        true
    }

    fn start(mut self, mut ctx: Exchange, mut req: Request, service: Pipeline) {
        self.result = "busy";
        let Ok(permit) = self.shared.in_flight.clone().try_acquire_owned() else {
            return;
        };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        Shadow::reset_start_time(&mut ctx);
        if let Some(recorder) = self.use_recorder.take() {
            mirrored_uses::follow(&ctx, recorder);
        }
        Shadow::mark(&ctx, req.headers_mut());
        *req.body_mut() = Body::from(std::mem::take(&mut self.body));
        self.result = "failed";
        runtime.spawn(async move {
            let mut copy = self;
            let _permit = permit;
            let response_future = panic_to_error(async {
                let response = service
                    .answer_in(ctx.clone(), req)
                    .await
                    .map_err(Error::classify)?;
                let (head, mut body) = response.into_parts();
                // Drain the body, so that the connection can be reused.
                while let Some(frame) = body.frame().await {
                    frame.map_err(|error| Error::classify(error.into()))?;
                }
                Ok(head.status)
            });
            let result = tokio::time::timeout(TIMEOUT, response_future).await;
            match result.unwrap_or_else(|_| Err(ErrorKind::UpstreamTimeout.into())) {
                Ok(status) if !status.is_server_error() => copy.result = "sent",
                Ok(status) => tracing::debug!(exchange.id = ctx.id(), trace_id = ctx.trace_id(), %status, "mirrored request failed"),
                Err(error) => tracing::debug!(exchange.id = ctx.id(), trace_id = ctx.trace_id(), %error, "mirrored request failed"),
            }
        });
    }
}

impl std::fmt::Debug for RequestCopies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("RequestCopies")
            .field(&self.0.shadow_header)
            .finish()
    }
}
