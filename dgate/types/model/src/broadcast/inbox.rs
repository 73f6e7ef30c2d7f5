//! The broadcast messages that wait for one engine.

use super::message::{MAX_QUEUED_BYTES, Message};
use parking_lot::Mutex;
use std::collections::VecDeque;
use tokio::sync::Notify;

/// The limits of one [`InboxEvent::Messages`], which an engine decodes once for many listeners.
const MAX_RUN_LENGTH: usize = 16;
const MAX_RUN_BYTES: usize = 64 * 1024;

/// A bounded queue with many senders and one receiver.
#[derive(Default)]
pub struct Inbox {
    queue: Mutex<InboxQueue>,
    changed: Notify,
}

#[derive(Default)]
struct InboxQueue {
    messages: VecDeque<Message>,
    bytes: usize,
    has_overflowed: bool,
    announces_stop: bool,
}

/// What an engine must handle next.
pub enum InboxEvent {
    /// One or more consecutive messages of the same room.
    Messages(Vec<Message>),
    /// Messages have been dropped. Later messages follow this event.
    Overflow,
    /// A gateway has begun to shut down.
    Stop,
}

impl Inbox {
    /// Adds a message, or empties a full queue. Returns the number of dropped messages.
    pub(super) fn push(&self, message: Message) -> usize {
        let mut queue = self.queue.lock();
        let was_empty = queue.messages.is_empty();
        queue.bytes += message.size();
        queue.messages.push_back(message);
        let mut dropped = 0;
        if queue.bytes > MAX_QUEUED_BYTES {
            dropped = std::mem::take(&mut queue.messages).len();
            queue.bytes = 0;
            queue.has_overflowed = true;
        }
        drop(queue);
        if was_empty {
            self.wake();
        }
        dropped
    }

    pub(super) fn announce_stop(&self) {
        self.queue.lock().announces_stop = true;
        self.wake();
    }

    /// Takes the next event. The receiver is woken again only after this has returned `None`.
    pub fn take(&self) -> Option<InboxEvent> {
        let mut queue = self.queue.lock();
        if std::mem::take(&mut queue.has_overflowed) {
            return Some(InboxEvent::Overflow);
        }
        if std::mem::take(&mut queue.announces_stop) {
            return Some(InboxEvent::Stop);
        }
        let room = queue.messages.front()?.room;
        let mut run = Vec::new();
        let mut bytes = 0;
        while run.len() < MAX_RUN_LENGTH
            && bytes < MAX_RUN_BYTES
            && let Some(message) = queue.messages.pop_front_if(|next| next.room == room)
        {
            bytes += message.size();
            run.push(message);
        }
        queue.bytes -= bytes;
        if queue.messages.is_empty() {
            queue.messages.shrink_to(MAX_RUN_LENGTH);
        }
        Some(InboxEvent::Messages(run))
    }

    /// Waits until there may be an event.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Ends the current or the next wait in [`Self::changed`].
    pub fn wake(&self) {
        self.changed.notify_one();
    }
}
