//! Runs JavaScript after waiting for a busy engine, and offloads it to a blocking thread if it is
//! expected to be slow. `engine/queue.rs` defines the policy. An *entry* is one synchronous run of
//! JavaScript.

use super::{Convert, Invocation, Stage, Start};
use crate::engine::failure::Failure;
use crate::engine::queue::{self, EnginePermit};
use crate::engine::vm::Vm;
use dgate_core::upstream::{enter_worker, worker};
use rquickjs::{Ctx, Value};

impl Invocation {
    /// Like [`Self::run`], using an already acquired permit for the first entry.
    pub(crate) async fn run_with_permit<T: Send + 'static>(
        &mut self,
        permit: EnginePermit,
        begin: impl for<'js> FnOnce(&Ctx<'js>, &Vm<'js>) -> rquickjs::Result<Value<'js>>
        + Send
        + 'static,
        convert: impl Convert<T>,
    ) -> Result<T, Failure> {
        match self
            .with_permit(permit, move |this| this.start(begin, convert))
            .await?
        {
            Start::Ended(result) => result,
            Start::Pending(convert) => self.wait(convert).await,
        }
    }

    /// Acquires a permit and runs `entry`.
    pub(super) async fn enter_queued<R: Send + 'static>(
        &mut self,
        entry: impl FnOnce(&mut Self) -> R + Send + 'static,
    ) -> Result<R, Failure> {
        let permit = self.engine.queue.acquire().await;
        self.with_permit(permit, entry).await
    }

    /// Whether the next entry has to go through [`Self::enter_queued`].
    pub(super) fn must_queue(&self) -> bool {
        self.engine.queue.needs_permit() || self.has_large_results()
    }

    /// Whether the next entry should be offloaded because it processes a lot of data.
    fn has_large_results(&self) -> bool {
        self.ended.iter().any(|(_, outcome)| outcome.is_large()) && queue::on_worker()
    }

    async fn with_permit<R: Send + 'static>(
        &mut self,
        permit: EnginePermit,
        entry: impl FnOnce(&mut Self) -> R + Send + 'static,
    ) -> Result<R, Failure> {
        if !self.engine.queue.should_offload() && !self.has_large_results() {
            return Ok(entry(self));
        }
        permit.mark_offloaded();
        // Move the whole invocation to the thread. If the client disconnects, the invocation is
        // dropped after the entry but before the permit.
        let stage = std::mem::replace(&mut self.stage, Stage::Moved);
        let mut moved = self.take(stage);
        let index = worker();
        let ended = dgate_model::blocking::spawn_blocking(move || {
            // The blocking thread belongs to this worker's runtime.
            enter_worker(index);
            let result = entry(&mut moved);
            (moved, result, permit)
        });
        let (moved, result, _permit) = ended.await.map_err(|e| Failure::Internal(e.to_string()))?;
        *self = moved;
        Ok(result)
    }
}
