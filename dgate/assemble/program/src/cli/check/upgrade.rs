//! `dgate check --upgrade`: checks bundles on top of a configuration file, as the upgraded gateway
//! would have them, and names the steps from release 4.0.
//!
//! An entry that needs a `position` is an outdated value, and so an error. The gateway that is built
//! here accepts such values, so that the same run can also name the entries that are valid, but no
//! longer run before their access control. Those notes also apply to a correct configuration, so no
//! other command prints them.

use super::{
    BUNDLE_SUFFIX, Findings, Report, bundles, check_config, is_module, pointers, read_file,
};
use crate::start::Builder;
use dgate_gateway::Gateway;
use dgate_model::StartError;
use dgate_model::config::joined::{
    BundleReader, JoinedBundle, OnUnsetVariable, expand_folders, has_settings,
};
use dgate_model::config::{self, Diagnostic, Environment, Node, Span};
use dgate_model::problem::Problem;
use dgate_model::resource::Key;
use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};

/// The state of one run.
pub(super) struct UpgradeCheck<'a> {
    builder: &'a Builder,
    environment: &'a Environment,
    /// The last valid configuration file, to whose gateway the bundles are applied.
    configuration: Option<Configuration>,
}

struct Configuration {
    name: String,
    tree: Node,
    pointers: HashMap<Key, String>,
    gateway: Option<Gateway>,
    /// What has been reported for the file alone, and is not repeated for the bundles.
    reported: HashSet<Subject>,
}

/// An error or a note, with the step that ends it.
struct Step {
    subject: Subject,
    text: String,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Subject {
    key: Key,
    /// The JSON pointer within the resource.
    pointer: String,
    is_error: bool,
}

impl<'a> UpgradeCheck<'a> {
    pub(super) fn new(builder: &'a Builder, environment: &'a Environment) -> Self {
        Self {
            builder,
            environment,
            configuration: None,
        }
    }

    pub(super) fn run(mut self, paths: &[PathBuf], overlays: &[PathBuf], report: &mut Report) {
        if let Err(error) = self.check_files(paths, overlays, report) {
            eprintln!("{error}");
            report.errors.push(error.to_string());
        }
    }

    fn check_files(
        &mut self,
        paths: &[PathBuf],
        overlays: &[PathBuf],
        report: &mut Report,
    ) -> Result<(), StartError> {
        let overlays = expand_folders(overlays, &[])?;
        let mut reader = BundleReader::new(self.environment);
        for file in &overlays {
            reader.overlay(file, &read_file(file)?);
        }
        let mut names = Vec::new();
        for file in expand_folders(paths, &overlays)? {
            if is_module(&file) {
                report.add_module(&file);
                continue;
            }
            let bytes = read_file(&file)?;
            if has_settings(&file, &bytes) {
                match self.check_configuration(&file, &bytes) {
                    Ok(checked) => checked.add_to(report, &file, ""),
                    Err(error) => add_failure(report, &file, "", vec![error]),
                }
            } else {
                reader.file(&file, &bytes);
                names.push(file.display().to_string());
            }
        }
        if !names.is_empty() {
            let names = PathBuf::from(names.join(", "));
            match self.check_bundles(reader) {
                Ok(checked) => checked.add_to(report, &names, BUNDLE_SUFFIX),
                Err(errors) => add_failure(report, &names, BUNDLE_SUFFIX, errors),
            }
        }
        Ok(())
    }

    fn tolerant_builder(&self) -> Builder {
        let mut builder = self.builder.for_check();
        builder.allows_outdated_values = true;
        builder
    }

    fn check_configuration(&mut self, file: &Path, bytes: &[u8]) -> Result<Checked, StartError> {
        let tree = config::parse_file(file, bytes)?;
        let mut findings = check_config(self.tolerant_builder(), file, bytes, self.environment)?;
        let gateway = findings.gateway.take();
        let steps: Vec<_> = gateway.iter().flat_map(find_steps).collect();
        let configuration = self.configuration.insert(Configuration {
            name: file.display().to_string(),
            pointers: pointers(&tree),
            tree,
            gateway,
            reported: steps.iter().map(|step| step.subject.clone()).collect(),
        });
        Ok(Checked::new(findings, &steps, |step| {
            let unlocated =
                || Diagnostic::new("", Span::NONE, &step.text).render(&configuration.name);
            configuration.render(step).unwrap_or_else(unlocated)
        }))
    }

