//! Compresses response bodies. Short and cached bodies are compressed in one piece, and all others
//! as a stream.

use crate::capacity;
use crate::config::Encoding;
use crate::encoder::{BYTES_PER_YIELD, Encoder};
use crate::rules::{CompressionRules, Negotiated, set_encoding_headers};
use bytes::Bytes;
use dgate_core::content::Encodings;
use dgate_core::{Body, BoxError, Exchange, Response};
use futures_util::{StreamExt, stream};
use http::response::Parts;
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use std::future::ready;
use std::io;
use std::mem::take;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};

/// How long to wait for more input before flushing, so that small upstream frames are compressed
/// together.
const FLUSH_DELAY: Duration = Duration::from_millis(5);
/// Maximum number of bytes buffered before sending the headers. A fully buffered body gets a
/// `Content-Length`.
const MAX_BUFFERED: usize = 64 * 1024;
/// The amount of compressed output that triggers a frame.
const MIN_FRAME: usize = 16 * 1024;

/// `None` at the end of the body.
type NextFrame = Option<Result<Frame<Bytes>, BoxError>>;

async fn next_frame(body: &mut Body) -> NextFrame {
    Some(body.frame().await?.map_err(|error| error.into_inner()))
}

/// The start of a body.
struct BufferedPrefix {
    data: Bytes,
    /// The trailers, error or end of stream that followed `data`, if already read.
    final_frame: Option<NextFrame>,
}

async fn read_prefix(body: &mut Body) -> BufferedPrefix {
    let mut parts = Vec::new();
    let mut size = 0;
    let mut final_frame = None;
    let deadline = Instant::now() + FLUSH_DELAY;
    while size < MAX_BUFFERED && !body.is_end_stream() {
        match timeout_at(deadline, next_frame(body)).await {
            Ok(Some(Ok(frame))) if frame.is_data() => {
                let data = frame.into_data().unwrap_or_default();
                size += data.len();
                parts.push(data);
            }
            other => {
                final_frame = other.ok();
                break;
            }
        }
    }
    if final_frame.is_none() && body.is_end_stream() {
        final_frame = Some(None);
    }
    let data = if parts.len() == 1 {
        parts.remove(0)
    } else {
        parts.concat().into()
    };
    BufferedPrefix { data, final_frame }
}

pub(crate) async fn compress(
    rules: &CompressionRules,
    ctx: &Exchange,
    negotiated: Negotiated,
    response: Response,
) -> io::Result<Response> {
    let (mut head, mut body) = response.into_parts();
    let prefix = read_prefix(&mut body).await;
    if matches!(prefix.final_frame, Some(None)) {
        if (prefix.data.len() as u64) < rules.min_bytes {
            return Ok(Response::from_parts(head, Body::from(prefix.data)));
        }
        // If the body came from the `cache` plugin, its compressed copies are cached too.
        let encoding_cache = Encodings::of(ctx, &prefix.data);
        if encoding_cache.is_some() || prefix.data.len() <= 2 * MAX_BUFFERED {
            let encoding = negotiated.preferred;
            let Some(compressed) =
                compress_or_reuse(rules, encoding, &prefix.data, encoding_cache.as_deref()).await?
            else {
                return Ok(skip_compression(rules, head, Body::from(prefix.data)));
            };
            set_encoding_headers(rules, &mut head.headers, encoding, Some(compressed.len()));
            return Ok(Response::from_parts(head, Body::from(compressed)));
        }
    }
    let Some((encoding, permit)) = reserve_stream_encoder(negotiated).await else {
        return Ok(skip_compression(rules, head, reassemble_body(prefix, body)));
    };
    set_encoding_headers(rules, &mut head.headers, encoding, None);
    let state = CompressedStream {
        encoder: Some((Encoder::new(encoding, rules.levels, None)?, permit)),
        input: prefix.data,
        final_frame: prefix.final_frame,
        body,
        flush_at: None,
    };
    let frames = stream::unfold(state, |mut state| async move {
        let frame = state.next().await.unwrap_or_else(|error| {
            state.encoder = None;
            state.final_frame = None;
            Some(Err(error))
        });
        Some((frame?, state))
    });
    Ok(Response::from_parts(
        head,
        Body::new(StreamBody::new(frames.fuse())),
    ))
}

