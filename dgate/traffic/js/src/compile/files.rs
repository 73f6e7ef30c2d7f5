//! Loads modules and their relative imports from files, for embedding applications and the command
//! line.

use super::{Fault, compile_alone, siblings};
use crate::hooks::JsModule;
use dgate_model::config::{is_name, read_source};
use dgate_model::resource::{Language, Module, WasmFiles};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A module's source and settings, for [`JsModule::compile`]. Deserialize it from the fields that a
/// module has in a configuration file, such as `name`, `source`, `limits` and `permissions`.
#[derive(Clone, Debug, serde::Deserialize)]
#[serde(transparent)]
pub struct ModuleDefinition(Module);

/// The error returned when a module cannot be loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoadError {
    /// A file cannot be read.
    #[error("{}: {source}", path.display())]
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The module's source code contains errors.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Invalid(Vec<Fault>),
}

impl JsModule {
    /// Loads a module from a `.ts` or `.js` file, together with the sibling files that it imports.
    /// It uses the default limits and permissions; use [`JsModule::compile`] to set others.
    ///
    /// # Errors
    /// A file cannot be read, or the sources have errors.
    pub async fn load(path: impl AsRef<Path>) -> Result<Self, LoadError> {
        let path = path.as_ref().to_owned();
        let loading = tokio::task::spawn_blocking(move || Self::load_blocking(&path));
        loading.await.unwrap_or_else(|error| {
            Err(LoadError::Read {
                path: PathBuf::new(),
                source: std::io::Error::other(error),
            })
        })
    }

    fn load_blocking(path: &Path) -> Result<Self, LoadError> {
        let files = module_with_imports(path, |_, _| Ok::<_, LoadError>(()))?;
        let modules: Vec<_> = files.into_iter().map(|file| file.module).collect();
        let name = modules.first().map(|m| m.name.clone()).unwrap_or_default();
        Self::from_resources(&name, &modules)
    }

    /// Compiles one of several modules that may import each other.
    ///
    /// The module is prepared for one worker per core. If your gateway will have more workers than
    /// cores, call [`set_workers`](dgate_core::upstream::set_workers) first, or the additional
    /// workers share their engines.
    ///
    /// # Errors
    /// The sources have errors.
    pub fn compile(name: &str, modules: &[ModuleDefinition]) -> Result<Self, LoadError> {
        let modules: Vec<_> = modules.iter().map(|module| module.0.clone()).collect();
        Self::from_resources(name, &modules)
    }

    pub(crate) fn from_resources(name: &str, modules: &[Module]) -> Result<Self, LoadError> {
        // An application loads its modules before the gateway sets the number of workers. If
        // workers shared an engine pool, the hooks of one request could see different globals.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        dgate_core::upstream::set_workers(cores);
        let compiled = compile_alone(modules).map_err(LoadError::Invalid)?;
        let mut ineffective = compiled.ineffective_exports();
        let uncalled = compiled.uncalled_hooks(name);
        ineffective.extend(
            uncalled
                .iter()
                .map(|detail| Fault::new(name, None, detail.as_str())),
        );
        if !ineffective.is_empty() {
            return Err(LoadError::Invalid(ineffective));
        }
        let missing = || vec![Fault::new(name, None, "the module does not exist")];
        let module = compiled.get(name).map(Arc::unwrap_or_clone);
        module.ok_or_else(|| LoadError::Invalid(missing()))
    }
}

/// Resolves `./name`, `./name.ts` or `./name.js` to a file in `folder`.
pub fn sibling_file(folder: &Path, specifier: &str) -> Option<PathBuf> {
    let name = specifier.strip_prefix("./").unwrap_or(specifier);
    let stem = name
        .strip_suffix(".ts")
        .or_else(|| name.strip_suffix(".js"))
        .unwrap_or(name);
    let files = ModuleFile::MODULES.map(|extension| folder.join(format!("{stem}.{extension}")));
    files.into_iter().find(|file| file.is_file())
}

