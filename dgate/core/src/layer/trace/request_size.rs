//! Measures a request body, for the access log and for completion hooks.

use crate::body::{Request, observe};
use http_body::Body as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;

/// The size of a request body.
#[derive(Debug, Default)]
pub(crate) struct RequestSize {
    declared: u64,
    /// Counts a body of unknown length.
    received: Option<Arc<AtomicU64>>,
}

impl RequestSize {
    /// Uses the body's declared length if it has one, and otherwise counts bytes as they arrive.
    #[inline]
    pub(crate) fn measure(req: &mut Request) -> Self {
        let mut size = Self::default();
        if let Some(length) = req.body().size_hint().exact() {
            size.declared = length;
        } else if !req.body().is_end_stream() {
            let received = size.received.insert(Arc::default()).clone();
            observe(req.body_mut(), move |polled, _| {
                if let Poll::Ready(Some(Ok(frame))) = polled
                    && let Some(data) = frame.data_ref()
                {
                    received.fetch_add(data.len() as u64, Relaxed);
                }
            });
        }
        size
    }

    /// The declared length, or the number of bytes received so far.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        match &self.received {
            Some(received) => received.load(Relaxed),
            None => self.declared,
        }
    }
}
