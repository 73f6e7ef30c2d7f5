//! Runs one batch: reads its messages, calls the consumer, and commits the outcomes.

use super::Activity;
use crate::schedule::Running;
use crate::{ChangeSet, Options, commit_documents, write_documents};
use dgate_js::{BatchEngine, Decision, DeliveredMessage, QueueBatch};
use dgate_ledger::queues::{Attempt, Message, Outcome, Position, QueueCommand};
use dgate_ledger::{Command, Entry, Ledger, clock};
use dgate_model::resource::Key;
use dgate_model::resource::queue::{ConsumedQueue, Delivery};
use dgate_snapshot::QueueConsumer;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

const LOG_TARGET: &str = "dgate::control::queues";

/// The pause between attempts to commit a batch's outcomes.
const COMMIT_RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Batch {
    pub(super) ledger: Arc<Ledger>,
    pub(super) consumer: Arc<QueueConsumer>,
    pub(super) positions: Vec<Position>,
    pub(super) engine: BatchEngine,
    pub(super) activity: Arc<Mutex<HashMap<Key, Activity>>>,
    /// Makes a shutdown wait for the batch.
    pub(super) running: Running,
}

impl Batch {
    /// Blocks until the outcomes are committed. Returns `false` if the consumer could not be called,
    /// which uses no attempt.
    pub(super) fn run(&mut self) -> bool {
        let result = self.deliver();
        let queue = &self.consumer.queue;
        if let Err(error) = &result {
            tracing::warn!(target: LOG_TARGET, namespace = queue.namespace, queue = queue.name, error, "a batch could not start, so its messages wait");
        }
        let mut activity = self.activity.lock();
        let activity = activity.entry(queue.clone()).or_default();
        activity.is_failing = result.is_err();
        for attempt in result.iter().flatten() {
            match attempt.outcome {
                Outcome::Acknowledged => activity.acknowledged += 1,
                Outcome::Retried { .. } => activity.retried += 1,
                Outcome::Exhausted { .. } => activity.exhausted += 1,
            }
        }
        result.is_ok()
    }

    fn deliver(&mut self) -> Result<Vec<Attempt>, String> {
        let QueueConsumer {
            queue,
            settings,
            module,
        } = &*self.consumer;
        let now = clock::now();
        let messages = self.ledger.read_batch(queue, &self.positions, now);
        let messages = messages.map_err(|error| error.to_string())?;
        if messages.is_empty() {
            return Ok(Vec::new());
        }
        let batch = to_input(&self.ledger, queue, &messages);
        let decisions = module.run_batch(&mut self.engine, &batch);
        let decisions = decisions.map_err(|error| error.to_string())?;
        let attempts = to_attempts(settings, messages, decisions);
        self.commit(&attempts);
        Ok(attempts)
    }

    /// Retries until the gateway stops, because the messages would otherwise be delivered again and
    /// again while the cluster has no quorum.
    fn commit(&self, attempts: &[Attempt]) {
        let Key {
            namespace, name, ..
        } = &self.consumer.queue;
        // Nothing waits for an acknowledgement, so the dispatcher lets it share a later sync.
        let is_acknowledged = |attempt: &Attempt| matches!(attempt.outcome, Outcome::Acknowledged);
        let write = if attempts.iter().all(is_acknowledged) {
            commit_documents
        } else {
            write_documents
        };
        let mut is_first = true;
        loop {
            let entry = settling_entry(&self.consumer.queue, attempts);
            let Err(error) = write(&self.ledger, entry) else {
                break;
            };
            if std::mem::take(&mut is_first) {
                tracing::warn!(target: LOG_TARGET, namespace, queue = name, %error, "the outcomes of a batch cannot be stored, so it may run again");
            }
            if self.running.is_stopping() {
                return;
            }
            std::thread::sleep(COMMIT_RETRY_DELAY);
        }
        for Attempt { id, outcome, .. } in attempts {
            if let Outcome::Exhausted {
                error,
                dead_letter_queue,
            } = outcome
            {
                tracing::warn!(target: LOG_TARGET, namespace, queue = name, id, dead_letter_queue, error, "a message has failed its last attempt");
            }
        }
    }
}

/// Returns the consumer's view of a batch.
pub(super) fn to_input<'a>(
    ledger: &Ledger,
    queue: &'a Key,
    messages: &'a [Message],
) -> QueueBatch<'a> {
    QueueBatch {
        queue: &queue.name,
        metrics: crate::modules::queue_metrics(ledger.backlog(queue, clock::now()).ok()),
        messages: messages.iter().map(to_delivered).collect(),
    }
}

pub(super) fn to_attempts(
    settings: &ConsumedQueue,
    messages: Vec<Message>,
    decisions: Vec<Decision>,
) -> Vec<Attempt> {
    let decided = messages.into_iter().zip(decisions);
    let attempts = decided.map(|(message, decision)| Attempt {
        outcome: outcome(settings, &message, decision),
        id: message.id,
        revision: message.revision,
    });
    attempts.collect()
}

/// Returns the entry that records the outcomes of a batch.
pub(super) fn settling_entry(queue: &Key, attempts: &[Attempt]) -> Entry {
    let command = Command::Queue(Box::new(QueueCommand::Settle {
        namespace: queue.namespace.clone(),
        queue: queue.name.clone(),
        attempts: attempts.to_vec(),
    }));
    Entry::with_command(command, ChangeSet::default(), Options::default())
}

fn to_delivered(message: &Message) -> DeliveredMessage<'_> {
    DeliveredMessage {
        id: &message.id,
        data: &message.data,
        timestamp: message.sent_at,
        attempts: message.attempts.saturating_add(1),
    }
}

fn outcome(settings: &ConsumedQueue, message: &Message, decision: Decision) -> Outcome {
    let Decision::Retry { error, delay } = decision else {
        return Outcome::Acknowledged;
    };
    let error = error.chars().take(Delivery::MAX_ERROR).collect();
    if message.attempts >= settings.max_retries() {
        let dead_letter_queue = settings.dead_letter_queue.clone();
        return Outcome::Exhausted {
            error,
            dead_letter_queue,
        };
    }
    let delay = delay.unwrap_or_else(|| settings.retry_delay(message.attempts));
    let delay_ms = delay.as_millis() as u64;
    Outcome::Retried { error, delay_ms }
}
