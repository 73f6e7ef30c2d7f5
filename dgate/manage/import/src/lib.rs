//! `dgate import`: translates the configuration of another gateway, prints it, and lists what it
//! leaves out.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it.
//!
//! This file contains the logic shared by all formats. Each format has its own module and a
//! `Format` variant.

mod draft;
mod headers;
mod kong;
mod layout;
mod literals;
mod nginx;
mod old;
mod openapi;
mod other_formats;
mod output;
mod regex;

use dgate_cli::INVALID;
use dgate_cli::commands::{Failure, print, sanitize};
use dgate_cli::free_text::FreeText;
use dgate_cli::print_error;
use dgate_cli::translate::OldVersion;
use dgate_cli::translate::TranslationWarnings;
use dgate_model::StartError;
use dgate_model::config::{self, ConfigError, Node, escape_variables};
use dgate_model::input::{Diagnostic, DiagnosticKind};
use dgate_model::problem::AccessFinding;
use output::Output;
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

const UNKNOWN_FORMAT: &str = "unknown format: Kong files contain `_format_version`, OpenAPI documents `openapi`, and DGate 1 or 2 files `version: v1`; --from sets the format";

const ONLY_FOR_OPENAPI: &str =
    "--upstream, --validate and --validate-bodies apply only to an OpenAPI document";

const ONLY_FOR_A_URL: &str = "--auth, --key and --ca-cert apply only to a URL";

/// Arguments of `dgate import`.
#[derive(clap::Args)]
pub struct Import {
    /// A configuration file, or the URL of the Admin API of a running DGate 1 or 2
    #[arg(value_name = "FILE|URL", value_hint = clap::ValueHint::AnyPath)]
    source: PathBuf,
    /// Source format. By default, it is detected from the file's contents
    #[arg(long, value_name = "FORMAT")]
    from: Option<Format>,
    /// For OpenAPI: upstream URL to use instead of the first server. If the URL has no path, the
    /// server's path is kept
    #[arg(long, value_name = "URL")]
    upstream: Option<String>,
    /// For OpenAPI: add the `openapi` plugin, which validates parameters and bodies
    #[arg(long)]
    validate: bool,
    /// For OpenAPI: like --validate, but only for bodies
    #[arg(long)]
    validate_bodies: bool,
    /// Username and password for the source Admin API
    #[arg(long, value_name = "USER:PASSWORD", allow_hyphen_values = true, value_parser = FreeText)]
    auth: Option<String>,
    /// Key for the source Admin API, sent in X-DGate-Key
    #[arg(long, value_name = "KEY", allow_hyphen_values = true, value_parser = FreeText)]
    key: Option<String>,
    /// Trust the certificates in this PEM file instead of the system's
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    ca_cert: Option<PathBuf>,
}

