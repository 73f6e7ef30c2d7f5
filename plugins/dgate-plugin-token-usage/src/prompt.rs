//! Measures a request body as it streams to the provider, so that input tokens can be estimated if
//! the response reports no usage.

use crate::api::{Api, caches_only_on_request, model_in_path};
use crate::form::FormScanner;
use crate::prefixes::Prefixes;
use crate::scan::Scanner;
use bytes::Bytes;
use dgate_core::content::is_encoded;
use dgate_core::{Body, BoxError, Request};
use http::header::CONTENT_TYPE;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};

/// Text is about this many times larger than its compressed form.
const COMPRESSION_RATIO: u64 = 4;

/// Measurements of the request body sent so far.
pub(crate) struct Prompt {
    body_scanner: Arc<Mutex<PromptScanner>>,
    pub(crate) api: Api,
    model_in_path: Option<String>,
    /// Whether the provider caches prompts only if the request opts in.
    caches_only_on_request: bool,
    has_begun: Arc<AtomicBool>,
}

enum PromptScanner {
    Json(Box<Scanner>),
    Form(FormScanner),
    Media,
    Compressed { bytes: u64 },
}

impl Prompt {
    /// Wraps the request body to measure it. `wants_prefixes` also hashes the prompt, to estimate
    /// hits in the provider's prompt cache.
    pub(crate) fn watch(req: &mut Request, api: Api, wants_prefixes: bool) -> Self {
        let body_scanner = if api == Api::Unknown && is_media(req) {
            PromptScanner::Media
        } else if is_encoded(req.headers()) {
            PromptScanner::Compressed { bytes: 0 }
        } else if let Some(form) = FormScanner::from_headers(req.headers()) {
            PromptScanner::Form(form)
        } else {
            let mut scanner = Box::<Scanner>::default();
            scanner.prefixes = wants_prefixes.then(Box::default);
            PromptScanner::Json(scanner)
        };
        let body_scanner = Arc::new(Mutex::new(body_scanner));
        let has_begun = Arc::<AtomicBool>::default();
        let inner = std::mem::take(req.body_mut());
        *req.body_mut() = Body::new(MeasuredBody {
            inner,
            body_scanner: body_scanner.clone(),
            has_begun: has_begun.clone(),
        });
        Self {
            body_scanner,
            api,
            has_begun,
            caches_only_on_request: caches_only_on_request(req.uri().path()),
            model_in_path: model_in_path(req.uri().path()),
        }
    }

    /// Whether any of the body has been sent.
    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun.load(Relaxed)
    }

    /// Whether the request alone identifies the call as model inference.
    pub(crate) fn is_inference(&self) -> bool {
        if self.api != Api::Unknown {
            return self.api != Api::Free;
        }
        let may_have_prompt = match &*self.body_scanner.lock() {
            PromptScanner::Json(scanner) => scanner.result.has_prompt,
            PromptScanner::Form(form) => form.text_bytes > 0,
            PromptScanner::Media => false,
            PromptScanner::Compressed { .. } => true,
        };
        may_have_prompt || self.model().is_some()
    }

    /// Returns the requested model. Providers give a model in the path precedence over one in the
    /// body.
    pub(crate) fn model(&self) -> Option<String> {
        if self.model_in_path.is_some() {
            return self.model_in_path.clone();
        }
        match &*self.body_scanner.lock() {
            PromptScanner::Json(scanner) => scanner.result.model_name(),
            PromptScanner::Form(form) => form.model.clone(),
            PromptScanner::Media | PromptScanner::Compressed { .. } => None,
        }
    }

    pub(crate) fn text_bytes(&self) -> u64 {
        match &*self.body_scanner.lock() {
            PromptScanner::Json(scanner) => scanner.result.string_bytes,
            PromptScanner::Form(form) => form.text_bytes,
            PromptScanner::Media => 0,
            PromptScanner::Compressed { bytes } => bytes.saturating_mul(COMPRESSION_RATIO),
        }
    }

    /// Takes the prompt's prefix hashes, unless the provider will not cache this prompt.
    pub(crate) fn take_prefixes(&self) -> Option<Box<Prefixes>> {
        match &mut *self.body_scanner.lock() {
            PromptScanner::Json(scanner)
                if scanner.result.requests_caching || !self.caches_only_on_request =>
            {
                scanner.prefixes.take()
            }
            _ => None,
        }
    }
}

fn is_media(req: &Request) -> bool {
    let media_type = req
        .headers()
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok());
    let kind = media_type.unwrap_or_default().split('/').next();
    matches!(kind, Some("audio" | "image" | "video"))
}

struct MeasuredBody {
    has_begun: Arc<AtomicBool>,
    inner: Body,
    body_scanner: Arc<Mutex<PromptScanner>>,
}

impl http_body::Body for MeasuredBody {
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
            self.has_begun.store(true, Relaxed);
            match &mut *self.body_scanner.lock() {
                PromptScanner::Json(scanner) => scanner.feed(chunk),
                PromptScanner::Form(form) => form.feed(chunk),
                PromptScanner::Media => {}
                PromptScanner::Compressed { bytes } => *bytes += chunk.len() as u64,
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
