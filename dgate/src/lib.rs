//! DGate: a function-native API gateway, as a library.
//!
//! This crate has resources, configuration, router, listeners, Admin API and command line. It also re-exports
//! `dgate-core`, which has layers, hooks and the upstream client.
//!
//! ```no_run
//! use dgate::DGate;
//!
//! #[tokio::main]
//! async fn main() -> dgate::Result<()> {
//!     DGate::builder().proxy("/**", "http://127.0.0.1:9000").serve("0.0.0.0:8080").await
//! }
//! ```
//!
//! | Modules | Subject |
//! | --- | --- |
//! | [`resource`] [`config`] | resource types and the configuration file |
//! | `js` | modules in TypeScript and JavaScript |
//! | [`snapshot`] | the compiled configuration, with the router |
//! | [`store`], [`control`] | the storage and the control plane |
//! | [`server`] | listeners and connections |
//! | `gateway` | the service [`DGate`] |
//! | [`admin`] | the Admin API |
//! | `telemetry` | the export by OTLP |
//! | `start` | the [`Builder`], reloads and signals |
//! | `cli` | the command line |

// The code is divided for the binary, so smaller builds do not use all of it.
#![cfg_attr(not(feature = "server"), allow(dead_code, unused_imports, unused_mut))]

pub use dgate_core::*;

// Tests get dgate-core without its test code.
#[cfg(test)]
#[path = "../core/src/fuzz.rs"]
pub mod fuzz;

mod blocking;
pub mod config;
mod input;
pub mod resource;

#[cfg(feature = "js")]
pub mod js;

pub mod snapshot;

pub mod control;
mod ledger;
pub mod store;

#[cfg(feature = "admin")]
pub mod admin;
pub mod server;

#[cfg(feature = "cli")]
mod acme;
#[cfg(feature = "cli")]
pub mod cli;
#[cfg(feature = "cluster")]
mod cluster;

mod gateway;
#[cfg(feature = "plugins")]
mod plugins;
mod start;
#[cfg(feature = "telemetry")]
mod telemetry;

#[cfg(feature = "admin")]
pub use admin::Admin;
pub use gateway::{DGate, Settings, StartError};
pub use start::{Builder, RouteMatch};

/// The result of `build`, `serve` and `run`. Its error prints one line for each problem.
pub type Result<T, E = StartError> = std::result::Result<T, E>;

/// All fuzz targets, for the program in `tests/fuzz`.
#[cfg(dgate_fuzz)]
pub const FUZZ_TARGETS: [fuzz::FuzzTarget; 9] = [
    server::fuzz::TARGET,
    upstream::FUZZ_TARGETS[0],
    resource::pattern::fuzz::TARGET,
    upstream::FUZZ_TARGETS[1],
    config::fuzz::TARGET,
    cluster::fuzz::TARGET,
    js::fuzz::TARGET,
    proxy_protocol::fuzz::TARGET,
    dgate_core::grpc::fuzz::TARGET,
];
