//! Assembles the other crates into an application. Contains the builder, startup, hot reload,
//! signal handling, and the commands that run an in-process gateway.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It may depend on
//! all other inner crates. It is separate from `dgate` so that it can be optimized for size,
//! because the binary package's settings also apply to link-time optimization.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]
// The modules are organized for the full binary, so builds with fewer features leave some code
// unused.
#![cfg_attr(not(feature = "server"), allow(dead_code, unused_imports, unused_mut))]

#[cfg(feature = "admin")]
mod admin;
#[cfg(feature = "cli")]
pub mod cli;
pub mod control;
mod gateway;
mod server;
mod start;

#[cfg(feature = "admin")]
pub use admin::{Admin, openapi};
pub use gateway::{DGate, inner_gateway};
pub use server::Server;
pub use start::{Builder, RouteMatch, RunningGateway};

use dgate_core::Registry;
use dgate_model::StartError;

/// The result of `build`, `serve` and `run`. Its error prints one line for each problem.
pub type Result<T, E = StartError> = std::result::Result<T, E>;

/// The native plugins of this build.
fn built_in_plugins() -> Registry {
    #[cfg(feature = "plugins")]
    return dgate_plugin_list::built_in();
    #[cfg(not(feature = "plugins"))]
    Registry::default()
}
