//! `dgate check x.ts`: checks a single module file. Imports of `./name` refer to sibling files.

use super::Warnings;
use crate::cli::project::problem;
use dgate_cli::bundler::{ModuleFilesError, bundle_module, original_position};
use dgate_js::{Fault, LoadError, compile_alone, file_name_problem, module_with_imports};
use dgate_model::StartError;
use dgate_model::config::ConfigError;
use dgate_model::shipped::copies;
use std::cell::RefCell;
use std::path::Path;

/// Loads, bundles and compiles a module with its imports, and returns the warnings. Positions in
/// errors and warnings refer to the original files.
pub(super) fn check(file: &Path) -> Result<Warnings, StartError> {
    let bundler_warnings = RefCell::new(Vec::new());
    let modules = module_with_imports(file, |file, module| {
        bundle_module(file, module).map(|new| bundler_warnings.borrow_mut().extend(new))
    });
    let modules = modules.map_err(|error| match error {
        ModuleFilesError::Bundle(problems) => ConfigError::from_problems(Some(file), problems),
        ModuleFilesError::Load(LoadError::Read { path, source }) => {
            ConfigError::Read { path, source }
        }
        ModuleFilesError::Load(LoadError::Invalid(compile_errors)) => {
            let problems = compile_errors
                .into_iter()
                .map(|f| problem(None, f.position, f.detail));
            ConfigError::from_problems(Some(file), problems.collect())
        }
        other => {
            ConfigError::from_problems(Some(file), vec![problem(None, None, other.to_string())])
        }
    })?;
    let name_errors = modules.iter().filter_map(|source_file| {
        let reason = file_name_problem(&source_file.path)?;
        Some(problem(Some(source_file.path.clone()), None, reason))
    });
    let name_errors: Vec<_> = name_errors.collect();
    if !name_errors.is_empty() {
        return Err(ConfigError::from_problems(Some(file), name_errors).into());
    }
    let source_position = |compile_error: &Fault| {
        let found = modules
            .iter()
            .find(|source_file| source_file.module.name == compile_error.module);
        match found {
            Some(source_file) => original_position(
                &source_file.path,
                &source_file.module.source,
                compile_error.position,
            ),
            None => (file.to_owned(), compile_error.position),
        }
    };
    match compile_alone(modules.iter().map(|source_file| &source_file.module)) {
        Ok(compiled) => {
            let format_warning = |compile_error: &Fault| {
                let (path, position) = source_position(compile_error);
                let warning = problem(None, position, format!("warning: {}", compile_error.detail));
                warning.diagnostic.render(&path.display().to_string())
            };
            let import_warnings = bundler_warnings.take().into_iter();
            let import_warnings = import_warnings.map(|warning| format!("warning: {warning}"));
            let copy_warnings = modules.iter().filter_map(|source_file| {
                let warning = copies::warning(copies::replacement(&source_file.module.source)?);
                let path = source_file.path.display();
                Some(format!("{path}: warning: {warning}"))
            });
            Ok(import_warnings
                .chain(copy_warnings)
                .chain(compiled.warnings().iter().map(format_warning))
                // These are only warnings here, because a file has no `api` setting.
                .chain(compiled.ineffective_exports().iter().map(format_warning))
                .collect())
        }
        Err(compile_errors) => {
            let to_problem = |compile_error: Fault| {
                let (path, position) = source_position(&compile_error);
                problem(Some(path), position, compile_error.detail)
            };
            let problems = compile_errors.into_iter().map(to_problem).collect();
            Err(ConfigError::from_problems(Some(file), problems).into())
        }
    }
}
