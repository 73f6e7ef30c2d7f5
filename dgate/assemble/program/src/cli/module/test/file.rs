//! Runs one test file: loads it, selects its tests, and calls the hooks of their groups.

use super::gateway::{LoadedModules, build_gateway};
use super::project_gateway::build_project_gateway;
use super::results::{CaseResult, FileResult, Outcome};
use super::text;
use crate::cli::module::project::Projects;
use crate::cli::module::secrets::Secrets;
use crate::cli::module::show::{SourceFiles, fault, report};
use crate::start::Builder;
use dgate_cli::bundler::{ModuleFilesError, module_with_imports};
use dgate_js::testing::{
    GatewayPlan, MakeGateway, Mode, Test, TestFailure, TestFile, TestLoadError,
};
use dgate_js::{Fault, LogRecord, ModuleFile, RetainedCode};
use dgate_model::config::ConfigError;
use dgate_model::resource::NetPermission;
use std::io::{Result, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use time::OffsetDateTime;

/// What all files of a run share.
pub(super) struct RunSettings {
    pub(super) builder: Builder,
    pub(super) projects: Arc<Projects>,
    /// The code of earlier gateways, so that each source is compiled once.
    pub(super) code: Arc<RetainedCode>,
    pub(super) secrets: Secrets,
    pub(super) permit_net: Vec<NetPermission>,
    /// In lower case.
    pub(super) filter: Option<String>,
}

/// Runs a file, and writes the default report to `out`.
pub(super) async fn run(
    path: &Path,
    settings: &RunSettings,
    out: &mut dyn Write,
) -> Result<FileResult> {
    let mut run = FileRun {
        result: FileResult {
            path: path.to_owned(),
            started_at: OffsetDateTime::now_utc(),
            cases: Vec::new(),
            has_only: false,
            inputs: Vec::new(),
        },
        modules: Arc::default(),
        out,
    };
    match run.load(settings).await {
        Ok(file) => run.run_tests(&file, settings.filter.as_deref()).await?,
        Err(case) => {
            writeln!(run.out, "{}", path.display())?;
            run.record(*case)?;
        }
    }
    run.result.inputs = run.modules.inputs();
    run.result.inputs.push(path.to_owned());
    Ok(run.result)
}

struct FileRun<'a> {
    result: FileResult,
    modules: Arc<LoadedModules>,
    out: &'a mut dyn Write,
}

/// A group whose `beforeAll` hooks have run, and whose `afterAll` hooks have not.
struct OpenGroup {
    index: usize,
    is_set_up: bool,
}

