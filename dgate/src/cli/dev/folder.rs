//! Treats a folder as a configuration: its `dgate.yaml`, or its modules. Each module that can respond gets a route, and
//! the others run in front of `--upstream`.

use crate::cli::bundler::{Entry, add_inputs, bundle_resources, is_beside, origin};
use crate::cli::module::{listed, problem};
use crate::config::{self, Config, ConfigError, Environment, Files, Loaded, Node};
use crate::gateway::StartError;
use crate::js::{Fault, compile_alone, read_module, unnameable};
use crate::resource::Module;
use dgate_core::hook::HookSet;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The names of a configuration file in a folder.
const CONFIG: [&str; 4] = ["dgate.yaml", "dgate.yml", "dgate.json", "dgate.toml"];

/// The name of the service for `--upstream` and of its route.
const UPSTREAM: &str = "upstream";

/// The configuration file of a folder, if it has one.
pub(super) fn config_file(dir: &Path) -> Option<PathBuf> {
    let mut files = CONFIG.iter().map(|name| dir.join(name));
    files.find(|path| path.is_file())
}

/// A configuration with the default settings and no resources.
pub(super) fn empty(dir: &Path) -> Loaded {
    Loaded {
        config: Config::default(),
        resources: None,
        files: Files::new(),
        source: None,
        base_dir: dir.to_owned(),
    }
}

/// Loads a folder.
pub(super) fn load(dir: &Path, upstream: Option<&str>) -> Result<Loaded, StartError> {
    match (config_file(dir), upstream) {
        (Some(file), None) => {
            let mut loaded = config::load_file(&file, &Environment::of_process())?;
            if let Some(resources) = &mut loaded.resources {
                let bundled = bundle_resources(resources, &mut loaded.files, &|_, _| false);
                bundled.map_err(|problems| ConfigError::of(None, problems))?;
            }
            Ok(loaded)
        }
        (Some(file), Some(url)) => {
            let detail = format!(
                "this file defines the services: add one with `urls: [{url}]`, or remove --upstream"
            );
            Err(ConfigError::of(None, vec![problem(Some(file), None, detail)]).into())
        }
        (None, upstream) => modules(dir, upstream),
    }
}

/// Loads the modules of a folder without a configuration.
fn modules(dir: &Path, upstream: Option<&str>) -> Result<Loaded, StartError> {
    let mut found = find(dir)?;
    let inputs = bundle(&mut found)?;
    let answering = answering(&found)?;
    let each = found.values().map(|(path, module)| (Some(path), module));
    let (list, mut files) = listed(each, |_| json!({}));
    add_inputs(&mut files, inputs);
    let route = |name| json!({"name": name, "paths": [format!("/{name}/**")], "modules": [name]});
    let mut routes: Vec<_> = answering.iter().map(route).collect();
    let mut bundle = json!({
        "namespaces": [{"name": "default"}],
        "modules": list,
    });
    if let Some(url) = upstream {
        let others: Vec<_> = found.keys().filter(|n| !answering.contains(n)).collect();
        // Most applications compare `Host` with the address in the browser.
        bundle["services"] = json!([{"name": UPSTREAM, "urls": [url], "preserve_host": true}]);
        routes.push(
            json!({"name": UPSTREAM, "paths": ["/**"], "service": UPSTREAM, "modules": others}),
        );
    }
    bundle["routes"] = routes.into();
    Ok(Loaded {
        resources: Some(Node::from_json(&bundle)),
        files,
        ..empty(dir)
    })
}

/// Returns a message for each file that cannot be a module because of its name. The other files are served.
pub(super) fn left_out(dir: &Path, used: &Files) -> Vec<String> {
    let mut files = sources(dir).unwrap_or_default();
    files.retain(|file| used.values().all(|input| input != file));
    let line = |path: &PathBuf| {
        Some(format!(
            "{}: left out: {}",
            path.display(),
            unnameable(path)?
        ))
    };
    files.iter().filter_map(line).collect()
}

