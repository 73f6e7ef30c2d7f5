//! Reports the exact length of a `FixedLengthStream` body, so that it is sent with
//! `Content-Length`.

use crate::engine::channel::ChannelBody;
use bytes::Bytes;
use dgate_core::{Body, Error, ErrorKind};
use http_body::{Frame, SizeHint};
use rquickjs::{Object, Result, Symbol};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// The `Symbol.for` key of the property that holds a stream's declared length.
const LENGTH_SYMBOL: &str = "dgate.length";

/// Creates the body for a stream's chunks, with an exact size hint if the stream declares a length.
pub(super) fn stream_body(stream: &Object<'_>, inner: ChannelBody) -> Result<Body> {
    let key = Symbol::new_global(stream.ctx().clone(), LENGTH_SYMBOL)?;
    Ok(match stream.get::<_, Option<u64>>(key)? {
        Some(remaining) => Body::new(ExactLengthBody { inner, remaining }),
        None => Body::new(inner),
    })
}

/// A body that enforces its declared length, because a module can set the length property on any
/// stream.
struct ExactLengthBody {
    inner: ChannelBody,
    remaining: u64,
}

impl http_body::Body for ExactLengthBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<std::result::Result<Frame<Bytes>, Error>>> {
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(cx)).transpose()?;
        let remaining = match frame.as_ref().and_then(Frame::data_ref) {
            Some(data) => self.remaining.checked_sub(data.len() as u64),
            None => (self.remaining == 0).then_some(0),
        };
        let message = "a stream does not match its declared length";
        self.remaining =
            remaining.ok_or_else(|| Error::new(ErrorKind::Module).with_cause(message))?;
        Poll::Ready(frame.map(Ok))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining)
    }
}
