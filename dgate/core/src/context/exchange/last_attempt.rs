//! The upstream attempt that the access log and completion hooks describe.
//!
//! That is the attempt whose response the client receives. If the response does not come from an
//! upstream, it is the latest attempt that failed, or else the one that most recently started or ended.

use super::features::choice::{LatestService, ServiceChoice};
use super::{Destination, Exchange};
use crate::body::{Response, Upload};
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use tokio::time::Instant;

/// The endpoint and progress of an upstream attempt.
#[derive(Clone)]
pub(crate) struct LastAttempt {
    pub(crate) endpoint: Arc<dyn Destination>,
    /// Whether the endpoint comes from the configuration rather than from a hook.
    pub(crate) configured: bool,
    pub(crate) state: AttemptState,
    /// Whether the client has received this attempt's response, so that no other attempt may replace
    /// the record.
    pub(crate) is_final: bool,
}

/// A response extension that names the attempt behind the response. Only child calls need it,
/// because their responses may be discarded.
#[derive(Clone)]
pub(crate) struct RespondingAttempt {
    pub(crate) attempt: LastAttempt,
    pub(crate) service: Option<ServiceChoice>,
}

/// The latest attempt of a child call that failed without a response.
#[derive(Default)]
struct FailedAttempt(Mutex<Option<RespondingAttempt>>);

impl RespondingAttempt {
    /// Remembers a failed attempt, whose error may become the client's response.
    pub(crate) fn store_failure(self, ctx: &Exchange) {
        *ctx.slots().get_or_default::<FailedAttempt>().0.lock() = Some(self);
    }

    /// Makes the log describe the attempt behind the client's response.
    pub(crate) fn adopt(ctx: &Exchange, response: &Response) {
        if let Some(responding) = response.extensions().get::<Self>() {
            responding.clone().finalize(ctx);
        }
    }

    /// Makes the log describe the latest failed attempt, because the client gets an upstream error.
    pub(crate) fn adopt_failure(ctx: &Exchange) {
        let failed = ctx.slots().get::<FailedAttempt>();
        if let Some(failed) = failed.and_then(|failed| failed.0.lock().take()) {
            failed.finalize(ctx);
        }
    }

    fn finalize(self, ctx: &Exchange) {
        *LastAttempt::of(ctx) = Some(LastAttempt {
            is_final: true,
            ..self.attempt
        });
        LatestService::set(ctx, self.service);
    }
}

impl LastAttempt {
    /// Locks the client request's record. Hold the guard only briefly.
    #[inline]
    pub(crate) fn of(ctx: &Exchange) -> MutexGuard<'_, Option<Self>> {
        ctx.request().last_attempt.lock()
    }

    /// Replaces the client request's record, unless that is final.
    #[inline]
    pub(crate) fn store(self, ctx: &Exchange) {
        let mut last = Self::of(ctx);
        if last.as_ref().is_none_or(|last| !last.is_final) {
            *last = Some(self);
        }
    }

    /// The zero-based number of the request's last attempt. It includes the attempts of all calls,
    /// because a tower layer retries by starting a new call.
    #[inline]
    pub(crate) fn number(ctx: &Exchange) -> u32 {
        ctx.attempt().max(ctx.upstream_attempts().saturating_sub(1))
    }

    /// The name of the recorded endpoint.
    pub(crate) fn endpoint_name(ctx: &Exchange) -> Option<String> {
        let last = Self::of(ctx);
        let last = last.as_ref()?;
        let mut name = Vec::new();
        last.endpoint.write_name(last.configured, &mut name);
        Some(String::from_utf8_lossy(&name).into_owned())
    }

    #[inline]
    pub(crate) fn has_response(&self) -> bool {
        matches!(self.state, AttemptState::Ended { failure: None, .. })
    }
}

#[derive(Clone)]
pub(crate) enum AttemptState {
    Running {
        /// The start time, moved earlier by the time that previous attempts spent waiting for the
        /// upload.
        begun: Instant,
        upload: Upload,
    },
    /// The response head or an error has arrived.
    Ended {
        upstream_micros: u64,
        upload_micros: u64,
        failure: Option<Box<AttemptFailure>>,
    },
}

/// The access log labels that describe where an attempt failed.
#[derive(Clone)]
pub(crate) struct AttemptFailure {
    pub(crate) phase: Option<&'static str>,
    pub(crate) connection: Option<&'static str>,
}
