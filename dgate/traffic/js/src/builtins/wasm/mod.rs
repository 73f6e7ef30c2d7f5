//! The `WebAssembly` API, on `dgate-wasm`.
//!
//! - `api.ts` has the classes, and decides which store an instance joins. `errors.ts` has the errors.
//! - `files.ts` gives a bundle its `.wasm` files.
//! - `module.rs` and `objects.rs` are the native functions of both.
//! - `store.rs` keeps the JavaScript values that a store refers to, and makes the calls.
//! - `limits.rs` applies the engine's limits.

mod limits;
mod module;
mod objects;
mod store;

use super::builtin::Builtin;
pub(crate) use limits::attach;

#[rustfmt::skip]
pub(super) const MODULES: &[Builtin] = &[
    part!("wasm/api").natives(&[module::install, objects::install]).globals(&["WebAssembly"]),
    part!("wasm/errors"),
    module!(dgate_model::resource::WASM_FILES_IMPORT, "wasm/files.ts").optional().natives(&[module::install_files]).public(),
];
