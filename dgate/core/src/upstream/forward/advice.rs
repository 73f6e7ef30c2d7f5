//! Logs a hint to enable `preserve_host` when an upstream's responses suggest that it needs the
//! client's `Host` header.

use http::StatusCode;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Suggests `preserve_host`, once per service and symptom.
#[derive(Debug)]
pub(crate) struct PreserveHostHint {
    /// Namespace and name of the service.
    name: Option<(String, String)>,
    has_reported_origin_mismatch: AtomicBool,
    has_reported_loop: AtomicBool,
}

impl PreserveHostHint {
    pub(crate) fn new(name: Option<(String, String)>) -> Self {
        Self {
            name,
            has_reported_origin_mismatch: AtomicBool::new(false),
            has_reported_loop: AtomicBool::new(false),
        }
    }

    /// Reports a redirect to the requested URL. WordPress sends one when `Host` is not its
    /// configured address.
    pub(crate) fn report_redirect_loop(&self) {
        if self.has_reported_loop.swap(true, Relaxed) {
            return;
        }
        let (namespace, service) = self.name.as_ref().map(|(a, b)| (&**a, &**b)).unzip();
        tracing::warn!(
            namespace,
            service,
            "the upstream redirected a request to its own URL: if clients see a redirect loop, set `preserve_host: true` \
             on the service"
        );
    }

    /// Warns if the upstream responded with 400 or 403 to a same-origin request whose `Host` was
    /// rewritten.
    pub(crate) fn observe(&self, status: StatusCode) {
        let rejected = matches!(status, StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN);
        if !rejected || self.has_reported_origin_mismatch.swap(true, Relaxed) {
            return;
        }
        let (namespace, service) = self.name.as_ref().map(|(a, b)| (&**a, &**b)).unzip();
        tracing::warn!(
            namespace,
            service,
            status = status.as_u16(),
            "the upstream refused a request whose Origin differs from the Host that it got: if it compares them, set \
             `preserve_host: true` on the service"
        );
    }
}
