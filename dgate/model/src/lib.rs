//! The resources and the configuration file of DGate, and the types that several crates above exchange.
//!
//! This is an inner crate of `dgate`, and no public API. It may use `dgate-core` and `dgate-pattern`. It reads
//! configuration files, but opens no socket and no storage.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

pub mod blocking;
pub mod config;
pub mod figures;
pub mod input;
pub mod problem;
pub mod resource;
mod start_error;
pub mod tls;

pub use start_error::StartError;
