//! `dgate check`: validates configuration files, bundles and modules without a gateway.

use crate::start::Builder;
use crate::start::prepare::prepare;
use crate::start::warnings::{bundling_hint, unused_storage};
use dgate_cli::INVALID;
use dgate_cli::commands::ReportFormat;
use dgate_gateway::Gateway;
use dgate_import::CheckedOutput;
use dgate_model::StartError;
use dgate_model::config::joined::{
    BundleReader, expand_folders, has_bundle, has_resources, has_settings, resource_key,
};
use dgate_model::config::{
    self, AdminConfig, ConfigError, Diagnostic, Environment, Node, Span, Value,
};
use dgate_model::problem::Warning;
use dgate_model::resource::{Key, Kind};
use dgate_store::seal::is_backup;
#[cfg(feature = "js")]
use module::check as check_module;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

mod access;
mod bundles;
#[cfg(feature = "js")]
mod module;
#[cfg(feature = "js")]
mod project;
mod public;
mod upgrade;

pub(super) use access::audit as audit_access;

/// Appended to the `ok` line printed for a valid bundle.
const BUNDLE_SUFFIX: &str = " (a bundle, for dgate apply)";

/// Arguments of `dgate check`.
#[derive(clap::Args)]
pub(super) struct Check {
    /// Configuration files, bundles, modules (.ts, .js), or a project's folder. If you pass a
    /// folder or an overlay, all bundles are checked together
    #[arg(
        required_unless_present = "config",
        value_name = "FILE|DIR",
        value_hint = clap::ValueHint::AnyPath
    )]
    files: Vec<PathBuf>,
    /// Configuration file to check, as for `dgate serve`
    #[arg(short, long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    config: Option<PathBuf>,
    /// File of merge patches to apply to the resources in the other files; can be repeated
    #[arg(long = "overlay", value_name = "FILE", value_hint = clap::ValueHint::AnyPath)]
    overlays: Vec<PathBuf>,
    /// Also name each plugin entry that needs a step after release 4.0, with the line to add.
    /// Bundles and exports are checked together, on top of the configuration file
    #[arg(long)]
    upgrade: bool,
    #[command(flatten)]
    report_format: ReportFormat,
}

/// The result of checking files that contain no errors.
#[derive(Default)]
struct Findings {
    warnings: Warnings,
    /// The warnings of the access audit.
    audit_notes: Warnings,
    /// The authentication bypasses. They are kept apart from other errors, because `dgate access`
    /// must list the routes regardless.
    bypass_error: Option<StartError>,
    /// The gateway built from the files. `None` when checking a module.
    gateway: Option<Gateway>,
    /// Whether `gateway` includes a configuration file's `proxy.plugins`.
    has_global_plugins: bool,
}

/// The results of all files.
#[derive(Default)]
struct Report {
    /// Whether the results are only collected, and not printed.
    is_silent: bool,
    errors: Vec<String>,
    /// Includes the warnings of the access audit unless `is_silent` is set.
    warnings: Warnings,
    /// The configuration files among the files that are checked together.
    configuration_files: Vec<PathBuf>,
    /// The gateway built by the last successful check.
    gateway: Option<Gateway>,
    has_global_plugins: bool,
}

impl Report {
    /// Records and prints the result for `name`. `kind` is an optional suffix describing the file
    /// type.
    fn add(&mut self, name: &Path, kind: &str, result: Result<Findings, Vec<StartError>>) {
        let result = result.and_then(|mut findings| match findings.bypass_error.take() {
            Some(error) if !self.is_silent => Err(vec![error]),
            _ => Ok(findings),
        });
        match result {
            Ok(findings) => {
                let mut warnings = findings.warnings;
                if !self.is_silent {
                    warnings.extend(findings.audit_notes);
                    warnings.iter().for_each(|warning| eprintln!("{warning}"));
                    eprintln!("{}: ok{kind}", name.display());
                }
                self.warnings.extend(warnings);
                self.gateway = findings.gateway;
                self.has_global_plugins = findings.has_global_plugins;
            }
            Err(errors) if self.is_silent => {
                self.errors.extend(errors.iter().map(ToString::to_string));
            }
            Err(errors) => {
                for error in errors {
                    eprintln!("{error}");
                    let is_config_file = kind.is_empty() && !is_module(name);
                    if is_config_file && let Some(hint) = bundling_hint(&error) {
                        eprintln!("hint: {hint}");
                    }
                    self.errors.push(error.to_string());
                }
            }
        }
    }

    fn add_file_result(&mut self, file: &Path, result: Result<Findings, StartError>) {
        self.add(file, "", result.map_err(|error| vec![error]));
    }

