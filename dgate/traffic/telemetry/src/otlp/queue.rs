//! A bounded queue of spans or log records awaiting export. Pushing takes no lock and never blocks.

use super::counters::{DropReason, ExportCounters};
use super::message::{BATCH_BYTES, Batch};
use dgate_model::config::Signal;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use tokio::sync::Notify;

/// Maximum memory used by queued items. Excess items are dropped and counted.
const MAX_QUEUE_BYTES: usize = 8 << 20;

/// A queue entry containing one or more spans or log records.
pub(super) trait Item: Send + 'static {
    fn memory_bytes(&self) -> usize;
    /// The number of spans or log records in the item.
    fn count(&self) -> u64;
    /// Encodes the item and appends it to a batch.
    fn add_to(self, batch: &mut Batch);
}

pub(super) struct Queue<T> {
    sender: mpsc::Sender<T>,
    receiver: Mutex<mpsc::Receiver<T>>,
    /// The total memory used by queued items.
    queued_bytes: AtomicUsize,
    /// Wakes the exporter when there are items for a whole batch.
    batch_ready: Notify,
    pub(super) counters: Arc<ExportCounters>,
}

impl<T: Item> Queue<T> {
    pub(super) fn new(signal: Signal) -> Arc<Self> {
        let (sender, receiver) = mpsc::channel();
        Arc::new(Self {
            sender,
            receiver: Mutex::new(receiver),
            queued_bytes: AtomicUsize::new(0),
            batch_ready: Notify::new(),
            counters: Arc::new(ExportCounters::new(signal)),
        })
    }

    pub(super) fn push(&self, item: T) {
        let item_bytes = item.memory_bytes();
        self.counters.add_pending(item.count());
        let bytes_before = self.queued_bytes.fetch_add(item_bytes, Relaxed);
        let bytes_after = bytes_before + item_bytes;
        if bytes_after > MAX_QUEUE_BYTES {
            self.queued_bytes.fetch_sub(item_bytes, Relaxed);
            self.counters
                .record_dropped(item.count(), DropReason::QueueFull);
            return;
        }
        // The receiver lives as long as the sender.
        let _ = self.sender.send(item);
        let completes_batch = bytes_before < BATCH_BYTES && bytes_after >= BATCH_BYTES;
        if completes_batch {
            self.batch_ready.notify_one();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queued_bytes.load(Relaxed) == 0
    }

    /// Waits until there are items for a whole batch.
    pub(super) async fn wait_for_batch(&self) {
        while self.queued_bytes.load(Relaxed) < BATCH_BYTES {
            self.batch_ready.notified().await;
        }
    }

    /// Encodes the oldest items.
    pub(super) fn take_batch(&self) -> Batch {
        let receiver = self.receiver.lock();
        let mut batch = Batch::default();
        while batch.bytes.len() < BATCH_BYTES
            && let Ok(item) = receiver.try_recv()
        {
            self.queued_bytes.fetch_sub(item.memory_bytes(), Relaxed);
            item.add_to(&mut batch);
        }
        batch
    }
}
