//! Applies the route's `timeouts.idle` to a fetched body that a module passes on, because `wall` ends with the hook.

use crate::js::vm::Vm;
use bytes::Bytes;
use dgate_core::{Body, BoxError, Error, ErrorKind};
use http_body::{Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Sleep, sleep};

/// The timeout outside a route.
const DEFAULT: Duration = Duration::from_secs(60);

/// Limits the pauses in a body by the route of the current invocation.
pub(super) fn limited(vm: &Vm<'_>, body: Body) -> Body {
    let current = vm.current.borrow();
    let of_route = current
        .as_ref()
        .and_then(|call| Some(call.exchange().route()?.idle_timeout));
    match of_route.unwrap_or(Some(DEFAULT)) {
        Some(limit) => Body::new(Idle {
            body,
            limit,
            pause: None,
        }),
        None => body,
    }
}

struct Idle {
    body: Body,
    limit: Duration,
    /// Set while the body waits for a frame.
    pause: Option<Pin<Box<Sleep>>>,
}

impl http_body::Body for Idle {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) {
            self.pause = None;
            return Poll::Ready(frame.map(|frame| frame.map_err(axum_core::Error::into_inner)));
        }
        let limit = self.limit;
        let pause = self.pause.get_or_insert_with(|| Box::pin(sleep(limit)));
        ready!(pause.as_mut().poll(cx));
        let cause = format!("no data of a fetched body for {limit:?} (timeouts.idle)");
        let error = Error::new(ErrorKind::UpstreamTimeout).with_cause(cause);
        Poll::Ready(Some(Err(error.into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
