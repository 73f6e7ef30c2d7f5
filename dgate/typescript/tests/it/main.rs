//! Tests of the public API. Tests of the generated code run it in the gateway's engine.

#![allow(clippy::unwrap_used, reason = "in a test the panic is the report")]

mod engine;
mod errors;
mod features;
mod hostile;
mod interface;
mod positions;
