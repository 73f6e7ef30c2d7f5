//! Tests of `jwt` in a pipeline, with consumers' keys and with an issuer's key set.

#![allow(clippy::unwrap_used, reason = "in a test the panic is the report")]

mod consumers;
mod issuer;
mod support;
