//! Reads a whole native body for `text()`, `json()`, `arrayBuffer()` and `bytes()`.

use super::budget::Budget;
use super::tape::Cursor;
use crate::engine::operation::{Fail, Outcome};
use crate::engine::text::decoded;
use bytes::{Bytes, BytesMut};
use dgate_core::Error;
use dgate_core::layer::body_limit::check_buffered;
use http_body::Body as _;
use http_body_util::BodyExt;
use std::future::poll_fn;

/// The result type of `text()` and the other reading methods.
#[derive(Clone, Copy)]
pub(crate) enum How {
    Text,
    Json,
    Buffer,
    Bytes,
}

impl How {
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
            Self::Buffer => "arrayBuffer",
            Self::Bytes => "bytes",
        }
    }
}

/// Reads and decodes a whole body of at most `limit` bytes within the budget.
pub(super) async fn collect(cursor: Cursor, budget: Budget, limit: u64) -> Result<Bytes, Error> {
    check_buffered(cursor.size_hint().lower(), limit)?;
    cursor.count(&budget);
    if let Some(bytes) = poll_fn(|cx| cursor.poll_whole(cx, limit)).await? {
        return Ok(bytes);
    }
    // While this cursor exists, the tape stores and counts the frames.
    let start = cursor.clone();
    let mut share = cursor.coding().map(|_| budget.share());
    let (mut body, mut all) = (cursor.read(), BytesMut::new());
    while !body.is_end_stream()
        && let Some(frame) = body.frame().await
    {
        let frame = frame.map_err(|e| Error::classify(e.into()))?;
        let data = frame.into_data().unwrap_or_default();
        if let Some(share) = &mut share {
            share.add(data.len());
            share.check(start.counted())?;
        }
        check_buffered((all.len() + data.len()) as u64, limit)?;
        all.extend_from_slice(&data);
    }
    Ok(all.freeze())
}

pub(super) fn failed(error: &Error) -> Fail {
    Fail {
        code: Some(error.code()),
        ..Fail::type_error(format!("reading the body failed: {}", error.detail()))
    }
}

pub(super) fn outcome(how: How, bytes: Bytes) -> Outcome {
    match how {
        How::Text => Outcome::Text(decoded(&bytes).into_owned()),
        How::Json => Outcome::Json(bytes),
        How::Buffer => Outcome::Buffer(bytes),
        How::Bytes => Outcome::Bytes(bytes),
    }
}
