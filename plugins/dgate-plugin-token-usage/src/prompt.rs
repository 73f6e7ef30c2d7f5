//! Measures a request while it is sent, for an estimate if the response does not tell its usage.

use crate::api::{Api, model_in_path};
use crate::form::FormScanner;
use crate::prefixes::Prefixes;
use crate::scan::Scanner;
use bytes::Bytes;
use dgate_core::content::is_encoded;
use dgate_core::{Body, BoxError, Request};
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
    pub(crate) api: Api,
    model_in_path: Option<String>,
}

enum Sent {
    Json(Box<Scanner>),
    Form(FormScanner),
    Compressed { bytes: u64 },
}

impl Prompt {
    pub(crate) fn watch(req: &mut Request, api: Api, wants_prefixes: bool) -> Self {
        let sent = if is_encoded(req.headers()) {
            Sent::Compressed { bytes: 0 }
        } else if let Some(form) = FormScanner::from_headers(req.headers()) {
            Sent::Form(form)
        } else {
            let mut scanner = Box::<Scanner>::default();
            scanner.prefixes = wants_prefixes.then(Box::default);
            Sent::Json(scanner)
        };
        let sent = Arc::new(Mutex::new(sent));
        let inner = std::mem::take(req.body_mut());
        *req.body_mut() = Body::new(WatchedPrompt {
            inner,
            sent: sent.clone(),
        });
        Self {
            sent,
            api,
            model_in_path: model_in_path(req.uri().path()),
        }
    }

    /// Whether the request alone shows that a model is asked to work.
    pub(crate) fn is_for_model(&self) -> bool {
        if self.api != Api::Unknown {
            return self.api != Api::Free;
        }
        let may_have_prompt = match &*self.sent.lock() {
            Sent::Json(scanner) => scanner.findings.has_prompt,
            Sent::Form(_) => false,
            Sent::Compressed { .. } => true,
        };
        may_have_prompt || self.model().is_some()
    }

    /// A provider that has the model in the path ignores one in the body.
    pub(crate) fn model(&self) -> Option<String> {
        if self.model_in_path.is_some() {
            return self.model_in_path.clone();
        }
        match &*self.sent.lock() {
            Sent::Json(scanner) => scanner.findings.model_name(),
            Sent::Form(form) => form.model.clone(),
            Sent::Compressed { .. } => None,
        }
    }

    pub(crate) fn text_bytes(&self) -> u64 {
        match &*self.sent.lock() {
            Sent::Json(scanner) => scanner.findings.string_bytes,
            Sent::Form(form) => form.text_bytes,
            Sent::Compressed { bytes } => bytes.saturating_mul(COMPRESSION_RATIO),
        }
    }

    pub(crate) fn take_prefixes(&self) -> Option<Box<Prefixes>> {
        match &mut *self.sent.lock() {
            Sent::Json(scanner) => scanner.prefixes.take(),
            _ => None,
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
                Sent::Form(form) => form.feed(chunk),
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
