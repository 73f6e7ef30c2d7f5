//! `dgate module test`: finds test files, runs them sequentially, and reports the results.

mod changes;
mod discovery;
mod file;
mod gateway;
mod jobs;
mod junit;
mod project_gateway;
mod results;
mod text;

use super::inspect::InspectOptions;
use super::project::{self, Projects};
use super::{ignore_broken_pipe, runtime, secrets};
use crate::cli::print_error;
use crate::cli::watch::Watch;
use crate::start::Builder;
use changes::{FileVersions, is_affected};
use dgate_cli::INVALID;
use dgate_cli::free_text::FreeText;
use dgate_model::resource::NetPermission;
use file::RunSettings;
use results::{FileResult, Totals};
use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

/// Arguments of `dgate module test`.
#[derive(clap::Args)]
pub(in crate::cli) struct Test {
    /// Test files, and folders to search for them
    #[arg(value_name = "PATH", default_value = ".", value_hint = clap::ValueHint::AnyPath)]
    paths: Vec<PathBuf>,
    /// Run only tests whose name or group name contains this text; case is ignored
    #[arg(short, long, value_name = "TEXT", allow_hyphen_values = true, value_parser = FreeText)]
    filter: Option<String>,
    /// Keep running, and rerun the tests that a changed file affects
    #[arg(short, long)]
    watch: bool,
    /// Format of the report; repeatable
    #[arg(long, value_name = "NAME", value_enum, default_value = "default")]
    reporter: Vec<Reporter>,
    /// Write the JUnit report to this file, and the default report to stdout
    #[arg(long, visible_alias = "outputFile", alias = "outputFile.junit")]
    #[arg(value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    output_file: Option<PathBuf>,
    /// Host or host:port that sockets can reach, as in permissions.net; repeatable. By default,
    /// none
    #[arg(long, value_name = "HOST")]
    permit_net: Vec<NetPermission>,
    #[command(flatten)]
    project: project::Options,
    #[command(flatten)]
    secrets: secrets::Options,
    #[command(flatten)]
    inspect: InspectOptions,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Reporter {
    Default,
    Junit,
}

impl Test {
    pub(super) fn run(self, builder: Builder) -> Result<ExitCode, String> {
        if self.output_file.is_some() && !self.reporter.contains(&Reporter::Junit) {
            let hint = "add `--reporter junit`";
            print_error("--output-file is for a JUnit report", Some(hint));
            return Ok(ExitCode::from(2));
        }
        if let Some(inspector) = self.inspect.start("dgate module test")? {
            eprintln!("dgate: waiting for a debugger to connect");
            inspector.wait_for_client();
        }
        // One thread makes the order of events in tests deterministic.
        runtime()?.block_on(async {
            if self.watch {
                return self.run_and_watch(&builder).await;
            }
            let files = discovery::test_files(&self.paths)?;
            let Some(results) = self.run_files(&builder, &files).await? else {
                return Ok(ExitCode::FAILURE);
            };
            self.report(&results)
        })
    }

    /// Runs all tests, and then the affected ones after each change, until the process is ended.
    async fn run_and_watch(&self, builder: &Builder) -> Result<ExitCode, String> {
        let mut watch = Watch::new(Path::new("."))
            .map_err(|error| format!("failed to watch the folder: {error}"))?;
        let mut versions = FileVersions::read(&self.paths, &[]);
        let mut results = Vec::new();
        let mut changes = BTreeSet::new();
        // A mistyped path ends the command, but later errors may be fixed by the next change.
        discovery::test_files(&self.paths)?;
        loop {
            match self.rerun(builder, &mut results, &changes).await {
                Ok(true) => {}
                Ok(false) => return Ok(ExitCode::FAILURE),
                Err(message) => print_error(&message, None),
            }
            versions.add_new_inputs(FileVersions::read(&self.paths, &results), &results);
            eprintln!("Waiting for changes (Ctrl-C to stop)");
            changes = loop {
                watch.recreate_watches();
                let current = FileVersions::read(&self.paths, &results);
                // Read again after adding a watch, because a file may have changed before that.
                if watch.add_folders(current.folders.iter().cloned()) {
                    continue;
                }
                let changes = current.changes_since(&versions);
                versions = current;
                if !changes.is_empty() {
                    break changes;
                }
                watch.changed().await;
            };
            eprintln!();
        }
    }