/// The findings for an output without other errors.
pub struct CheckedOutput {
    /// One line for each warning.
    pub warnings: Vec<String>,
    /// The authentication bypasses, which need an `opens:` tag.
    pub bypasses: Vec<AccessFinding>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Format {
    Nginx,
    Kong,
    Openapi,
    Dgate1,
    Dgate2,
}

impl Format {
    fn is_old(self) -> bool {
        matches!(self, Self::Dgate1 | Self::Dgate2)
    }
}

impl Import {
    /// Runs the import. `check` validates the output like `dgate check`, given a file name and
    /// content.
    pub fn run(
        self,
        check: impl Fn(&Path, &[u8]) -> Result<CheckedOutput, Vec<StartError>>,
    ) -> ExitCode {
        let mut notes = TranslationWarnings::default();
        let url = self.source.to_str().filter(|text| text.contains("://"));
        let translated = match url {
            Some(_) if self.has_options_for_openapi() => {
                print_error(ONLY_FOR_OPENAPI, None);
                return ExitCode::from(INVALID);
            }
            Some(_) if self.from.is_some_and(|format| !format.is_old()) => {
                let hint = "download the file and import the local copy";
                print_error("a URL must point to a running DGate 1 or 2", Some(hint));
                return ExitCode::from(INVALID);
            }
            Some(url) => self
                .gateway(url, &mut notes)
                .map(Output::Json)
                .map_err(|error| error.report()),
            None => self.file(&mut notes).map_err(|error| {
                eprintln!("{error}");
                print_error("nothing was imported", None);
                ExitCode::from(INVALID)
            }),
        };
        let mut output = match translated {
            Ok(output) => output,
            Err(code) => return code,
        };
        // Relative paths resolve against the source file's directory.
        let base = url.map_or(self.source.as_path(), |_| Path::new(""));
        let file = base.with_file_name("<output>");
        let mut text = output.to_yaml();
        let mut check_result = check(&file, text.as_bytes());
        // One audit reports a limited number of bypasses.
        while let Ok(CheckedOutput { bypasses, .. }) = &check_result
            && output.allow_bypasses(bypasses, &mut notes)
        {
            text = output.to_yaml();
            check_result = check(&file, text.as_bytes());
        }
        notes.print();
        let check_result = check_result.map(|checked| checked.warnings);
        let is_valid = check_result.is_ok();
        let is_usable = check_result
            .as_ref()
            .err()
            .is_none_or(|errors| errors.iter().all(depends_on_machine));
        let findings = check_result
            .unwrap_or_else(|errors| errors.iter().map(ToString::to_string).collect())
            .join("\n");
        if !is_valid {
            print_error("the output does not pass `dgate check` here:", None);
        } else if !findings.is_empty() {
            print_error("`dgate check` has warnings about the output:", None);
        }
        let name = format!("{}:", file.display());
        for line in without_repetitions(&findings) {
            let line = line
                .replace(&format!("{name} "), "")
                .replace(&name, "line ");
            eprintln!("  {}", sanitize(&line));
        }
        let exit_code = print(&text);
        if is_usable {
            exit_code
        } else {
            ExitCode::from(INVALID)
        }
    }

    fn file(&self, notes: &mut TranslationWarnings) -> Result<Output, String> {
        let path = &self.source;
        let bytes = config::read_file(path).map_err(|error| error.to_string())?;
        let tree = config::parse_file(path, &bytes).map_err(|error| error.to_string());
        let format = self.from.or_else(|| recognize(&bytes, tree.as_ref().ok()));
        if self.has_options_for_openapi() && !matches!(format, Some(Format::Openapi)) {
            return Err(ONLY_FOR_OPENAPI.into());
        }
        let has_options_for_a_url =
            self.auth.is_some() || self.key.is_some() || self.ca_cert.is_some();
        if has_options_for_a_url && format.is_some_and(|format| !format.is_old()) {
            return Err(ONLY_FOR_A_URL.into());
        }
        if format.is_none() && !tree.as_ref().is_ok_and(config::is_legacy_config) {
            let text = config::text::decode(&bytes).unwrap_or_default();
            if let Some(advice) = other_formats::advice(path, &text, tree.as_ref().ok()) {
                return Err(format!("{}: {advice}", path.display()));
            }
        }
        let draft = match format {
            Some(Format::Nginx) => nginx::translate(path, &bytes)?,
            Some(Format::Kong) => kong::translate(path, &bytes)?,
            Some(Format::Openapi) => {
                let options = openapi::Options {
                    upstream: self.upstream.as_deref(),
                    validate: self.validate,
                    validate_bodies: self.validate_bodies,
                };
                let tree = tree.or_else(|error| {
                    config::openapi::parse(&String::from_utf8_lossy(&bytes)).map_err(|_| error)
                })?;
                openapi::translate(path, tree, &options)?
            }
            Some(Format::Dgate1 | Format::Dgate2) | None => {
                return self.old_file(&bytes, &tree?, notes);
            }
        };
        draft.report(notes);
        Ok(Output::Draft(draft))
    }

    fn has_options_for_openapi(&self) -> bool {
        self.upstream.is_some() || self.validate || self.validate_bodies
    }

