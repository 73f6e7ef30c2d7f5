//! Transforms a response body while it streams, so that the response head is not delayed. A failure
//! aborts the body, because the status may already have been sent.

use crate::body::Body;
use crate::error::Error;
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body_util::{BodyStream, StreamBody};

/// Returns a body that waits for `create` when it is first read, and then continues as its result.
pub(super) fn deferred(create: impl Future<Output = Result<Body, Error>> + Send + 'static) -> Body {
    let frames = stream::once(create).map_ok(|body| BodyStream::new(body).map_err(classify));
    Body::new(StreamBody::new(frames.try_flatten()))
}

/// Replaces each line of `body`, including its line ending, as soon as the line is complete. The
/// body fails with `too_large` if a line exceeds `limit` bytes.
pub(super) fn map_lines(
    body: Body,
    limit: u64,
    too_large: impl Fn() -> Error + Send + 'static,
    map: impl Fn(&[u8]) -> Result<Vec<u8>, Error> + Send + 'static,
) -> Body {
    let mut line: Vec<u8> = Vec::new();
    // `None` marks the end, because the last line needs no line ending.
    let chunks = body.into_data_stream().map(Some);
    let chunks = chunks.chain(stream::iter([None]));
    let outputs = chunks.map(move |chunk| -> Result<Vec<u8>, Error> {
        let Some(chunk) = chunk else {
            return map(&line);
        };
        let chunk = chunk.map_err(classify)?;
        let mut output = Vec::new();
        for piece in chunk.split_inclusive(|byte| *byte == b'\n') {
            if (line.len() + piece.len()) as u64 > limit {
                return Err(too_large());
            }
            line.extend_from_slice(piece);
            if piece.ends_with(b"\n") {
                output.extend(map(&line)?);
                line.clear();
            }
        }
        Ok(output)
    });
    Body::from_stream(outputs.try_filter(|output| std::future::ready(!output.is_empty())))
}

fn classify(error: axum_core::Error) -> Error {
    Error::classify(error.into_inner())
}