/// Compresses a complete body, or reuses the cached result in `encoding_cache`. Returns `None` if
/// the worker is overloaded.
async fn compress_or_reuse(
    rules: &CompressionRules,
    encoding: Encoding,
    data: &Bytes,
    encoding_cache: Option<&Encodings>,
) -> io::Result<Option<Bytes>> {
    let encoding_index = encoding as usize;
    // A cached result needs no encoder capacity. Passing a future that fails makes this a lookup
    // only.
    if let Some(encoding_cache) = encoding_cache
        && let Ok(existing) = encoding_cache
            .get_or_compress(encoding_index, ready(Err(())))
            .await
    {
        return Ok(Some(existing));
    }
    // A single slice is compressed without yielding, so it adds nothing to the backlog.
    if data.len() > BYTES_PER_YIELD && !capacity::wait_for_cpu().await {
        return Ok(None);
    }
    let Some(encoding_cache) = encoding_cache else {
        let compressed = compress_whole(rules, encoding, data.clone()).await?;
        return Ok(Some(compressed.into()));
    };
    let make = async {
        let compressed = compress_whole(rules, encoding, data.clone()).await;
        // Copy into an exactly sized buffer. The cache accounts for length only, so spare capacity
        // would be untracked memory.
        compressed.map(|compressed| Bytes::copy_from_slice(&compressed))
    };
    encoding_cache
        .get_or_compress(encoding_index, make)
        .await
        .map(Some)
}

/// Selects the encoding of a streaming body and reserves its encoder. `None` if the worker has no
/// capacity.
async fn reserve_stream_encoder(
    negotiated: Negotiated,
) -> Option<(Encoding, OwnedSemaphorePermit)> {
    if !capacity::wait_for_cpu().await {
        return None;
    }
    if let Some(permit) = capacity::reserve(negotiated.preferred) {
        return Some((negotiated.preferred, permit));
    }
    if !negotiated.allows_gzip {
        return None;
    }
    Some((Encoding::Gzip, capacity::reserve(Encoding::Gzip)?))
}

/// Returns and counts a response that is not compressed for lack of capacity.
fn skip_compression(rules: &CompressionRules, head: Parts, body: Body) -> Response {
    if let Some(skipped) = &rules.skipped {
        skipped.add(1);
    }
    Response::from_parts(head, body)
}

/// Reassembles a partially read body.
fn reassemble_body(prefix: BufferedPrefix, body: Body) -> Body {
    let unread = if prefix.final_frame.is_some() {
        Body::empty()
    } else {
        body
    };
    let rest = BodyStream::new(unread).map(|frame| frame.map_err(|error| error.into_inner()));
    let first = if prefix.data.is_empty() {
        None
    } else {
        Some(Ok(Frame::data(prefix.data)))
    };
    let already_read = first.into_iter().chain(prefix.final_frame.flatten());
    Body::new(StreamBody::new(stream::iter(already_read).chain(rest)))
}

async fn compress_whole(
    rules: &CompressionRules,
    encoding: Encoding,
    mut data: Bytes,
) -> io::Result<Vec<u8>> {
    let mut encoder = Encoder::new(encoding, rules.levels, Some(data.len()))?;
    while !data.is_empty() {
        encoder.write(&mut data).await?;
    }
    encoder.finish()
}

struct CompressedStream {
    /// `None` after the end of the data.
    encoder: Option<(Encoder, OwnedSemaphorePermit)>,
    input: Bytes,
    /// See [`BufferedPrefix::final_frame`].
    final_frame: Option<NextFrame>,
    body: Body,
    /// Set while the encoder has input that the client cannot decode yet.
    flush_at: Option<Instant>,
}

impl CompressedStream {
    async fn next(&mut self) -> Result<NextFrame, BoxError> {
        let data = |bytes: Vec<u8>| Ok(Some(Ok(Frame::data(bytes.into()))));
        while let Some((encoder, _)) = &mut self.encoder {
            if !self.input.is_empty() {
                encoder.write(&mut self.input).await?;
                self.flush_at
                    .get_or_insert_with(|| Instant::now() + FLUSH_DELAY);
                if encoder.output().len() >= MIN_FRAME {
                    return data(take(encoder.output()));
                }
                continue;
            }
            let next = match (self.final_frame.take(), self.flush_at) {
                (Some(final_frame), _) => Some(final_frame),
                (None, Some(at)) => timeout_at(at, next_frame(&mut self.body)).await.ok(),
                (None, None) => Some(next_frame(&mut self.body).await),
            };
            match next {
                // No input arrived before `flush_at`, so send what the encoder has buffered.
                None => {
                    self.flush_at = None;
                    encoder.flush()?;
                    return data(take(encoder.output()));
                }
                Some(Some(Ok(frame))) if frame.is_data() => {
                    self.input = frame.into_data().unwrap_or_default()
                }
                // Leave the compressed stream unterminated, so that the client detects the error.
                Some(Some(Err(error))) => return Err(error),
                // The body ended, possibly with trailers.
                end => {
                    self.final_frame = end;
                    let rest = self.encoder.take().map(|(encoder, _)| encoder.finish());
                    return data(rest.transpose()?.unwrap_or_default());
                }
            }
        }
        Ok(self.final_frame.take().flatten())
    }
}
