//! Batches small writes on client and upstream connections, and sends them together at the end of a
//! scheduler turn.
//!
//! Sending to a sleeping process on the same machine wakes it, and waking an idle core costs more
//! than the send itself. Separate sends each pay that cost, but a batch pays it only once. A
//! [`BatchedStream`] therefore buffers small writes until every ready task has run or 32
//! connections are waiting, like Seastar's batched flushes. An idle worker sends immediately.
//!
//! ```
//! # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
//! use dgate_core::internal::write_batching::{self, BatchedStream};
//! use tokio::io::{AsyncReadExt, AsyncWriteExt};
//! use tokio::net::{TcpListener, TcpStream};
//!
//! write_batching::start();
//! let listener = TcpListener::bind("127.0.0.1:0").await?;
//! let near = TcpStream::connect(listener.local_addr()?).await?;
//! let mut near = BatchedStream::new(near);
//! let (mut far, _) = listener.accept().await?;
//! near.write_all(b"one ").await?;
//! near.write_all(b"two").await?;
//! let mut read = [0; 7];
//! far.read_exact(&mut read).await?;
//! assert_eq!(&read, b"one two");
//! # std::io::Result::Ok(()) }).unwrap();
//! ```

mod stream;

pub use stream::{BatchedStream, as_tcp, coalesce_frames};

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::mem::take;
use std::sync::Arc;
use std::task::{Poll, Waker};
use stream::SharedWriter;

/// Number of waiting connections that triggers a send. It bounds how long the first one waits.
const MAX_BATCH_SIZE: usize = 32;

thread_local! {
    static BATCH: RefCell<Option<Batch>> = const { RefCell::new(None) };
    /// Whether flushing a stream sends its buffer immediately. Set by `without_batching`.
    static FLUSH_IMMEDIATELY: Cell<bool> = const { Cell::new(false) };
}

/// One thread's pending writes.
struct Batch {
    writers: Vec<Arc<SharedWriter>>,
    /// Recycled write buffers, pooled here so that idle connections hold none.
    spare: Vec<Vec<u8>>,
    /// Wakes the task that sends after all other ready tasks have run.
    task: Option<Waker>,
}

/// Enables write batching on this thread until the current runtime shuts down. The runtime must be
/// single-threaded.
pub fn start() {
    let guard = BatchingGuard;
    BATCH.set(Some(Batch {
        writers: Vec::with_capacity(MAX_BATCH_SIZE),
        spare: Vec::with_capacity(MAX_BATCH_SIZE),
        task: None,
    }));
    // The first waiting connection wakes this task, so it runs after all tasks that were ready at
    // that time.
    let flush_task = poll_fn(move |cx| {
        let _ = &guard;
        flush();
        BATCH.with_borrow_mut(|batch| {
            if let Some(batch) = batch {
                batch.task.get_or_insert_with(|| cx.waker().clone());
            }
        });
        Poll::<()>::Pending
    });
    tokio::spawn(flush_task);
}

/// Sends all of this thread's batched writes. Call this before blocking the thread for a long time.
pub fn flush() {
    let waiting = BATCH.with_borrow_mut(|batch| {
        let writers = &mut batch.as_mut()?.writers;
        (!writers.is_empty()).then(|| take(writers))
    });
    let Some(mut waiting) = waiting else {
        return;
    };
    for writer in waiting.drain(..) {
        writer.send();
    }
    BATCH.with_borrow_mut(|batch| {
        if let Some(batch) = batch
            && batch.writers.is_empty()
        {
            batch.writers = waiting;
        }
    });
}

/// Runs `flush` with batching bypassed, so that it completes only when all earlier writes have
/// reached the kernel.
pub fn without_batching<T>(flush: impl FnOnce() -> T) -> T {
    FLUSH_IMMEDIATELY.set(true);
    let result = flush();
    FLUSH_IMMEDIATELY.set(false);
    result
}

/// Flushes the batch and disables batching when the flush task is dropped.
struct BatchingGuard;

impl Drop for BatchingGuard {
    fn drop(&mut self) {
        flush();
        BATCH.set(None);
    }
}

/// Adds a connection to the batch and returns whether the batch is full. `None` if this thread does
/// not batch.
fn enqueue(writer: &Arc<SharedWriter>) -> Option<bool> {
    BATCH.with_borrow_mut(|batch| {
        let batch = batch.as_mut().filter(|b| b.task.is_some())?;
        batch.writers.push(writer.clone());
        if batch.writers.len() == 1
            && let Some(task) = &batch.task
        {
            task.wake_by_ref();
        }
        Some(batch.writers.len() >= MAX_BATCH_SIZE)
    })
}

/// Takes a recycled buffer, if one is available.
fn spare() -> Option<Vec<u8>> {
    BATCH.with_borrow_mut(|batch| batch.as_mut()?.spare.pop())
}

fn recycle_buffer(mut bytes: Vec<u8>) {
    bytes.clear();
    BATCH.with_borrow_mut(|batch| {
        if let Some(batch) = batch
            && batch.spare.len() < MAX_BATCH_SIZE
        {
            batch.spare.push(bytes);
        }
    });
}
