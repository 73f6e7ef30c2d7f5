//! Loads a folder that contains only module files. Each module with a request handler gets a route,
//! and the other modules run on requests proxied to `--upstream`.
//!
//! An error in a `.ts` or `.js` file fails the load. Other source files, such as `.jsx`, are
//! *optional*: they are skipped with a warning if they are unusable.

use super::{LoadedProject, default_config, left_out, module_resources, problem};
use dgate_cli::bundler::{
    Entry, add_inputs, extension, is_sibling_module, is_test, lines, original_position,
};
use dgate_core::hook::HookSet;
use dgate_js::{
    Engine, Fault, ModuleFile, Modules, Source, file_name_problem, read_module, siblings,
};
use dgate_model::StartError;
use dgate_model::config::{ConfigError, InstalledPackage, Loaded, Node, Problem};
use dgate_model::resource::{Language, Module};
use dgate_model::shipped;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The name of the service for `--upstream` and of its route.
const UPSTREAM: &str = "upstream";

/// Modules and their paths, keyed by module name.
type ModuleFiles = BTreeMap<String, (PathBuf, Module)>;

/// Maps each skipped file to the reason it is not served.
type SkippedFiles = BTreeMap<PathBuf, String>;

/// Compiles the modules to find their hooks. Unchanged modules are not compiled again.
pub(super) struct Compiler {
    engine: Engine,
    previous: Option<Modules>,
}

impl Default for Compiler {
    fn default() -> Self {
        Self {
            engine: Engine::new(),
            previous: None,
        }
    }
}

impl Compiler {
    fn compile<'m>(
        &self,
        modules: impl Iterator<Item = &'m Module>,
    ) -> Result<Modules, Vec<Fault>> {
        let sources: Vec<_> = modules
            .map(|module| Source {
                module,
                revision: 0,
            })
            .collect();
        self.engine
            .compile("default", &sources, self.previous.as_ref())
    }
}

/// Loads the modules of a folder, and generates their routes.
pub(super) fn load(
    dir: &Path,
    upstream: Option<&str>,
    packages: &[String],
    compiler: &mut Compiler,
) -> Result<LoadedProject, StartError> {
    let (mut module_files, mut skipped) = read_modules(dir)?;
    let mut warnings = Vec::new();
    let mut inputs = bundle_modules(&mut module_files, &mut skipped, &mut warnings, compiler)?;
    for specifier in packages {
        inputs.extend(add_package(
            dir,
            specifier,
            &mut module_files,
            &mut warnings,
        )?);
    }
    let compiled = compiler
        .compile(module_files.values().map(|(_, module)| module))
        .map_err(|faults| ConfigError::from_problems(None, to_problems(&module_files, faults)))?;
    let compiled = compiler.previous.insert(compiled);
    let entries = module_files
        .values()
        .map(|(path, module)| (Some(path), module));
    let (list, mut files) = module_resources(entries, |name| {
        let (_, module) = &module_files[name];
        json!({"package": module.package, "package_version": module.package_version})
    });
    add_inputs(&mut files, inputs);
    let mut bundle = json!({
        "namespaces": [{"name": "default"}],
        "modules": list,
    });
    if let Some(url) = upstream {
        // Most applications compare `Host` with the address in the browser.
        bundle["services"] = json!([{"name": UPSTREAM, "urls": [url], "preserve_host": true}]);
    }
    bundle["routes"] =
        generate_routes(&module_files, compiled, upstream.is_some(), &mut skipped).into();
    let loaded = Loaded {
        resources: Some(Node::from_json(&bundle)),
        files,
        ..default_config(dir)?
    };
    let skipped = skipped.iter().map(|(path, reason)| left_out(path, reason));
    Ok(LoadedProject::new(
        loaded,
        skipped.chain(warnings).collect(),
    ))
}

