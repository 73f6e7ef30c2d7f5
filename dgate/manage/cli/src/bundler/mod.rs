//! Bundles a module that imports other files or npm packages into one source with an inline source
//! map.
//!
//! Every command that reads module files uses the bundler, except `dgate serve`. Imports of other
//! gateway modules, `dgate` and the built-in Node modules remain external.
//!
//! - `imports` decides whether a module needs bundling.
//! - `esbuild` runs the bundler, `graph` parses its metafile, and `source_map` inlines its map.
//! - `cache` and `cache_file` reuse a bundle until one of its `dependencies` changes.
//! - `missing` stubs unsupported imports.
//! - `packages` records the versions of the bundled packages.
//! - `resources` bundles the modules in a configuration.
//! - `wasm` and `wasm_names` find the WebAssembly files.
//! - `worker` and `embedded` bundle Cloudflare Worker projects.

mod cache;
mod cache_file;
mod dependencies;
mod embedded;
mod esbuild;
mod fingerprint;
mod graph;
mod imports;
pub(crate) mod jsonc;
mod missing;
mod packages;
mod platform;
mod resources;
mod source_map;
mod wasm;
mod wasm_names;
mod worker;

pub(crate) use embedded::{Content, Embedded};
pub use imports::extension;
pub(crate) use packages::fold_packages;
pub use resources::{add_inputs, bundle_resources, relocate};
pub(crate) use worker::WorkerBuild;

use cache::Recipe;
use dependencies::Dependencies;
use dgate_js::{LoadError, ModuleFile, file_name_problem, sibling_file};
use dgate_model::config::{Diagnostic, Problem, Span};
use dgate_model::input::source_map::{COMMENT, InlineMap};
use dgate_model::resource::{Language, MAX_SOURCE, Module, WasmFiles};
use esbuild::{Esbuild, EsbuildError};
use graph::Graph;
use missing::{MissingImports, StubScope, Stubs, unavailable};
use platform::{NODE_HINT, Platform};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// A bundle's entry point. The file need not exist, but imports are resolved relative to its
/// folder.
#[derive(Clone, Copy)]
pub struct Entry<'a> {
    pub(crate) file: &'a Path,
    pub(crate) source: &'a str,
    pub(crate) language: Language,
}

/// The result of bundling a module.
#[derive(Clone, Serialize, Deserialize)]
pub struct Bundled {
    /// The bundled JavaScript, which is also a valid source for a TypeScript module.
    pub source: String,
    /// The input files, excluding the entry point, and the files that configure the build.
    pub inputs: Vec<PathBuf>,
    /// Warnings about unsupported imports.
    pub warnings: Vec<String>,
    /// Replaces `warnings` if only `fs` is missing. Only `dgate check` of the module's file prints
    /// these lines.
    minor_warnings: Vec<String>,
    /// The WebAssembly files. The cache keeps only `wasm_paths`.
    #[serde(skip)]
    pub wasm: Option<WasmFiles>,
    wasm_paths: BTreeMap<String, PathBuf>,
}

impl Bundled {
    /// Gives a module the bundle's source and files.
    pub fn apply_to(&self, module: &mut Module) {
        module.source = self.source.as_str().into();
        module.wasm = self.wasm.clone().map(Box::new);
    }
}

/// A new bundle, with what the cache records about it.
struct Build {
    bundled: Bundled,
    dependencies: Dependencies,
    stubs: Stubs,
}

/// Returns whether `./NAME` refers to a gateway module and therefore remains external.
pub(crate) type IsModule<'a> = &'a dyn Fn(&str) -> bool;

impl<'a> Entry<'a> {
    pub fn for_module(file: &'a Path, module: &'a Module) -> Self {
        Self {
            file,
            source: &module.source,
            language: module.language,
        }
    }