    fn check_bundles(&mut self, reader: BundleReader<'_>) -> Result<Checked, Vec<StartError>> {
        let read = reader.finish(OnUnsetVariable::Omit);
        let mut joined = read.map_err(|all| all.into_iter().map(Into::into).collect::<Vec<_>>())?;
        let mut configuration = self.configuration.take();
        let gateway = match configuration.as_mut().and_then(|file| file.gateway.take()) {
            Some(gateway) => Ok(gateway),
            None => bundles::empty_gateway(self.tolerant_builder()),
        };
        let checked = gateway.and_then(|gateway| bundles::check_joined(gateway, &mut joined, None));
        let findings = checked.map_err(|error| vec![error])?;
        let mut steps: Vec<_> = findings.gateway.iter().flat_map(find_steps).collect();
        if let Some(configuration) = &configuration {
            steps.retain(|step| !configuration.reported.contains(&step.subject));
        }
        // A bundle's route can require a step in the configuration file, and an export repeats the
        // resources of that file.
        let pointers = pointers(&joined.bundle);
        Ok(Checked::new(findings, &steps, |step| {
            let in_configuration = configuration.as_ref().and_then(|file| file.render(step));
            in_configuration.unwrap_or_else(|| render_in_bundle(&joined, &pointers, step))
        }))
    }
}

impl Configuration {
    /// Returns `None` if the file does not declare the step's resource.
    fn render(&self, step: &Step) -> Option<String> {
        let pointer = step.subject.pointer_in(&self.pointers)?;
        Some(self.tree.diagnose(&pointer, &step.text).render(&self.name))
    }
}

fn render_in_bundle(joined: &JoinedBundle, pointers: &HashMap<Key, String>, step: &Step) -> String {
    let pointer = step.subject.pointer_in(pointers).unwrap_or_default();
    joined.format_error(&joined.bundle.diagnose(&pointer, &step.text))
}

impl Step {
    fn new(problem: Problem, is_error: bool) -> Self {
        let label = if is_error { "" } else { "note: " };
        Self {
            text: format!("{label}{}: {}", problem.key, problem.detail),
            subject: Subject {
                key: problem.key,
                pointer: problem.pointer,
                is_error,
            },
        }
    }
}

impl Subject {
    /// The JSON pointer within a file, given the pointers of the file's resources.
    fn pointer_in(&self, resources: &HashMap<Key, String>) -> Option<String> {
        Some(format!("{}{}", resources.get(&self.key)?, self.pointer))
    }
}

fn find_steps(gateway: &Gateway) -> Vec<Step> {
    let snapshot = gateway.control().snapshot().load_full();
    let errors = snapshot.outdated_values().into_iter();
    let notes = snapshot.reordered_entries().into_iter();
    let errors = errors.map(|problem| Step::new(problem, true));
    let notes = notes.map(|problem| Step::new(problem, false));
    errors.chain(notes).collect()
}

/// The result for files from which a gateway could be built.
struct Checked {
    findings: Findings,
    errors: Vec<String>,
    notes: Vec<String>,
}

impl Checked {
    fn new(findings: Findings, steps: &[Step], render: impl Fn(&Step) -> String) -> Self {
        let (errors, notes): (Vec<_>, Vec<_>) =
            steps.iter().partition(|step| step.subject.is_error);
        Self {
            findings,
            errors: errors.into_iter().map(&render).collect(),
            notes: notes.into_iter().map(&render).collect(),
        }
    }

    fn add_to(mut self, report: &mut Report, name: &Path, kind: &str) {
        for line in self.errors.iter().chain(&self.notes) {
            eprintln!("{line}");
        }
        report.warnings.append(&mut self.notes);
        if self.errors.is_empty() {
            return report.add(name, kind, Ok(self.findings));
        }
        // As in every check, a file with errors gets no warnings.
        report.errors.append(&mut self.errors);
        report.add(name, kind, Err(Vec::from_iter(self.findings.bypass_error)));
    }
}

/// Reports errors that keep the gateway from being built, so that no step can be found.
fn add_failure(report: &mut Report, name: &Path, kind: &str, errors: Vec<StartError>) {
    report.add(name, kind, Err(errors));
    eprintln!(
        "hint: correct these errors and check again, because they hide the steps of the upgrade"
    );
}