/// All TypeScript and JavaScript files except tests and type declarations.
fn sources(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let file = path.file_name().unwrap_or_default().to_string_lossy();
        let mut ends = [".ts", ".js", ".tsx", ".jsx"].into_iter();
        let name = ends.find_map(|end| file.strip_suffix(end));
        let other =
            |name: &str| name.ends_with(".test") || name.ends_with(".d") || name.starts_with('.');
        if name.is_none_or(other) || !path.is_file() {
            continue;
        }
        // The form that people use.
        files.push(path.strip_prefix("./").map(Path::to_owned).unwrap_or(path));
    }
    files.sort();
    Ok(files)
}

type Found = BTreeMap<String, (PathBuf, Module)>;

/// The modules by the names of their files.
fn find(dir: &Path) -> Result<Found, StartError> {
    let mut found = Found::new();
    let mut problems = Vec::new();
    let files = sources(dir).map_err(StartError::io(dir.display().to_string()))?;
    for path in files {
        if unnameable(&path).is_some() {
            continue;
        }
        let module = match read_module(&path) {
            Ok(module) => module,
            // Editors replace files when they save, so the file will be there again at the next attempt.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(error) => return Err(StartError::io(path.display().to_string())(error)),
        };
        // The settings of a tool, such as vitest.config.ts, import that tool.
        if module.name.ends_with(".config") && Entry::of(&path, &module).needs_bundle(&|_| true) {
            continue;
        }
        if let Some((first, _)) = found.get(&module.name) {
            let first = first.file_name().unwrap_or_default().to_string_lossy();
            let detail = format!("{first} is a module with the same name: rename one of them");
            problems.push(problem(Some(path), None, detail));
            continue;
        }
        found.insert(module.name.clone(), (path, module));
    }
    match problems.is_empty() {
        true => Ok(found),
        false => Err(ConfigError::of(None, problems).into()),
    }
}

/// Whether a module of a folder without a configuration needs a bundle.
pub(super) fn has_bundle(dir: &Path) -> bool {
    let needs = |(path, module): &(PathBuf, Module)| {
        Entry::of(path, module).needs_bundle(&|name| is_beside(dir, name))
    };
    find(dir).is_ok_and(|found| found.values().any(needs))
}

/// Bundles the modules that need it, and returns the inputs. A file that is an input is no module of its own.
fn bundle(found: &mut Found) -> Result<Vec<PathBuf>, ConfigError> {
    let names: BTreeSet<_> = found.keys().cloned().collect();
    let (mut inputs, mut problems) = (BTreeSet::new(), Vec::new());
    for (path, module) in found.values_mut() {
        let folder = path.parent().unwrap_or(Path::new(""));
        let is_module = |name: &str| names.contains(name) && is_beside(folder, name);
        match Entry::of(path, module).bundle(&is_module) {
            Ok(None) => {}
            Ok(Some(bundled)) => {
                module.source = bundled.source;
                inputs.extend(bundled.inputs);
            }
            Err(errors) => {
                let new: Vec<_> = errors
                    .into_iter()
                    .filter(|p| !problems.contains(p))
                    .collect();
                problems.extend(new);
            }
        }
    }
    if !problems.is_empty() {
        return Err(ConfigError::of(None, problems));
    }
    found.retain(|_, (path, _)| !inputs.contains(path));
    Ok(Vec::from_iter(inputs))
}

/// The modules with a `requestHandler` or `fetch`.
///
/// # Errors
/// The modules do not compile, so their routes are unknown.
fn answering(found: &Found) -> Result<Vec<String>, ConfigError> {
    let placed = |fault: Fault| {
        let Some((path, module)) = found.get(&fault.module) else {
            return problem(None, fault.position, fault.detail);
        };
        let (file, position) = origin(path, &module.source, fault.position);
        problem(Some(file), position, fault.detail)
    };
    let compiled = compile_alone(found.values().map(|(_, module)| module))
        .map_err(|faults| ConfigError::of(None, faults.into_iter().map(placed).collect()))?;
    let answers = |name: &&String| {
        let module = compiled.get(name);
        module.is_some_and(|m| m.exports().contains(HookSet::REQUEST_HANDLER))
    };
    Ok(found.keys().filter(answers).cloned().collect())
}
