//! The WebAssembly files of modules, for the compiler and the bundler.

use std::collections::BTreeSet;

pub(super) const NO_FEATURE: &str =
    "this build has no WebAssembly: enable the cargo feature `wasm`";

#[cfg(feature = "wasm")]
pub(super) fn compile_files(
    members: &[std::sync::Arc<super::PreparedModule>],
    cache: &super::CodeCache,
) -> crate::engine::wasm_code::WasmCode {
    let files = members.iter().filter_map(|m| m.module.wasm.as_deref());
    crate::engine::wasm_code::WasmCode::new(files, cache)
}

/// Returns the names of the modules from which a WebAssembly file imports.
#[cfg(feature = "wasm")]
pub fn wasm_import_specifiers(bytes: &[u8]) -> Result<BTreeSet<String>, String> {
    let interface = dgate_wasm::Interface::read(bytes).map_err(|error| error.to_string())?;
    let imports = interface.imports.into_iter();
    Ok(imports.map(|import| import.module).collect())
}

/// Fails without the feature `wasm`.
#[cfg(not(feature = "wasm"))]
pub fn wasm_import_specifiers(_: &[u8]) -> Result<BTreeSet<String>, String> {
    Err(NO_FEATURE.to_owned())
}
