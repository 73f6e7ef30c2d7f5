//! Turns a module's source into the code that the engine compiles, and finds what the code imports
//! and uses. The results depend on no setting except the language and the API.

use super::imports::specifiers;
use super::{Fault, legacy, usage};
use crate::builtins;
use crate::engine::code_cache::{self, CodeCache};
use dgate_model::code_store::CodeKey;
use dgate_model::input::source_map::InlineMap;
use dgate_model::resource::{EnvValue, Language, Module, ModuleApi};
use dgate_model::shipped;
use dgate_typescript::{Transpiled, transpile_for_engine};
use std::sync::Arc;

/// What the compiler has found in a source.
pub(super) struct Analysis {
    /// Identifies the source.
    pub(super) key: CodeKey,
    pub(super) transpiled: Arc<Transpiled>,
    /// Decoded in advance, because that would be too slow during a request.
    pub(super) inline_map: Option<Arc<InlineMap>>,
}

pub(super) fn analyze(module: &Module, cache: &CodeCache) -> Result<Analysis, Vec<Fault>> {
    if let Some(package) = &module.package
        && module.is_shipped()
        && shipped::find(package).is_none()
    {
        let detail = shipped::unknown_plugin_error(package);
        return Err(vec![Fault::new(&module.name, None, detail)]);
    }
    if module.wasm.is_some() && !cfg!(feature = "wasm") {
        return Err(vec![Fault::new(
            &module.name,
            None,
            super::wasm::NO_FEATURE,
        )]);
    }
    let key = source_key(module);
    let transpiled = if module.api == ModuleApi::V1 {
        cache.get_or_compile(code_cache::key(&[b"v1", &key.0]), || {
            transpile(module).map(legacy::with_lowercase_imports)
        })?
    } else {
        cache.get_or_compile(key, || transpile(module))?
    };
    prepare_builtins(module, &transpiled);
    let inline_map = cache.get_or_compile(code_cache::key(&[b"inline map", &key.0]), || {
        InlineMap::from_source(module.code()).ok_or(())
    });
    Ok(Analysis {
        key,
        transpiled,
        inline_map: inline_map.ok(),
    })
}

fn source_key(module: &Module) -> CodeKey {
    let language = format!("{:?}", language(module));
    code_cache::key(&[b"source", language.as_bytes(), module.code().as_bytes()])
}

pub(super) fn language(module: &Module) -> dgate_typescript::Language {
    match module.language {
        Language::JavaScript => dgate_typescript::Language::JavaScript,
        _ => dgate_typescript::Language::TypeScript,
    }
}

fn transpile(module: &Module) -> Result<Transpiled, Vec<Fault>> {
    let source = module.code();
    let result = transpile_for_engine(&module.name, source, language(module), usage::QUERY);
    let transpiled = result.map_err(|errors| {
        let faults = errors.into_iter();
        faults
            .map(|error| {
                Fault::new(
                    &module.name,
                    Some((error.line, error.column)),
                    error.message,
                )
            })
            .collect::<Vec<_>>()
    })?;
    // QuickJS receives the source as a C string, which cannot contain NUL.
    if transpiled.text(source).contains('\0')
        && let Some((before, _)) = source.split_once('\0')
    {
        let column = before.chars().rev().take_while(|c| *c != '\n').count();
        let position = (before.matches('\n').count() as u32 + 1, column as u32 + 1);
        let detail = "the source contains a NUL character: remove it, or write `\\0` in a string";
        return Err(vec![Fault::new(&module.name, Some(position), detail)]);
    }
    Ok(transpiled)
}

/// Compiles the built-in modules that the code needs, so that this counts towards no limit of the
/// module, and delays no request.
fn prepare_builtins(module: &Module, transpiled: &Transpiled) {
    builtins::prepare_for(&transpiled.usage.mentions);
    if !module.consumes.is_empty() {
        builtins::prepare("dgate:queues/batch");
    }
    if module
        .env
        .values()
        .any(|value| matches!(value, EnvValue::Queue(_)))
    {
        builtins::prepare("dgate:queues/producer");
    }
    for specifier in specifiers(transpiled) {
        let legacy = builtins::v1::import(specifier).filter(|_| module.api == ModuleApi::V1);
        builtins::prepare(legacy.unwrap_or(specifier));
    }
}

/// Returns a module's relative import specifiers without their `./` prefix. The list is empty if
/// the module has syntax errors.
pub fn siblings(module: &Module) -> Vec<String> {
    if !may_import_modules(&module.source) {
        return Vec::new();
    }
    let cache = CodeCache::default();
    let Ok(transpiled) = cache.get_or_compile(source_key(module), || transpile(module)) else {
        return Vec::new();
    };
    specifiers(&transpiled)
        .filter_map(|s| s.strip_prefix("./"))
        .map(str::to_owned)
        .collect()
}

/// Whether a source may import another module. Most bundles do not, and parsing them is slow.
fn may_import_modules(source: &str) -> bool {
    let starts = ["\"./", "'./", "`./"];
    !dgate_typescript::is_bundle(source) || starts.iter().any(|start| source.contains(start))
}
