//! Runs JavaScript after waiting for a busy engine, and offloads it to a blocking thread if it is expected to be slow. `engine/queue.rs` defines the policy. An *entry* is one synchronous run of JavaScript.

use super::{Convert, Invocation, Stage, Start};
use crate::engine::failure::Failure;
use crate::engine::turns::{self, Turn};
use crate::engine::vm::Vm;
use dgate_core::upstream::{enter_worker, worker};
use rquickjs::{Ctx, Value};

impl Invocation {
    /// Like [`Self::run`], using an already acquired permit for the first entry.
    pub(crate) async fn run_in_turn<T: Send + 'static>(
        &mut self,
        turn: Turn,
        begin: impl for<'js> FnOnce(&Ctx<'js>, &Vm<'js>) -> rquickjs::Result<Value<'js>>
        + Send
        + 'static,
        convert: impl Convert<T>,
    ) -> Result<T, Failure> {
        match self
            .with_turn(turn, move |this| this.start(begin, convert))
            .await?
        {
            Start::Ended(result) => result,
            Start::Waits(convert) => self.wait(convert).await,
        }
    }

    /// Acquires a permit and runs `entry`.
    pub(super) async fn queue<R: Send + 'static>(
        &mut self,
        entry: impl FnOnce(&mut Self) -> R + Send + 'static,
    ) -> Result<R, Failure> {
        let turn = self.slot.turns.take().await;
        self.with_turn(turn, entry).await
    }

    /// Whether the next entry has to go through [`Self::queue`].
    pub(super) fn must_queue(&self) -> bool {
        self.slot.turns.is_needed() || self.has_large_results()
    }

    /// Whether the next entry should be offloaded because it processes a lot of data.
    fn has_large_results(&self) -> bool {
        self.ended.iter().any(|(_, outcome)| outcome.is_large()) && turns::on_worker()
    }

    async fn with_turn<R: Send + 'static>(
        &mut self,
        turn: Turn,
        entry: impl FnOnce(&mut Self) -> R + Send + 'static,
    ) -> Result<R, Failure> {
        if !self.slot.turns.moves_off_worker() && !self.has_large_results() {
            return Ok(entry(self));
        }
        turn.leave_worker();
        // Move the whole invocation to the thread. If the client disconnects, the invocation is dropped after the entry but before the permit.
        let stage = std::mem::replace(&mut self.stage, Stage::Moved);
        let mut moved = self.take(stage);
        let index = worker();
        let ended = dgate_model::blocking::spawn_blocking(move || {
            // The blocking thread belongs to this worker's runtime.
            enter_worker(index);
            let result = entry(&mut moved);
            (moved, result, turn)
        });
        let (moved, result, _turn) = ended.await.map_err(|e| Failure::Broken(e.to_string()))?;
        *self = moved;
        Ok(result)
    }
}
