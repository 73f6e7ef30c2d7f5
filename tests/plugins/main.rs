//! Tests of native plugins in a pipeline, without a gateway. They share one binary, because each
//! test binary compiles and links its own copy of the generic tokio and tower code.

#![allow(clippy::unwrap_used, reason = "in a test the panic is the report")]

mod acl;
mod basic_auth;
mod concurrency_limit;
mod cors;
mod ip_restriction;
mod json_bodies;
mod key_auth;
mod mock;
mod rate_limit;
mod redirect;
mod request_keys;
mod request_size_limit;
mod request_timeout;
mod request_transform;
mod response_transform;

// Shared by the tests above.
mod stack;
