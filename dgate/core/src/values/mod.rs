//! The values that configurations contain.

#[cfg(feature = "json-schema")]
pub mod json_schema;
#[cfg(feature = "matcher")]
pub mod matcher;
#[cfg(feature = "origin-pattern")]
pub mod origin_pattern;
pub mod units;
