//! `dgate module test`: finds test files, runs them sequentially, and reports the results.

mod gateway;

use super::project::{self, Projects};
use super::secrets::{self, Secrets};
use super::show::{SourceFiles, fault, report};
use super::{ignore_broken_pipe, runtime};
use crate::cli::print_error;
use crate::start::Builder;
use dgate_cli::INVALID;
use dgate_cli::bundler::{ModuleFilesError, extension, is_test, module_with_imports};
use dgate_cli::free_text::FreeText;
use dgate_js::testing::{MakeGateway, Mode, TestFailure, TestFile, TestLoadError};
use dgate_js::{Fault, LogRecord, ModuleFile};
use dgate_model::config::ConfigError;
use dgate_model::resource::NetPermission;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

/// Arguments of `dgate module test`.
#[derive(clap::Args)]
pub(in crate::cli) struct Test {
    /// Test files, and folders to search for them
    #[arg(value_name = "PATH", default_value = ".", value_hint = clap::ValueHint::AnyPath)]
    paths: Vec<PathBuf>,
    /// Run only tests whose name or group name contains this text; case is ignored
    #[arg(short, long, value_name = "TEXT", allow_hyphen_values = true, value_parser = FreeText)]
    filter: Option<String>,
    /// Host or host:port that sockets can reach, as in permissions.net; repeatable. By default,
    /// none
    #[arg(long, value_name = "HOST")]
    permit_net: Vec<NetPermission>,
    #[command(flatten)]
    project: project::Options,
    #[command(flatten)]
    secrets: secrets::Options,
}

/// The number of tests for each result.
#[derive(Default)]
struct Totals {
    passed: usize,
    failed: usize,
    skipped: usize,
    todo: usize,
    /// Files that do not compile.
    invalid: usize,
    /// Files in which `test.only` skips tests.
    only: usize,
}

