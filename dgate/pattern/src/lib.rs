//! Parses the patterns in routes and domains: paths, hosts and conditions. This is part of reading a resource, so that
//! errors in patterns are reported together with all others. The snapshot uses the parsed patterns to match requests.

#[cfg(any(test, dgate_fuzz))]
pub(crate) mod fuzz;
pub mod host;
pub mod matcher;
pub mod path;
pub(crate) mod path_regex;
pub(crate) mod reading;
pub mod route;