    /// Runs the new and the affected files, and replaces their results. Returns false if stdout is
    /// closed.
    async fn rerun(
        &self,
        builder: &Builder,
        results: &mut Vec<FileResult>,
        changes: &BTreeSet<PathBuf>,
    ) -> Result<bool, String> {
        let mut files = discovery::test_files(&self.paths)?;
        results.retain(|result| files.contains(&result.path) && !is_affected(result, changes));
        files.retain(|file| !results.iter().any(|result| result.path == *file));
        let Some(new_results) = self.run_files(builder, &files).await? else {
            return Ok(false);
        };
        results.extend(new_results);
        results.sort_by(|a, b| a.path.cmp(&b.path));
        // Failed tests do not end the watch.
        let _exit_code = self.report(results)?;
        Ok(true)
    }

    /// Runs the files, and prints each result. Returns `None` if stdout is closed.
    async fn run_files(
        &self,
        builder: &Builder,
        files: &[PathBuf],
    ) -> Result<Option<Vec<FileResult>>, String> {
        let secrets = self.secrets.read()?;
        self.project.check_applies_to(files)?;
        let settings = RunSettings {
            builder: builder.clone(),
            projects: Arc::new(Projects::new(self.project.clone())),
            code: Arc::default(),
            secrets,
            permit_net: self.permit_net.clone(),
            filter: self.filter.as_deref().map(str::to_lowercase),
        };
        let mut out = self.text_output();
        let mut results = Vec::new();
        for path in files {
            let result = file::run(path, &settings, &mut out).await;
            let Some(result) = ignore_broken_pipe(result.map(Some))? else {
                return Ok(None);
            };
            results.push(result);
        }
        Ok(Some(results))
    }

    /// Returns where the default report goes. It gives way to a JUnit report on stdout.
    fn text_output(&self) -> Box<dyn Write> {
        if self.output_file.is_some() || !self.reporter.contains(&Reporter::Junit) {
            Box::new(std::io::stdout())
        } else if self.reporter.contains(&Reporter::Default) {
            Box::new(std::io::stderr())
        } else {
            Box::new(std::io::sink())
        }
    }

    /// Writes the summary and the JUnit report, and returns the exit code.
    fn report(&self, results: &[FileResult]) -> Result<ExitCode, String> {
        let totals = Totals::new(results);
        ignore_broken_pipe(text::write_summary(&totals, &mut self.text_output()))?;
        if self.reporter.contains(&Reporter::Junit) {
            self.write_junit(&junit::report(results))?;
        }
        if totals.invalid > 0 {
            return Ok(ExitCode::from(INVALID));
        }
        if totals.count() == 0 {
            let (what, hint) = match &self.filter {
                Some(filter) if !results.is_empty() => (
                    format!("no test has `{filter}` in its name"),
                    "a name consists of the names of the groups and of the test, separated by spaces",
                ),
                _ => (
                    "no tests found".to_owned(),
                    "tests must be in files named *.test.ts or *.test.js: `dgate module test [PATH…]`",
                ),
            };
            print_error(&what, Some(hint));
            return Ok(ExitCode::FAILURE);
        }
        match totals.failed {
            0 => Ok(ExitCode::SUCCESS),
            _ => Ok(ExitCode::FAILURE),
        }
    }

    fn write_junit(&self, xml: &str) -> Result<(), String> {
        let Some(path) = &self.output_file else {
            return ignore_broken_pipe(std::io::stdout().write_all(xml.as_bytes()));
        };
        let created = path.parent().map_or(Ok(()), std::fs::create_dir_all);
        let written = created.and_then(|()| std::fs::write(path, xml));
        written.map_err(|error| format!("cannot write {}: {error}", path.display()))
    }
}