    /// Returns the entry's folder as the user wrote it. Empty for the working directory.
    fn folder(&self) -> &'a Path {
        self.file.parent().unwrap_or(Path::new(""))
    }

    /// Whether the source must be bundled before the engine can load it.
    pub fn needs_bundle(&self, is_module: IsModule<'_>) -> bool {
        imports::BundleReason::detect(self, is_module).is_some()
    }

    /// Bundles the module. Returns `None` without running esbuild if no bundling is needed.
    ///
    /// # Errors
    /// Fails if a source file is invalid, or if esbuild is missing or fails.
    pub fn bundle(&self, is_module: IsModule<'_>) -> Result<Option<Bundled>, Vec<Problem>> {
        let Some(reason) = imports::BundleReason::detect(self, is_module) else {
            return Ok(None);
        };
        let root = self.root()?;
        let Some(program) = esbuild::find(&root) else {
            return Err(vec![reason.without_esbuild(self)]);
        };
        let modules = reason.modules(self, &root, is_module);
        let esbuild = Esbuild::new(program, root, self, &modules)
            .map_err(|detail| vec![problem(self.file, None, detail)])?;
        let recipe = Recipe {
            entry: self,
            esbuild: &esbuild,
            rules: &[],
            modules: &modules,
        };
        let bundled = recipe.reuse_or_build(|stubs| {
            self.build(&esbuild, &modules, StubScope::InPackages, stubs, Ok)
        })?;
        self.with_wasm(bundled).map(Some)
    }

    /// Reads a bundle's WebAssembly files.
    fn with_wasm(&self, mut bundled: Bundled) -> Result<Bundled, Vec<Problem>> {
        bundled.wasm = wasm::read_files(&bundled.wasm_paths)
            .map_err(|detail| vec![problem(self.file, None, detail)])?;
        Ok(bundled)
    }

    /// Runs esbuild, and prepares its output for the engine. `adapt` may change that output first.
    fn build(
        &self,
        esbuild: &Esbuild,
        modules: &BTreeSet<String>,
        stub_scope: StubScope,
        previous_stubs: Option<&Stubs>,
        adapt: impl FnOnce(String) -> Result<String, String>,
    ) -> Result<Build, Vec<Problem>> {
        let failed = |detail: String| vec![problem(self.file, None, detail)];
        let to_problems = |messages| self.problems_for(messages, esbuild.platform);
        let mut missing = MissingImports::new(stub_scope);
        let (mut graph, stubs) = missing
            .build(esbuild, previous_stubs)
            .map_err(to_problems)?;
        let mut wasm = wasm::BundledWasm::default();
        let linked = wasm.link(esbuild, self.source, &mut graph);
        let mut code = adapt(linked.map_err(to_problems)?).map_err(failed)?;
        code = missing.replace_exports(&code, &graph);
        code = with_require(&code, &graph, modules);
        code = packages::with_versions(&code, &graph, &esbuild.root);
        let mut source = shrink(code, esbuild).map_err(to_problems)?;
        wasm.files.add_list(&mut source);
        if is_too_large(&source) {
            return Err(failed(too_large_message(source.len(), &graph)));
        }
        let lines = missing.warnings().into_iter();
        let mut warnings: Vec<_> = lines
            .map(|warning| format!("{}: {warning}", self.file.display()))
            .collect();
        let mut minor_warnings = Vec::new();
        if missing.is_only_file_system() {
            minor_warnings.append(&mut warnings);
        }
        let mut dependencies = Dependencies::new(esbuild, &graph);
        dependencies.contents.extend(wasm.paths.values().cloned());
        let mut inputs = self.inputs(esbuild, &graph);
        inputs.extend(dependencies.project_settings());
        inputs.extend(wasm.paths.values().cloned());
        let bundled = Bundled {
            source,
            inputs,
            warnings,
            minor_warnings,
            wasm: None,
            wasm_paths: wasm.paths,
        };
        Ok(Build {
            bundled,
            dependencies,
            stubs,
        })
    }

    /// Returns the canonical path of the entry's folder.
    fn root(&self) -> Result<PathBuf, Vec<Problem>> {
        let root = std::fs::canonicalize(Path::new(".").join(self.folder()));
        root.map_err(|error| vec![problem(self.file, None, error.to_string())])
    }

    fn inputs(&self, esbuild: &Esbuild, graph: &Graph) -> Vec<PathBuf> {
        let inputs = graph
            .inputs()
            .filter(|input| esbuild.temp_dir_prefix(input).is_none());
        let inputs = inputs.map(|input| self.folder().join(input));
        inputs.filter(|path| path.is_file()).collect()
    }

    fn problems_for(&self, messages: Vec<EsbuildError>, platform: Platform) -> Vec<Problem> {
        messages
            .iter()
            .map(|message| self.problem_for(message, platform))
            .collect()
    }

    fn problem_for(&self, message: &EsbuildError, platform: Platform) -> Problem {
        let mut detail = match (message.node_module(), message.unresolved()) {
            (Some(name), _) => unavailable(name, [message.file.as_str()]),
            (None, Some("__STATIC_CONTENT_MANIFEST")) => {
                "DGate does not support Workers Sites: replace `site` with `assets` in the wrangler file, and `getAssetFromKV` with `env.ASSETS.fetch`".to_owned()
            }
            (None, Some(path)) if path.starts_with(['.', '/']) => {
                format!("cannot find the file `{path}`")
            }
            (None, Some(name)) if name.contains(':') => {
                format!("unknown import `{name}`: only files and npm packages can be bundled")
            }
            (None, Some(name)) => format!(
                "cannot find the import `{name}`: check its name, or run `npm install` for its package"
            ),
            (None, None) => message.text.clone(),
        };
        if platform == Platform::Workers && graph::package(&message.file).is_some() {
            detail = format!("{detail}; {NODE_HINT}");
        }
        match message.position {
            Some(at) => problem(&self.folder().join(&message.file), Some(at), detail),
            None => problem(self.file, None, detail),
        }
    }
}

