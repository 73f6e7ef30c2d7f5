//! The JavaScript engine for modules. A module implements the five hooks, so [`dgate_core::ModuleLayer`] runs
//! it like a native plugin.
//!
//! ```no_run
//! use dgate::{ModuleLayer, Pipeline, Upstream};
//! # async fn run() -> Result<(), dgate::BoxError> {
//! let orders = Pipeline::builder()
//!     .layer(ModuleLayer::new(dgate::js::JsModule::load("enrich.ts").await?))
//!     .service(Upstream::builder().endpoint("http://10.0.0.1:8080").build()?);
//! # Ok(()) }
//! ```
//!
//! Each part uses only those before it:
//!
//! 1. `engine`: the state of an engine and of a running hook, limits, and asynchronous operations.
//! 2. `bridge`: requests, responses and the context as JavaScript classes.
//! 3. `builtins`: the built-in modules and globals.
//! 4. `invocation`: the slots in which modules run, and one run in a slot.
//! 5. `hooks`: [`JsModule`] and its five hooks.
//! 6. `compile` creates modules from sources, and `testing` runs their tests.

mod bridge;
mod builtins;
mod compile;
mod engine;
mod hooks;
mod invocation;
#[cfg(feature = "cli")]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

pub(crate) use bridge::coding::decoded;
#[cfg(dgate_fuzz)]
pub(crate) use builtins::fuzz;
#[cfg(feature = "cli")]
pub(crate) use builtins::node_modules;
#[cfg(feature = "cli")]
pub(crate) use compile::compile_alone;
pub use compile::files::LoadError;
#[cfg(feature = "cli")]
pub(crate) use compile::files::{InFile, beside, family, read_module, unnameable};
#[cfg(feature = "admin")]
pub(crate) use compile::siblings;
pub use compile::{Engine, Fault, Modules, Source};
pub use engine::failure::Limit;
pub(crate) use engine::metrics::ModuleMetrics;
#[cfg(feature = "admin")]
pub(crate) use engine::metrics::publish_metrics;
#[cfg(feature = "admin")]
pub(crate) use engine::outside::{Outside, Said, quietly};
pub(crate) use engine::store::check_id;
pub use engine::store::{
    Document, MemorySecrets, MemoryState, Page, Query, SecretStore, StateStore, StoreError,
};
pub(crate) use engine::turns::enter_worker;
pub use hooks::JsModule;

/// `dgate.d.ts`, the types of the module API for editors.
pub const TYPES: &str = concat!(
    include_str!("types/dgate.d.ts"),
    include_str!("types/web.d.ts"),
    include_str!("types/crypto.d.ts"),
    include_str!("types/node.d.ts"),
    include_str!("types/workers.d.ts"),
    include_str!("types/handlers.d.ts"),
);
