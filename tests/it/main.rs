//! The integration tests. They share one binary to save link time.
//!
//! Each folder is named after the crate that it tests: `just it server::` runs the tests of
//! `dgate-server`. `client` covers `dgate-cli` and `dgate-import`. Four crates are tested through a
//! crate that uses them: `api` in `admin`, `ledger` in `control`, `model` in `program/config`, and
//! `pattern` in `snapshot`.

#![allow(clippy::unwrap_used, reason = "in a test the panic is the report")]

mod _runner;
mod acme;
mod admin;
mod client;
mod cluster;
mod control;
mod core;
mod counters;
mod gateway;
mod js;
mod plugins;
mod program;
mod server;
mod snapshot;
mod store;
mod telemetry;

// The manual, and the structure of the sources.
mod docs;
mod floors;

// Shared by the tests above.
mod tables;
