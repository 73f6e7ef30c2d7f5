//! The [gateway clock](dgate_core::clock), converted to the ledger's timestamp format.

use time::OffsetDateTime;

/// Returns the current time for decisions about state, truncated to the millisecond precision of
/// stored timestamps.
pub fn now() -> OffsetDateTime {
    let now = OffsetDateTime::from(dgate_core::clock::now());
    now.replace_millisecond(now.millisecond()).unwrap_or(now)
}
