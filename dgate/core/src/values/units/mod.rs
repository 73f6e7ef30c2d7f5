//! The units of configuration values: [`Duration`], [`Size`], [`Limit`] and [`Statuses`].
//!
//! Every config struct uses them instead of plain numbers, so that `5s` and `64KiB` mean the same
//! everywhere. The JSON Schemas contain the `format` keywords [`DURATION_FORMAT`], [`SIZE_FORMAT`]
//! and [`STATUS_FORMAT`]. A validator that knows them checks the text with
//! [`FromStr`](std::str::FromStr) and reports errors with their positions.
//!
//! ```
//! use dgate_core::units::{Duration, Limit, Size};
//!
//! let timeout: Duration = "1m30s".parse()?;
//! assert_eq!(timeout.as_secs(), 90);
//! assert_eq!(timeout.to_string(), "90s");
//! assert_eq!("64KiB".parse::<Size>()?.bytes(), 65536);
//! assert_eq!("none".parse::<Limit<Size>>()?, Limit::None);
//! # Ok::<(), dgate_core::units::UnitError>(())
//! ```

mod duration;
mod limit;
mod size;
mod status;

pub use duration::Duration;
pub use limit::Limit;
pub use size::Size;
pub use status::Statuses;

use std::borrow::Cow;

/// The `format` keyword of a [`Duration`] in JSON Schemas.
pub const DURATION_FORMAT: &str = "dgate-duration";

/// The `format` keyword of a [`Size`] in JSON Schemas.
pub const SIZE_FORMAT: &str = "dgate-size";

/// The `format` keyword of [`Statuses`] in JSON Schemas.
pub const STATUS_FORMAT: &str = "dgate-statuses";

/// The error returned when a duration, size or status range cannot be parsed. The message includes
/// a valid example.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnitError(Cow<'static, str>);

impl UnitError {
    /// The error message for a duration without a unit.
    pub const BARE_DURATION: &'static str = "a duration needs a unit, for example `5s`";

    fn new(message: impl Into<Cow<'static, str>>) -> Self {
        Self(message.into())
    }
}

/// Multiplies the decimal `number` by `factor` exactly. The outer `None` means an invalid number or
/// a fractional result, and the inner `None` means overflow.
fn scaled(number: &str, factor: u128) -> Option<Option<u128>> {
    let (whole, decimals) = number.split_once('.').unwrap_or((number, "0"));
    let digits = |s: &str| !s.is_empty() && s.bytes().all(|b| b.is_ascii_digit());
    if !digits(whole) || !digits(decimals) || decimals.len() > 18 {
        return None;
    }
    let power = 10u128.pow(u32::try_from(decimals.len()).ok()?);
    // Both factors are below 10^18, so the product fits into 128 bits.
    let fraction = decimals.parse::<u128>().ok()? * factor;
    if !fraction.is_multiple_of(power) {
        return None;
    }
    Some(
        whole
            .parse::<u128>()
            .ok()
            .and_then(|whole| whole.checked_mul(factor))
            .and_then(|whole| whole.checked_add(fraction / power)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schemas_contain_the_formats() {
        let schema = schemars::schema_for!(Limit<Duration>);
        assert_eq!(
            schema.as_value()["$defs"]["Duration"]["format"],
            DURATION_FORMAT
        );
        assert_eq!(schema.as_value()["anyOf"][1]["const"], "none");
        assert_eq!(
            schemars::schema_for!(Size).as_value()["format"],
            SIZE_FORMAT
        );
    }
}
