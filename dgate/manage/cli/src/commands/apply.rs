//! `dgate apply` sends the resources in files to a gateway, as one atomic change. `dgate restore`
//! does the same with a backup.

use crate::Program;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::ValueHint;
use serde_json::Value;

use super::backup::Passphrase;
use super::backup_settings::{self, OnMissingSettings};
use super::bundle::{FileArgs, MergedBundle, ReadPurpose};
use super::changes;
use super::failure::{Failure, ignore_closed_output};
use super::http::{Api, ApiResponse};
use super::output::{Colors, Output, note};
use super::parts;
use super::progress;
use super::received::WithRawJson;
use super::restore;
use super::rollout;
use super::wait::Wait;
use super::write_response::warn;
use super::{Client, WriteOptions};
use dgate_api::endpoints::APPLY;
use dgate_api::messages::{Applied, ApplyQuery, NewerData, RolloutApplyQuery};
use dgate_model::config::Duration;

const OPERATION: &str = "apply";

/// The value of `--overwrite` without a collection.
const ALL_NEWER_DATA: &str = "*";

/// Timeout for one restore request, which may contain all of a gateway's resources.
const RESTORE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3600);

/// The files to apply, with the ownership and pruning options.
#[derive(clap::Args)]
pub(super) struct BundleFiles {
    #[command(flatten)]
    sources: FileArgs,
    /// Owner of these resources, such as a pipeline name; also deletes the owner's resources that
    /// are no longer in the files
    #[arg(long, value_name = "NAME", conflicts_with = "prune")]
    owner: Option<String>,
    /// Take over resources from another owner, or allow replacing all of this owner's resources
    #[arg(long, requires = "owner")]
    take: bool,
    /// In the namespaces that the files use, delete resources that are not in the files, except
    /// documents, secrets, consumers created through the Admin API, and other owners' resources
    #[arg(long)]
    prune: bool,
    /// Accept documents that do not match their collection's schema; always enabled for backups
    #[arg(long)]
    bypass_document_validation: bool,
    #[command(flatten)]
    passphrase: Passphrase,
}

impl BundleFiles {
    pub(super) fn read(
        &self,
        program: &Program,
        client: &Client,
        operation: &str,
        purpose: ReadPurpose,
    ) -> Result<MergedBundle, Failure> {
        let merged = self.sources.read(
            &self.passphrase,
            program,
            &client.connection,
            operation,
            purpose,
        )?;
        let deletes = match (self.prune, &self.owner) {
            (true, _) => "--prune deletes all resources",
            (_, Some(_)) => "--owner deletes all resources of the owner",
            _ => {
                // The file may be a failed copy of a backup.
                if let Some(name) = merged.empty_file() {
                    note(&format!("warning: {name} is empty"));
                }
                return Ok(merged);
            }
        };
        if merged.is_one_printed_resource() {
            let line = format!(
                "the file has one resource from `dgate get`, and {deletes} that are not in the files"
            );
            let hint = "leave out that option, or edit the output of `dgate export`";
            return Err(Failure::invalid(operation, vec![line]).with_hint(hint));
        }
        let Some(name) = merged.empty_file() else {
            return Ok(merged);
        };
        let cause = format!("{name} is empty, and {deletes} that are not in the files");
        let hint = "check the program that generates the file; use `{}` to declare no resources";
        Err(Failure::new(operation, cause, hint))
    }

    /// Returns the query parameters for these options.
    pub(super) fn query(&self, merged: &MergedBundle) -> ApplyQuery {
        ApplyQuery {
            prune: self.prune,
            owner: self.owner.clone(),
            take: self.take,
            bypass_document_validation: self.bypass_document_validation || merged.is_restore(),
            ..ApplyQuery::default()
        }
    }
}

/// The response to a successfully applied bundle. Parsing is deferred so that the caller can free
/// the input first.
pub(super) enum AcceptedBundle {
    Whole(ApiResponse),
    InParts(Value),
}

impl AcceptedBundle {
    pub(super) fn json(self) -> Value {
        match self {
            Self::Whole(response) => response.json().unwrap_or_default(),
            Self::InParts(result) => result,
        }
    }
}

