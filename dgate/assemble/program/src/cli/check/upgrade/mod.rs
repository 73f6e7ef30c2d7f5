//! `dgate check --upgrade`: checks bundles on top of a configuration file, as the upgraded gateway
//! would have them, and names the places that release 3.5 ran differently.
//!
//! The notes also apply to a correct configuration, so no other command prints them. The
//! exception is [`ORDER`], which a setting ends.

use super::{
    BUNDLE_SUFFIX, Findings, Report, bundles, check_config, is_module, pointers, read_file,
};
use crate::start::Builder;
use changes::Note;
use dgate_gateway::Gateway;
use dgate_model::StartError;
use dgate_model::config::joined::{BundleReader, OnUnsetVariable, expand_folders, has_settings};
use dgate_model::config::{self, Diagnostic, Environment, Node};
use dgate_model::input::PluginUse;
use std::collections::HashSet;
use std::path::{Path, PathBuf};

mod changes;
mod paths;

pub(super) use changes::ORDER;

/// The state of one run.
pub(super) struct UpgradeCheck<'a> {
    builder: &'a Builder,
    environment: &'a Environment,
    /// The gateway of the configuration file, to which the bundles are applied.
    configured: Option<Gateway>,
    global_plugins: Vec<PluginUse>,
    /// An export repeats the resources of the configuration file, which are named only once.
    seen: HashSet<Note>,
    lines: Vec<String>,
}

impl<'a> UpgradeCheck<'a> {
    pub(super) fn new(builder: &'a Builder, environment: &'a Environment) -> Self {
        Self {
            builder,
            environment,
            configured: None,
            global_plugins: Vec::new(),
            seen: HashSet::new(),
            lines: Vec::new(),
        }
    }

    pub(super) fn run(mut self, paths: &[PathBuf], overlays: &[PathBuf], report: &mut Report) {
        if let Err(error) = self.check_files(paths, overlays, report) {
            eprintln!("{error}");
            report.errors.push(error.to_string());
        }
        self.lines.iter().for_each(|line| eprintln!("{line}"));
        if !report.errors.is_empty() {
            eprintln!("hint: correct the errors and check again, because they can hide notes");
        }
        eprintln!(
            "hint: the changelog also has steps for scripts, clients and the code of modules"
        );
        report.warnings.append(&mut self.lines);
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
                report.add_file_result(&file, self.check_configuration(&file, &bytes));
            } else {
                reader.file(&file, &bytes);
                names.push(file.display().to_string());
            }
        }
        if !names.is_empty() {
            let checked = self.check_bundles(reader);
            report.add(Path::new(&names.join(", ")), BUNDLE_SUFFIX, checked);
        }
        Ok(())
    }

    fn check_configuration(&mut self, file: &Path, bytes: &[u8]) -> Result<Findings, StartError> {
        let tree = config::parse_file(file, bytes)?;
        let settings = config::check(file, tree.clone(), self.environment)?.config;
        let name = file.display().to_string();
        for (pointer, text) in changes::in_settings(&settings, &tree) {
            let note = tree.diagnose(pointer, format!("note: {text}"));
            self.lines.push(note.render(&name));
        }
        self.global_plugins = settings.proxy.plugins;
        let mut findings = check_config(self.builder.for_check(), file, bytes, self.environment)?;
        self.add_notes(&findings, &tree, |note| note.render(&name));
        self.configured = findings.gateway.take();
        Ok(findings)
    }

    fn check_bundles(&mut self, reader: BundleReader<'_>) -> Result<Findings, Vec<StartError>> {
        let read = reader.finish(OnUnsetVariable::Omit);
        let mut joined = read.map_err(|all| all.into_iter().map(Into::into).collect::<Vec<_>>())?;
        let gateway = match self.configured.take() {
            Some(gateway) => Ok(gateway),
            None => bundles::empty_gateway(self.builder.for_check()),
        };
        let checked = gateway.and_then(|gateway| bundles::check_joined(gateway, &mut joined, None));
        let mut findings = checked.map_err(|error| vec![error])?;
        self.add_notes(&findings, &joined.bundle, |note| joined.format_error(note));
        // The report would name the routes with another order again.
        findings.gateway = None;
        Ok(findings)
    }

    fn add_notes(
        &mut self,
        findings: &Findings,
        file: &Node,
        render: impl Fn(&Diagnostic) -> String,
    ) {
        let Some(gateway) = &findings.gateway else {
            return;
        };
        let pointers = pointers(file);
        for note in changes::in_resources(gateway, &self.global_plugins) {
            if self.seen.contains(&note) {
                continue;
            }
            let resource = pointers.get(&note.key).map_or("", String::as_str);
            let pointer = match note.entry {
                Some(index) if !resource.is_empty() => format!("{resource}/plugins/{index}"),
                _ => resource.to_owned(),
            };
            let text = format!("note: {}: {}", note.key, note.text);
            self.lines.push(render(&file.diagnose(&pointer, text)));
            self.seen.insert(note);
        }
    }
}
