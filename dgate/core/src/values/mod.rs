//! Configuration value types and their parsers, such as units, networks and patterns.

pub mod backoff;
pub mod base64;
#[cfg(feature = "json-schema")]
pub mod json_schema;
#[cfg(feature = "matcher")]
pub mod matcher;
pub mod networks;
#[cfg(feature = "origin-pattern")]
pub mod origin_pattern;
pub mod query;
#[cfg(any(feature = "matcher", feature = "origin-pattern"))]
mod regex_filter;
pub mod units;
pub mod wildcard;