/// Applies a bundle as one change, or in batches if its documents are too large.
pub(super) fn send(
    api: &Api,
    operation: &str,
    merged: &MergedBundle,
    query: &ApplyQuery,
) -> Result<AcceptedBundle, Failure> {
    progress::during(operation, &merged.progress_text(api.base_url()), || {
        if merged.identity.is_some() && restore::identity_to_send(merged, query).is_none() {
            note("warning: with --owner, the key and the owners in the backup are not restored");
        }
        let identity = merged.identity.as_ref();
        let query = &ApplyQuery {
            restore: merged.is_restore(),
            listed_order: identity.is_some_and(|identity| identity.has_listed_order),
            entry_positions: identity.is_some_and(|identity| identity.has_entry_positions),
            ..query.clone()
        };
        if !parts::must_split(merged, query) {
            let response = api.call_text(
                &APPLY.line_with_query(query),
                Some(parts::unsplit_body(merged, query)),
                None,
            )?;
            if response.is_success() {
                return Ok(AcceptedBundle::Whole(response));
            }
            let problem = response.problem();
            let can_send_in_parts = merged.is_restore() || parts::can_split(merged, query);
            if !(problem.is_too_large() && can_send_in_parts) {
                let hint = parts::hint(&problem, merged, query);
                return Err(
                    problem.into_failure(operation, hint, |error| merged.format_error(error))
                );
            }
        }
        parts::send(api, operation, merged, query).map(AcceptedBundle::InParts)
    })
}

