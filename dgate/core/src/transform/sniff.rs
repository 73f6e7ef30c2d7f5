//! Detects JSON in a body whose `Content-Type` says something else. Many servers decode a body
//! without checking its type, so a client could otherwise avoid a transformation. Some send JSON as
//! `text/html`, so a removed field would otherwise leak.

use crate::body::{Body, read_timeout_error};
use crate::error::{Error, ErrorKind};
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use http_body::{Frame, SizeHint};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use serde::de::IgnoredAny;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// A body that starts with more padding than this is treated as JSON.
const MAX_PADDING: usize = 1024;

/// Reads the start of a body, and puts it back. Returns the first verdict of `test`.
pub(super) async fn starts_like_json(
    body: &mut Body,
    test: fn(&[u8]) -> Option<bool>,
    timeout: Option<Duration>,
) -> Result<bool, Error> {
    let mut start = BytesMut::new();
    let mut trailers = None;
    let timeout = timeout.unwrap_or(Duration::MAX);
    let is_json = loop {
        let frame = tokio::time::timeout(timeout, body.frame()).await;
        let Some(frame) = frame.map_err(|_| read_timeout_error(timeout))? else {
            *body = Body::empty();
            break false;
        };
        match frame
            .map_err(|error| Error::classify(error.into_inner()))?
            .into_data()
        {
            Ok(data) => start.extend_from_slice(&data),
            Err(frame) => trailers = Some(frame),
        }
        if let Some(is_json) = test(&start) {
            break is_json;
        }
    };
    *body = Body::new(ResumedBody {
        start: start.freeze(),
        trailers,
        rest: std::mem::take(body),
    });
    Ok(is_json)
}

/// Whether `start` opens an object or an array. Returns `None` while it contains only padding:
/// whitespace, a byte order mark, or the null bytes of UTF-16 and UTF-32.
pub(super) fn opens_json(start: &[u8]) -> Option<bool> {
    match start {
        // Two characters in UTF-32.
        [0, 0, _, 1..=255, 0, 0, 0, ..] => {}
        // Binary formats often begin with a length, in which any byte can follow the null bytes.
        [0, 0, _, 0, ..] | [0, 0, _, _, _, _, _, ..] => return Some(false),
        [0, 0, ..] => return None,
        _ => {}
    }
    let is_padding =
        |byte: &u8| byte.is_ascii_whitespace() || b"\0\xef\xbb\xbf\xfe\xff".contains(byte);
    match start.iter().find(|byte| !is_padding(byte)) {
        Some(first) => Some(b"{[".contains(first)),
        None => (start.len() > MAX_PADDING).then_some(true),
    }
}

/// Like [`opens_json`], but the text must be valid up to its first string, unlike `[INFO] started`.
pub(super) fn opens_valid_json(start: &[u8]) -> Option<bool> {
    let text = start.strip_prefix(b"\xef\xbb\xbf").unwrap_or(start);
    let mut pieces = text.split_inclusive(|byte| *byte == b'"');
    let values = serde_json::Deserializer::from_slice(pieces.next().unwrap_or_default());
    let mut errors = values.into_iter::<IgnoredAny>().filter_map(Result::err);
    Some(opens_json(start)? && errors.all(|error| error.is_eof()))
}

/// Whether a lenient parser could find a field in a body that is not valid JSON.
pub(super) fn may_contain_field(body: &[u8]) -> bool {
    let mut from_brace = body.iter().skip_while(|byte| **byte != b'{');
    from_brace.any(|byte| *byte == b':')
}

/// Makes a gRPC body fail unless it starts with a message's compression flag, which JSON never does.
/// The body is not read ahead, because a streaming client may wait for the server's first message.
pub(super) fn require_grpc_message(body: Body) -> Body {
    let mut is_checked = false;
    let frames = BodyStream::new(body).map(move |frame| {
        let frame = frame.map_err(|error| Error::classify(error.into_inner()))?;
        if !is_checked && let Some(flag) = frame.data_ref().and_then(|data| data.first()) {
            if *flag > 1 {
                let detail = "the body is not a gRPC message, although its Content-Type says gRPC";
                return Err(Error::new(ErrorKind::BadRequest).with_detail(detail));
            }
            is_checked = true;
        }
        Ok(frame)
    });
    Body::new(StreamBody::new(frames))
}

/// The frames that were read ahead, followed by the rest of the body.
struct ResumedBody {
    start: Bytes,
    trailers: Option<Frame<Bytes>>,
    rest: Body,
}

impl http_body::Body for ResumedBody {
    type Data = Bytes;
    type Error = axum_core::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if !self.start.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.start)))));
        }
        if let Some(trailers) = self.trailers.take() {
            return Poll::Ready(Some(Ok(trailers)));
        }
        Pin::new(&mut self.rest).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.start.is_empty() && self.trailers.is_none() && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        // HTTP/1.1 can send trailers only without a length.
        match self.rest.size_hint().exact() {
            Some(rest) if self.trailers.is_none() => {
                SizeHint::with_exact(rest.saturating_add(self.start.len() as u64))
            }
            _ => SizeHint::default(),
        }
    }
}
