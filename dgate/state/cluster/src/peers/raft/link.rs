//! Sends log entries and snapshots to one follower.
//!
//! These transfers can be slow, so they time out when they stall rather than after a fixed
//! duration. While a transfer makes progress, it renews a *hold*: a time-limited lease that
//! prevents log compaction from deleting the entries that the follower needs next.

use crate::peers::{CallError, Peers, Recipient};
use crate::retention::LogHolds;
use crate::snapshot::{self, BUSY};
use crate::spool::Spool;
use crate::tasks;
use crate::types::Ballot;
use crate::wire::SnapshotProgress;
use crate::wire::{self, Body};
use bytes::Bytes;
use dgate_core::internal::backoff::ExponentialBackoff;
use futures_util::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use openraft::LogId;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const LOG_TARGET: &str = "dgate::cluster::peers::raft::link";

/// A message of up to this many bytes has a fixed timeout.
const MAX_SMALL_MESSAGE: usize = 4 << 10;

/// The chunk size for streaming larger messages.
const CHUNK_SIZE: usize = 64 << 10;

/// The amount of data that connection buffers can hold. Progress on buffered data cannot be
/// observed.
const MAX_BUFFERED: usize = 4 << 20;

/// The assumed minimum rate at which buffered data drains.
const MIN_BYTES_PER_SECOND: usize = 16 << 10;

/// The lower bound for message timeouts.
const MIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A snapshot fails after this time without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long log entries are retained for a follower that is catching up.
const CATCH_UP_HOLD: Duration = Duration::from_secs(30);

/// A follower that lags by more entries than this is considered to be catching up.
const MAX_NORMAL_LAG: u64 = 16;

/// The minimum backoff after a failed snapshot transfer.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
/// The maximum backoff after a failed snapshot transfer.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(120);

/// An effectively infinite timeout, for messages that use stall detection instead.
const UNLIMITED: Duration = Duration::from_secs(365 * 24 * 3600);

type CallResult = Result<Vec<Bytes>, CallError>;

/// The replication link to one follower.
#[derive(Clone)]
pub(super) struct Link {
    pub(super) peers: Peers,
    pub(super) id: u64,
    pub(super) to: Recipient,
    history: Arc<Mutex<TransferHistory>>,
}

#[derive(Default)]
struct TransferHistory {
    /// The duration of the last large append.
    last_append_time: Duration,
    /// The first entry that the node has not acknowledged.
    next_index: Option<u64>,
    /// The number of consecutive failed snapshot transfers, capped at 4.
    failures: u32,
}

impl Link {
    pub(super) fn new(peers: Peers, id: u64, to: Recipient) -> Self {
        Self {
            peers,
            id,
            to,
            history: Arc::default(),
        }
    }

    fn holds(&self) -> &LogHolds {
        self.peers.0.machine.log_holds()
    }

    /// Sends a small message.
    pub(super) async fn call(
        &self,
        name: &str,
        message: Bytes,
        time_limit: Duration,
    ) -> CallResult {
        self.peers
            .call_to(&self.to, name, message, time_limit)
            .await
    }

    pub(super) fn lost_error(&self, error: io::Error) -> CallError {
        CallError::Lost(self.to.address.clone(), error)
    }

    /// The timeout of a small message.
    fn timeout(&self) -> Duration {
        MIN_TIMEOUT.max(10 * self.peers.timeouts().heartbeat)
    }

    /// Records that the follower has replicated the log up to `matched_index`, and retains the
    /// entries after it. A lagging follower that only responds to heartbeats does not renew its
    /// hold.
    pub(super) fn hold_log_after(&self, matched_index: u64, advanced: bool) {
        let next_index = matched_index + 1;
        self.history.lock().next_index = Some(next_index);
        let lag = self
            .peers
            .0
            .machine
            .entry_sizes()
            .end()
            .saturating_sub(next_index);
        if advanced || lag == 0 {
            let time = if lag > MAX_NORMAL_LAG {
                CATCH_UP_HOLD
            } else {
                self.timeout() * 3 / 2
            };
            self.holds().renew(self.id, next_index, time);
        }
    }

    /// Sends a message, and aborts if the `stalled` future completes first. `stalled` receives a
    /// counter of the chunks sent.
    async fn send<F>(
        &self,
        name: &str,
        body: Body,
        stalled: impl FnOnce(Arc<AtomicU64>) -> F,
    ) -> CallResult
    where
        F: Future<Output = ()>,
    {
        let chunks = Arc::new(AtomicU64::new(0));
        let stalled = stalled(chunks.clone());
        let body = body.map_frame(move |frame| {
            chunks.fetch_add(1, Relaxed);
            frame
        });
        tokio::select! {
            biased;
            response = self.peers.send(&self.to, name, body.boxed_unsync(), UNLIMITED) => response,
            () = stalled => {
                self.peers.disconnect(&self.to);
                Err(self.lost_error(io::ErrorKind::TimedOut.into()))
            }
        }
    }

