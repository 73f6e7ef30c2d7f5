//! The in-memory index of one queue, which orders the messages that are ready or nearly due. It holds
//! no bodies. Times are Unix timestamps in milliseconds.

use crate::record::{DocumentHead, millis};
use dgate_model::resource::queue::MAX_BATCH_BYTES;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// Concurrent entries and the nodes of a cluster disagree about the time by less than this. A message
/// that was written further in the future shows that the clock was set back.
pub(super) const CLOCK_TOLERANCE_MS: u64 = 5000;

/// A version of a message. The order is that of delivery.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    due: u64,
    pub(super) revision: u64,
    pub id: Arc<str>,
}

/// Which messages may form the next batch.
pub struct BatchRules<'a> {
    pub max_size: usize,
    pub timeout_ms: u64,
    pub max_retries: u32,
    /// The IDs in the batches that are running.
    pub running: &'a HashSet<Arc<str>>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum NextBatch {
    Now(Vec<Position>),
    /// There is none during this time, unless a commit adds messages.
    After(Duration),
    /// There is none until a commit adds messages.
    None,
}

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Delayed,
    Ready,
    /// The message has expired, and waits for a sweep.
    Withheld,
}

struct Message {
    position: Position,
    stage: Stage,
    written_at: u64,
    attempts: u32,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct Index {
    messages: HashMap<Arc<str>, Message>,
    ready: BTreeSet<Position>,
    delayed: BTreeSet<Position>,
    /// An upper bound of `written_at` among the delayed messages.
    latest_write: u64,
}

impl Index {
    pub(super) fn ready_count(&self) -> u64 {
        self.ready.len() as u64
    }

    pub(super) fn withheld_count(&self) -> u64 {
        (self.messages.len() - self.ready.len() - self.delayed.len()) as u64
    }

    pub(super) fn oldest_due(&self) -> Option<u64> {
        self.ready.first().map(|first| first.due)
    }

    /// Adds a message, which must not be a dead letter. A known one keeps its corrected due time.
    pub(super) fn insert(&mut self, id: &str, head: &DocumentHead, bytes: usize) {
        if self.messages.contains_key(id) {
            return;
        }
        let written_at = millis(head.updated_at);
        // A message without a due time is ready whatever the clock says.
        let stage = match head.due() {
            Some(_) => Stage::Delayed,
            None => Stage::Ready,
        };
        let position = Position {
            due: head.due().unwrap_or(written_at),
            revision: head.revision,
            id: id.into(),
        };
        self.add(Message {
            position,
            stage,
            written_at,
            attempts: head
                .delivery
                .as_ref()
                .map_or(0, |delivery| delivery.attempts),
            bytes,
        });
    }

    fn add(&mut self, message: Message) {
        if message.stage == Stage::Delayed {
            self.latest_write = self.latest_write.max(message.written_at);
        }
        if let Some(positions) = self.positions_mut(message.stage) {
            positions.insert(message.position.clone());
        }
        self.messages.insert(message.position.id.clone(), message);
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.take(id);
        if self.messages.is_empty() {
            // A backlog that has drained must not keep its memory.
            self.messages.shrink_to(1024);
        }
    }

    /// Keeps this version of a message out of all batches.
    pub(super) fn withhold(&mut self, id: &str, revision: u64) {
        if let Some(mut message) = self.take(id) {
            if message.position.revision == revision {
                message.stage = Stage::Withheld;
            }
            self.add(message);
        }
    }

    fn take(&mut self, id: &str) -> Option<Message> {
        let message = self.messages.remove(id)?;
        if let Some(positions) = self.positions_mut(message.stage) {
            positions.remove(&message.position);
        }
        Some(message)
    }

    fn positions_mut(&mut self, stage: Stage) -> Option<&mut BTreeSet<Position>> {
        match stage {
            Stage::Ready => Some(&mut self.ready),
            Stage::Delayed => Some(&mut self.delayed),
            Stage::Withheld => None,
        }
    }

    /// Makes the messages ready that are due at `now`.
    pub(super) fn advance(&mut self, now: u64) {
        if self.latest_write > now + CLOCK_TOLERANCE_MS {
            self.restart_future_delays(now);
        }
        while self.delayed.first().is_some_and(|first| first.due <= now)
            && let Some(position) = self.delayed.pop_first()
        {
            if let Some(message) = self.messages.get_mut(&position.id) {
                message.stage = Stage::Ready;
            }
            self.ready.insert(position);
        }
    }

    /// Starts the delays again that began under a clock that was ahead. Their messages would otherwise
    /// wait until the corrected clock has caught up.
    fn restart_future_delays(&mut self, now: u64) {
        self.latest_write = now;
        for position in self.delayed.clone() {
            let Some(mut message) = self.take(&position.id) else {
                continue;
            };
            // `updated_at` does not follow the clock back, so a later retry can be due before it.
            if message.written_at > now && position.due >= message.written_at {
                message.position.due -= message.written_at - now;
            }
            message.written_at = message.written_at.min(now);
            self.add(message);
        }
    }

    /// Selects from the messages that the changesets up to `durable` have written. `unread_due` is
    /// when the first message may be due that the index lacks.
    pub(super) fn next_batch(
        &mut self,
        rules: &BatchRules<'_>,
        durable: u64,
        unread_due: Option<u64>,
        now: u64,
    ) -> NextBatch {
        self.advance(now);
        let available = self.ready.iter().filter(|position| {
            position.revision <= durable && !rules.running.contains(&position.id)
        });
        let mut batch = Vec::new();
        let mut bytes = 0;
        for message in available.filter_map(|position| self.messages.get(&position.id)) {
            // The last retry runs alone, so that a poison message takes no others with it.
            if rules.max_retries > 0 && message.attempts >= rules.max_retries {
                return NextBatch::Now(if batch.is_empty() {
                    vec![message.position.clone()]
                } else {
                    batch
                });
            }
            bytes += message.bytes;
            if bytes > MAX_BATCH_BYTES {
                return NextBatch::Now(batch);
            }
            batch.push(message.position.clone());
            if batch.len() == rules.max_size {
                return NextBatch::Now(batch);
            }
        }
        let deadline = batch.first().map(|first| first.due + rules.timeout_ms);
        let has_waited = |deadline: u64| {
            deadline <= now || deadline > now + rules.timeout_ms + CLOCK_TOLERANCE_MS
        };
        if deadline.is_some_and(|deadline| rules.timeout_ms == 0 || has_waited(deadline)) {
            return NextBatch::Now(batch);
        }
        let next_due = self.delayed.first().map(|first| first.due);
        let next = deadline.into_iter().chain(next_due).chain(unread_due).min();
        next.map_or(NextBatch::None, |next| {
            NextBatch::After(Duration::from_millis(next - now))
        })
    }
}
