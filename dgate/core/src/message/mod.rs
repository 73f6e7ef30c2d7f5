//! Requests, responses, their errors and their destinations.

pub mod body;
pub(crate) mod cache_overrides;
pub mod error;
#[doc(hidden)]
pub mod grpc;
pub mod target;
