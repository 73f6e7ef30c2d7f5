//! Timestamp formatting for the Admin API.

use crate::input::parse_time;
use serde::{Deserialize, Deserializer};
use time::{OffsetDateTime, UtcOffset};

/// Formats a time as RFC 3339 with milliseconds. All results have the same length, so they sort
/// chronologically as strings.
pub fn rfc3339(time: OffsetDateTime) -> String {
    let time = time.to_offset(UtcOffset::UTC);
    let (year, month, day) = time.to_calendar_date();
    let (hour, minute, second, milli) = time.to_hms_milli();
    let month = u8::from(month);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z")
}

/// Deserializes a time in any form that input may have.
pub(super) fn optional_time<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<Option<OffsetDateTime>, D::Error> {
    let text = Option::<String>::deserialize(input)?;
    text.map(|text| parse_time(&text).map_err(serde::de::Error::custom))
        .transpose()
}
