//! Parses the patterns in routes and domains: paths, hosts and conditions. This is part of reading
//! a resource, so that errors in patterns are reported together with all others. The snapshot uses
//! the parsed patterns to match requests.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It may depend on
//! `dgate-core`. Unlike `dgate-model`, it is optimized for speed, because its path and host
//! functions run on every request.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

#[cfg(any(test, dgate_fuzz))]
pub mod fuzz;
pub mod host;
pub mod interpretation;
pub mod matcher;
pub mod path;
pub mod path_regex;
pub mod path_set;
pub mod route;
