//! The in-memory index of one queue, which orders its messages by due time. It holds no bodies.
//! Times are Unix timestamps in milliseconds.

use crate::record::{DocumentHead, millis};
use dgate_model::resource::queue::{MAX_BATCH_BYTES, MessageState};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use time::OffsetDateTime;

/// Concurrent entries and the nodes of a cluster disagree about the time by less than this. A message
/// that was written further in the future shows that the clock was set back.
const CLOCK_TOLERANCE_MS: u64 = 5000;

/// The messages of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Includes the messages that are being delivered.
    pub ready: u64,
    pub delayed: u64,
    pub dead: u64,
    /// The size of the ready and delayed messages.
    pub bytes: u64,
    /// When the oldest ready message became due.
    pub oldest_due: Option<u64>,
    /// How many messages have expired since this process started.
    pub expired: u64,
}

impl Backlog {
    /// The time since the oldest ready message became due.
    pub fn age(&self, now: OffsetDateTime) -> Duration {
        Duration::from_millis(
            self.oldest_due
                .map_or(0, |due| millis(now).saturating_sub(due)),
        )
    }
}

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

struct Message {
    position: Position,
    state: MessageState,
    written_at: u64,
    attempts: u32,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct Index {
    messages: HashMap<Arc<str>, Message>,
    ready: BTreeSet<Position>,
    delayed: BTreeSet<Position>,
    bytes: u64,
    /// An upper bound of `written_at` among the delayed messages.
    latest_write: u64,
    pub(super) expired: u64,
}

impl Index {
    pub(super) fn count(&self) -> u64 {
        self.messages.len() as u64
    }

    pub(super) fn revision_of(&self, id: &str) -> Option<u64> {
        Some(self.messages.get(id)?.position.revision)
    }

    /// Adds a message, or replaces its earlier version.
    pub(super) fn insert(&mut self, id: &str, head: &DocumentHead, bytes: usize) {
        self.remove(id);
        let delivery = head.delivery.clone().unwrap_or_default();
        let written_at = millis(head.updated_at);
        // A message without a due time is ready whatever the clock says.
        let state = match delivery.due {
            _ if delivery.dead => MessageState::Dead,
            Some(_) => MessageState::Delayed,
            None => MessageState::Ready,
        };
        let position = Position {
            due: delivery.due.map_or(written_at, millis),
            revision: head.revision,
            id: id.into(),
        };
        self.add(Message {
            position,
            state,
            written_at,
            attempts: delivery.attempts,
            bytes,
        });
    }

    fn add(&mut self, message: Message) {
        if message.state == MessageState::Delayed {
            self.latest_write = self.latest_write.max(message.written_at);
        }
        if let Some(positions) = self.positions_mut(message.state) {
            positions.insert(message.position.clone());
            self.bytes += message.bytes as u64;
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

    fn take(&mut self, id: &str) -> Option<Message> {
        let message = self.messages.remove(id)?;
        if let Some(positions) = self.positions_mut(message.state) {
            positions.remove(&message.position);
            self.bytes -= message.bytes as u64;
        }
        Some(message)
    }

    fn positions_mut(&mut self, state: MessageState) -> Option<&mut BTreeSet<Position>> {
        match state {
            MessageState::Ready => Some(&mut self.ready),
            MessageState::Delayed => Some(&mut self.delayed),
            MessageState::Dead => None,
        }
    }

    /// Makes the messages ready that are due at `now`.
    fn advance(&mut self, now: u64) {
        if self.latest_write > now + CLOCK_TOLERANCE_MS {
            self.restart_future_delays(now);
        }
        while self.delayed.first().is_some_and(|first| first.due <= now)
            && let Some(position) = self.delayed.pop_first()
        {
            if let Some(message) = self.messages.get_mut(&position.id) {
                message.state = MessageState::Ready;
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

    pub(super) fn backlog(&mut self, now: u64) -> Backlog {
        self.advance(now);
        let ready = self.ready.len() as u64;
        let delayed = self.delayed.len() as u64;
        Backlog {
            ready,
            delayed,
            dead: self.count() - ready - delayed,
            bytes: self.bytes,
            oldest_due: self.ready.first().map(|first| first.due.min(now)),
            expired: self.expired,
        }
    }

    /// Selects from the messages that the changesets up to `durable` have written.
    pub(super) fn next_batch(
        &mut self,
        rules: &BatchRules<'_>,
        durable: u64,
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
        let next = deadline.into_iter().chain(next_due).min();
        next.map_or(NextBatch::None, |next| {
            NextBatch::After(Duration::from_millis(next - now))
        })
    }
}