    fn add_module(&mut self, file: &Path) {
        let findings = check_module(file).map(|warnings| Findings {
            warnings,
            ..Findings::default()
        });
        self.add_file_result(file, findings);
    }
}

impl Check {
    pub(super) fn run(mut self, builder: &Builder) -> ExitCode {
        let environment = Environment::from_env();
        let mut report = Report::default();
        #[cfg(feature = "js")]
        if self.overlays.is_empty() {
            self.files
                .retain(|path| !project::check(builder, path, &mut report));
        }
        // `dgate serve` loads neither a Worker nor a folder of modules.
        if let Some(config) = self.config.take() {
            self.files.insert(0, config);
        }
        if self.upgrade {
            let check = upgrade::UpgradeCheck::new(builder, &environment);
            check.run(&self.files, &self.overlays, &mut report);
        } else if self.overlays.is_empty() && !self.files.iter().any(|path| path.is_dir()) {
            for file in &self.files {
                check_single_file(builder, file, &environment, &mut report);
            }
        } else {
            check_merged_files(
                builder,
                &self.files,
                &self.overlays,
                &environment,
                &mut report,
            );
        }
        self.report_format.print(&report.errors, &report.warnings);
        if report.errors.is_empty() {
            ExitCode::SUCCESS
        } else {
            ExitCode::from(INVALID)
        }
    }
}

/// Checks the files as one configuration, with the overlays applied. Module files are checked
/// individually.
fn check_merged_files(
    builder: &Builder,
    files: &[PathBuf],
    overlays: &[PathBuf],
    environment: &Environment,
    report: &mut Report,
) {
    let (modules, others): (Vec<_>, Vec<_>) = files
        .iter()
        .cloned()
        .partition(|path| is_module(path) && !path.is_dir());
    for file in &modules {
        report.add_module(file);
    }
    let read = read_merged_files(builder, &others, overlays, environment, report);
    let result = read.map_err(|error| vec![error]).and_then(|read| {
        // With several configuration files, the bundles' target gateway is ambiguous.
        let has_one_gateway = report.configuration_files.len() == 1;
        let configured = read.configured.filter(|_| has_one_gateway);
        bundles::check(builder.for_check(), read.bundles, configured)
    });
    let names: Vec<_> = others.iter().map(|path| path.to_string_lossy()).collect();
    report.add(Path::new(&names.join(", ")), BUNDLE_SUFFIX, result);
}

/// Files that were read together.
struct JoinedFiles<'e> {
    bundles: BundleReader<'e>,
    /// The gateway built from a configuration file, if the files included one.
    configured: Option<Gateway>,
}

/// Reads the files as `dgate apply` does. An explicitly named configuration file is also checked on
/// its own.
fn read_merged_files<'e>(
    builder: &Builder,
    explicit_paths: &[PathBuf],
    overlays: &[PathBuf],
    environment: &'e Environment,
    report: &mut Report,
) -> Result<JoinedFiles<'e>, StartError> {
    let overlays = expand_folders(overlays, &[])?;
    let mut bundles = BundleReader::new(environment);
    let mut configured = None;
    for file in &overlays {
        bundles.overlay(file, &read_file(file)?);
    }
    for file in expand_folders(explicit_paths, &overlays)? {
        let bytes = read_file(&file)?;
        if explicit_paths.contains(&file) && has_settings(&file, &bytes) {
            let declares_resources = has_resources(&file, &bytes);
            let mut checked = check_config(builder.for_check(), &file, &bytes, environment);
            if let Ok(findings) = &mut checked {
                configured = findings.gateway.take();
                // Other files may add or remove bypasses, so only the combined check reports them.
                findings.audit_notes.clear();
                findings.bypass_error = None;
            }
            report.configuration_files.push(file.clone());
            // The file's resources may be invalid until the overlays are applied.
            if overlays.is_empty() || !declares_resources {
                report.add_file_result(&file, checked);
            }
            if !declares_resources {
                continue;
            }
        }
        bundles.file(&file, &bytes);
    }
    Ok(JoinedFiles {
        bundles,
        configured,
    })
}

