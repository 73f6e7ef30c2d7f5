//! The messages of broadcast channels, and the topics that address them.

use std::borrow::Borrow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The maximum size of an encoded message.
pub const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// How many bytes may wait for one engine, or for one link.
pub(super) const MAX_QUEUED_BYTES: usize = 16 << 20;

/// Added to each message's size in a queue, so that the number of empty messages is bounded too.
pub(super) const MESSAGE_OVERHEAD: usize = 64;

/// Numbers channels and messages in the order of their creation.
pub(super) fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Relaxed)
}

/// A channel's name, and the scope that its messages never leave.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Topic(Arc<[u8]>);

impl Topic {
    /// `scope` consists of resource names, so it contains no line break.
    pub fn new(scope: &str, name: &[u8]) -> Self {
        Self([scope.as_bytes(), b"\n", name].concat().into())
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl Borrow<[u8]> for Topic {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

/// A message on its way to an engine.
#[derive(Clone)]
pub struct Message {
    /// Identifies the topic and the hub.
    pub room: u64,
    pub data: Arc<[u8]>,
    /// The ID of the posting channel, unless it is in another gateway.
    sender: Option<u64>,
    number: u64,
}

impl Message {
    pub(super) fn new(room: u64, sender: Option<u64>, data: Arc<[u8]>) -> Self {
        Self {
            room,
            data,
            sender,
            number: next_number(),
        }
    }

    /// Whether a channel of the room receives this message: it was open, and is not the sender.
    pub fn is_for(&self, channel: u64) -> bool {
        channel < self.number && self.sender != Some(channel)
    }

    pub(super) fn size(&self) -> usize {
        self.data.len() + MESSAGE_OVERHEAD
    }
}

/// A message on its way to other gateways.
#[derive(Clone)]
pub struct Post {
    pub(super) topic: Topic,
    pub(super) data: Arc<[u8]>,
}

impl Post {
    pub(super) fn size(&self) -> usize {
        self.topic.0.len() + self.data.len() + MESSAGE_OVERHEAD
    }
}