/// Returns an error message if a file name is not a valid resource name. Test files are exempt,
/// because they are not resources.
pub fn file_name_problem(path: &Path) -> Option<String> {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    if stem.ends_with(".test") || is_name(&stem) {
        return None;
    }
    let is_allowed_at_edge = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_allowed_inside = |c: char| is_allowed_at_edge(c) || matches!(c, '.' | '_' | '-');
    let mut suggestion = String::new();
    let mut is_in_word = false;
    for c in stem.chars() {
        if is_in_word && c.is_uppercase() {
            suggestion.push('-');
        }
        is_in_word = is_allowed_at_edge(c);
        let c = c.to_ascii_lowercase();
        suggestion.push(if is_allowed_inside(c) { c } else { '-' });
    }
    // Resource names are limited to 64 characters.
    suggestion.truncate(64);
    let suggestion = match suggestion.trim_matches(|c: char| !is_allowed_at_edge(c)) {
        "" => "user-profile",
        suggestion => suggestion,
    };
    let extension = path.extension().unwrap_or_default().to_string_lossy();
    Some(format!(
        "module names are in lower case: rename the file, for example to `{suggestion}.{extension}`"
    ))
}

/// Reads a module, which is named after its file.
pub fn read_module(path: &Path) -> std::io::Result<Module> {
    let name = path.file_stem().unwrap_or_default().to_string_lossy();
    let language = match path.extension().and_then(|e| e.to_str()) {
        Some("js" | "mjs") => Language::JavaScript,
        _ => Language::TypeScript,
    };
    let mut module = Module::new("default", &*name, language, read_source(path)?);
    let (wasm, _) = WasmFiles::read_beside(path, &module.source).map_err(std::io::Error::other)?;
    module.wasm = wasm.map(Box::new);
    Ok(module)
}

/// A module and its file.
pub struct ModuleFile {
    pub path: PathBuf,
    pub module: Module,
}

impl ModuleFile {
    /// The file extensions of importable modules, in resolution order.
    pub const MODULES: [&str; 4] = ["ts", "js", "mts", "mjs"];

    /// The file extensions of entry points, including the JSX extensions, which require bundling.
    pub const ENTRIES: [&str; 6] = {
        let [ts, js, mts, mjs] = Self::MODULES;
        [ts, js, mts, mjs, "tsx", "jsx"]
    };

    /// Returns the errors that do not depend on other modules: syntax errors and invalid
    /// non-relative imports.
    pub fn faults(&self) -> Vec<Fault> {
        let module = &self.module;
        let revision = 0;
        let source = super::Source { module, revision };
        let cache = super::CodeCache::default();
        let prepared = match super::prepare(&source, &cache, None, &[], &|_| None, 0) {
            Ok(prepared) => prepared,
            Err(faults) => return faults,
        };
        let mut faults = Vec::new();
        super::check_imports(
            &prepared,
            &std::collections::BTreeMap::new(),
            false,
            &mut faults,
        );
        for import in prepared
            .transpiled
            .imports
            .iter()
            .filter(|i| i.specifier.starts_with("./"))
        {
            let at = (import.position.line, import.position.column);
            faults.retain(|fault| fault.position != Some(at));
        }
        faults
    }
}

/// Reads a module and its transitive sibling imports, naming each after its file. `prepare` can
/// modify a source before its imports are followed.
pub fn module_with_imports<E: From<LoadError>>(
    path: &Path,
    prepare: impl Fn(&Path, &mut Module) -> Result<(), E>,
) -> Result<Vec<ModuleFile>, E> {
    let folder = path.parent().unwrap_or(Path::new(""));
    let mut seen = BTreeSet::new();
    let mut found = Vec::new();
    let mut pending = vec![path.to_owned()];
    while let Some(path) = pending.pop() {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        if !seen.insert(name.to_string()) {
            continue;
        }
        let mut module = read_module(&path).map_err(|source| LoadError::Read {
            path: path.clone(),
            source,
        })?;
        prepare(&path, &mut module)?;
        // The engine reports a missing file as an unresolved import.
        pending.extend(
            siblings(&module)
                .iter()
                .filter_map(|s| sibling_file(folder, s)),
        );
        found.push(ModuleFile { path, module });
    }
    Ok(found)
}
