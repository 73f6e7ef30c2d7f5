//! Wraps the response body of a language model, and counts its tokens while it streams to the
//! client.

use crate::meter::{Meter, USAGE_WAIT};
use crate::reader::ResponseReader;
use bytes::Bytes;
use dgate_core::content::{invalidate_body_headers, is_encoded, list_items};
use dgate_core::{Body, BoxError, Error, ErrorKind, Response};
use flate2::write::MultiGzDecoder;
use http::HeaderMap;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH};
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use std::io::{self, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::runtime::Handle;
use tokio::time::timeout;

/// Maximum decompressed size of a chunk. Larger chunks would block the worker for too long.
const MAX_DECODED_CHUNK: usize = 16 << 20;

/// Feeds the response body to `meter`. `strips_usage_event` removes the usage event, which the
/// client did not request.
pub(crate) fn metered(
    mut response: Response,
    meter: Arc<Meter>,
    strips_usage_event: bool,
) -> Response {
    let headers = response.headers_mut();
    let is_gzip = is_gzip(headers);
    let reader = if is_gzip || !is_encoded(headers) {
        ResponseReader::from_headers(headers, strips_usage_event)
    } else {
        ResponseReader::Unreadable
    };
    let filters_stream = strips_usage_event && matches!(reader, ResponseReader::Events(_));
    meter.begin_response(headers, reader);
    if filters_stream {
        headers.remove(CONTENT_LENGTH);
        headers.remove(CONTENT_ENCODING);
        invalidate_body_headers(headers, false);
    }
    let decoder = is_gzip.then(|| Box::new(MultiGzDecoder::new(Decoded::default())));
    response.map(|inner| {
        Body::new(MeteredBody {
            inner,
            meter,
            decoder,
            filters_stream,
            has_ended: false,
            last_frame: None,
            may_drain: true,
        })
    })
}

fn is_gzip(headers: &HeaderMap) -> bool {
    let mut codings = list_items(headers, CONTENT_ENCODING);
    let is_first_gzip = codings
        .next()
        .is_some_and(|name| name.eq_ignore_ascii_case(b"gzip"));
    is_first_gzip && codings.next().is_none()
}

struct MeteredBody {
    inner: Body,
    meter: Arc<Meter>,
    decoder: Option<Box<MultiGzDecoder<Decoded>>>,
    /// Whether the client receives the decompressed stream without the usage event, instead of the
    /// original bytes.
    filters_stream: bool,
    has_ended: bool,
    /// The end of the response, which waits until the cost is charged.
    last_frame: Option<Frame<Bytes>>,
    /// Whether to keep reading for the usage event after the client drops the body.
    may_drain: bool,
}

impl Drop for MeteredBody {
    /// Keeps reading briefly, because many clients disconnect at `finish_reason`, just before the
    /// usage event. An earlier drop cancels the call.
    fn drop(&mut self) {
        if !self.may_drain || !self.meter.awaits_usage() {
            return;
        }
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let rest = Self {
            inner: std::mem::take(&mut self.inner),
            meter: self.meter.clone(),
            decoder: self.decoder.take(),
            filters_stream: false,
            has_ended: false,
            last_frame: None,
            may_drain: false,
        };
        runtime.spawn(async move { timeout(USAGE_WAIT, rest.read_to_usage()).await });
    }
}

impl MeteredBody {
    async fn read_to_usage(mut self) {
        while self.meter.awaits_usage() && matches!(self.frame().await, Some(Ok(_))) {}
    }

    /// Meters a chunk and returns the bytes to forward to the client.
    fn process_chunk(&mut self, chunk: Bytes) -> Result<Bytes, Error> {
        let Some(decoder) = &mut self.decoder else {
            return Ok(self.meter.feed(chunk));
        };
        match decode(decoder, &chunk) {
            Ok(decoded) => {
                let output = self.meter.feed(decoded);
                Ok(if self.filters_stream { output } else { chunk })
            }
            Err(cause) if self.filters_stream => {
                Err(Error::new(ErrorKind::UpstreamProtocol).with_cause(cause))
            }
            Err(_) => {
                self.decoder = None;
                self.meter.stop_reading();
                Ok(chunk)
            }
        }
    }
}

impl http_body::Body for MeteredBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        while !self.has_ended && self.last_frame.is_none() {
            let Some(frame) = ready!(Pin::new(&mut self.inner).poll_frame(cx)) else {
                self.has_ended = true;
                let buffered_bytes = self.meter.end();
                self.last_frame = (!buffered_bytes.is_empty()).then(|| Frame::data(buffered_bytes));
                break;
            };
            self.may_drain &= frame.is_ok();
            let chunk = match frame.map_err(|error| error.into_inner())?.into_data() {
                Ok(chunk) => chunk,
                Err(trailers) => {
                    self.last_frame = Some(trailers);
                    break;
                }
            };
            let output = self.process_chunk(chunk)?;
            // Finish now, because the caller may not poll again once `is_end_stream` returns true.
            if !self.filters_stream && self.inner.is_end_stream() {
                self.has_ended = true;
                self.meter.end();
                self.last_frame = (!output.is_empty()).then(|| Frame::data(output));
                break;
            }
            if output.is_empty() {
                continue;
            }
            // The client takes the last byte of a known length as the end, even if trailers follow.
            if self.size_hint().upper() != Some(0) {
                return Poll::Ready(Some(Ok(Frame::data(output))));
            }
            self.last_frame = Some(Frame::data(output));
        }
        // The client may send its next request as soon as this response ends.
        ready!(self.meter.bill.poll_charged(cx));
        Poll::Ready(self.last_frame.take().map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        let is_read = self.has_ended || !self.filters_stream && self.inner.is_end_stream();
        is_read && self.last_frame.is_none() && self.meter.bill.is_charged()
    }

    fn size_hint(&self) -> SizeHint {
        if self.filters_stream {
            return SizeHint::default();
        }
        match self.last_frame.as_ref().and_then(Frame::data_ref) {
            Some(last_chunk) => SizeHint::with_exact(last_chunk.len() as u64),
            None => self.inner.size_hint(),
        }
    }
}

fn decode(decoder: &mut MultiGzDecoder<Decoded>, chunk: &[u8]) -> io::Result<Bytes> {
    decoder.write_all(chunk)?;
    decoder.flush()?;
    Ok(std::mem::take(&mut decoder.get_mut().0).into())
}

/// The decoded bytes of one chunk.
#[derive(Default)]
struct Decoded(Vec<u8>);

impl Write for Decoded {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > MAX_DECODED_CHUNK {
            return Err(io::Error::other(
                "a compressed chunk of the response is too large",
            ));
        }
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
