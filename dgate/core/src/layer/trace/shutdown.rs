//! Lets the access log distinguish a request aborted by a shutdown from a client disconnect.
//!
//! In both cases the server drops the request or its response. Each server worker therefore
//! registers a shutdown check, which is called only for dropped requests. Used by `dgate-server`.

use crate::error::ErrorKind;
use http::StatusCode;
use std::cell::OnceCell;

thread_local! {
    static IS_FORCED: OnceCell<Box<dyn Fn() -> bool>> = const { OnceCell::new() };
}

/// Registers a function that reports whether this thread's server is forcibly closing connections.
/// Only the first call on each thread has an effect.
pub fn enter_worker(is_forced: impl Fn() -> bool + 'static) {
    IS_FORCED.with(|check| drop(check.set(Box::new(is_forced))));
}

/// Reclassifies a client disconnect as a shutdown if the server is forcibly closing connections. A
/// status that was already sent to the client is preserved.
#[inline]
pub(super) fn reclassify_disconnect(
    status: StatusCode,
    error: Option<ErrorKind>,
) -> (StatusCode, Option<ErrorKind>) {
    if error != Some(ErrorKind::ClientClosed) || !is_forced() {
        return (status, error);
    }
    let status = if status == ErrorKind::ClientClosed.status() {
        ErrorKind::Shutdown.status()
    } else {
        status
    };
    (status, Some(ErrorKind::Shutdown))
}

/// Whether this thread's server is forcibly closing connections.
pub(super) fn is_forced() -> bool {
    // Use `try_with` because a request may be dropped during thread-local destruction.
    let result = IS_FORCED.try_with(|check| check.get().is_some_and(|is_forced| is_forced()));
    result.unwrap_or(false)
}
