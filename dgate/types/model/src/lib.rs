//! DGate's resources and configuration file, plus types shared by several higher-level crates.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It may depend on
//! `dgate-core` and `dgate-pattern`. It reads configuration files, but never opens sockets or
//! storage.
//!
//! - `input` parses YAML, JSON and TOML to one tree with positions, and validates that tree. serde
//!   would stop at the first error, and lose the positions once variables are substituted.
//! - `resource` defines the resource kinds, and `config` defines the configuration file. JSON
//!   Schemas generated from these types drive the validator, the Admin API, plugin configuration
//!   and the manual's field tables. `config/schema` derives the published schemas, adding the
//!   syntax that is handled before validation: variables, `null`, file references and ignored
//!   fields.
//! - `config/joined` merges the files and overlays given on the command line, and then substitutes
//!   variables. Lines are numbered across all files, so a position also identifies the file.
//!   Documents remain JSON strings to save memory.
//! - `shipped` contains the TypeScript plugins that are part of the binary. `relay` converts the
//!   `webhook-relay` of release 4.0.
//! - `code_store`, `problem`, `rollout_stats` and `tls` are types that crates exchange without
//!   depending on each other.
//! - `broadcast` routes the messages of `BroadcastChannel` between engines and gateways.
//! - `worker` paces a worker's expensive work, and measures the work that it offloads.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

pub mod blocking;
pub mod broadcast;
pub mod code_store;
pub mod config;
pub mod file_version;
pub mod input;
pub mod problem;
pub mod relay;
pub mod resource;
pub mod rollout_stats;
pub mod shipped;
pub mod site;
mod start_error;
pub mod tls;
pub mod worker;

pub use start_error::StartError;
