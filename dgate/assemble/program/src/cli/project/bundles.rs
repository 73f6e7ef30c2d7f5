//! Reads a project's bundles as `dgate apply` does, for an in-process gateway.

use super::layout::{BundleFiles, Layout, Survey, is_same_file, project_root};
use super::{LoadedProject, Options, left_out};
use dgate_cli::bundler::{add_inputs, bundle_resources};
use dgate_core::Registry;
use dgate_model::StartError;
use dgate_model::config::joined::{
    BundleReader, JoinedBundle, OnUnsetVariable, expand_folders, has_resources,
};
use dgate_model::config::{self, ConfigError, Environment, Files, Loaded, Node, Problem, Value};
use dgate_model::input::DiagnosticKind;
use dgate_model::shipped;
use std::path::{Path, PathBuf};

/// Replaces the resources of `settings` with those of all files.
pub(super) fn load(
    settings: Result<Loaded, ConfigError>,
    files: &BundleFiles,
    overlays: &[PathBuf],
    environment: &Environment,
    plugins: &Registry,
) -> Result<LoadedProject, StartError> {
    let overlays = expand_folders(overlays, &[])?;
    let settings = settings.map_err(|mut error| {
        if let ConfigError::Invalid { problems, .. } = &mut error {
            problems.extend(unset_variables(&files.bundles, &overlays, environment));
        }
        error
    })?;
    let configuration = files.configuration.clone();
    let configuration = configuration.filter(|_| settings.resources.is_some());
    let paths: Vec<_> = configuration
        .into_iter()
        .chain(files.bundles.clone())
        .collect();
    let mut joined = join(&paths, &overlays, environment)?;
    let schema_of = |name: &str| plugins.get(name).map(|plugin| plugin.schema());
    joined
        .variables
        .convert_plugin_values(&mut joined.bundle, &schema_of);
    let mut warnings = joined.warning_lines();
    warnings.extend(bundle_modules(&mut joined.bundle, &mut joined.files)?);
    if files.configuration.is_none() && !joined.skipped_settings.is_empty() {
        let names = Vec::from_iter(joined.skipped_settings.iter().map(String::as_str));
        warnings.push(format!(
            "warning: server settings are read only from dgate.yaml, so these are skipped: {}",
            names.join(", ")
        ));
    }
    for module in &files.modules {
        if !joined.files.values().any(|used| is_same_file(used, module)) {
            let reason = "no bundle declares it: add it to `modules` if it is a module";
            warnings.push(left_out(module, reason));
        }
    }

    let mut resources = joined.bundle.clone();
    if !joined.documents.is_empty() {
        let documents = joined.documents.iter().map(|document| document.unpack());
        resources.set(&["documents"], Node::new(Value::List(documents.collect())));
    }
    let mut inputs = joined.files.clone();
    let other_inputs = settings
        .files
        .values()
        .cloned()
        .chain(paths)
        .chain(overlays);
    add_inputs(&mut inputs, other_inputs.collect());
    Ok(LoadedProject {
        loaded: Loaded {
            resources: Some(resources),
            files: inputs,
            ..settings
        },
        warnings,
        joined: Some(joined),
    })
}

fn unset_variables(
    paths: &[PathBuf],
    overlays: &[PathBuf],
    environment: &Environment,
) -> Vec<Problem> {
    let Err(ConfigError::Invalid { mut problems, .. }) = join(paths, overlays, environment) else {
        return Vec::new();
    };
    problems.retain(|problem| problem.diagnostic.kind == DiagnosticKind::UnsetVariable);
    problems
}

/// Where a declared module's code comes from.
pub(in crate::cli) enum DeclaredSource {
    /// A `source_file`, or the entry point of an npm package.
    File(PathBuf),
    Inline(String),
    /// The `package` of a shipped plugin.
    Shipped(String),
}

/// Returns the source of the module `name`, if the project that contains `folder` declares it.
pub(in crate::cli) fn declared_source(
    folder: &Path,
    name: &str,
) -> Result<Option<DeclaredSource>, ConfigError> {
    let options = Options {
        prefers_bundles: true,
        ..Options::default()
    };
    let layout = Survey::new(&project_root(folder), &options).layout;
    let environment = Environment::from_env();
    let mut reader = BundleReader::new(&environment);
    if let Some(path) = layout.configuration() {
        let bytes = config::read_file(path)?;
        if has_resources(path, &bytes) {
            reader.file(path, &bytes);
        }
    }
    if let Layout::Bundles(files) = &layout {
        for path in &files.bundles {
            reader.file(path, &config::read_file(path)?);
        }
    }
    reader.keep_only_source_of(name);
    let mut joined = reader
        .finish(OnUnsetVariable::Reject)
        .map_err(merge_errors)?;
    if let Some(file) = joined.files.remove("/modules/0/source") {
        return Ok(Some(DeclaredSource::File(file)));
    }
    let text = |pointer: &str| Some(joined.bundle.at(pointer)?.as_str()?.to_owned());
    Ok(match text("/modules/0/package") {
        Some(package) if package.starts_with(shipped::PREFIX) => {
            Some(DeclaredSource::Shipped(package))
        }
        _ => text("/modules/0/source").map(DeclaredSource::Inline),
    })
}

fn join(
    paths: &[PathBuf],
    overlays: &[PathBuf],
    environment: &Environment,
) -> Result<JoinedBundle, ConfigError> {
    let mut reader = BundleReader::new(environment);
    for path in overlays {
        reader.overlay(path, &config::read_file(path)?);
    }
    for path in paths {
        reader.file(path, &config::read_file(path)?);
    }
    reader.finish(OnUnsetVariable::Reject).map_err(merge_errors)
}

fn merge_errors(errors: Vec<ConfigError>) -> ConfigError {
    let mut all = Vec::new();
    for error in errors {
        let ConfigError::Invalid { file, problems } = error else {
            return error;
        };
        all.extend(problems.into_iter().map(|problem| Problem {
            file: problem.file.or_else(|| file.clone()),
            ..problem
        }));
    }
    ConfigError::from_problems(None, all)
}

/// Bundles the modules that import files or packages. Returns the bundler's warnings.
pub(in crate::cli) fn bundle_modules(
    resources: &mut Node,
    files: &mut Files,
) -> Result<Vec<String>, ConfigError> {
    let bundled = bundle_resources(resources, files, &|_, _| false);
    bundled.map_err(|problems| ConfigError::from_problems(None, problems))
}

/// Moves the errors that a gateway reports below `/resources` to their files.
pub(super) fn locate(joined: &JoinedBundle, error: &mut StartError) {
    let StartError::Config(ConfigError::Invalid { problems, .. }) = error else {
        return;
    };
    for problem in problems.iter_mut().filter(|problem| problem.file.is_none()) {
        if let Some(pointer) = problem.diagnostic.pointer.strip_prefix("/resources") {
            let mut diagnostic = problem.diagnostic.clone();
            diagnostic.pointer = pointer.to_owned();
            *problem = joined.problem(&diagnostic);
        }
    }
}
