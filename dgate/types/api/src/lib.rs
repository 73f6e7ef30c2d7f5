//! The endpoint table and message types shared by the Admin API and its clients.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It may depend on
//! `dgate-core` and `dgate-model`, and does no I/O.
//!
//! Field comments on the message types appear in the OpenAPI document. The control plane serializes
//! changes, revisions and rollouts itself, because their JSON is also part of the Rust API. The
//! corresponding types here only parse and describe that JSON.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

pub mod endpoints;
pub mod explanation;
mod flag;
pub mod line;
pub mod merge_patch;
pub mod messages;

pub use endpoints::Endpoint;
pub use flag::parse_flag;

/// The path prefix of all endpoints except health checks, metrics and the OpenAPI document.
pub const API: &str = "/api/v1";

/// The header for warnings that the response body cannot carry. For a possibly outdated backup, the
/// value is the reason. For a deletion, it is `KIND KEY: DETAIL`, percent-encoded.
pub const WARNING_HEADER: &str = "x-dgate-warning";

/// The header that marks a successful write as temporary, because the gateway has no storage. Its
/// value is `true`.
pub const TEMPORARY_HEADER: &str = "x-dgate-temporary";
