//! Reads a Worker's secrets from `dgate deploy --secrets-file`, or from `.dev.vars` or `.env` in
//! local development, and the `.env` of a project with bundles. The files use JSON or dotenv syntax.
//! Messages never include their values.

use super::dotenv::{self, LineProblem, Parsed};
use super::references;
use crate::bundler::jsonc;
use crate::bundler::problem;
use dgate_model::config::{self, Diagnostic, Format, Problem, Span, Value, text};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

pub(crate) type Variables = BTreeMap<String, String>;

/// Secrets loaded from one or more files.
#[derive(Default)]
pub(crate) struct SecretFiles {
    pub(crate) variables: Variables,
    /// Non-fatal problems found in the files.
    pub(crate) warnings: Vec<String>,
    pub(super) files: Vec<PathBuf>,
}

/// Determines how strictly the files are parsed.
#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Deploy,
    /// Other tools share these files, so a line without any value is only a warning.
    Development,
}

impl SecretFiles {
    pub(crate) fn for_deploy(file: &Path) -> Result<Self, Vec<Problem>> {
        let mut secrets = Self::default();
        secrets.variables = Variables::from_iter(secrets.read(file, Purpose::Deploy)?.assignments);
        if secrets.variables.is_empty() {
            let file = file.display();
            let warning = format!(
                "{file}: the file has no secrets, so the Worker keeps its existing secrets"
            );
            secrets.warnings.push(warning);
        }
        Ok(secrets)
    }

    /// Reads `.dev.vars`, falling back to the `.env` files.
    pub(super) fn for_development(
        folder: &Path,
        environment: Option<&str>,
    ) -> Result<Self, Vec<Problem>> {
        let existing = |names: Vec<String>| -> Vec<PathBuf> {
            let files = names.iter().map(|name| folder.join(name));
            files.filter(|file| file.is_file()).collect()
        };
        let mut dev_vars = vec![".dev.vars".to_owned()];
        let mut dot_env = vec![".env".to_owned(), ".env.local".to_owned()];
        if let Some(name) = environment {
            dev_vars.push(format!(".dev.vars.{name}"));
            dot_env.extend([format!(".env.{name}"), format!(".env.{name}.local")]);
        }
        let mut secrets = Self::default();
        // Only the most specific `.dev.vars` file is used, whereas `.env` files are merged.
        match existing(dev_vars).pop() {
            Some(file) => {
                secrets.variables =
                    Variables::from_iter(secrets.read(&file, Purpose::Development)?.assignments);
            }
            None => secrets.add_dot_env(&existing(dot_env))?,
        }
        Ok(secrets)
    }

    /// Merges `.env` files. A variable takes its last value but is expanded at the position of its
    /// first definition, so `.env.local` can override a variable that `.env` references.
    fn add_dot_env(&mut self, files: &[PathBuf]) -> Result<(), Vec<Problem>> {
        let mut names = Vec::new();
        let mut last = BTreeMap::new();
        for file in files {
            for (name, value) in self.read(file, Purpose::Development)?.assignments {
                if last.insert(name.clone(), (file, value)).is_none() {
                    names.push(name);
                }
            }
        }
        for name in names {
            let (file, value) = &last[&name];
            let value = expand(file, &name, value, &self.variables)?;
            self.variables.insert(name, value);
        }
        Ok(())
    }

    /// Parses a file, and records its warnings.
    fn read(&mut self, file: &Path, purpose: Purpose) -> Result<Parsed, Vec<Problem>> {
        let text =
            text::read(file).map_err(|error| vec![problem(file, None, error.to_string())])?;
        let located = |span, detail| Problem {
            diagnostic: Diagnostic::new("", span, detail),
            variable: None,
            file: Some(file.to_owned()),
        };
        self.files.push(file.to_owned());
        let json = jsonc::to_json(&text);
        if json.trim_start().starts_with('{') {
            let assignments =
                parse_json(&json).map_err(|(span, detail)| vec![located(span, detail)])?;
            return Ok(Parsed {
                assignments,
                ..Parsed::default()
            });
        }
        let parsed = dotenv::parse(&text);
        for &(line, problem) in &parsed.problems {
            let found = located(Span::new(line, 1), problem.to_string());
            let is_warning = problem == LineProblem::TruncatedValue
                || problem == LineProblem::NoValue && purpose == Purpose::Development;
            if !is_warning {
                return Err(vec![found]);
            }
            self.warnings
                .push(found.diagnostic.render(&file.display().to_string()));
        }
        Ok(parsed)
    }
}

/// Adds the variables of a `.env` file that `variables` lacks, and returns the file's warnings. As
/// in Docker Compose, a value can refer to other variables unless it is in single quotes.
///
/// # Errors
/// The file cannot be read, or has a syntax error.
pub fn add_env_file(
    file: &Path,
    variables: &mut BTreeMap<String, String>,
) -> Result<Vec<String>, Vec<Problem>> {
    let mut reader = SecretFiles::default();
    let parsed = reader.read(file, Purpose::Development)?;
    let overridden: BTreeSet<_> = variables.keys().cloned().collect();
    for (at, (name, mut value)) in parsed.assignments.into_iter().enumerate() {
        if overridden.contains(&name) {
            continue;
        }
        if !parsed.single_quoted.contains(&at) {
            value = expand(file, &name, &value, variables)?;
        }
        variables.insert(name, value);
    }
    Ok(reader.warnings)
}

fn expand(file: &Path, name: &str, value: &str, known: &Variables) -> Result<String, Vec<Problem>> {
    references::replace(value, known).ok_or_else(|| {
        let detail = format!("the references in `{name}` make it longer than 1MiB: remove some");
        vec![problem(file, None, detail)]
    })
}

/// Parses a JSON object with string values. Errors include their position.
fn parse_json(json: &str) -> Result<Vec<(String, String)>, (Span, String)> {
    const INVALID_ENTRY: &str = "write each secret once, with a string in quotes as its value";
    let tree = config::parse(json, Format::Json).map_err(|mut errors| {
        let first = errors.swap_remove(0);
        let span = first.span.unwrap_or(Span::NONE);
        // Only syntax errors, which have no pointer, are safe to show. Other errors may quote the
        // value.
        if first.pointer.is_empty() {
            return (span, first.detail);
        }
        (span, INVALID_ENTRY.to_owned())
    })?;
    let mut assignments = Vec::new();
    if let Value::Map(entries) = tree.value {
        for (key, node) in entries {
            let Value::String(value) = node.value else {
                return Err((node.span, INVALID_ENTRY.to_owned()));
            };
            assignments.push((key.text, value));
        }
    }
    Ok(assignments)
}