/// Checks an in-memory configuration or bundle and returns its warnings and authentication
/// bypasses. Paths in it are resolved relative to `file`.
pub(super) fn in_memory(
    builder: &Builder,
    file: &Path,
    bytes: &[u8],
) -> Result<CheckedOutput, Vec<StartError>> {
    let environment = Environment::from_env();
    let checked = if has_bundle(file, bytes) {
        let mut reader = BundleReader::new(&environment);
        reader.file(file, bytes);
        bundles::check(builder.for_check(), reader, None)
    } else {
        check_config(builder.for_check(), file, bytes, &environment).map_err(|error| vec![error])
    };
    let findings = checked?;
    let mut bypasses = Vec::new();
    if let Some(gateway) = &findings.gateway {
        let snapshot = gateway.control().snapshot().load_full();
        bypasses.clone_from(&snapshot.auth_bypasses().all);
    }
    Ok(CheckedOutput {
        warnings: [findings.warnings, findings.audit_notes].concat(),
        bypasses,
    })
}

/// One line per warning.
type Warnings = Vec<String>;

fn is_module(file: &Path) -> bool {
    let extension = file.extension().and_then(|e| e.to_str());
    matches!(extension, Some("ts" | "js" | "mts" | "mjs" | "tsx" | "jsx"))
}

fn check_single_file(
    builder: &Builder,
    file: &Path,
    environment: &Environment,
    report: &mut Report,
) {
    if is_module(file) {
        return report.add_module(file);
    }
    match read_file(file) {
        Ok(bytes) if has_bundle(file, &bytes) => {
            let mut reader = BundleReader::new(environment);
            reader.file(file, &bytes);
            drop(bytes);
            let mut checked = bundles::check(builder.for_check(), reader, None);
            if let Ok(Findings { warnings, .. }) = &mut checked
                && config::has_default_name(file)
            {
                warnings.push(format!(
                    "{}: warning: `dgate serve` reads a file with this name and would reject it, because {}",
                    file.display(),
                    config::BUNDLE_FILE
                ));
            }
            report.add(file, BUNDLE_SUFFIX, checked);
        }
        read => {
            let check =
                |bytes: Vec<u8>| check_config(builder.for_check(), file, &bytes, environment);
            report.add_file_result(file, read.and_then(check));
        }
    }
}

/// Reads a file, rejecting encrypted backups. Call this only once per file, because the file may be
/// a pipe.
fn read_file(file: &Path) -> Result<Vec<u8>, StartError> {
    let bytes = config::read_file(file)?;
    if is_backup(&bytes) {
        let reason = "an encrypted backup: `dgate diff -f FILE` decrypts it and shows its changes";
        return Err(StartError::Io {
            what: file.display().to_string(),
            source: std::io::Error::new(std::io::ErrorKind::InvalidInput, reason),
        });
    }
    Ok(bytes)
}

fn check_config(
    mut builder: Builder,
    file: &Path,
    bytes: &[u8],
    environment: &Environment,
) -> Result<Findings, StartError> {
    let tree = config::parse_file(file, bytes)?;
    let mut loaded = config::check(file, tree.clone(), environment)?;
    let plugins = builder.all_plugins();
    loaded
        .config
        .coerce_plugin_variables(loaded.resources.as_mut(), &plugins);
    let mut warnings = settings_warnings(&mut loaded, &tree);
    // Ignore the local `OTEL_*` variables, which may differ from the gateway's.
    prepare(&loaded, &Environment::default())?;
    // Compiles everything like `serve`, but without listeners, storage, cluster and Redis.
    loaded.config.counters = None;
    builder.is_temporary = loaded.config.storage.take().is_some();
    builder.checks_only_node = loaded.config.cluster.is_none();
    loaded.config.cluster = None;
    let admin = loaded.config.admin.clone();
    builder.open_admin = admin.unauthenticated_address();
    builder.allows_bypasses = true;
    let gateway = builder.loaded(loaded).build_now()?;
    warnings.extend(snapshot_warnings(&gateway, &tree, &admin));
    let name = file.display().to_string();
    let lines =
        |all: Vec<Diagnostic>| -> Warnings { all.iter().map(|item| item.render(&name)).collect() };
    let Audit { errors, notes } = Audit::new(&gateway, &tree);
    Ok(Findings {
        warnings: lines(warnings),
        audit_notes: lines(notes),
        bypass_error: (!errors.is_empty()).then(|| ConfigError::invalid(Some(file), errors).into()),
        gateway: Some(gateway),
        has_global_plugins: true,
    })
}

