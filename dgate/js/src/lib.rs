//! The JavaScript engine for modules. A module implements the five hooks, so [`dgate_core::ModuleLayer`] runs
//! it like a native plugin.
//!
//! This is an inner crate of `dgate`, and no public API. It may use `dgate-core`, `dgate-model` and `dgate-typescript`.
//! It reaches documents and secrets through traits only.
//!
//! Each part uses only those before it:
//!
//! 1. `engine`: the state of an engine and of a running hook, limits, and asynchronous operations.
//! 2. `bridge`: requests, responses and the context as JavaScript classes.
//! 3. `builtins`: the built-in modules and globals.
//! 4. `invocation`: the slots in which modules run, and one run in a slot.
//! 5. `hooks`: [`JsModule`] and its five hooks.
//! 6. `compile` creates modules from sources, and `testing` runs their tests.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

mod bridge;
mod builtins;
mod compile;
mod engine;
mod hooks;
mod invocation;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(test)]
mod tests;

pub use bridge::coding::decoded;
#[cfg(dgate_fuzz)]
pub use builtins::fuzz;
#[cfg(feature = "testing")]
pub use builtins::node_modules;
#[cfg(feature = "testing")]
pub use compile::compile_alone;
pub use compile::files::LoadError;
#[cfg(feature = "testing")]
pub use compile::files::{InFile, beside, family, read_module, unnameable};
pub use compile::siblings;
pub use compile::{Engine, Fault, Modules, Source};
pub use engine::failure::Limit;
pub use engine::metrics::ModuleMetrics;
pub use engine::metrics::publish_metrics;
pub use engine::outside::{Outside, Said, quietly};
pub use engine::store::check_id;
pub use engine::store::{
    Document, MemorySecrets, MemoryState, Page, Query, SecretStore, StateStore, StoreError,
};
pub use engine::turns::enter_worker;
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