/// Applies a bundle, and prints the changes.
pub(super) fn send_and_report(
    client: &Client,
    operation: &str,
    merged: MergedBundle,
    query: &ApplyQuery,
    wait: Option<Wait>,
) -> Result<ExitCode, Failure> {
    let api = if merged.is_restore() {
        client.connection.open_within(RESTORE_TIMEOUT)?
    } else {
        client.connection.open()?
    };
    let accepted = send(&api, operation, &merged, query)?;
    let mask = merged.into_mask();
    let mut response = accepted.json();
    if let Some(mask) = mask {
        mask.response(&mut response);
    }
    let applied = WithRawJson::<Applied>::new(response)?;
    warn(&applied.json);
    let success_message = format!("revision {}", applied.revision);
    let show = || {
        ignore_closed_output(print(
            &client.output,
            &applied,
            query.dry_run,
            &success_message,
        ))
    };
    match wait {
        Some(wait) if !query.dry_run => wait.for_nodes(applied.revision, &client.output, show)?,
        _ => show()?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the changes in a response, followed by `success_message` if they were applied.
pub(super) fn report(
    output: &Output,
    applied: &WithRawJson<Applied>,
    dry_run: bool,
    success_message: &str,
) -> Result<(), Failure> {
    Ok(print(output, applied, dry_run, success_message)?)
}

fn print(
    output: &Output,
    applied: &WithRawJson<Applied>,
    dry_run: bool,
    success_message: &str,
) -> std::io::Result<()> {
    let render_text = |json: &Value| {
        let revision = applied.revision;
        let list = changes::list(&applied.changes, Colors::for_stdout()) + &parts::unlisted(json);
        if list.is_empty() {
            format!("nothing to change, revision {revision}\n")
        } else if dry_run {
            format!("{list}nothing was changed: this is a dry run, at revision {revision}\n")
        } else {
            format!("{list}{success_message}\n")
        }
    };
    if dry_run {
        output.show(&applied.json, render_text)
    } else {
        output.show_change(&applied.json, render_text)
    }
}

/// Arguments of `dgate apply`.
#[derive(clap::Args)]
pub struct Apply {
    #[command(flatten)]
    input: BundleFiles,
    /// Fail if an affected resource was modified after this revision, which `dgate diff -o json`
    /// prints
    #[arg(long, value_name = "REVISION")]
    expect: Option<u64>,
    /// Wait up to this long, such as 60s, for the gateway to start and for all cluster nodes to
    /// apply the change
    #[arg(long, value_name = "DURATION")]
    wait: Option<Duration>,
    /// Roll out changes to routes, services, modules and their secrets gradually, replacing older
    /// rollouts; apply other changes immediately
    #[arg(long, conflicts_with_all = ["dry_run", "bypass_document_validation"])]
    rollout: bool,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    settings: rollout::Settings,
    #[command(flatten)]
    client: Client,
}

impl Apply {
    pub(super) fn run(&self, program: &Program) -> Result<ExitCode, Failure> {
        if !self.rollout {
            self.settings.require_none(OPERATION)?;
        }
        let client = &self.client;
        let WriteOptions { dry_run, message } = &self.options;
        // Wait before reading the files, because resolving imports may query the gateway's stored
        // modules.
        let wait = |limit| Wait::for_gateway(&client.connection, limit);
        let wait = self.wait.map(wait).transpose()?;
        let purpose = ReadPurpose::Apply { dry_run: *dry_run };
        let merged = self.input.read(program, client, OPERATION, purpose)?;
        if merged.is_restore() || !merged.global_plugins().is_empty() {
            let api = client.connection.open()?;
            backup_settings::check(
                &api,
                &merged,
                OPERATION,
                *dry_run,
                OnMissingSettings::Protect,
            )?;
        }
        if self.rollout {
            let message = message.as_deref();
            let query = RolloutApplyQuery {
                prune: self.input.prune,
                owner: self.input.owner.clone(),
                take: self.input.take,
                unchanged_since: self.expect,
            };
            return rollout::roll_out(client, &merged, &self.settings, message, &query, wait);
        }
        let query = ApplyQuery {
            dry_run: *dry_run,
            message: message.clone(),
            unchanged_since: self.expect,
            ..self.input.query(&merged)
        };
        send_and_report(client, OPERATION, merged, &query, wait)
    }
}

/// Arguments of `dgate restore`.
#[derive(clap::Args)]
pub struct Restore {
    /// The file from `dgate backup`, or a scheduled backup; `-` for stdin
    #[arg(required_unless_present = "overwrite", value_hint = ValueHint::FilePath)]
    file: Option<PathBuf>,
    /// In the backup's namespaces, delete resources that are not in the backup, except documents
    /// and secrets
    #[arg(long)]
    prune: bool,
    /// Keep the documents, secrets and consumers that were changed after the backup, and leave
    /// deleted consumers deleted
    #[arg(long)]
    keep_newer: bool,
    /// Discard the changes to documents, secrets and consumers since the backup; with a value, only
    /// those to this collection or document, even if it has `on_restore: keep_newer`
    #[arg(long, value_name = "NAMESPACE/COLLECTION[/ID]", num_args = 0..=1, default_missing_value = ALL_NEWER_DATA)]
    overwrite: Option<String>,
    /// Fail without changes if any access control setting of the backed-up gateway differs, and not
    /// only a global plugin that protects the routes
    #[arg(long)]
    fail_on_open: bool,
    /// Restore even if this gateway lacks the global plugins that protected the routes
    #[arg(long, conflicts_with = "fail_on_open")]
    allow_open: bool,
    /// Wait up to this long, such as 60s, for the gateway to start and for all cluster nodes to
    /// apply the change
    #[arg(long, value_name = "DURATION")]
    wait: Option<Duration>,
    #[command(flatten)]
    passphrase: Passphrase,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    client: Client,
}

impl Restore {
    /// Returns the file and the value of `--overwrite`. In `--overwrite FILE`, the parser mistakes
    /// the file for that value.
    fn file_and_overwrite(&self) -> Option<(PathBuf, Option<&str>)> {
        let overwrite = self.overwrite.as_deref();
        if let Some(file) = &self.file {
            return Some((file.clone(), overwrite));
        }
        let file = overwrite.filter(|value| *value != ALL_NEWER_DATA)?;
        Some((file.into(), Some(ALL_NEWER_DATA)))
    }

    pub(super) fn run(&self, program: &Program) -> Result<ExitCode, Failure> {
        let operation = "restore";
        let Some((file, overwrite)) = self.file_and_overwrite() else {
            let hint = "name the backup: dgate restore FILE --overwrite";
            return Err(Failure::usage(operation, "the file is missing", hint));
        };
        let (newer, overwrite) = match overwrite {
            Some(ALL_NEWER_DATA) if self.keep_newer => {
                let cause = "--keep-newer cannot be combined with --overwrite for all data";
                let hint = "remove one of them, or use --overwrite NAMESPACE/COLLECTION";
                return Err(Failure::usage(operation, cause, hint));
            }
            Some(ALL_NEWER_DATA) => (Some(NewerData::Overwrite), None),
            path => (self.keep_newer.then_some(NewerData::Keep), path),
        };
        let connection = &self.client.connection;
        let wait = self.wait.map(|limit| Wait::for_gateway(connection, limit));
        let wait = wait.transpose()?;
        let sources = FileArgs::from_file(file);
        let merged = sources.read(
            &self.passphrase,
            program,
            connection,
            operation,
            ReadPurpose::Restore,
        )?;
        let policy = if self.fail_on_open {
            OnMissingSettings::Fail
        } else if self.allow_open {
            OnMissingSettings::Allow
        } else {
            OnMissingSettings::Protect
        };
        let api = connection.open()?;
        backup_settings::check(&api, &merged, operation, self.options.dry_run, policy)?;
        let query = ApplyQuery {
            dry_run: self.options.dry_run,
            message: self.options.message.clone(),
            prune: self.prune,
            bypass_document_validation: true,
            newer,
            overwrite: overwrite.map(str::to_owned),
            ..ApplyQuery::default()
        };
        send_and_report(&self.client, operation, merged, &query, wait)
    }
}
