//! Records whether a request handler forwarded a request and which headers it read. An outer cache
//! uses this to decide which clients may share the response.

use http::{Extensions, HeaderName};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// A handler that reads more headers than this is treated as client-dependent.
const MAX_READ_HEADERS: usize = 32;

/// A record of how one request handler processed a request. It may still change while the response
/// body streams.
#[derive(Debug, Default)]
pub struct HandlerReport {
    pub(super) was_called: AtomicBool,
    pub(super) has_called_next: AtomicBool,
    pub(super) depends_on_client: AtomicBool,
    read_headers: Mutex<Vec<HeaderName>>,
}

/// Connects a plugin to the request handler that it precedes.
#[derive(Default)]
pub(super) struct Watch {
    pub(super) report: Arc<HandlerReport>,
    /// Added to each request that the handler passes on.
    pub(super) state: Extensions,
}

impl HandlerReport {
    /// Returns whether the handler ran. It does not run if an earlier handler, such as `files`,
    /// responds first.
    pub fn was_called(&self) -> bool {
        self.was_called.load(Relaxed)
    }

    /// Returns whether the handler passed the request to the rest of the route.
    pub fn has_called_next(&self) -> bool {
        self.has_called_next.load(Relaxed)
    }

    /// Returns the headers that the handler read by name. Reads are tracked only for modules.
    pub fn read_headers(&self) -> Vec<HeaderName> {
        self.read_headers.lock().clone()
    }

    /// Adds a header name to [`Self::read_headers`].
    pub fn add_read_header(&self, name: &HeaderName) {
        let mut names = self.read_headers.lock();
        if names.contains(name) {
            return;
        }
        if names.len() == MAX_READ_HEADERS {
            self.depends_on_client.store(true, Relaxed);
            return;
        }
        names.push(name.clone());
    }

    /// Returns whether the handler read client data that is not part of the cache key, such as the
    /// IP address.
    pub fn depends_on_client(&self) -> bool {
        self.depends_on_client.load(Relaxed)
    }
}