impl FileRun<'_> {
    async fn load(&self, settings: &RunSettings) -> std::result::Result<TestFile, Box<CaseResult>> {
        let path = &self.result.path;
        let invalid = |errors| Box::new(untimed(Vec::new(), Outcome::Invalid(errors)));
        let env = settings.projects.test_env(path).map_err(invalid)?;
        let mut module_files = module_with_imports(path).map_err(|error| match error {
            ModuleFilesError::Bundle(problems) => {
                invalid(report(&ConfigError::from_problems(None, problems).into()))
            }
            error => invalid(error.to_string()),
        })?;
        if let Some(test) = module_files.first_mut() {
            test.module.env = env;
        }
        let mut modules = Vec::new();
        for ModuleFile { path, module } in &module_files {
            self.modules.add(path, module);
            modules.push(module.clone());
        }
        let builder = settings.builder.clone();
        let projects = settings.projects.clone();
        let loaded = self.modules.clone();
        let code = settings.code.clone();
        let make_gateway: MakeGateway = Arc::new(move |plan: GatewayPlan| {
            let gateway = if plan.options.get("project").is_some() {
                build_project_gateway(builder.clone(), plan, &projects, &loaded)
            } else {
                build_gateway(builder.clone(), plan, &projects, &loaded)
            };
            code.add_code_in_use();
            gateway
        });
        let secrets = settings.secrets.clone();
        let permit_net = settings.permit_net.clone();
        let file = TestFile::load(path, &modules, make_gateway, secrets, permit_net).await;
        file.map_err(|error| match error {
            TestLoadError::Invalid(faults) => {
                invalid(format_compile_errors(path, &module_files, &faults))
            }
            TestLoadError::Failed(failure) => {
                Box::new(self.failed(Vec::new(), &failure, Duration::ZERO))
            }
        })
    }

    async fn run_tests(&mut self, file: &TestFile, filter: Option<&str>) -> Result<()> {
        let is_selected = |test: &Test| {
            filter.is_none_or(|text| test.names.join(" ").to_lowercase().contains(text))
        };
        let tests = file.tests().iter().enumerate();
        let tests: Vec<_> = tests.filter(|(_, test)| is_selected(test)).collect();
        if tests.is_empty() {
            return Ok(());
        }
        self.result.has_only = file.only();
        writeln!(self.out, "{}", self.result.path.display())?;
        text::write_indented(&self.log_lines(&file.log()), self.out)?;
        let mut open = Vec::new();
        for (index, test) in tests {
            self.leave_groups(file, &mut open, &test.groups).await?;
            let names = test.names.clone();
            let case = match test.mode {
                Mode::Todo => untimed(names, Outcome::Todo),
                Mode::Run if self.enter_groups(file, &mut open, &test.groups).await? => {
                    self.attempt(file, names, file.run(index)).await
                }
                Mode::Run | Mode::Skip => untimed(names, Outcome::Skipped),
            };
            self.record(case)?;
        }
        self.leave_groups(file, &mut open, &[]).await
    }

    /// Sets up the groups that are not open yet. Returns false if the setup of one has failed.
    async fn enter_groups(
        &mut self,
        file: &TestFile,
        open: &mut Vec<OpenGroup>,
        groups: &[usize],
    ) -> Result<bool> {
        while open.iter().all(|group| group.is_set_up) {
            let Some(&index) = groups.get(open.len()) else {
                return Ok(true);
            };
            let hooks = file.set_up(index);
            let is_set_up = self.run_hooks(file, index, "beforeAll", hooks).await?;
            open.push(OpenGroup { index, is_set_up });
        }
        Ok(false)
    }

    /// Tears down the open groups other than `kept`, innermost first.
    async fn leave_groups(
        &mut self,
        file: &TestFile,
        open: &mut Vec<OpenGroup>,
        kept: &[usize],
    ) -> Result<()> {
        while let Some(OpenGroup { index, .. }) = open.pop_if(|group| !kept.contains(&group.index))
        {
            let hooks = file.tear_down(index);
            self.run_hooks(file, index, "afterAll", hooks).await?;
        }
        Ok(())
    }

    /// Runs a group's hooks, which are reported only if they fail. Returns whether they succeeded.
    async fn run_hooks(
        &mut self,
        file: &TestFile,
        group: usize,
        kind: &str,
        hooks: impl Future<Output = std::result::Result<(), TestFailure>>,
    ) -> Result<bool> {
        let mut names = file.group(group).names.clone();
        names.push(kind.to_owned());
        let case = self.attempt(file, names, hooks).await;
        if case.outcome.is_failure() {
            self.record(case)?;
            return Ok(false);
        }
        text::write_indented(&case.log, self.out)?;
        Ok(true)
    }

    async fn attempt(
        &self,
        file: &TestFile,
        names: Vec<String>,
        work: impl Future<Output = std::result::Result<(), TestFailure>>,
    ) -> CaseResult {
        let started_at = Instant::now();
        let result = work.await;
        let time = started_at.elapsed();
        if let Err(failure) = result {
            return self.failed(names, &failure, time);
        }
        // For a passed test, only the output of the test itself is shown.
        let mut log = file.log();
        let own_name = self.own_name();
        log.retain(|record| record.module == own_name);
        CaseResult {
            names,
            outcome: Outcome::Passed,
            time,
            log: self.log_lines(&log),
        }
    }

    fn failed(&self, names: Vec<String>, failure: &TestFailure, time: Duration) -> CaseResult {
        let source_files = self.source_files().for_module(&self.own_name());
        let excerpt = source_files.locate(&failure.message);
        CaseResult {
            names,
            outcome: Outcome::Failed {
                message: source_files.with_paths(&failure.message),
                excerpt: excerpt.map(|(position, lines)| format!("{position}\n{lines}")),
            },
            time,
            log: self.log_lines(&failure.log),
        }
    }

    fn record(&mut self, case: CaseResult) -> Result<()> {
        text::write_case(&case, self.out)?;
        self.result.cases.push(case);
        Ok(())
    }

    fn log_lines(&self, log: &[LogRecord]) -> Vec<String> {
        let source_files = self.source_files();
        let lines = log.iter().map(|record| {
            let source_files = source_files.for_module(&record.module);
            let message = source_files.with_paths(&record.message);
            format!("{:5} {}: {message}", record.level, record.module)
        });
        lines.collect()
    }

    /// The module name of the test file.
    fn own_name(&self) -> String {
        let stem = self.result.path.file_stem().unwrap_or_default();
        stem.to_string_lossy().into_owned()
    }

    fn source_files(&self) -> SourceFiles {
        let test_file = self.result.path.clone();
        SourceFiles::new([test_file]).with_modules(self.modules.paths())
    }
}

fn untimed(names: Vec<String>, outcome: Outcome) -> CaseResult {
    CaseResult {
        names,
        outcome,
        time: Duration::ZERO,
        log: Vec::new(),
    }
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