    fn old_file(
        &self,
        bytes: &[u8],
        tree: &Node,
        notes: &mut TranslationWarnings,
    ) -> Result<Output, String> {
        let json = old::with_text_headers(tree, &String::from_utf8_lossy(bytes));
        let translated = match self.from {
            Some(Format::Dgate1) => old::file(&json, Some(OldVersion::One), notes),
            Some(Format::Dgate2) => old::file(&json, Some(OldVersion::Two), notes),
            _ if config::is_legacy_config(tree) => old::file(&json, None, notes),
            _ => Err(UNKNOWN_FORMAT.into()),
        };
        match translated {
            Ok(new) => Ok(Output::Json(new)),
            Err(error) => Err(format!("{}: {}", self.source.display(), sanitize(&error))),
        }
    }

    fn gateway(
        &self,
        url: &str,
        notes: &mut TranslationWarnings,
    ) -> Result<serde_json::Value, Failure> {
        let auth = self.auth.as_deref();
        let key = self.key.as_deref();
        let mut bundle =
            old::OldGateway::new(url, auth, key, self.ca_cert.as_deref())?.read(notes)?;
        // A running gateway's values are already expanded.
        escape_variables(&mut bundle);
        Ok(bundle)
    }
}

/// Returns the lines of `findings`. Routes that share a plugin have the same finding, such as a
/// missing directory, so only the first is kept, with the number of the others.
fn without_repetitions(findings: &str) -> Vec<String> {
    let mut lines: Vec<(&str, usize)> = Vec::new();
    let mut positions = BTreeMap::new();
    for line in findings.lines() {
        let position = match line.split_once(": plugin `") {
            Some((_, finding)) => *positions.entry(finding).or_insert(lines.len()),
            None => lines.len(),
        };
        match lines.get_mut(position) {
            Some((_, others)) => *others += 1,
            None => lines.push((line, 0)),
        }
    }
    let with_count = |(line, others): (&str, usize)| match others {
        0 => line.to_owned(),
        _ => format!("{line} (and {others} more)"),
    };
    lines.into_iter().map(with_count).collect()
}

/// Returns whether an error is caused only by variables or files that may exist on another machine.
/// Such errors do not affect the exit code.
fn depends_on_machine(error: &StartError) -> bool {
    match error {
        StartError::Io { source, .. } | StartError::Config(ConfigError::Read { source, .. }) => {
            source.kind() == ErrorKind::NotFound
        }
        StartError::Config(ConfigError::Invalid { problems, .. }) => {
            problems.iter().all(|problem| {
                problem.diagnostic.kind == DiagnosticKind::UnsetVariable
                    || is_missing_file(&problem.diagnostic)
            })
        }
        _ => false,
    }
}

/// Plugins report errors as strings, so the operating system's message is the only trace of the
/// cause.
fn is_missing_file(diagnostic: &Diagnostic) -> bool {
    let not_found = io::Error::from_raw_os_error(Errno::NOENT.raw_os_error());
    diagnostic.detail.contains(&not_found.to_string())
}

/// Detects the source format. `tree` is `None` if the file is not YAML, JSON or TOML.
fn recognize(bytes: &[u8], tree: Option<&Node>) -> Option<Format> {
    match tree {
        Some(tree) if kong::recognizes(tree) => Some(Format::Kong),
        Some(tree) if openapi::recognizes(tree) => Some(Format::Openapi),
        Some(tree) if config::is_legacy_config(tree) => None,
        // A Compose file or Kubernetes manifest may embed an nginx configuration.
        Some(tree) if tree.get("services").or(tree.get("apiVersion")).is_some() => None,
        None if has_top_field(bytes, "_format_version") => Some(Format::Kong),
        None if has_top_field(bytes, "openapi") => Some(Format::Openapi),
        _ => nginx::recognizes(bytes).then_some(Format::Nginx),
    }
}

/// Returns whether any line starts with this YAML or JSON key. Used for files that fail to parse.
fn has_top_field(bytes: &[u8], name: &str) -> bool {
    let text = config::text::decode(bytes).unwrap_or_default();
    text.lines().any(|line| {
        let field = line.split(':').next().unwrap_or_default();
        field.trim_matches([' ', '\t', '{', '"', '\'']) == name
    })
}