    /// Sends a message with entries.
    pub(super) async fn append(&self, message: Bytes) -> CallResult {
        let size = message.len();
        let min_timeout = self.timeout();
        if size <= MAX_SMALL_MESSAGE {
            return self.call("append", message, min_timeout).await;
        }
        // On a congested link, even the liveness probe is slow.
        let idle_timeout = (2 * self.history.lock().last_append_time)
            .min(STALL_TIMEOUT)
            .max(min_timeout);
        let chunks = (0..size).step_by(CHUNK_SIZE).map(move |at| {
            Ok::<_, io::Error>(Frame::data(message.slice(at..size.min(at + CHUNK_SIZE))))
        });
        let body = StreamBody::new(stream::iter(chunks)).boxed_unsync();
        let started = Instant::now();
        let response = self
            .send("append", body, |chunks| {
                self.wait_for_append_stall(chunks, size, idle_timeout)
            })
            .await;
        self.history.lock().last_append_time = started.elapsed();
        response
    }

    /// Completes when no chunks are being sent, and either the follower is unreachable or the
    /// buffers should have drained.
    async fn wait_for_append_stall(
        &self,
        chunks: Arc<AtomicU64>,
        size: usize,
        idle_timeout: Duration,
    ) {
        let drain_timeout = idle_timeout
            + Duration::from_secs((size.min(MAX_BUFFERED) / MIN_BYTES_PER_SECOND) as u64);
        let mut last_progress = Instant::now();
        // The first chunks only fill the buffers.
        sleep(self.timeout() / 2).await;
        let mut chunks_before = chunks.load(Relaxed);
        loop {
            sleep(self.timeout() / 2).await;
            let chunks_sent = chunks.load(Relaxed);
            if chunks_sent != chunks_before {
                chunks_before = chunks_sent;
                last_progress = Instant::now();
            } else if last_progress.elapsed() >= drain_timeout
                || self.peers.status(&self.to, idle_timeout).await.is_err()
            {
                if chunks.load(Relaxed) == chunks_sent {
                    return;
                }
                continue;
            }
            if let Some(next_index) = self.history.lock().next_index {
                self.holds()
                    .renew(self.id, next_index, CATCH_UP_HOLD.max(2 * idle_timeout));
            }
        }
    }

    /// Sends a snapshot that covers the log at least up to `last`.
    pub(super) async fn snapshot(&self, vote: Ballot, last: Option<LogId<u64>>) -> CallResult {
        let next_index = last.map_or(0, |id| id.index + 1);
        let transfer = self.holds().retain_during_transfer(self.id, next_index);
        // Avoid writing a file for a follower that cannot accept it.
        let progress = self.progress(self.timeout()).await?;
        if progress.busy {
            return Err(CallError::Rejected(self.to.address.clone(), BUSY.into()));
        }
        let started = Instant::now();
        let file = self.peers.0.machine.snapshot_file_up_to(last).await;
        let write_time = started.elapsed();
        let response = match file {
            Ok(file) => {
                let response = self.send_file(vote, &file).await;
                // Deleting a large file takes a while.
                let _ = tasks::blocking(move || drop(file)).await;
                response
            }
            Err(error) => Err(local_file_error(error)),
        };
        match &response {
            Ok(_) => {
                self.history.lock().failures = 0;
                self.holds().renew(self.id, next_index, CATCH_UP_HOLD);
            }
            Err(error) => {
                drop(transfer);
                tracing::warn!(target: LOG_TARGET, node = self.id, %error, "cannot send a snapshot");
                sleep(self.next_retry_delay(write_time)).await;
            }
        }
        response
    }

    /// Returns the backoff after a failed transfer. It scales with `write_time`, because each
    /// attempt writes a new file and retries must not overload the leader.
    fn next_retry_delay(&self, write_time: Duration) -> Duration {
        let mut history = self.history.lock();
        let backoff = ExponentialBackoff::new(write_time.max(MIN_RETRY_DELAY), MAX_RETRY_DELAY);
        let delay = backoff.delay(history.failures);
        history.failures = (history.failures + 1).min(4);
        delay
    }

    async fn send_file(&self, vote: Ballot, file: &Arc<Spool>) -> CallResult {
        let size = file.size().map_err(local_file_error)?;
        self.holds().set_snapshot_size(self.id, size);
        let body = snapshot::body(vote, file).map_err(local_file_error)?;
        self.send("snapshot", body, |chunks| {
            self.wait_for_snapshot_stall(chunks)
        })
        .await
    }

    /// Completes when, for `STALL_TIMEOUT`, no chunk has been sent and the follower has reported no
    /// progress.
    async fn wait_for_snapshot_stall(&self, chunks: Arc<AtomicU64>) {
        let mut last_progress = Instant::now();
        let mut chunks_before = 0;
        let mut steps = 0;
        while last_progress.elapsed() < STALL_TIMEOUT {
            sleep(STALL_TIMEOUT / 12).await;
            let chunks_sent = chunks.load(Relaxed);
            if chunks_sent != chunks_before {
                chunks_before = chunks_sent;
                last_progress = Instant::now();
                continue;
            }
            let node_has_progressed = match self.progress(STALL_TIMEOUT / 4).await {
                Ok(progress) => {
                    let steps_before = std::mem::replace(&mut steps, progress.steps);
                    steps != steps_before
                }
                Err(_) => false,
            };
            if node_has_progressed {
                last_progress = Instant::now();
            }
        }
    }

    /// Queries the follower's snapshot progress.
    async fn progress(&self, time_limit: Duration) -> Result<SnapshotProgress, CallError> {
        let frames = self.call("snapshot", Bytes::new(), time_limit).await?;
        wire::parse_head(&frames).map_err(|error| self.lost_error(error))
    }
}

fn local_file_error(error: io::Error) -> CallError {
    CallError::Unreachable("the snapshot file of this node".to_owned(), error)
}