fn is_too_large(source: &str) -> bool {
    source.len() as u64 > MAX_SOURCE.bytes()
}

/// Shrinks an oversized bundle by removing its source map and then, if necessary, its whitespace.
fn shrink(mut source: String, esbuild: &Esbuild) -> Result<String, Vec<EsbuildError>> {
    if is_too_large(&source) {
        source.truncate(source.rfind(COMMENT).unwrap_or(source.len()));
    }
    if is_too_large(&source) {
        return esbuild.compact(&source);
    }
    Ok(source)
}

fn too_large_message(size: usize, graph: &Graph) -> String {
    let largest: Vec<_> = graph
        .by_size()
        .into_iter()
        .take(5)
        .map(|(name, bytes)| format!("{name} ({} KiB)", bytes.div_ceil(1024)))
        .collect();
    format!(
        "the bundle is {size} bytes, more than {MAX_SOURCE}: remove some imports; its largest inputs are {}",
        largest.join(", ")
    )
}

/// Defines `require` for the external modules that CommonJS code loads, because esbuild leaves
/// those calls unresolved. The definition is appended and relies on hoisting, so the source map
/// stays valid.
fn with_require(code: &str, graph: &Graph, modules: &BTreeSet<String>) -> String {
    let mut imports = String::new();
    let mut cases = String::new();
    for (at, path) in graph.required().into_iter().enumerate() {
        // `buffer/` selects the npm package that imitates the Node module.
        let name = path.trim_start_matches("node:").trim_end_matches('/');
        if dgate_js::node_modules().any(|known| known == name) {
            imports += &format!("import __dgate_node{at} from \"node:{name}\";\n");
            cases += &format!("  if (name === {path:?}) return __dgate_node{at};\n");
        } else if let Some(path) = module_path(path, modules) {
            imports += &format!("import * as __dgate_module{at} from {path:?};\n");
            cases += &format!("  if (name === {path:?}) return __dgate_module{at};\n");
        }
    }
    if imports.is_empty() {
        return code.to_owned();
    }
    let Some(end) = code.rfind(COMMENT) else {
        return code.to_owned();
    };
    let (code, map) = code.split_at(end);
    // Code that probes for an optional file expects Node's error `code`.
    let other = "  const error = new Error(`cannot find module '${name}': it is not in the bundle`);\n  \
        throw Object.assign(error, { code: \"MODULE_NOT_FOUND\" });";
    format!("{code}{imports}function require(name) {{\n{cases}{other}\n}}\n{map}")
}

