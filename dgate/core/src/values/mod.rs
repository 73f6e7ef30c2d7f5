//! The values that configurations contain.

#[doc(hidden)]
pub mod base64;
#[cfg(feature = "json-schema")]
pub mod json_schema;
#[cfg(feature = "matcher")]
pub mod matcher;
#[doc(hidden)]
pub mod networks;
#[cfg(feature = "origin-pattern")]
pub mod origin_pattern;
#[doc(hidden)]
pub mod query;
pub mod units;
