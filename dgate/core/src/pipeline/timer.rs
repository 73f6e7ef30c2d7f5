//! The response header timeout, shared by the timeout and retry layers.

use super::pooled_sleep::PooledSleep;
use super::step::{Call, Step};
use crate::body::{BoxError, Response, Upload};
use crate::error::{Error, ErrorKind};
use crate::exchange::{Cancellation, Exchange};
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::Instant;

/// Used in place of a timeout that would overflow `Instant`.
const NEVER: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

/// A timeout that restarts with each uploaded body frame.
pub(crate) struct Timer {
    limit: Duration,
    /// The name of the setting that configures the timeout, for error messages.
    setting: Option<&'static str>,
    is_set_by_route: bool,
    upload: Upload,
    /// Created on the first poll, unless the timer was started explicitly.
    sleep: Option<PooledSleep>,
}

impl Timer {
    /// Creates a timer that starts when it is first polled.
    pub(crate) fn new(limit: Duration, upload: Upload) -> Self {
        Self {
            limit,
            setting: None,
            is_set_by_route: false,
            upload,
            sleep: None,
        }
    }

    pub(crate) fn named(mut self, setting: Option<&'static str>) -> Self {
        self.setting = setting;
        self
    }

    pub(crate) fn set_by_route(mut self, is_set_by_route: bool) -> Self {
        self.is_set_by_route = is_set_by_route;
        self
    }

    /// Starts the timer immediately.
    pub(crate) fn started(mut self) -> Self {
        self.sleep = Some(sleep_for(self.limit));
        self
    }

    /// Returns the timeout error once the timer expires.
    pub(crate) fn poll_expired(&mut self, cx: &mut Context<'_>) -> Poll<Error> {
        let limit = self.limit;
        let sleep = self.sleep.get_or_insert_with(|| sleep_for(limit));
        loop {
            ready!(sleep.poll(cx));
            let last_progress = self.upload.last_progress();
            match last_progress.and_then(|time| time.checked_add(limit)) {
                Some(later) if sleep.postpone(later) => {}
                _ => break,
            }
        }
        Poll::Ready(self.error())
    }

    /// Like [`Self::poll_expired`], and states that the timeout cancels `call`.
    pub(crate) fn poll_cancel(
        &mut self,
        cx: &mut Context<'_>,
        call: Option<&Exchange>,
    ) -> Poll<BoxError> {
        let error = ready!(self.poll_expired(cx));
        if let Some(call) = call {
            call.set_cancellation(Cancellation::TimedOut(self.limit));
        }
        Poll::Ready(error.into())
    }

    #[cold]
    fn error(&self) -> Error {
        let (kind, missing) = if self.upload.is_waiting_for_client() {
            (
                ErrorKind::RequestTimeout,
                "no request body data received for",
            )
        } else {
            (ErrorKind::UpstreamTimeout, "no response head within")
        };
        let reason = format!("{missing} {:?}", self.limit);
        let Some(setting) = self.setting else {
            return Error::from_setting(kind, "a `TimeoutLayer`", reason.clone())
                .with_cause(reason);
        };
        timeout_error(kind, setting, self.is_set_by_route, reason)
    }
}

/// Creates the error of a timeout that `setting` configures.
#[cold]
pub(crate) fn timeout_error(
    kind: ErrorKind,
    setting: &str,
    is_set_by_route: bool,
    reason: String,
) -> Error {
    let place = if is_set_by_route { " of the route" } else { "" };
    let setting = format!("`{setting}`{place}");
    let cause = format!("{reason} ({setting})");
    Error::from_setting(kind, setting, reason).with_cause(cause)
}

fn sleep_for(limit: Duration) -> PooledSleep {
    let now = Instant::now();
    PooledSleep::new(now.checked_add(limit).unwrap_or_else(|| now + NEVER))
}

/// Runs a step, failing with a timeout error if `timer` expires first.
pub(crate) async fn run_within<X>(
    mut timer: Timer,
    step: &impl Step<X>,
    call: &mut Call,
    state: &mut X,
) -> Result<Response, BoxError> {
    let mut inner = pin!(step.run(call, state));
    poll_fn(|cx| match inner.as_mut().poll(cx) {
        Poll::Pending => timer.poll_expired(cx).map(|error| Err(error.into())),
        ready => ready,
    })
    .await
}
