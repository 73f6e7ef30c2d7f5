//! The upstream attempt that the access log and completion hooks describe.

use super::{Destination, Exchange};
use crate::body::Upload;
use parking_lot::MutexGuard;
use std::sync::Arc;
use tokio::time::Instant;

/// The endpoint and progress of a request's most recent upstream attempt.
pub(crate) struct LastAttempt {
    pub(crate) endpoint: Arc<dyn Destination>,
    /// Whether the endpoint comes from the configuration rather than from a hook.
    pub(crate) configured: bool,
    pub(crate) state: AttemptState,
}

impl LastAttempt {
    /// Locks the client request's record. Hold the guard only briefly.
    #[inline]
    pub(crate) fn of(ctx: &Exchange) -> MutexGuard<'_, Option<Self>> {
        ctx.request().last_attempt.lock()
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
pub(crate) struct AttemptFailure {
    pub(crate) phase: Option<&'static str>,
    pub(crate) connection: Option<&'static str>,
}
