//! Delivers messages on request, for the gateways of `dgate module test`. These have no dispatcher,
//! and their ledger is in memory, so nothing here blocks.

use super::batch::{settling_entry, to_attempts, to_input};
use crate::{Control, write_documents};
use dgate_js::BatchEngine;
use dgate_ledger::queues::{BatchRules, NextBatch, Position};
use dgate_ledger::{Ledger, LedgerError, clock};
use dgate_model::resource::Key;
use dgate_snapshot::QueueConsumer;
use std::collections::HashSet;
use std::sync::Arc;

/// Messages that are ready for their consumer.
pub struct DueBatch {
    ledger: Arc<Ledger>,
    consumer: QueueConsumer,
    positions: Vec<Position>,
}

impl Control {
    /// Returns the next batch of each consumed queue that has a due message, without waiting for
    /// `max_batch_timeout`. No other batch may be running.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn due_batches(&self) -> Result<Vec<DueBatch>, LedgerError> {
        let mut batches = Vec::new();
        for consumer in self.snapshot.load().queue_consumers() {
            let rules = BatchRules {
                max_size: consumer.settings.max_batch_size(),
                timeout_ms: 0,
                max_retries: consumer.settings.max_retries(),
                running: &HashSet::new(),
            };
            let next = self
                .ledger
                .next_batch(&consumer.queue, &rules, clock::now())?;
            if let NextBatch::Now(positions) = next {
                batches.push(DueBatch {
                    ledger: self.ledger.clone(),
                    consumer,
                    positions,
                });
            }
        }
        Ok(batches)
    }
}

impl DueBatch {
    pub fn queue(&self) -> &Key {
        &self.consumer.queue
    }

    /// Calls the consumer on the current runtime, and commits the outcomes.
    ///
    /// # Errors
    /// The consumer could not be called, or the store has failed. No attempt is used.
    pub async fn deliver(self, engine: &mut BatchEngine) -> Result<(), String> {
        let QueueConsumer {
            queue,
            settings,
            module,
        } = &self.consumer;
        let messages = self.ledger.read_batch(queue, &self.positions, clock::now());
        let messages = messages.map_err(|error| error.to_string())?;
        if messages.is_empty() {
            return Ok(());
        }
        let batch = to_input(&self.ledger, queue, &messages);
        let decisions = module.run_batch_async(engine, &batch).await;
        let decisions = decisions.map_err(|error| error.to_string())?;
        let attempts = to_attempts(settings, messages, decisions);
        let written = write_documents(&self.ledger, settling_entry(queue, &attempts));
        written.map(drop).map_err(|error| error.to_string())
    }
}
