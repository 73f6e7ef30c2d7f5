//! The `Date` header of responses.

use http::HeaderValue;
use std::cell::RefCell;
use std::time::{SystemTime, UNIX_EPOCH};

thread_local! { static LAST: RefCell<Option<(u64, HeaderValue)>> = const { RefCell::new(None) }; }

/// Passes the current value to `look`. It is formatted once a second.
pub(super) fn with<T>(look: impl FnOnce(&HeaderValue) -> T) -> T {
    let now = SystemTime::now();
    let second = now.duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs());
    LAST.with_borrow_mut(|last| match last {
        Some((of, date)) if *of == second => look(date),
        _ => {
            let date = HeaderValue::try_from(httpdate::fmt_http_date(now));
            look(&last.insert((second, date.expect("dates are ASCII"))).1)
        }
    })
}
