//! Enforces `limits.wall`, an invocation's wall-clock limit. The clock is suspended during I/O that
//! has its own timeout (see `engine/waits.rs`).

use super::{Invocation, Stage};
use crate::engine::failure::{Failure, Limit, Thrown};
use crate::engine::vm::stuck::detects_stuck_hooks;
use crate::engine::waits::WaitKind;
use dgate_core::internal::ExchangeInternals;
use dgate_core::{Error, ErrorKind};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

impl Invocation {
    /// Resolves when the limit expires. The timer is created lazily, when the invocation first
    /// waits.
    pub(super) fn poll_wall(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let start = self.started_at;
        if self.has_uncounted_wait() {
            let age = start.elapsed();
            // Check the deadline here, because a series of excluded waits would never poll the
            // timer.
            if age >= self.call.wall_deadline() {
                return Poll::Ready(());
            }
            self.wall_stopped_at = NonZeroU64::new(age.as_nanos() as u64);
            return Poll::Pending;
        }
        let end = start + self.call.wall_deadline();
        let wall = self
            .wall
            .get_or_insert_with(|| Box::pin(tokio::time::sleep_until(end)));
        if wall.deadline() != end {
            wall.as_mut().reset(end);
        }
        wall.as_mut().poll(cx)
    }

    /// Whether a finished hook cannot continue its stream until the client or a service does.
    #[cold]
    pub(super) fn waits_for_peer(&self) -> bool {
        self.finished_hook.is_some()
            && self.renews_limits
            && self.call.has_stream_waiting_for_peer()
            && !self.call.exchange().has_ended()
    }

    /// Returns the failure for an expired limit. Code that is still waiting for the request body
    /// fails with 408, so that slow clients cannot cause module errors.
    #[cold]
    pub(super) fn wall_failure(&self) -> Failure {
        if !self.call.waits.has(WaitKind::Upload) {
            return Failure::Limit(Limit::Wall);
        }
        let module = &self.call.module;
        let message = format!(
            "the request body did not arrive within {:?} (`limits.wall` of module `{}`)",
            module.limits.wall, module.name
        );
        let error = Error::new(ErrorKind::RequestTimeout).with_cause(message.clone());
        self.call.fail_streams(&error);
        Failure::Thrown(Box::new(Thrown {
            name: "TimeoutError".to_owned(),
            message,
            gateway_error: Some(Arc::new(error)),
            ..Thrown::default()
        }))
    }

    /// Whether to enter the engine only for [`Self::fail_if_stuck`].
    #[inline]
    pub(super) fn needs_stuck_check(&self) -> bool {
        detects_stuck_hooks() && !self.is_checked_for_stuck && self.waits_only_for_promises()
    }

    /// Whether a hook has no operation that could resume it. The code of test files is exempt,
    /// because a mock that never responds is intended.
    fn waits_only_for_promises(&self) -> bool {
        self.stage == Stage::Running
            && self.operations.len() == 0
            && self.engine.code.test.is_none()
            && !self.call.serves_socket()
            && self.ended.is_empty()
    }

    /// Fails a hook whose promise can never settle, instead of waiting for `limits.wall`.
    #[cold]
    pub(super) fn fail_if_stuck(&mut self) -> Result<(), Failure> {
        self.is_checked_for_stuck = self.waits_only_for_promises();
        if !self.is_checked_for_stuck {
            return Ok(());
        }
        let stack = self.enter(|ctx, vm, call| {
            if !vm.is_stuck(ctx, call)? {
                return Ok(None);
            }
            let origin = vm.origin_of_pending_promise(call.id)?;
            Ok(Some(origin.unwrap_or_default()))
        })?;
        let Some(stack) = stack else { return Ok(()) };
        Err(Failure::Thrown(Box::new(Thrown {
            name: "Error".to_owned(),
            message: "the hook waits for a promise that can never settle".to_owned(),
            stack,
            ..Thrown::default()
        })))
    }

    /// Resumes the clock and extends the deadline by the time it was suspended.
    pub(super) fn resume_wall(&mut self) {
        if let Some(stopped_at) = self.wall_stopped_at.take() {
            let stopped_at = Duration::from_nanos(stopped_at.get());
            self.call
                .extend_wall_deadline(self.age().saturating_sub(stopped_at));
        }
    }

    /// Whether only the active request keeps this invocation alive, in which case the route's
    /// timeouts apply.
    fn waits_for_its_request(&self) -> bool {
        if !self.has_work_for_active_request() || self.call.background.load(Relaxed) > 0 {
            return false;
        }
        let exchange = self.call.exchange();
        // Suspend the clock only if the request is certain to report its end. A shadow request can
        // be dropped without doing so, which would leave the invocation running forever.
        self.call.module.limits.is_default_wall_limit
            && exchange.is_tracked()
            && !exchange.is_shadow()
    }

    /// Whether the invocation is waiting for I/O that has its own timeout and is still needed.
    fn has_uncounted_wait(&self) -> bool {
        if self.waits_for_its_request() {
            return true;
        }
        let waits = &self.call.waits;
        if waits.is_empty() || !self.renews_limits {
            return false;
        }
        let is_running = self.stage == Stage::Running;
        if waits.has(WaitKind::Next) && (is_running || self.call.background.load(Relaxed) > 0) {
            return true;
        }
        let reads_service = waits.has(WaitKind::ServiceChunk);
        if reads_service && is_running {
            return true;
        }
        let reads_upload = waits.has(WaitKind::UploadChunk);
        if reads_upload && is_running {
            return true;
        }
        let reads = reads_service || reads_upload || waits.has(WaitKind::FetchedChunk);
        reads && self.call.open_streams() > 0
    }
}