/// Adds a module that is named after the last part of `specifier`. Returns the files to watch.
fn add_package(
    dir: &Path,
    specifier: &str,
    module_files: &mut ModuleFiles,
    warnings: &mut Vec<String>,
) -> Result<Vec<PathBuf>, ConfigError> {
    let failed = |problems| ConfigError::from_problems(None, problems);
    let invalid = |detail| failed(vec![problem(None, None, detail)]);
    let name = specifier.rsplit('/').next().unwrap_or(specifier);
    if module_files.contains_key(name) || specifier.starts_with(shipped::PREFIX) {
        return Err(invalid(format!(
            "--package cannot serve `{specifier}` as the module `{name}`: declare the module in dgate.yaml"
        )));
    }
    let package = InstalledPackage::find(specifier, dir).map_err(invalid)?;
    let language = if package.is_javascript() {
        Language::JavaScript
    } else {
        Language::TypeScript
    };
    let mut module = Module::new("default", name, language, package.source);
    module.package = Some(specifier.to_owned());
    module.package_version = Some(package.version);
    let mut inputs = vec![package.manifest];
    let bundled = Entry::for_module(&package.entry, &module).bundle(&|_| false);
    if let Some(bundled) = bundled.map_err(failed)? {
        bundled.apply_to(&mut module);
        warnings.extend(bundled.warnings);
        inputs.extend(bundled.inputs);
    }
    module_files.insert(name.to_owned(), (package.entry, module));
    Ok(inputs)
}

/// Whether a file is TypeScript or JavaScript.
pub(in crate::cli) fn is_source(path: &Path) -> bool {
    ModuleFile::ENTRIES.contains(&extension(path))
}

/// All TypeScript and JavaScript files except tests and type declarations.
fn list_source_files(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let is_ignored = name.ends_with(".test") || name.ends_with(".d") || name.starts_with('.');
        if is_ignored || !is_source(&path) || !path.is_file() {
            continue;
        }
        // Strip `./` to keep paths in messages short.
        files.push(path.strip_prefix("./").map(Path::to_owned).unwrap_or(path));
    }
    // On a module name conflict the first file wins, so optional files sort last.
    files.sort_by_key(|path| (is_optional(path), path.clone()));
    Ok(files)
}

/// Returns the files that are modules by their names, without reading them.
pub(super) fn likely_modules(dir: &Path) -> Vec<PathBuf> {
    let mut files = list_source_files(dir).unwrap_or_default();
    files.retain(|path| {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let is_for_tool = name.ends_with(".config") || name.ends_with(".spec");
        !is_for_tool && file_name_problem(path).is_none()
    });
    files
}

/// Whether an error in this file skips it instead of failing the load. Files such as `main.jsx`
/// often belong to a front end or a tool.
fn is_optional(path: &Path) -> bool {
    !matches!(extension(path), "ts" | "js")
}

/// Reads the folder's source files as modules, skipping tests and tool configuration files.
fn read_modules(dir: &Path) -> Result<(ModuleFiles, SkippedFiles), StartError> {
    let mut module_files = ModuleFiles::new();
    let mut skipped = SkippedFiles::new();
    let mut problems = Vec::new();
    let files = list_source_files(dir).map_err(StartError::io(dir.display().to_string()))?;
    for path in files {
        if let Some(reason) = file_name_problem(&path) {
            skipped.insert(path, reason);
            continue;
        }
        let module = match read_module(&path) {
            Ok(module) => module,
            // Editors replace files when they save, so the file will be there again at the next
            // attempt.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(error) if is_optional(&path) => {
                skipped.insert(path, error.to_string());
                continue;
            }
            Err(error) => return Err(StartError::io(path.display().to_string())(error)),
        };
        if module.name.ends_with(".spec") && is_test(&module.source) {
            continue;
        }
        // Tool configuration files, such as `vitest.config.ts`, import the tool's package.
        if module.name.ends_with(".config")
            && Entry::for_module(&path, &module).needs_bundle(&|_| true)
        {
            let reason = "it looks like a tool's configuration file: remove `.config` from its name if it is a module";
            skipped.insert(path, reason.to_owned());
            continue;
        }
        if let Some((first, _)) = module_files.get(&module.name) {
            let first = first.file_name().unwrap_or_default().to_string_lossy();
            let detail = format!("{first} is a module with the same name: rename one of them");
            if is_optional(&path) {
                skipped.insert(path, detail);
            } else {
                problems.push(problem(Some(path), None, detail));
            }
            continue;
        }
        module_files.insert(module.name.clone(), (path, module));
    }
    if problems.is_empty() {
        Ok((module_files, skipped))
    } else {
        Err(ConfigError::from_problems(None, problems).into())
    }
}