/// Returns the import specifier for a required path if it refers to a module. It may not, because
/// esbuild also leaves a `require` of a missing file inside `try` unresolved.
fn module_path(path: &str, modules: &BTreeSet<String>) -> Option<String> {
    if path.split('/').next() == Some("dgate") || path.starts_with("cloudflare:") {
        return Some(path.to_owned());
    }
    let name = path.strip_prefix("./")?;
    let is_module = modules.contains(imports::stem(name));
    is_module.then(|| path.to_owned())
}

pub(crate) fn problem(file: &Path, at: Option<(u32, u32)>, detail: String) -> Problem {
    Problem {
        diagnostic: Diagnostic::new("", span(at), detail),
        variable: None,
        file: Some(file.to_owned()),
    }
}

fn span(at: Option<(u32, u32)>) -> Span {
    at.map_or(Span::NONE, |(line, column)| {
        Span::new(line as usize, column as usize)
    })
}

/// Maps a position in a possibly bundled source, read from `file`, back to its original file and
/// position.
pub fn original_position(
    file: &Path,
    source: &str,
    at: Option<(u32, u32)>,
) -> (PathBuf, Option<(u32, u32)>) {
    let Some((line, column)) = at else {
        return (file.to_owned(), None);
    };
    if !dgate_typescript::is_bundle(source) {
        return (file.to_owned(), at);
    }
    let Some(map) = InlineMap::from_source(source) else {
        return (file.to_owned(), at);
    };
    let Some((name, at)) = map.original(line, column) else {
        return (file.to_owned(), None);
    };
    let sibling = file.with_file_name(name);
    // The output of `dgate module build` may be in a different folder from its sources.
    let original = if sibling.is_file() {
        sibling
    } else {
        name.into()
    };
    (original, Some(at))
}

/// An error from loading or bundling a module's files.
#[derive(Debug, thiserror::Error)]
pub enum ModuleFilesError {
    #[error(transparent)]
    Load(#[from] LoadError),
    /// The message has a line for each error, and ends with [`NOT_BUNDLED`].
    #[error("{}\n{NOT_BUNDLED}", lines(.0).join("\n"))]
    Bundle(Vec<Problem>),
    /// The Worker project that contains the module is invalid.
    #[error("{0}")]
    Project(String),
}

/// The last line of [`ModuleFilesError::Bundle`].
pub const NOT_BUNDLED: &str = "the module cannot be bundled";

/// Formats errors as `file:line:col: message`.
pub fn lines(problems: &[Problem]) -> Vec<String> {
    let all = dgate_model::config::ConfigError::from_problems(None, problems.to_vec()).to_string();
    all.lines().map(str::to_owned).collect()
}

/// Whether a source imports `dgate/test`.
pub fn is_test(source: &str) -> bool {
    dgate_typescript::declarations(source)
        .imports
        .contains("dgate/test")
}

/// Whether `./NAME` resolves to a file in `folder` with a valid module name.
pub fn is_sibling_module(folder: &Path, name: &str) -> bool {
    sibling_file(folder, name).is_some_and(|file| file_name_problem(&file).is_none())
}

/// Bundles a standalone module file in place if necessary. Returns the bundler's warnings.
pub fn bundle_module(file: &Path, module: &mut Module) -> Result<Vec<String>, ModuleFilesError> {
    let entry = Entry::for_module(file, module);
    let bundled = entry.bundle(&|name| is_sibling_module(entry.folder(), name));
    let Some(bundled) = bundled.map_err(ModuleFilesError::Bundle)? else {
        return Ok(Vec::new());
    };
    bundled.apply_to(module);
    Ok([bundled.warnings, bundled.minor_warnings].concat())
}

/// Loads a module, followed by the sibling modules it imports. Each is bundled if necessary.
pub fn module_with_imports(file: &Path) -> Result<Vec<ModuleFile>, ModuleFilesError> {
    dgate_js::module_with_imports(file, |file, module| bundle_module(file, module).map(drop))
}
