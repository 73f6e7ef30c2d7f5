//! Guesses whether an attempt has timed out, if a third-party layer drops it without
//! [stating why](Exchange::set_cancellation).
//!
//! tower's timeout does that, and so does a hedging layer whose other request has won. The outcome
//! therefore waits for what happens next. The attempt has timed out if the request ends with a
//! timeout, or if it is sent again although no upstream has responded.

use crate::error::ErrorKind;
use crate::exchange::{CallLog, Exchange};
use http::StatusCode;
use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// An attempt that is cancelled sooner was abandoned, because no upstream must respond that fast.
const MIN_WAIT: Duration = Duration::from_millis(20);

/// Records an attempt's outcome. The argument tells whether the attempt has timed out.
type RecordOutcome = Box<dyn FnOnce(bool) + Send>;

/// A client request's cancelled attempts whose outcome is not known yet.
#[derive(Default)]
pub(crate) struct UnexplainedDrops(Mutex<Pending>);

#[derive(Default)]
struct Pending {
    attempts: Vec<RecordOutcome>,
    /// When the request was last sent again after a timeout.
    retried: Option<Instant>,
    /// The latest response's status when the last attempt was cancelled.
    earlier_status: Option<StatusCode>,
}

impl UnexplainedDrops {
    /// Whether a timeout may have cancelled an attempt that has waited this long for the upstream.
    /// The upstream must have had at least half of the time, because plugins and the upload may have
    /// consumed most of it.
    pub(crate) fn may_be_timeout(ctx: &Exchange, waited: Duration) -> bool {
        // Without a trace layer, nothing reports how the request ends.
        if !ctx.is_tracked() || ctx.has_ended() || ctx.is_detached() || ctx.has_client_left() {
            return false;
        }
        let retried = ctx
            .slots()
            .get::<Self>()
            .and_then(|all| all.0.lock().retried);
        waited >= MIN_WAIT.max(retried.unwrap_or(ctx.started()).elapsed() / 2)
    }

    /// Postpones an attempt's outcome. `record` must not hold the exchange.
    pub(crate) fn add(ctx: &Exchange, record: RecordOutcome) {
        let mut pending = ctx.slots().get_or_default::<Self>().0.lock();
        pending.earlier_status = CallLog::of_request(ctx).record.status;
        pending.attempts.push(record);
    }

    /// Concludes that the cancelled attempts have timed out, unless one may have lost a race.
    #[inline]
    pub(crate) fn conclude_before_retry(ctx: &Exchange) {
        if let Some(cancelled) = ctx.slots().get::<Self>()
            && CallLog::of_request(ctx).record.status.is_none()
        {
            cancelled.0.lock().retried = Some(Instant::now());
            cancelled.conclude(true);
        }
    }

    /// Concludes from the client's response. `error` includes an error that a hook has replaced.
    #[inline]
    pub(crate) fn conclude_with(ctx: &Exchange, status: StatusCode, error: Option<ErrorKind>) {
        let Some(cancelled) = ctx.slots().get::<Self>() else {
            return;
        };
        let is_timeout = match error {
            Some(kind) => kind == ErrorKind::UpstreamTimeout,
            // The status comes from the winner of a race.
            None if cancelled.0.lock().earlier_status == Some(status) => false,
            // Layers such as tower-http's timeout respond themselves.
            None => matches!(
                status,
                StatusCode::REQUEST_TIMEOUT | StatusCode::GATEWAY_TIMEOUT
            ),
        };
        cancelled.conclude(is_timeout);
    }

    /// Concludes that the remaining attempts were abandoned, because the request has ended.
    #[inline]
    pub(crate) fn abandon(ctx: &Exchange) {
        if let Some(cancelled) = ctx.slots().get::<Self>() {
            cancelled.conclude(false);
        }
    }

    #[cold]
    fn conclude(&self, is_timeout: bool) {
        let attempts = std::mem::take(&mut self.0.lock().attempts);
        for record in attempts {
            record(is_timeout);
        }
    }
}

impl Drop for UnexplainedDrops {
    fn drop(&mut self) {
        self.conclude(false);
    }
}
