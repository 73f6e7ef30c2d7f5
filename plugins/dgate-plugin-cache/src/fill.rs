//! Buffers a response body for the cache while streaming it to the client, so that a slow client
//! does not delay the cache fill.

use bytes::Bytes;
use dgate_core::{Body, BoxError};
use futures_util::future::{Either, select};
use futures_util::stream;
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, StreamBody};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout_at};

/// A body that takes longer is not stored.
pub(crate) const MAX_FILL_TIME: Duration = Duration::from_secs(60);

/// A body whose client has disconnected is cancelled if no data arrives in an interval of this length.
const ABANDONED_PAUSE: Duration = Duration::from_secs(1);

/// Bytes per body that are exempt from the memory budget, so that large, slow downloads cannot
/// prevent small responses from being cached.
const FREE_BYTES: usize = 32 * 1024;

/// A body that is being copied for the store.
pub(crate) struct Fill {
    body: Body,
    data: Vec<u8>,
    limit: usize,
    budget: Arc<Semaphore>,
    permit: Option<OwnedSemaphorePermit>,
}

/// Why [`Fill::read`] has returned.
pub(crate) enum FillStop {
    Complete,
    /// The deadline passed.
    TimedOut,
    /// This frame exceeds the body size limit or contains trailers.
    Unstorable(Frame<Bytes>),
    /// The budget has no room for this frame.
    OverBudget(Frame<Bytes>),
    Broken(BoxError),
}

/// A message from the fill task to the client's response body.
enum BodyMessage {
    Frame(Result<Frame<Bytes>, BoxError>),
    /// The memory permit for the preceding frames, released once the client has read them.
    Budget {
        _permit: Option<OwnedSemaphorePermit>,
    },
    Rest(Body),
    End,
}

impl Fill {
    /// Creates a fill that buffers up to `limit` bytes, charged to `budget`.
    pub(crate) fn new(body: Body, limit: usize, budget: Arc<Semaphore>) -> Self {
        Self {
            body,
            data: Vec::new(),
            limit,
            budget,
            permit: None,
        }
    }

    /// Reads until `deadline`, calling `on_data` for each buffered chunk.
    pub(crate) async fn read(
        &mut self,
        deadline: Instant,
        mut on_data: impl FnMut(&Bytes),
    ) -> FillStop {
        while !self.body.is_end_stream() {
            let frame = match timeout_at(deadline, self.body.frame()).await {
                Ok(Some(Ok(frame))) => frame,
                Ok(Some(Err(error))) => return FillStop::Broken(error.into_inner()),
                Ok(None) => break,
                Err(_) => return FillStop::TimedOut,
            };
            let Some(data) = frame.data_ref() else {
                return FillStop::Unstorable(frame);
            };
            if self.data.len() + data.len() > self.limit {
                return FillStop::Unstorable(frame);
            }
            if !self.try_append(data) {
                return FillStop::OverBudget(frame);
            }
            on_data(data);
        }
        FillStop::Complete
    }

    /// Returns false if the budget has no room for the data.
    fn try_append(&mut self, data: &[u8]) -> bool {
        let total = self.data.len() + data.len();
        let needed = total.saturating_sub(FREE_BYTES).min(data.len());
        let Ok(needed) = u32::try_from(needed) else {
            return false;
        };
        let Ok(additional) = self.budget.clone().try_acquire_many_owned(needed) else {
            return false;
        };
        match &mut self.permit {
            Some(permit) => permit.merge(additional),
            None => self.permit = Some(additional),
        }
        self.data.extend_from_slice(data);
        true
    }

    /// Copies the buffered data into an exactly sized allocation.
    pub(crate) fn data(&self) -> Bytes {
        Bytes::copy_from_slice(&self.data)
    }

    /// Returns a streaming body for the client. After [`FillStop::TimedOut`], a task continues
    /// reading. `on_stop` runs before the client receives the end of the body.
    ///
    /// If the client disconnects, a body with a known length is still stored, unless it stalls. Any
    /// other body is cancelled, because it may be endless. A waiting request then takes over.
    pub(crate) fn stream(
        mut self,
        mut stop: FillStop,
        on_stop: impl FnOnce(&Self, &FillStop) + Send + 'static,
    ) -> Body {
        // The body size limit also bounds the channel.
        let (parts, receiver) = mpsc::unbounded_channel();
        let client = parts.clone();
        let send = move |part| drop(parts.send(part));
        let data = |data: Bytes| BodyMessage::Frame(Ok(Frame::data(data)));
        if !self.data.is_empty() {
            send(data(self.data()));
        }
        tokio::spawn(async move {
            // A client that knows the length can send its next request right after the last byte,
            // so the last chunk is held back until the response is stored.
            let mut remaining = self.body.size_hint().exact();
            let mut last_chunk = None;
            if matches!(stop, FillStop::TimedOut) {
                let has_length = remaining.is_some();
                let has_progressed = AtomicBool::new(true);
                let forward = |chunk: &Bytes| {
                    has_progressed.store(true, Relaxed);
                    remaining =
                        remaining.map(|remaining| remaining.saturating_sub(chunk.len() as u64));
                    match remaining {
                        Some(0) if last_chunk.is_none() => last_chunk = Some(chunk.clone()),
                        _ => send(data(Bytes::copy_from_slice(chunk))),
                    }
                };
                let reading = pin!(self.read(Instant::now() + MAX_FILL_TIME, forward));
                let abandoned = pin!(async {
                    client.closed().await;
                    while has_length && has_progressed.swap(false, Relaxed) {
                        sleep(ABANDONED_PAUSE).await;
                    }
                });
                stop = match select(reading, abandoned).await {
                    Either::Left((stop, _)) => stop,
                    Either::Right(_) => return,
                };
            }
            on_stop(&self, &stop);
            if let Some(last_chunk) = last_chunk {
                send(data(last_chunk));
            }
            send(BodyMessage::Budget {
                _permit: self.permit,
            });
            match stop {
                FillStop::Complete => send(BodyMessage::End),
                FillStop::Broken(error) => send(BodyMessage::Frame(Err(error))),
                FillStop::TimedOut => send(BodyMessage::Rest(self.body)),
                FillStop::Unstorable(frame) | FillStop::OverBudget(frame) => {
                    send(BodyMessage::Frame(Ok(frame)));
                    send(BodyMessage::Rest(self.body));
                }
            }
        });
        client_body(receiver)
    }
}

/// Builds the client's response body from the fill task's messages.
fn client_body(receiver: mpsc::UnboundedReceiver<BodyMessage>) -> Body {
    let frames = stream::unfold(
        (receiver, None::<Body>),
        |(mut parts, mut rest)| async move {
            loop {
                let frame = match &mut rest {
                    Some(body) => body.frame().await?.map_err(|error| error.into_inner()),
                    None => match parts.recv().await {
                        Some(BodyMessage::Frame(frame)) => frame,
                        Some(BodyMessage::Budget { .. }) => continue,
                        Some(BodyMessage::End) => return None,
                        Some(BodyMessage::Rest(body)) => {
                            rest = Some(body);
                            continue;
                        }
                        None => Err("the cache has stopped reading the body".into()),
                    },
                };
                return Some((frame, (parts, rest)));
            }
        },
    );
    Body::new(StreamBody::new(futures_util::StreamExt::fuse(frames)))
}
