//! Caches the value of the `Date` response header per thread.

use http::HeaderValue;
use std::cell::RefCell;
use std::time::{SystemTime, UNIX_EPOCH};

thread_local! { static CACHE: RefCell<Option<(u64, HeaderValue)>> = const { RefCell::new(None) }; }

/// Passes the current value to `read`. It is formatted once a second.
pub(super) fn with_current<T>(read: impl FnOnce(&HeaderValue) -> T) -> T {
    let now = SystemTime::now();
    let second = now.duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs());
    CACHE.with_borrow_mut(|cache| match cache {
        Some((cached_second, date)) if *cached_second == second => read(date),
        _ => {
            let date = HeaderValue::try_from(httpdate::fmt_http_date(now));
            let date = date.expect("dates are ASCII");
            let (_, date) = cache.insert((second, date));
            read(date)
        }
    })
}