/// Whether any module in a folder without a configuration file needs bundling.
pub(super) fn needs_bundling(dir: &Path) -> bool {
    let needs_bundle = |(path, module): &(PathBuf, Module)| {
        Entry::for_module(path, module).needs_bundle(&|name| is_sibling_module(dir, name))
    };
    read_modules(dir).is_ok_and(|(module_files, _)| module_files.values().any(needs_bundle))
}

/// Bundles the modules that need it, and removes the files that cannot be served. Returns further
/// files to watch.
fn bundle_modules(
    module_files: &mut ModuleFiles,
    skipped: &mut SkippedFiles,
    warnings: &mut Vec<String>,
    compiler: &Compiler,
) -> Result<Vec<PathBuf>, ConfigError> {
    let names: BTreeSet<_> = module_files.keys().cloned().collect();
    let mut inputs = BTreeMap::new();
    let mut bundle_errors = BTreeMap::new();
    for (name, (path, module)) in &mut *module_files {
        let folder = path.parent().unwrap_or(Path::new(""));
        let is_module = |name: &str| names.contains(name) && is_sibling_module(folder, name);
        match Entry::for_module(path, module).bundle(&is_module) {
            Ok(None) => {}
            Ok(Some(bundled)) => {
                bundled.apply_to(module);
                warnings.extend(bundled.warnings);
                inputs.extend(
                    bundled
                        .inputs
                        .into_iter()
                        .map(|input| (input, name.clone())),
                );
            }
            Err(problems) => {
                bundle_errors.insert(name.clone(), problems);
            }
        }
    }
    // A file that was bundled into another module does not need a valid module name, so drop that
    // warning.
    skipped.retain(|path, _| file_name_problem(path).is_none() || !inputs.contains_key(path));
    module_files.retain(|_, (path, _)| {
        let Some(importer) = inputs.get(path) else {
            return true;
        };
        let reason =
            format!("it is part of the bundle of `{importer}`, so its own hooks do not run");
        skipped.insert(path.clone(), reason);
        false
    });
    let mut watched: Vec<_> = inputs.into_keys().collect();
    watched.extend(
        bundle_errors
            .values()
            .flatten()
            .filter_map(|p| p.file.clone()),
    );
    skip_unusable_optional_files(module_files, &bundle_errors, skipped, compiler);
    let mut problems = Vec::new();
    for problem in module_files
        .keys()
        .filter_map(|name| bundle_errors.get(name))
        .flatten()
    {
        if !problems.contains(problem) {
            problems.push(problem.clone());
        }
    }
    if problems.is_empty() {
        Ok(watched)
    } else {
        Err(ConfigError::from_problems(None, problems))
    }
}

/// Skips optional files that are broken or export no hook, unless a served module imports them.
/// `bundle_errors` maps module names to bundling errors.
fn skip_unusable_optional_files(
    module_files: &mut ModuleFiles,
    bundle_errors: &BTreeMap<String, Vec<Problem>>,
    skipped: &mut SkippedFiles,
    compiler: &Compiler,
) {
    let (optional, required): (Vec<_>, Vec<_>) = module_files
        .values()
        .partition(|(path, _)| is_optional(path));
    if optional.is_empty() {
        return;
    }
    let mut served = transitive_imports(module_files, required.iter().map(|(_, module)| module));
    let mut reasons = BTreeMap::new();
    for (_, module) in optional {
        let import_closure = transitive_imports(module_files, [module]);
        let reason = match bundle_errors.get(&module.name) {
            Some(problems) => lines(problems).into_iter().next(),
            None => reason_to_skip(module_files, &module.name, &import_closure, compiler),
        };
        match reason {
            Some(reason) => {
                reasons.insert(module.name.clone(), reason);
            }
            None => served.extend(import_closure),
        }
    }
    for (name, reason) in reasons
        .into_iter()
        .filter(|(name, _)| !served.contains(name))
    {
        skipped.extend(module_files.remove(&name).map(|(path, _)| (path, reason)));
    }
}

