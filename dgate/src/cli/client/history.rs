//! `dgate revisions`, `rollback` and `export`.

use std::path::PathBuf;

use clap::ValueHint;
use serde_json::{Value, json};

use super::Client;
use super::apply::report;
use super::backup::{self, Passphrase};
use super::changes;
use super::failure::Failure;
use super::output::{Form, Paint};
use super::resources::pages;
use super::table::{items, labelled, listing, plain, time};
use crate::admin::endpoints::{EXPORT, GET_REVISION, LIST_REVISIONS, ROLLBACK};
use crate::admin::messages::{self, ExportQuery, RollbackQuery};
use crate::cli::words::Words;
use crate::config::Diagnostic;

const HINT: &str = "`dgate revisions` lists the available ones";

/// Arguments of `dgate revisions`.
#[derive(clap::Args)]
pub(in crate::cli) struct Revisions {
    /// Number of a revision, to show it in detail
    #[arg(value_name = "ID")]
    id: Option<u64>,
    /// Maximum number of revisions, newest first
    #[arg(
        short = 'n',
        long,
        value_name = "COUNT",
        default_value_t = 20,
        conflicts_with = "id"
    )]
    limit: usize,
    #[command(flatten)]
    client: Client,
}

impl Revisions {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let api = self.client.connection.open()?;
        let output = &self.client.output;
        if let Some(id) = self.id {
            let answer = api.call(&GET_REVISION.at(&[&id.to_string()]), None)?;
            let revision = answer.or_fail(&format!("revision {id}"), HINT)?;
            return Ok(output.show(&revision, one)?);
        }
        let items = pages(&api, &LIST_REVISIONS.at(&[]), Some(self.limit), "revisions")?;
        Ok(output.show(&items.into(), table)?)
    }
}

fn table(revisions: &Value) -> String {
    let head = ["id", "created", "author", "changes", "message"];
    listing(&head, items(revisions), |item| {
        let count = match (&item["change_count"], item["changes"].as_array()) {
            (Value::Null, Some(changes)) => changes.len().to_string(),
            (count, _) => plain(count),
        };
        vec![
            plain(&item["id"]),
            time(&item["created_at"]),
            plain(&item["author"]),
            count,
            plain(&item["message"]),
        ]
    })
}

fn one(revision: &Value) -> String {
    let paint = Paint::for_stdout();
    let title = paint.bold(&format!("revision {}", revision["id"]));
    let fields = labelled(&[
        ("created", time(&revision["created_at"])),
        ("author", plain(&revision["author"])),
        ("message", plain(&revision["message"])),
        ("rollout", plain(&revision["rollout"])),
    ]);
    title + "\n" + &fields + "\n" + &changes::detailed(&revision["changes"], paint)
}

/// Arguments of `dgate rollback`.
#[derive(clap::Args)]
pub(in crate::cli) struct Rollback {
    /// Number of the revision to return to
    #[arg(value_name = "ID")]
    id: u64,
    /// Show the changes, without making them
    #[arg(long)]
    dry_run: bool,
    /// Comment for the new revision
    #[arg(short, long, value_name = "TEXT", allow_hyphen_values = true, value_parser = Words)]
    message: Option<String>,
    #[command(flatten)]
    client: Client,
}

impl Rollback {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let (to, message) = (self.id, self.message.clone().unwrap_or_default());
        let body = json!(messages::Rollback { to, message });
        let (api, dry_run) = (self.client.connection.open()?, self.dry_run);
        let answer = api.call(&ROLLBACK.with(&RollbackQuery { dry_run }), Some(&body))?;
        let what = format!("rollback to revision {}", self.id);
        let answer = answer.json().map_err(|problem| {
            let held = problem.is_referenced();
            let failure = problem.of(what, HINT, Diagnostic::to_string);
            match held {
                true => failure.hinting(
                    "a rollback does not change documents and secrets: delete these first, then roll back",
                ),
                false => failure,
            }
        })?;
        let revision = &answer["revision"];
        let undo = match revision.as_u64() {
            Some(now) if now > 1 => format!(" (undo: dgate rollback {})", now - 1),
            _ => String::new(),
        };
        let done = format!("revision {revision}, restored from revision {to}{undo}");
        report(&self.client.output, &answer, dry_run, &done)
    }
}

/// Arguments of `dgate export`.
#[derive(clap::Args)]
pub(in crate::cli) struct Export {
    /// Only this namespace
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Write everything, with sensitive fields, to an encrypted backup; `-` for stdout
    #[arg(long, value_name = "FILE", conflicts_with_all = ["namespace", "form"], value_hint = ValueHint::FilePath)]
    with_secrets: Option<PathBuf>,
    #[command(flatten)]
    passphrase: Passphrase,
    #[command(flatten)]
    client: Client,
}

impl Export {
    pub(super) fn run(&self) -> Result<(), Failure> {
        if let Some(path) = &self.with_secrets {
            let api = self.client.connection.open()?;
            return backup::save(&api, path, &self.passphrase, self.client.output.quiet);
        }
        let line = EXPORT.with(&ExportQuery {
            namespace: self.namespace.clone(),
            format: None,
        });
        let api = self.client.connection.open()?;
        let waiting = format!("waiting for {}", api.base());
        let answer = super::progress::during("export", &waiting, || api.call(&line, None))?;
        let hint = match self.namespace {
            Some(_) => "`dgate list ns` lists all of them",
            None => "`dgate healthcheck` checks the gateway",
        };
        let mut bundle = answer.or_fail("export", hint)?;
        // Escapes `${…}`, so that `apply` does not replace it.
        crate::config::escape_variables(&mut bundle);
        let text = match self.client.output.form {
            Form::Json => format!("{bundle:#}\n"),
            // A bundle has no table form, because it is meant for a file.
            Form::Table | Form::Yaml => crate::config::to_yaml(&bundle),
        };
        Ok(super::output::print(&text)?)
    }
}
