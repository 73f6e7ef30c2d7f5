//! Decides whether a module must be bundled with esbuild, which is the case if it imports other
//! files or npm packages. A module is sent unchanged if the gateway's JavaScript engine can load it
//! or would give a better error message.

use super::{Entry, IsModule, problem};
use dgate_js::{ModuleFile, file_name_problem, sibling_file};
use dgate_model::config::Problem;
use dgate_model::resource::Language;
use dgate_typescript::Position;
use std::collections::BTreeSet;
use std::path::Path;

/// The extensions that an import may omit, in addition to those of entries.
const EXTRA_EXTENSIONS: [&str; 3] = ["cts", "cjs", "json"];

/// The Node built-in modules that can be imported without the `node:` prefix.
const NODE_MODULES: &str = "assert async_hooks buffer child_process cluster console constants crypto dgram \
    diagnostics_channel dns domain events fs http http2 https inspector module net os path perf_hooks process \
    punycode querystring readline repl stream string_decoder sys timers tls trace_events tty url util v8 vm wasi \
    worker_threads zlib";

/// Whether a specifier refers to a Node built-in module, whether or not DGate supports it.
pub(super) fn is_node(specifier: &str) -> bool {
    let first = specifier.split('/').next().unwrap_or_default();
    first.starts_with("node:") || NODE_MODULES.split_whitespace().any(|name| name == first)
}

/// Why a module needs a bundle.
pub(super) struct BundleReason {
    /// The first import that requires bundling. `None` if the reason is JSX.
    import: Option<(String, Position)>,
    /// The names of `./NAME` imports that remain external.
    external: BTreeSet<String>,
}

impl BundleReason {
    pub(super) fn detect(entry: &Entry<'_>, is_module: IsModule<'_>) -> Option<Self> {
        if dgate_typescript::is_bundle(entry.source) {
            return None;
        }
        let mut reason = Self {
            import: None,
            external: BTreeSet::new(),
        };
        let language = match entry.language {
            Language::JavaScript => dgate_typescript::Language::JavaScript,
            _ => dgate_typescript::Language::TypeScript,
        };
        let has_jsx = matches!(extension(entry.file), "tsx" | "jsx");
        let Ok(out) = dgate_typescript::transpile("module", entry.source, language) else {
            return has_jsx.then_some(reason);
        };
        let static_imports = out.imports.into_iter();
        let static_imports = static_imports.map(|import| (import.specifier, import.position, true));
        let dynamic = out.dynamic_imports.into_iter();
        let dynamic = dynamic.filter_map(|i| Some((i.specifier?, i.position, false)));
        for (specifier, position, is_static) in static_imports.chain(dynamic) {
            let name = specifier.strip_prefix("./");
            let must_bundle = match name.filter(|name| !name.contains('/')) {
                Some(name) => {
                    // If no file exists, the import is either a stored module or a typo for which
                    // the engine suggests a correction.
                    let stays_external = !is_file(entry.folder(), name)
                        || is_module(stem(name))
                        || name != stem(name) && is_module(name);
                    if stays_external {
                        reason.external.insert(stem(name).to_owned());
                    }
                    !stays_external
                }
                None => requires_bundling(entry.folder(), &specifier, is_static),
            };
            if must_bundle && reason.import.is_none() {
                reason.import = Some((specifier, position));
            }
        }
        if reason.import.is_none()
            && let Some(file) = super::wasm_names::named_files(entry.folder(), entry.source).next()
        {
            reason.import = Some((file.to_owned(), Position { line: 1, column: 1 }));
        }
        reason.import.is_some().then_some(reason)
    }

    /// Returns the gateway modules to keep external, because bundling one would duplicate its
    /// state.
    pub(super) fn modules(
        &self,
        entry: &Entry<'_>,
        root: &Path,
        is_module: IsModule<'_>,
    ) -> BTreeSet<String> {
        let files = std::fs::read_dir(root).into_iter().flatten().flatten();
        let files = files.map(|file| file.path());
        let sources = files.filter(|file| ModuleFile::MODULES.contains(&extension(file)));
        let names = sources.filter_map(|file| Some(file.file_stem()?.to_str()?.to_owned()));
        let entry_name = entry.file.file_stem().unwrap_or_default();
        let names = names.filter(|name| entry_name != name.as_str() && is_module(name));
        let external = self
            .external
            .iter()
            .filter(|name| entry_name != name.as_str());
        names.chain(external.cloned()).collect()
    }

    /// The error if esbuild is not installed.
    pub(super) fn without_esbuild(&self, entry: &Entry<'_>) -> Problem {
        let advice = "needs esbuild, which was not found: run `npm install --save-dev esbuild`";
        let Some((specifier, at)) = &self.import else {
            return problem(entry.file, None, format!("JSX {advice}"));
        };
        let mut detail = format!("the import `{specifier}` {advice}");
        let name = specifier.strip_prefix("./").filter(|n| !n.contains('/'));
        if let Some(file) = name.and_then(|name| sibling_file(entry.folder(), name)) {
            let other = file_name_problem(&file).unwrap_or_else(|| "declare it as one".to_owned());
            detail += &format!("; {} is not a module: {other}", file.display());
        }
        problem(entry.file, Some((at.line, at.column)), detail)
    }
}

/// Whether an import other than `./NAME` needs a bundle.
fn requires_bundling(folder: &Path, specifier: &str, is_static: bool) -> bool {
    if specifier.starts_with(['.', '/']) {
        // Leave an unresolvable `import()` to throw at runtime, because the module may catch the
        // error.
        return is_static || is_file(folder, specifier);
    }
    let first = specifier.split('/').next().unwrap_or_default();
    let is_built_in = first == "dgate" || dgate_js::node_modules().any(|name| name == first);
    if is_built_in || first.is_empty() || specifier.contains(':') {
        return false;
    }
    is_static && !is_node(specifier) || is_installed(folder, first)
}

fn is_installed(folder: &Path, package: &str) -> bool {
    let root = std::fs::canonicalize(Path::new(".").join(folder));
    let contains_package = |folder: &Path| folder.join("node_modules").join(package).exists();
    root.is_ok_and(|root| root.ancestors().any(contains_package))
}

/// Whether a relative import resolves to a file.
fn is_file(folder: &Path, path: &str) -> bool {
    let exists_with_extension = |extension: &&str| {
        let file = format!("{}.{extension}", stem(path));
        let index = format!("{path}/index.{extension}");
        folder.join(file).is_file() || folder.join(index).is_file()
    };
    folder.join(path).is_file()
        || ModuleFile::ENTRIES
            .iter()
            .chain(&EXTRA_EXTENSIONS)
            .any(exists_with_extension)
}

/// Strips a `.ts` or `.js` suffix to get the module name.
pub(super) fn stem(name: &str) -> &str {
    let stem = name.strip_suffix(".ts");
    stem.or_else(|| name.strip_suffix(".js")).unwrap_or(name)
}

/// Returns the file's extension, or an empty string.
pub fn extension(file: &Path) -> &str {
    let extension = file.extension().and_then(|extension| extension.to_str());
    extension.unwrap_or_default()
}
