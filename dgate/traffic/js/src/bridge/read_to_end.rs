//! Reads a whole native body for `text()`, `json()`, `arrayBuffer()` and `bytes()`.

use super::body_buffer::BodyCursor;
use super::budget::BufferBudget;
use super::grpc::record_trailers;
use crate::engine::call::Call;
use crate::engine::operation::Outcome;
use crate::engine::text::decoded;
use bytes::{Bytes, BytesMut};
use dgate_core::Error;
use dgate_core::layer::body_limit::check_buffered;
use http_body::Body as _;
use http_body_util::BodyExt;
use std::future::poll_fn;

/// The result type of `text()` and the other reading methods.
#[derive(Clone, Copy)]
pub(crate) enum ReadAs {
    Text,
    Json,
    Buffer,
    Bytes,
}

impl ReadAs {
    pub(super) fn method_name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
            Self::Buffer => "arrayBuffer",
            Self::Bytes => "bytes",
        }
    }
}

/// Reads and decodes a whole body of at most `limit` bytes within the budget.
pub(super) async fn collect(
    call: &Call,
    cursor: BodyCursor,
    budget: BufferBudget,
    limit: u64,
) -> Result<Bytes, Error> {
    check_buffered(cursor.size_hint().lower(), limit)?;
    cursor.enable_buffering(&budget);
    if let Some(bytes) = poll_fn(|cx| cursor.poll_to_end(cx, limit)).await? {
        return Ok(bytes);
    }
    // Holding this cursor keeps all frames buffered and charged to the budget.
    let start = cursor.clone();
    let mut reservation = cursor.coding().map(|_| budget.new_reservation());
    let mut body = cursor.read();
    let mut collected = BytesMut::new();
    while !body.is_end_stream()
        && let Some(frame) = body.frame().await
    {
        let frame = frame.map_err(Error::from_response_body)?;
        if let Some(trailers) = frame.trailers_ref() {
            record_trailers(call, start.source(), trailers);
        }
        let data = frame.into_data().unwrap_or_default();
        if let Some(reservation) = &mut reservation {
            reservation.add(data.len());
            reservation.check(start.counted_bytes())?;
        }
        check_buffered((collected.len() + data.len()) as u64, limit)?;
        collected.extend_from_slice(&data);
    }
    Ok(collected.freeze())
}

pub(super) fn outcome(read_as: ReadAs, bytes: Bytes) -> Outcome {
    match read_as {
        ReadAs::Text => Outcome::Text(decoded(&bytes).into_owned()),
        ReadAs::Json => Outcome::Json(bytes),
        ReadAs::Buffer => Outcome::Buffer(bytes),
        ReadAs::Bytes => Outcome::Bytes(bytes),
    }
}
