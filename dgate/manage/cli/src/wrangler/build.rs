//! Translates a Cloudflare Worker's build settings to esbuild options.

use super::file::WranglerFile;
use super::rules;
use crate::bundler::WorkerBuild;
use dgate_model::config::Problem;
use std::path::Path;

/// Returns the build options for a Worker with the entry point `main`.
pub(super) fn options(file: &WranglerFile, main: &Path) -> Result<WorkerBuild, Vec<Problem>> {
    let settings = &file.settings;
    // esbuild runs in the folder of `main`.
    let absolute = |path: &str| {
        let path = file.resolve(path);
        std::path::absolute(&path)
            .unwrap_or(path)
            .display()
            .to_string()
    };
    let mut arguments = Vec::new();
    for (name, code) in &settings.define {
        arguments.push(format!("--define:{name}={code}"));
    }
    for (package, replacement) in &settings.alias {
        let is_file = replacement.starts_with('.');
        let replacement = if is_file {
            absolute(replacement)
        } else {
            replacement.clone()
        };
        arguments.push(format!("--alias:{package}={replacement}"));
    }
    let changes_source = !arguments.is_empty();
    // Ignore `tsconfig` in a generated file: the build output contains no TypeScript, and the path
    // is relative to the original project.
    if let Some(path) = settings.tsconfig.as_ref().filter(|_| !file.is_generated) {
        arguments.push(format!("--tsconfig={}", absolute(path)));
    }
    if let Some(name) = &settings.jsx_factory {
        arguments.push(format!("--jsx-factory={name}"));
    }
    if let Some(name) = &settings.jsx_fragment {
        arguments.push(format!("--jsx-fragment={name}"));
    }
    arguments.extend(rules::loaders(file));
    Ok(WorkerBuild {
        arguments,
        changes_source,
        embedded: rules::embedded(file, main)?,
    })
}
