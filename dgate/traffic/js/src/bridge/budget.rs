//! Limits the total size of the bodies buffered in one engine to `limits.memory`, checking it as
//! data arrives.
//!
//! Bodies are accounted separately from the JavaScript heap. Exhausting the heap fails every
//! request in the engine, and clients must not be able to cause that with slow uploads.

use crate::engine::vm::{BufferUsage, Vm};
use dgate_core::{Error, ErrorKind};
use rquickjs::Ctx;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};

/// Bodies up to this size may exceed the limit by a quarter, so that large uploads do not starve
/// them.
const SMALL_BODY_BYTES: usize = 64 * 1024;

/// The cause of the error for a body that is larger than the whole budget.
#[derive(Debug, thiserror::Error)]
#[error("the body exceeds `limits.memory`")]
pub(super) struct OverBudget;

/// An engine's count of buffered bytes, and the limit for it.
#[derive(Clone)]
pub(super) struct BufferBudget {
    buffered: Arc<BufferUsage>,
    /// Whether this budget tracks decompression windows instead of bodies.
    tracks_windows: bool,
    limit: usize,
}

impl BufferBudget {
    /// Returns the current invocation's budget.
    pub(super) fn current<'js>(ctx: &Ctx<'js>, vm: &Vm<'js>) -> Self {
        let limit = vm
            .current
            .borrow()
            .as_ref()
            .map_or(usize::MAX, |call| call.module.limits.memory);
        // Unreachable clones and streams hold frames outside the JavaScript heap, so they never
        // cause QuickJS to collect garbage. Trigger a collection when usage has grown by an eighth
        // of the limit, or exceeds the limit.
        let total = || vm.buffered.bodies.load(Relaxed) + vm.buffered.windows.load(Relaxed);
        let used = total();
        let low_water = vm.buffered_low_water.get().min(used);
        vm.buffered_low_water.set(low_water);
        if used - low_water > limit / 8 || vm.buffered.bodies.load(Relaxed) > limit {
            ctx.run_gc();
            vm.buffered_low_water.set(total());
        }
        Self {
            buffered: vm.buffered.clone(),
            tracks_windows: false,
            limit,
        }
    }

    fn used(&self) -> &AtomicUsize {
        if self.tracks_windows {
            &self.buffered.windows
        } else {
            &self.buffered.bodies
        }
    }

    /// Frees the bodies that JavaScript can no longer reach. Call this outside the engine.
    pub(super) fn collect_garbage(&self) {
        if let Some(collector) = self.buffered.collector.get().and_then(Weak::upgrade) {
            collector.collect_garbage();
        }
    }

    /// Creates an empty reservation for one body.
    pub(super) fn new_reservation(&self) -> BufferReservation {
        BufferReservation {
            budget: self.clone(),
            size: 0,
        }
    }
}

/// The part of a budget that one body has reserved. It is released on drop.
pub(super) struct BufferReservation {
    budget: BufferBudget,
    size: usize,
}

impl BufferReservation {
    pub(super) fn add(&mut self, size: usize) {
        self.size += size;
        self.budget.used().fetch_add(size, Relaxed);
    }

    pub(super) fn subtract(&mut self, size: usize) {
        self.size -= size;
        self.budget.used().fetch_sub(size, Relaxed);
    }

    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// Returns the budget for decompression windows, which is separate so that windows do not
    /// reduce the maximum body size.
    pub(super) fn windows(&self) -> BufferBudget {
        BufferBudget {
            tracks_windows: true,
            ..self.budget.clone()
        }
    }

    /// Reserves memory for a decompression window. The reservation is capped at a quarter of the
    /// limit, so a single body always fits.
    ///
    /// # Errors
    /// The engine's windows together exceed the limit.
    pub(super) fn grow_window(&mut self, size: usize) -> Result<(), Error> {
        let additional = size.min(self.budget.limit / 4).saturating_sub(self.size);
        if additional == 0 {
            return Ok(());
        }
        self.add(additional);
        self.check(0)
    }

    /// Whether memory is scarce enough that optional data should be dropped.
    pub(super) fn is_under_pressure(&self) -> bool {
        self.size > SMALL_BODY_BYTES && self.budget.used().load(Relaxed) > self.budget.limit / 2
    }

    /// Whether a body without a request should stop reading ahead. That happens well before
    /// [pressure](Self::is_under_pressure), which would make other requests fail.
    pub(super) fn should_pause_unowned(&self) -> bool {
        self.budget.used().load(Relaxed) > self.budget.limit / 4
    }

    /// Checks the limit. `additional` is the number of bytes that the same body holds in another
    /// reservation.
    ///
    /// # Errors
    /// This body exceeds the limit, alone or together with others.
    pub(super) fn check(&self, additional: usize) -> Result<(), Error> {
        let limit = self.budget.limit;
        if self.size + additional > limit {
            return Err(Error::new(ErrorKind::BodyTooLarge)
                .with_detail("the body is larger than the memory limit of the module that reads it")
                .with_cause(OverBudget));
        }
        let extra = if self.size <= SMALL_BODY_BYTES {
            limit / 4
        } else {
            0
        };
        if self.budget.used().load(Relaxed) > limit.saturating_add(extra) {
            return Err(Error::new(ErrorKind::Overloaded)
                .with_cause("concurrently buffered bodies exceed the module's `limits.memory`"));
        }
        Ok(())
    }
}

impl Drop for BufferReservation {
    fn drop(&mut self) {
        if self.size > 0 {
            self.subtract(self.size);
        }
    }
}