impl Test {
    pub(super) fn run(self, builder: Builder) -> Result<ExitCode, String> {
        let mut files = Vec::new();
        for path in &self.paths {
            find(path, true, &mut files)?;
        }
        files.sort();
        files.dedup();
        // One thread makes the order of events in tests deterministic.
        let runtime = runtime()?;
        let secrets = self.secrets.read()?;
        self.project.check_applies_to(&files)?;
        let projects = Arc::new(Projects::new(self.project.clone()));
        let for_gateways = projects.clone();
        let make_gateway: MakeGateway =
            Arc::new(move |plan| gateway::build_gateway(builder.clone(), plan, &for_gateways));
        let mut totals = Totals::default();
        let mut out = std::io::stdout();
        let result = runtime.block_on(async {
            for file in &files {
                run(
                    file,
                    &projects,
                    make_gateway.clone(),
                    &self,
                    &secrets,
                    &mut totals,
                    &mut out,
                )
                .await?;
            }
            totals.summary(&mut out)
        });
        ignore_broken_pipe(result)?;
        if totals.invalid > 0 {
            return Ok(ExitCode::from(INVALID));
        }
        if totals.passed + totals.failed + totals.skipped + totals.todo == 0 {
            let (what, hint) = match &self.filter {
                Some(filter) if !files.is_empty() => (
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
}

/// Whether a file found by a folder search contains DGate tests.
fn is_test_file(path: &Path) -> bool {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    stem.ends_with(".test")
        && match extension(path) {
            "ts" | "js" => true,
            // Files such as `App.test.tsx` are usually front-end tests for another test runner.
            other => {
                ModuleFile::ENTRIES.contains(&other)
                    && dgate_model::config::text::read(path).is_ok_and(|source| is_test(&source))
            }
        }
}

/// Collects test files. A file that is passed explicitly may have any name.
fn find(path: &Path, is_explicit: bool, files: &mut Vec<PathBuf>) -> Result<(), String> {
    let file_error = |error: std::io::Error| format!("{}: {error}", path.display());
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if !std::fs::metadata(path).map_err(file_error)?.is_dir() {
        if is_explicit || is_test_file(path) {
            let path = path.strip_prefix("./").unwrap_or(path);
            files.push(path.to_owned());
        }
        return Ok(());
    }
    if !is_explicit && (name.starts_with('.') || name == "node_modules") {
        return Ok(());
    }
    for entry in std::fs::read_dir(path).map_err(file_error)? {
        let entry = entry.map_err(file_error)?;
        // Does not follow links, because they may form a loop.
        if !entry.file_type().map_err(file_error)?.is_symlink() {
            find(&entry.path(), false, files)?;
        }
    }
    Ok(())
}

async fn run(
    path: &Path,
    projects: &Projects,
    make_gateway: MakeGateway,
    options: &Test,
    secrets: &Secrets,
    totals: &mut Totals,
    out: &mut impl Write,
) -> std::io::Result<()> {
    let source_files = source_files(path);
    let env = match projects.test_env(path) {
        Ok(env) => env,
        Err(errors) => return report_compile_errors(path, &errors, totals, out),
    };
    let mut module_files = match module_with_imports(path) {
        Ok(module_files) => module_files,
        Err(ModuleFilesError::Bundle(problems)) => {
            let errors = report(&ConfigError::from_problems(None, problems).into());
            return report_compile_errors(path, &errors, totals, out);
        }
        Err(error) => return report_compile_errors(path, &error.to_string(), totals, out),
    };
    if let Some(test) = module_files.first_mut() {
        test.module.env = env;
    }
    let modules: Vec<_> = module_files
        .iter()
        .map(|item| item.module.clone())
        .collect();
    let permit_net = options.permit_net.clone();
    let loading = TestFile::load(path, &modules, make_gateway, secrets.clone(), permit_net);
    let file = match loading.await {
        Ok(file) => file,
        Err(TestLoadError::Invalid(faults)) => {
            return report_compile_errors(
                path,
                &format_compile_errors(path, &module_files, &faults),
                totals,
                out,
            );
        }
        Err(TestLoadError::Failed(failed)) => {
            totals.failed += 1;
            writeln!(out, "{}\n  FAIL  outside of its tests", path.display())?;
            return print_failure(&failed, &source_files, out);
        }
    };
    let filter = options.filter.as_deref().map(str::to_lowercase);
    let filter = filter.as_deref();
    let matches_filter = |name: &str| filter.is_none_or(|text| name.to_lowercase().contains(text));
    let tests = file.tests().iter().enumerate();
    let tests: Vec<_> = tests
        .filter(|(_, test)| matches_filter(&test.name))
        .collect();
    if tests.is_empty() {
        return Ok(());
    }
    totals.only += usize::from(file.only());
    writeln!(out, "{}", path.display())?;
    print_log(&file.log(), out)?;
    for (at, test) in tests {
        match test.mode {
            Mode::Skip => {
                totals.skipped += 1;
                writeln!(out, "  skip  {}", test.name)?;
                continue;
            }
            Mode::Todo => {
                totals.todo += 1;
                writeln!(out, "  todo  {}", test.name)?;
                continue;
            }
            Mode::Run => {}
        }
        let started_at = Instant::now();
        let result = file.run(at).await;
        let elapsed_ms = started_at.elapsed().as_millis();
        match result {
            Ok(()) => {
                totals.passed += 1;
                writeln!(out, "  ok    {} ({elapsed_ms} ms)", test.name)?;
                // For a passed test, only the output of the test itself is shown.
                let own_log: Vec<_> = file.log();
                let name = path.file_stem().unwrap_or_default().to_string_lossy();
                let own_log: Vec<_> = own_log.into_iter().filter(|s| s.module == name).collect();
                print_log(&own_log, out)?;
            }
            Err(failed) => {
                totals.failed += 1;
                writeln!(out, "  FAIL  {} ({elapsed_ms} ms)", test.name)?;
                print_failure(&failed, &source_files, out)?;
            }
        }
    }
    Ok(())
}

/// Lists the files in a test's folder, for resolving stack traces.
fn source_files(path: &Path) -> SourceFiles {
    let folder = path.parent().filter(|p| !p.as_os_str().is_empty());
    let siblings = std::fs::read_dir(folder.unwrap_or(Path::new(".")));
    let siblings = siblings.into_iter().flatten().flatten();
    SourceFiles::new(siblings.map(|entry| {
        let name = entry.file_name();
        folder.map_or_else(|| PathBuf::from(&name), |folder| folder.join(&name))
    }))
}

fn report_compile_errors(
    path: &Path,
    errors: &str,
    totals: &mut Totals,
    out: &mut impl Write,
) -> std::io::Result<()> {
    totals.invalid += 1;
    writeln!(out, "{}", path.display())?;
    writeln!(out, "  FAIL  it does not compile\n{}", indented(errors))
}

fn format_compile_errors(path: &Path, module_files: &[ModuleFile], faults: &[Fault]) -> String {
    let lines = faults.iter().map(|item| {
        match module_files.iter().find(|f| f.module.name == item.module) {
            Some(known) => fault(&known.path, &known.module.source, item),
            None => fault(path, "", item),
        }
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Prints the message of a failure, its source lines and the log.
fn print_failure(
    failed: &TestFailure,
    source_files: &SourceFiles,
    out: &mut impl Write,
) -> std::io::Result<()> {
    writeln!(out, "{}", indented(&failed.message))?;
    if let Some((position, lines)) = source_files.locate(&failed.message) {
        writeln!(out, "{}\n{}", indented(&position), indented(&lines))?;
    }
    print_log(&failed.log, out)
}

fn print_log(log: &[LogRecord], out: &mut impl Write) -> std::io::Result<()> {
    for record in log {
        let line = format!("{:5} {}: {}", record.level, record.module, record.message);
        writeln!(out, "{}", indented(&line))?;
    }
    Ok(())
}

fn indented(text: &str) -> String {
    let lines = text
        .lines()
        .map(|line| format!("        {line}").trim_end().to_owned());
    lines.collect::<Vec<_>>().join("\n")
}

impl Totals {
    fn summary(&self, out: &mut impl Write) -> std::io::Result<()> {
        let mut parts = Vec::new();
        for (number, word) in [
            (self.passed, "passed"),
            (self.failed, "failed"),
            (self.skipped, "skipped"),
            (self.todo, "todo"),
        ] {
            if number > 0 {
                parts.push(format!("{number} {word}"));
            }
        }
        let files = |n: usize| format!("{n} file{}", if n == 1 { "" } else { "s" });
        if self.invalid > 0 {
            parts.push(format!("{} not compiled", files(self.invalid)));
        }
        if self.only > 0 {
            parts.push(format!("test.only in {}", files(self.only)));
        }
        if parts.is_empty() {
            Ok(())
        } else {
            writeln!(out, "\n{}", parts.join(", "))
        }
    }
}
