//! Removes hop-by-hop fields from trailers (RFC 9110 §7.6.1).
//!
//! Such fields make an HTTP/2 or HTTP/3 message malformed. Request trailers are cleaned on arrival,
//! and response trailers when a listener sends them.

use super::hop_by_hop::{HOP_BY_HOP, is_hop_by_hop};
use http::header::{CONNECTION, CONTENT_LENGTH};
use http::{HeaderMap, HeaderName};
use http_body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// Returns the field names listed in `Connection`, excluding [`HOP_BY_HOP`] and `close`.
pub fn listed_in_connection(fields: &HeaderMap) -> Vec<HeaderName> {
    let lines = fields.get_all(CONNECTION).iter();
    let options = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let names = options.filter_map(|option| HeaderName::from_bytes(option.trim_ascii()).ok());
    names
        .filter(|name| name != "close" && !is_hop_by_hop(name))
        .collect()
}

/// Removes [`HOP_BY_HOP`] and the fields that `Connection` lists.
pub fn remove_hop_by_hop(fields: &mut HeaderMap) {
    for name in listed_in_connection(fields) {
        fields.remove(name);
    }
    for name in HOP_BY_HOP {
        fields.remove(name);
    }
}

/// Removes the hop-by-hop fields from trailers. It also removes `Content-Length`, which some peers
/// compare with the body.
pub fn remove_connection_fields(trailers: &mut HeaderMap) {
    let is_removed = |name: &HeaderName| name == CONTENT_LENGTH || is_hop_by_hop(name);
    if trailers.keys().any(is_removed) {
        remove_hop_by_hop(trailers);
        trailers.remove(CONTENT_LENGTH);
    }
}

/// A body that removes hop-by-hop fields from its trailers. Unlike `BodyExt::map_frame`, it
/// preserves the body's length.
pub struct CleanTrailers<B, F = fn(&mut HeaderMap)> {
    body: B,
    listed: Vec<HeaderName>,
    remove_more: F,
}

impl<B> CleanTrailers<B> {
    /// Wraps `body`. `listed` contains the field names from the message's `Connection` header.
    pub fn new(body: B, listed: Vec<HeaderName>) -> Self {
        Self {
            body,
            listed,
            remove_more: |_| (),
        }
    }

    /// Also applies `remove_more` to the trailers.
    pub fn and<F: Fn(&mut HeaderMap)>(self, remove_more: F) -> CleanTrailers<B, F> {
        CleanTrailers {
            body: self.body,
            listed: self.listed,
            remove_more,
        }
    }
}

impl<B: Body + Unpin, F: Fn(&mut HeaderMap) + Unpin> Body for CleanTrailers<B, F> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let mut next = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(Ok(frame)) = &mut next
            && let Some(trailers) = frame.trailers_mut()
        {
            remove_connection_fields(trailers);
            for name in &self.listed {
                trailers.remove(name);
            }
            (self.remove_more)(trailers);
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