/// Collects the warnings about a configuration file's settings. Variable warnings are moved out of
/// `loaded`.
fn settings_warnings(loaded: &mut config::Loaded, tree: &Node) -> Vec<Diagnostic> {
    let warning =
        |pointer: &str, detail: &str| tree.diagnose(pointer, format!("warning: {detail}"));
    let variable_warnings = std::mem::take(&mut loaded.config.variables.warnings);
    let mut warnings: Vec<_> = variable_warnings
        .iter()
        .map(|item| warning(&item.pointer, &item.detail))
        .collect();
    let config_warnings = loaded.config.warnings();
    warnings.extend(
        config_warnings
            .iter()
            .map(|item| warning(item.pointer, item.detail)),
    );
    warnings.extend(public::config_warnings(
        &loaded.config,
        tree,
        loaded.resources.as_ref(),
    ));
    // With a `storage`, the result would depend on the directory in which the gateway starts.
    if loaded.config.storage.is_none() {
        let unused = unused_storage(&loaded.config, &loaded.base_dir);
        warnings.extend(
            unused.map(|reason| Diagnostic::new("", Span::NONE, format!("warning: {reason}"))),
        );
    }
    warnings
}

/// Returns the snapshot compiler's warnings, with their positions in a configuration file or
/// bundle.
fn snapshot_warnings(gateway: &Gateway, file: &Node, admin: &AdminConfig) -> Vec<Diagnostic> {
    let snapshot = gateway.control().snapshot().load();
    let pointers = pointers(file);
    let open_admin = admin.unauthenticated_address();
    let admin_routes = open_admin.map_or_else(Vec::new, |address| snapshot.admin_routes(address));
    let stream_port_warnings = gateway.control().stream_port_warnings();
    // Only a configuration file, not a bundle, determines whether traces are exported.
    let trace_sample_warnings = match file.get("version") {
        Some(_) => gateway.control().trace_sample_warnings(),
        None => Vec::new(),
    };
    let warnings = snapshot
        .warnings()
        .chain(&trace_sample_warnings)
        .chain(&stream_port_warnings)
        .chain(admin_routes.iter().map(|route| &route.warning));
    let diagnostics = warnings.map(|warning| {
        let text = format!("warning: {}: {}", warning.key, warning.detail);
        // For joined bundles, fall back to the resource's position, which identifies the file.
        let field = snapshot
            .pointer_of(warning)
            .or_else(|| file.get("version").is_none().then_some(""));
        match field.zip(pointers.get(&warning.key)) {
            Some((field, resource)) => file.diagnose(&format!("{resource}{field}"), text),
            None => Diagnostic::new("", Span::NONE, text),
        }
    });
    diagnostics.collect()
}

/// The findings of the access audit, each located at the public route or stream.
struct Audit {
    errors: Vec<Diagnostic>,
    notes: Vec<Diagnostic>,
}

impl Audit {
    fn new(gateway: &Gateway, file: &Node) -> Self {
        let snapshot = gateway.control().snapshot().load_full();
        let audit = snapshot.auth_bypasses();
        let pointers = pointers(file);
        let locate = |label: &str, warning: &Warning| {
            let text = format!("{label}{}: {}", warning.key, warning.detail);
            match pointers.get(&warning.key) {
                Some(resource) => file.diagnose(resource, text),
                None => Diagnostic::new("", Span::NONE, text),
            }
        };
        let mut errors = Vec::new();
        let mut notes = Vec::new();
        for bypass in &audit.all {
            if bypass.is_error() {
                errors.push(locate("", &bypass.warning));
            } else {
                notes.push(locate("warning: ", &bypass.warning));
            }
        }
        notes.extend(audit.notes.iter().map(|note| locate("warning: ", note)));
        if !audit.is_complete {
            let text = "the audit stopped after finding too many authentication bypasses: fix these, and check again";
            errors.push(Diagnostic::new("", Span::NONE, text));
        }
        Self { errors, notes }
    }
}

/// The JSON pointers of the resources in a configuration file or a bundle.
fn pointers(file: &Node) -> HashMap<Key, String> {
    let mut pointers = HashMap::from([(Key::globals(), "/proxy".to_owned())]);
    let prefix = if file.get("resources").is_some() {
        "/resources"
    } else {
        ""
    };
    for kind in Kind::EVERY {
        let list = format!("{prefix}/{}", kind.plural());
        let Some(Value::List(items)) = file.at(&list).map(|list| &list.value) else {
            continue;
        };
        for (index, item) in items.iter().enumerate() {
            if let Some(key) = resource_key(kind, item, None) {
                pointers.insert(key, format!("{list}/{index}"));
            }
        }
    }
    pointers
}

#[cfg(not(feature = "js"))]
fn check_module(file: &Path) -> Result<Warnings, StartError> {
    let reason = "this build has no module runtime: build with feature `js`";
    Err(StartError::Io {
        what: file.display().to_string(),
        source: std::io::Error::new(std::io::ErrorKind::Unsupported, reason),
    })
}
