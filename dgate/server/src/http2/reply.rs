//! Sends the heads and trailers of a stream.
//!
//! h2 takes about 500 instructions to check and encode each field of a response. So it gets a placeholder without fields, for
//! which it keeps the state of the stream and the order of the frames. The fields wait in a [`HeadQueue`] until h2
//! writes that placeholder, and `writer.rs` then puts them in its place.

use bytes::Bytes;
use dgate_core::trailers::remove_connection_fields;
use h2::SendStream;
use h2::server::SendResponse;
use http::{HeaderMap, Response, StatusCode};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// A stream has at most five hints, `100 Continue`, its response and trailers.
const HEADS_PER_STREAM: usize = 8;

/// A head, or trailers if it has no status.
pub(super) struct Head {
    stream: u32,
    pub(super) status: Option<StatusCode>,
    pub(super) fields: HeaderMap,
}

/// The heads whose placeholders h2 has not written yet, oldest first. All its users run on the thread of the connection.
///
/// h2 drops the placeholders of a stream that is reset, and does not tell. Their heads stay until
/// [`Self::remove_abandoned`], or until newer ones need the room.
pub(super) struct HeadQueue {
    heads: Mutex<VecDeque<Head>>,
    /// Trailers that are abandoned, or wait behind data without a window. They do not slow down the search for others.
    late_trailers: Mutex<VecDeque<Head>>,
    capacity: usize,
}

impl HeadQueue {
    pub(super) fn new(max_streams: u32) -> Self {
        Self {
            heads: Mutex::default(),
            late_trailers: Mutex::default(),
            capacity: (max_streams as usize).saturating_mul(HEADS_PER_STREAM),
        }
    }

    #[inline]
    fn push_to(&self, list: &Mutex<VecDeque<Head>>, head: Head) {
        let mut list = list.lock();
        if list.len() >= self.capacity {
            list.pop_front();
        }
        list.push_back(head);
    }

    /// Takes the next head of a stream.
    #[inline]
    pub(super) fn take(&self, stream: u32) -> Option<Head> {
        let mut list = self.heads.lock();
        if list.front().is_some_and(|head| head.stream == stream) {
            return list.pop_front();
        }
        take_from(&mut list, stream).or_else(|| take_from(&mut self.late_trailers.lock(), stream))
    }

    /// Call this when h2 has written all that it can. Only trailers can still be needed then.
    pub(super) fn remove_abandoned(&self) {
        let mut heads = self.heads.lock();
        while let Some(head) = heads.pop_front() {
            if head.status.is_none() {
                self.push_to(&self.late_trailers, head);
            }
        }
    }
}

fn take_from(list: &mut VecDeque<Head>, stream: u32) -> Option<Head> {
    let at = list.iter().position(|head| head.stream == stream)?;
    list.remove(at)
}

/// The sending side of a stream.
pub(super) struct Reply {
    /// Only for resets. A head that is sent with it ends the connection.
    pub(super) stream: SendResponse<Bytes>,
    pub(super) id: u32,
    queue: Arc<HeadQueue>,
}

impl Reply {
    #[inline]
    pub(super) fn new(stream: SendResponse<Bytes>, queue: Arc<HeadQueue>) -> Self {
        let id = stream.stream_id().as_u32();
        Self { stream, id, queue }
    }

    /// Sends an interim response, if the stream still takes one.
    #[cold]
    pub(super) fn send_interim(&mut self, status: StatusCode, mut fields: HeaderMap) {
        remove_connection_fields(&mut fields);
        let mut placeholder = Response::new(());
        *placeholder.status_mut() = StatusCode::CONTINUE;
        if self.stream.send_informational(placeholder).is_ok() {
            self.enqueue(Some(status), fields);
        }
    }

    /// Sends the head of the response. It must not have fields of HTTP/1.1 connections.
    #[inline]
    pub(super) fn send_head(
        &mut self,
        status: StatusCode,
        fields: HeaderMap,
        is_end: bool,
    ) -> Result<SendStream<Bytes>, h2::Error> {
        let body = self.stream.send_response(Response::new(()), is_end)?;
        self.enqueue(Some(status), fields);
        Ok(body)
    }

    /// Ends the body with trailers, or without them if none are left to send.
    pub(super) fn send_trailers(
        &mut self,
        body: &mut SendStream<Bytes>,
        mut fields: HeaderMap,
    ) -> Result<(), h2::Error> {
        remove_connection_fields(&mut fields);
        if fields.is_empty() {
            return body.send_data(Bytes::new(), true);
        }
        body.send_trailers(HeaderMap::new())?;
        self.enqueue(None, fields);
        Ok(())
    }

    #[inline]
    fn enqueue(&self, status: Option<StatusCode>, fields: HeaderMap) {
        let head = Head {
            stream: self.id,
            status,
            fields,
        };
        self.queue.push_to(&self.queue.heads, head);
    }
}
