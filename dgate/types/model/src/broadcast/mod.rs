//! Routes the messages of `BroadcastChannel` between engines and gateways.
//!
//! Each gateway has a [`Hub`]. A message is encoded once, and then shared by the [`Inbox`] of each
//! engine that has a channel with its [`Topic`]. It also enters the [`Outbox`] of the hub's *link*,
//! which carries it to the other nodes of a cluster, or to Redis. Posting never waits: a full queue
//! drops messages.

mod inbox;
mod message;
mod outbox;

pub use inbox::{Inbox, InboxEvent};
pub use message::{MAX_MESSAGE_BYTES, Message, Post, Topic};
pub use outbox::{MalformedBatch, Outbox, link_failure};

use message::next_number;
use outbox::Batch;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

const SHARDS: usize = 16;

/// The number of remembered senders. Each start of another gateway adds one.
const MAX_SENDERS: usize = 4096;

type StartLink = Box<dyn FnOnce(Arc<Outbox>) + Send>;

/// The open channels of one gateway.
#[derive(Default)]
pub struct Hub {
    rooms: [Mutex<HashMap<Topic, Room>>; SHARDS],
    hasher: RandomState,
    is_used: AtomicBool,
    is_stopping: AtomicBool,
    /// Taken when the link starts.
    start_link: Mutex<Option<StartLink>>,
    outbox: OnceLock<Arc<Outbox>>,
    /// The number of the last batch from each other gateway.
    last_batches: Mutex<HashMap<u64, u64>>,
    dropped: Arc<AtomicU64>,
}

/// The engines that have a channel with one topic.
struct Room {
    id: u64,
    members: Vec<Member>,
}

struct Member {
    inbox: Arc<Inbox>,
    /// The ID of the engine's channel, if it has only ever had one.
    only_channel: Option<u64>,
    channels: usize,
}

impl Hub {
    /// Opens a channel whose messages arrive in `inbox`.
    pub fn subscribe(self: &Arc<Self>, topic: Topic, inbox: &Arc<Inbox>) -> Subscription {
        if !self.is_used() && !self.is_used.swap(true, SeqCst) {
            self.start_link();
        }
        let mut rooms = self.shard(topic.as_bytes()).lock();
        let id = next_number();
        let room = rooms.entry(topic.clone()).or_insert_with(|| Room {
            id,
            members: Vec::new(),
        });
        match room.position(inbox) {
            Some(index) => {
                let member = &mut room.members[index];
                member.only_channel = None;
                member.channels += 1;
            }
            None => room.members.push(Member {
                inbox: inbox.clone(),
                only_channel: Some(id),
                channels: 1,
            }),
        }
        Subscription {
            hub: self.clone(),
            inbox: inbox.clone(),
            room: room.id,
            topic,
            id,
        }
    }

    /// Sets the function that starts the link. It runs when the first channel opens, so a gateway
    /// without channels has no link.
    pub fn set_link(&self, start: impl FnOnce(Arc<Outbox>) + Send + 'static) {
        *self.start_link.lock() = Some(Box::new(start));
        if self.is_used() {
            self.start_link();
        }
    }

    fn start_link(&self) {
        let start = self.start_link.lock().take();
        if let Some(start) = start {
            let outbox = || Arc::new(Outbox::new(self.dropped.clone()));
            start(self.outbox.get_or_init(outbox).clone());
        }
    }

    /// Delivers a batch from another gateway's [`Outbox`]. A batch that a later one has overtaken is
    /// dropped, which keeps the order after a reconnection.
    ///
    /// # Errors
    /// The bytes are not a batch.
    pub fn receive(&self, bytes: &[u8]) -> Result<(), MalformedBatch> {
        let batch = Batch::parse(bytes)?;
        // Redis returns a gateway's own batches.
        if self.outbox.get().map(|outbox| outbox.sender()) == Some(batch.sender) {
            return Ok(());
        }
        let mut last_batches = self.last_batches.lock();
        if last_batches.len() >= MAX_SENDERS {
            last_batches.retain(|sender, _| *sender == batch.sender);
        }
        let last = last_batches.entry(batch.sender).or_default();
        if batch.number <= *last {
            return Ok(());
        }
        *last = batch.number;
        for (topic, data) in batch.posts {
            self.deliver(topic, None, || data.into());
        }
        Ok(())
    }

    fn deliver(&self, topic: &[u8], sender: Option<u64>, data: impl FnOnce() -> Arc<[u8]>) {
        let rooms = self.shard(topic).lock();
        let Some(room) = rooms.get(topic) else {
            return;
        };
        let message = Message::new(room.id, sender, data());
        for member in &room.members {
            if sender.is_none() || member.only_channel != sender {
                let dropped = member.inbox.push(message.clone());
                if dropped > 0 {
                    self.dropped.fetch_add(dropped as u64, Relaxed);
                }
            }
        }
    }

    fn shard(&self, topic: &[u8]) -> &Mutex<HashMap<Topic, Room>> {
        &self.rooms[self.hasher.hash_one(topic) as usize % SHARDS]
    }

    /// Tells the engines that the gateway shuts down, so that they end their event streams.
    pub fn announce_stop(&self) {
        self.is_stopping.store(true, SeqCst);
        for shard in &self.rooms {
            for member in shard.lock().values().flat_map(|room| &room.members) {
                member.inbox.announce_stop();
            }
        }
    }

    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Relaxed)
    }

    /// Whether a channel has opened.
    pub fn is_used(&self) -> bool {
        self.is_used.load(SeqCst)
    }

    /// Whether messages are sent to other gateways.
    pub fn is_linked(&self) -> bool {
        self.outbox.get().is_some()
    }

    /// Returns how often a message has been dropped for an engine or for another gateway.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Relaxed)
    }
}

impl Drop for Hub {
    fn drop(&mut self) {
        if let Some(outbox) = self.outbox.get() {
            outbox.close();
        }
    }
}

impl Room {
    fn position(&self, inbox: &Arc<Inbox>) -> Option<usize> {
        let mut members = self.members.iter();
        members.position(|member| Arc::ptr_eq(&member.inbox, inbox))
    }
}

/// An open channel. Dropping it closes the channel.
pub struct Subscription {
    hub: Arc<Hub>,
    inbox: Arc<Inbox>,
    topic: Topic,
    room: u64,
    id: u64,
}

impl Subscription {
    /// Identifies the topic and the hub, like [`Message::room`].
    pub fn room(&self) -> u64 {
        self.room
    }

    /// A later channel has a higher ID.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Sends at most [`MAX_MESSAGE_BYTES`] to all other channels with this topic.
    pub fn post(&self, data: Arc<[u8]>) {
        let hub = &self.hub;
        hub.deliver(self.topic.as_bytes(), Some(self.id), || data.clone());
        if let Some(outbox) = hub.outbox.get() {
            let topic = self.topic.clone();
            outbox.push(Post { topic, data });
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let topic = self.topic.as_bytes();
        let mut rooms = self.hub.shard(topic).lock();
        let Some(room) = rooms.get_mut(topic) else {
            return;
        };
        if let Some(index) = room.position(&self.inbox) {
            room.members[index].channels -= 1;
            if room.members[index].channels == 0 {
                room.members.swap_remove(index);
            }
        }
        if room.members.is_empty() {
            rooms.remove(topic);
        }
    }
}

#[cfg(test)]
mod tests;
