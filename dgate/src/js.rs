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

pub use dgate_js::{
    Document, Engine, Fault, JsModule, Limit, LoadError, MemorySecrets, MemoryState, Modules, Page,
    Query, SecretStore, Source, StateStore, StoreError, TYPES,
};
