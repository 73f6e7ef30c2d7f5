//! Reads a project's bundles as `dgate apply` does, for an in-process gateway.

use super::layout::{BundleFiles, is_same_file};
use super::{LoadedProject, left_out};
use dgate_cli::bundler::{add_inputs, bundle_resources};
use dgate_core::Registry;
use dgate_model::StartError;
use dgate_model::config::joined::{BundleReader, JoinedBundle, OnUnsetVariable, expand_folders};
use dgate_model::config::{self, ConfigError, Environment, Files, Loaded, Node, Problem, Value};
use std::path::PathBuf;

/// Replaces the resources of `settings` with those of all files.
pub(super) fn load(
    settings: Loaded,
    files: &BundleFiles,
    overlays: &[PathBuf],
    plugins: &Registry,
) -> Result<LoadedProject, StartError> {
    let overlays = expand_folders(overlays, &[])?;
    let configuration = files.configuration.clone();
    let configuration = configuration.filter(|_| settings.resources.is_some());
    let paths: Vec<_> = configuration
        .into_iter()
        .chain(files.bundles.clone())
        .collect();
    let mut joined = join(&paths, &overlays)?;
    let schema_of = |name: &str| plugins.get(name).map(|plugin| plugin.schema());
    joined
        .variables
        .convert_plugin_values(&mut joined.bundle, &schema_of);
    let mut warnings = joined.warning_lines();
    warnings.extend(bundle_modules(&mut joined.bundle, &mut joined.files)?);
    warnings.extend(config::asset_link_warnings(&joined.files));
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

fn join(paths: &[PathBuf], overlays: &[PathBuf]) -> Result<JoinedBundle, ConfigError> {
    let environment = Environment::from_env();
    let mut reader = BundleReader::new(&environment);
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
