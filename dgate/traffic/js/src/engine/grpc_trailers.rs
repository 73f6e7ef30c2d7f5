//! The trailers of the gRPC responses that a hook has read. JavaScript streams carry only bytes, so
//! `bridge/grpc` adds the trailers to the hook's response.

use http::HeaderMap;
use parking_lot::Mutex;

/// The trailers of the last response that the hook has read to its end, for each kind of source.
#[derive(Default)]
pub(crate) struct GrpcTrailers {
    pub(crate) from_service: Mutex<Option<HeaderMap>>,
    pub(crate) from_fetch: Mutex<Option<HeaderMap>>,
}

impl GrpcTrailers {
    /// Takes the trailers, preferring the service's, so that the status of a successful `fetch`
    /// cannot mask a failed service call.
    pub(crate) fn take(&self) -> Option<HeaderMap> {
        let from_service = self.from_service.lock().take();
        from_service.or_else(|| self.from_fetch.lock().take())
    }
}
