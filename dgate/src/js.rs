//! The JavaScript engine for modules. A [`JsModule`] is a tower layer with the same hooks as a
//! native plugin.
//!
//! ```no_run
//! use dgate::{Pipeline, Upstream};
//! # async fn run() -> Result<(), dgate::BoxError> {
//! let orders = Pipeline::builder()
//!     .layer(dgate::js::JsModule::load("enrich.ts").await?)
//!     .service(Upstream::builder().endpoint("http://10.0.0.1:8080").build()?);
//! # Ok(()) }
//! ```
//!
//! In a gateway, the module uses that gateway's collections, secrets and quotas.
//! [`JsModule::plugin`] creates the layer of a `module/NAME` entry, which has a configuration and
//! can authenticate requests.

pub use dgate_js::{Fault, JsModule, LoadError, ModuleDefinition, TYPES};
