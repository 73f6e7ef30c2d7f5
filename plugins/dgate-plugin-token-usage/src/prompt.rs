//! Measures a request while it is sent, for an estimate if the response does not tell its usage.

use crate::scan::Scanner;
use bytes::Bytes;
use dgate_core::content::is_encoded;
use dgate_core::{Body, BoxError, Request};
use http::header::CONTENT_TYPE;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// Text is about this many times larger than its compressed form.
const COMPRESSION_RATIO: u64 = 4;

/// What has been sent of a request.
pub(crate) struct Prompt {
    sent: Arc<Mutex<Sent>>,
    is_for_known_api: bool,
}

enum Sent {
    Json(Box<Scanner>),
    Compressed { bytes: u64 },
}

impl Prompt {
    pub(crate) fn watch(req: &mut Request, is_for_known_api: bool) -> Self {
        let sent = if is_encoded(req.headers()) {
            Sent::Compressed { bytes: 0 }
        } else {
            Sent::Json(Box::default())
        };
        let sent = Arc::new(Mutex::new(sent));
        let media_type = req.headers().get(CONTENT_TYPE);
        let is_upload = media_type.is_some_and(|value| value.as_bytes().starts_with(b"multipart/"));
        if is_for_known_api || !is_upload {
            let inner = std::mem::take(req.body_mut());
            *req.body_mut() = Body::new(WatchedPrompt {
                inner,
                sent: sent.clone(),
            });
        }
        Self {
            sent,
            is_for_known_api,
        }
    }

    /// Whether its path is that of an API whose requests cost tokens.
    pub(crate) fn is_for_known_api(&self) -> bool {
        self.is_for_known_api
    }

    pub(crate) fn model(&self) -> Option<String> {
        match &*self.sent.lock() {
            Sent::Json(scanner) => scanner.findings.model_name(),
            Sent::Compressed { .. } => None,
        }
    }

    pub(crate) fn text_bytes(&self) -> u64 {
        match &*self.sent.lock() {
            Sent::Json(scanner) => scanner.findings.string_bytes,
            Sent::Compressed { bytes } => bytes.saturating_mul(COMPRESSION_RATIO),
        }
    }
}

struct WatchedPrompt {
    inner: Body,
    sent: Arc<Mutex<Sent>>,
}

impl http_body::Body for WatchedPrompt {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let polled = Pin::new(&mut self.inner).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(chunk) = frame.data_ref()
        {
            match &mut *self.sent.lock() {
                Sent::Json(scanner) => scanner.feed(chunk),
                Sent::Compressed { bytes } => *bytes += chunk.len() as u64,
            }
        }
        polled.map_err(|error| error.into_inner())
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
