//! Compiles built-in modules to bytecode and caches the result for the whole process. Optional
//! modules are compiled individually on demand, and all other modules in one batch.

use super::builtin::Builtin;
use super::table::{all, find};
use crate::engine::imports;
use crate::engine::raw::{self, Bytecode};
use dgate_typescript::{ImportKind, Language, Transpiled, transpile};
use rquickjs::{CaughtError, Context, Runtime};
use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::sync::{LazyLock, OnceLock};

/// The lazily computed compilation results for one module.
#[derive(Default)]
struct CacheEntry {
    code: OnceLock<Bytecode>,
    names: OnceLock<ModuleInterface>,
}

struct ModuleInterface {
    exports: BTreeSet<String>,
    imports: Vec<&'static Builtin>,
}

fn cache_entry(module: &Builtin) -> &'static CacheEntry {
    static CACHE: LazyLock<HashMap<&str, CacheEntry>> = LazyLock::new(|| {
        all()
            .map(|module| (module.name, CacheEntry::default()))
            .collect()
    });
    &CACHE[module.name]
}

/// Returns a module's bytecode, compiling it on first use. Panics if the source is invalid, which
/// the `all_modules_compile` test rules out.
pub(super) fn code(module: &'static Builtin) -> &'static Bytecode {
    static BASE: OnceLock<()> = OnceLock::new();
    let bytecode = &cache_entry(module).code;
    if !module.is_optional {
        BASE.get_or_init(|| {
            let base: Vec<_> = all().filter(|module| !module.is_optional).collect();
            for (module, code) in base.iter().zip(compile(&base)) {
                let _ = cache_entry(module).code.set(code);
            }
        });
    }
    bytecode.get_or_init(|| compile(&[module]).swap_remove(0))
}

/// The names that a module exports.
pub(super) fn exports(module: &'static Builtin) -> &'static BTreeSet<String> {
    &names(module).exports
}

/// Compiles a module and its transitive imports in advance, so that requests do not wait for the
/// compiler.
pub(super) fn prepare(module: &'static Builtin) {
    if module.is_optional && cache_entry(module).code.get().is_none() {
        code(module);
        names(module).imports.iter().copied().for_each(prepare);
    }
}

fn names(module: &'static Builtin) -> &'static ModuleInterface {
    let names = &cache_entry(module).names;
    if names.get().is_none() {
        transpile_module(module);
    }
    names.wait()
}

/// Transpiles a module and caches its imports and exports.
fn transpile_module(module: &'static Builtin) -> Transpiled {
    let language = if is_typescript(module) {
        Language::TypeScript
    } else {
        Language::JavaScript
    };
    let out = transpile(module.name, module.source, language)
        .unwrap_or_else(|errors| panic!("the built-in {}:{}", module.file, errors[0]));
    let mut exported: BTreeSet<_> = out
        .exports
        .iter()
        .map(|export| export.name.clone())
        .collect();
    let mut imports = Vec::new();
    for import in &out.imports {
        let Some(other) = find(&import.specifier) else {
            continue;
        };
        if import.kind == ImportKind::Star {
            exported.extend(
                exports(other)
                    .iter()
                    .filter(|name| *name != "default")
                    .cloned(),
            );
        }
        imports.push(other);
    }
    let _ = cache_entry(module).names.set(ModuleInterface {
        exports: exported,
        imports,
    });
    out
}

fn is_typescript(module: &Builtin) -> bool {
    module.file.rsplit('.').next() == Some("ts")
}

fn compile(modules: &[&'static Builtin]) -> Vec<Bytecode> {
    let compile = || {
        let runtime = Runtime::new().map_err(|e| e.to_string())?;
        imports::set_stubs(&runtime);
        let context = Context::full(&runtime).map_err(|e| e.to_string())?;
        context.with(|ctx| {
            let compile_one = |module: &&'static Builtin| {
                let text = if is_typescript(module) {
                    Cow::Owned(transpile_module(module).code)
                } else {
                    Cow::Borrowed(module.source)
                };
                match raw::compile(&ctx, module.name, &text, false) {
                    Ok(code) => Ok(code),
                    Err(e) => Err(format!(
                        "{}: {}",
                        module.file,
                        CaughtError::from_error(&ctx, e)
                    )),
                }
            };
            modules
                .iter()
                .map(compile_one)
                .collect::<Result<_, String>>()
        })
    };
    compile().unwrap_or_else(|error| panic!("the built-in {error}"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn all_modules_compile() {
        for module in super::all() {
            super::code(module);
            let missing: Vec<_> = module
                .globals
                .iter()
                .filter(|name| !super::exports(module).contains(**name))
                .collect();
            assert!(
                missing.is_empty(),
                "{} does not export {missing:?}",
                module.name
            );
        }
    }
}
