//! The broadcast messages that wait for a link, and the batches in which they travel.
//!
//! A batch is [`VERSION`], the sender's random ID and the batch's number, followed by the topic and
//! the data of each message, both with their length. Numbers are big-endian.

use super::message::{MAX_MESSAGE_BYTES, MAX_QUEUED_BYTES, Post};
use dgate_core::condition::Condition;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::Notify;

const VERSION: u8 = 1;

/// A batch ends after this many bytes. A link sends one batch at a time, so other traffic on its
/// connection never waits for much more.
const BATCH_BYTES: usize = 256 * 1024;

/// The condition of a link that cannot deliver. `cause` names the other side.
pub fn link_failure(cause: String) -> Condition {
    let summary = "broadcasts do not reach all other gateways";
    let condition = Condition::warning("broadcast_failing", summary);
    condition.with_subject("traffic").with_detail(cause)
}

/// A bounded queue with many senders and one receiver.
pub struct Outbox {
    sender: u64,
    queue: Mutex<OutboxQueue>,
    changed: Notify,
    dropped: Arc<AtomicU64>,
}

#[derive(Default)]
struct OutboxQueue {
    posts: VecDeque<Post>,
    bytes: usize,
    last_batch: u64,
    is_closed: bool,
}

impl Outbox {
    pub(super) fn new(dropped: Arc<AtomicU64>) -> Self {
        Self {
            sender: RandomState::new().hash_one(()),
            queue: Mutex::default(),
            changed: Notify::new(),
            dropped,
        }
    }

    /// Creates the queue for one of several destinations. Its losses count for the same hub.
    #[must_use]
    pub fn branch(&self) -> Self {
        Self::new(self.dropped.clone())
    }

    pub(super) fn sender(&self) -> u64 {
        self.sender
    }

    /// Adds a message, or drops it if the queue is full.
    pub fn push(&self, post: Post) {
        let mut queue = self.queue.lock();
        if queue.bytes + post.size() > MAX_QUEUED_BYTES {
            self.dropped.fetch_add(1, Relaxed);
            return;
        }
        queue.bytes += post.size();
        queue.posts.push_back(post);
        drop(queue);
        self.changed.notify_one();
    }

    /// Waits for the messages of the next batch. Returns `None` once the queue is closed and empty.
    pub async fn next(&self) -> Option<Vec<Post>> {
        loop {
            {
                let mut queue = self.queue.lock();
                if !queue.posts.is_empty() {
                    return Some(queue.take_batch());
                }
                if queue.is_closed {
                    return None;
                }
            }
            self.changed.notified().await;
        }
    }

    /// Encodes the next batch, for [`Hub::receive`](super::Hub::receive).
    pub fn encode(&self, posts: &[Post]) -> Vec<u8> {
        let mut queue = self.queue.lock();
        queue.last_batch += 1;
        let number = queue.last_batch;
        drop(queue);
        let mut bytes = Vec::with_capacity(posts.iter().map(Post::size).sum());
        bytes.push(VERSION);
        bytes.extend(self.sender.to_be_bytes());
        bytes.extend(number.to_be_bytes());
        for post in posts {
            for field in [post.topic.as_bytes(), &post.data] {
                bytes.extend((field.len() as u32).to_be_bytes());
                bytes.extend_from_slice(field);
            }
        }
        bytes
    }

    /// Counts `unsent` messages as lost, and drops the waiting ones, which would arrive late.
    pub fn discard(&self, unsent: usize) {
        let mut queue = self.queue.lock();
        let waiting = std::mem::take(&mut queue.posts).len();
        queue.bytes = 0;
        self.dropped.fetch_add((unsent + waiting) as u64, Relaxed);
    }

    pub(super) fn close(&self) {
        self.queue.lock().is_closed = true;
        self.changed.notify_one();
    }

    /// Whether the hub has been dropped.
    pub fn is_closed(&self) -> bool {
        self.queue.lock().is_closed
    }
}

impl OutboxQueue {
    fn take_batch(&mut self) -> Vec<Post> {
        let mut posts = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(post) = self.posts.pop_front()
        {
            bytes += post.size();
            posts.push(post);
        }
        self.bytes -= bytes;
        posts
    }
}

/// The error for bytes that no [`Outbox`] of this release has encoded.
#[derive(Debug, thiserror::Error)]
#[error("a batch of broadcasts is malformed")]
pub struct MalformedBatch;

/// A received batch.
pub(super) struct Batch<'a> {
    pub(super) sender: u64,
    pub(super) number: u64,
    /// The topic and the data of each message.
    pub(super) posts: Vec<(&'a [u8], &'a [u8])>,
}

impl<'a> Batch<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, MalformedBatch> {
        let mut rest = bytes.strip_prefix(&[VERSION]).ok_or(MalformedBatch)?;
        let sender = u64::from_be_bytes(take_array(&mut rest)?);
        let number = u64::from_be_bytes(take_array(&mut rest)?);
        let mut posts = Vec::new();
        while !rest.is_empty() {
            posts.push((take_field(&mut rest)?, take_field(&mut rest)?));
        }
        Ok(Self {
            sender,
            number,
            posts,
        })
    }
}

fn take_array<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], MalformedBatch> {
    let (array, tail) = rest.split_first_chunk().ok_or(MalformedBatch)?;
    *rest = tail;
    Ok(*array)
}

fn take_field<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], MalformedBatch> {
    let length = u32::from_be_bytes(take_array(rest)?) as usize;
    if length > MAX_MESSAGE_BYTES {
        return Err(MalformedBatch);
    }
    rest.split_off(..length).ok_or(MalformedBatch)
}