/// Returns the names of `modules` and their transitive imports.
fn transitive_imports<'a>(
    module_files: &'a ModuleFiles,
    modules: impl IntoIterator<Item = &'a Module>,
) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut pending = Vec::from_iter(modules);
    while let Some(module) = pending.pop() {
        if !names.insert(module.name.clone()) {
            continue;
        }
        for name in siblings(module) {
            let stem = name
                .strip_suffix(".ts")
                .or_else(|| name.strip_suffix(".js"));
            let imported = module_files.get(&name).or_else(|| module_files.get(stem?));
            pending.extend(imported.map(|(_, module)| module));
        }
    }
    names
}

/// Returns the reason a module cannot be served, if any. `import_closure` contains the module and
/// its transitive imports.
fn reason_to_skip(
    module_files: &ModuleFiles,
    name: &str,
    import_closure: &BTreeSet<String>,
    compiler: &Compiler,
) -> Option<String> {
    let modules = import_closure
        .iter()
        .filter_map(|name| Some(&module_files.get(name)?.1));
    match compiler.compile(modules) {
        Ok(compiled) => {
            let module = compiled.get(name)?;
            let has_hook = module.exports() != HookSet::NONE || module.is_unambiguous_plugin();
            (!has_hook).then(|| "it exports no hook".to_owned())
        }
        Err(faults) => lines(&to_problems(module_files, faults)).into_iter().next(),
    }
}

/// Maps compile errors back to their original files and positions.
fn to_problems(module_files: &ModuleFiles, faults: Vec<Fault>) -> Vec<Problem> {
    let to_problem = |fault: Fault| {
        let Some((path, module)) = module_files.get(&fault.module) else {
            return problem(None, fault.position, fault.detail);
        };
        let (file, position) = original_position(path, &module.source, fault.position);
        problem(Some(file), position, fault.detail)
    };
    faults.into_iter().map(to_problem).collect()
}

/// Generates a route for each module with a request handler, and a catch-all route to the upstream
/// that runs the remaining modules.
fn generate_routes(
    module_files: &ModuleFiles,
    compiled: &Modules,
    has_upstream: bool,
    skipped: &mut SkippedFiles,
) -> Vec<Value> {
    let mut routes = Vec::new();
    let mut modules = Vec::new();
    let mut plugins = Vec::new();
    for (name, (path, _)) in module_files {
        let Some(module) = compiled.get(name) else {
            continue;
        };
        let is_handler = module.exports().contains(HookSet::REQUEST_HANDLER);
        let paths = [format!("/{name}/**")];
        let entry = format!("module/{name}");
        // A module that other modules import is a library. Do not treat it as a plugin, even if it
        // exports a function named `authenticate`, unless it has other hooks too.
        let is_library = is_imported(module_files, name);
        if is_library && module.exports() == HookSet::NONE {
            continue;
        }
        if !module.is_unambiguous_plugin() || is_library && !module.exports_authenticate() {
            if is_handler {
                routes.push(json!({"name": name, "paths": paths, "modules": [name]}));
            } else {
                modules.push(name);
            }
        } else if let Err(error) = module.plugin(json!({})) {
            let reason = format!(
                "{error}: list `{entry}` with its `config` in a route's `plugins` in a bundle or dgate.yaml"
            );
            skipped.insert(path.clone(), reason);
        } else if is_handler {
            let service = has_upstream.then_some(UPSTREAM);
            routes.push(
                json!({"name": name, "paths": paths, "service": service, "plugins": [entry]}),
            );
        } else if has_upstream {
            plugins.push(entry);
        } else {
            let reason = "this plugin runs in front of a service: add --upstream URL";
            skipped.insert(path.clone(), reason.to_owned());
        }
    }
    if has_upstream {
        routes.push(json!({"name": UPSTREAM, "paths": ["/**"], "service": UPSTREAM, "plugins": plugins, "modules": modules}));
    }
    routes
}

fn is_imported(module_files: &ModuleFiles, name: &str) -> bool {
    let all = module_files.values().map(|(_, module)| module);
    transitive_imports(module_files, all.filter(|module| module.name != name)).contains(name)
}
