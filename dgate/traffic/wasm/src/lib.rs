//! Compiles and runs the WebAssembly of modules, on wasmtime. `dgate-js` builds the `WebAssembly`
//! API on it.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It knows nothing
//! about JavaScript: the engine that calls it is a [`Host`].
//!
//! - `engine` configures wasmtime, which starts with the first [`Module`] or [`Store`].
//! - `module` compiles, `complexity` protects the compiler, `interface` reads imports and exports,
//!   and `queue` compiles in the background.
//! - `store` runs code, and `objects` creates and changes what a store contains.
//! - `value` has the values that cross the boundary, and `budget` counts a store's memory.
//!
//! `store` contains all `unsafe` code, except for [`Module::from_native_code`].

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

mod budget;
mod complexity;
mod engine;
mod error;
mod host;
mod interface;
mod module;
mod objects;
mod queue;
mod store;
mod value;

pub use engine::request_interrupt;
pub use error::Error;
pub use host::{Charge, Host};
pub use interface::{Export, Import, Interface, Kind, custom_sections};
pub use module::Module;
pub use objects::{External, ObjectId};
pub use queue::compile_in_turn;
pub use store::{MemoryView, Store};
pub use value::{Function, FunctionRef, Reference, Signature, Type, Value, Values};
