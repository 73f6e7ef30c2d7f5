//! `dgate apply` sends files as one changeset, and `dgate diff` shows its changes.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::ValueHint;
use serde_json::Value;

use super::Client;
use super::backup::Passphrase;
use super::bundle::Merged;
use super::changes;
use super::failure::{Failure, unless_closed};
use super::http::Api;
use super::output::{Output, Paint, note};
use super::parts::{self, HINT};
use super::progress;
use super::rollout;
use super::table::items;
use super::target::Target;
use super::write::warn;
use crate::admin::endpoints::APPLY;
use crate::admin::messages::ApplyQuery;
use crate::cli::words::Words;
use crate::config::Node;
use crate::ledger::sealed_records::is_sealed;
use crate::resource::{Kind, READ_ONLY, Spec};

/// Exit code of `dgate diff --exit-code` if there are changes, because 1 and 2 mean errors.
const DIFFERENT: u8 = 3;

/// The files.
#[derive(clap::Args)]
struct BundleFiles {
    /// Bundles, configuration files with `resources`, or backups; `-` for stdin. Several files are applied as one
    /// change
    #[arg(short = 'f', long = "file", required = true, num_args = 1.., value_name = "FILE", value_hint = ValueHint::FilePath)]
    files: Vec<PathBuf>,
    /// Also delete resources that are missing from the files, in the namespaces that they use, except documents and
    /// secrets
    #[arg(long)]
    prune: bool,
    /// Accept documents that do not match the schema of their collection; always on for backups
    #[arg(long)]
    bypass_document_validation: bool,
    #[command(flatten)]
    passphrase: Passphrase,
}

impl BundleFiles {
    fn read(&self, client: &Client, what: &str) -> Result<Merged, Failure> {
        let merged = Merged::read(&self.files, &self.passphrase, &client.connection, what)?;
        if let (true, Some(name)) = (self.prune, merged.blank()) {
            let cause = format!(
                "{name} is empty, and --prune deletes all resources that are not in the files"
            );
            let hint = "did the program that should have written it fail? `{}` is a file without resources";
            return Err(Failure::new(what, cause, hint));
        }
        Ok(merged)
    }

    /// Sends the files. Returns the response and the merged files.
    fn send(
        &self,
        client: &Client,
        what: &str,
        mut query: ApplyQuery,
    ) -> Result<(Api, Merged, Value), Failure> {
        let merged = self.read(client, what)?;
        query.prune = self.prune;
        query.bypass_document_validation = self.bypass_document_validation || merged.is_restore();
        let (api, answer) = send(client, what, &merged, &query)?;
        Ok((api, merged, answer))
    }
}

/// Sends a bundle to `apply`: as one change, or in parts if its documents are too large for that.
fn send(
    client: &Client,
    what: &str,
    merged: &Merged,
    query: &ApplyQuery,
) -> Result<(Api, Value), Failure> {
    let api = client.connection.open()?;
    let send = || {
        if merged.apart.is_empty() {
            match api.call(&APPLY.with(query), Some(&merged.json))?.json() {
                Ok(answer) => return Ok(answer),
                Err(problem) if problem.is_too_large() && parts::can_split(merged, query) => {}
                Err(problem) => return Err(problem.of(what, HINT, |e| merged.place(e))),
            }
        }
        parts::send(&api, what, merged, query)
    };
    let answer = progress::during(what, &merged.on_the_way_to(api.base()), send)?;
    warn(&answer);
    Ok((api, answer))
}

/// Prints the changes in a response. `done` is the last line if they were made.
pub(super) fn report(
    output: &Output,
    answer: &Value,
    dry_run: bool,
    done: &str,
) -> Result<(), Failure> {
    let revision = &answer["revision"];
    let list = changes::list(&answer["changes"], Paint::for_stdout()) + &parts::unlisted(answer);
    let people = |_: &Value| match (list.is_empty(), dry_run) {
        (true, _) => format!("nothing to change, revision {revision}\n"),
        (_, true) => {
            format!("{list}nothing was changed: this is a dry run, at revision {revision}\n")
        }
        (_, false) => format!("{list}{done}\n"),
    };
    match dry_run {
        true => Ok(output.show(answer, people)?),
        false => Ok(output.done(answer, people)?),
    }
}

/// Arguments of `dgate apply`.
#[derive(clap::Args)]
pub(in crate::cli) struct Apply {
    #[command(flatten)]
    input: BundleFiles,
    /// Validate and show the changes, without applying them
    #[arg(long)]
    dry_run: bool,
    /// Roll out the changes of routes, services and modules, in the place of older rollouts; apply the others at once
    #[arg(long, conflicts_with_all = ["dry_run", "bypass_document_validation"])]
    rollout: bool,
    /// Comment for the revision
    #[arg(short, long, value_name = "TEXT", allow_hyphen_values = true, value_parser = Words)]
    message: Option<String>,
    #[command(flatten)]
    settings: rollout::Settings,
    #[command(flatten)]
    client: Client,
}

impl Apply {
    pub(super) fn run(&self) -> Result<ExitCode, Failure> {
        if self.rollout {
            let (merged, prune) = (self.input.read(&self.client, "apply")?, self.input.prune);
            let message = self.message.as_deref();
            return rollout::roll_out(&self.client, &merged, &self.settings, message, prune);
        }
        if let Some(option) = self.settings.given() {
            let cause = format!("{option} needs --rollout");
            return Err(Failure::usage("apply", cause, "nothing was changed"));
        }
        let query = ApplyQuery {
            dry_run: self.dry_run,
            message: self.message.clone(),
            ..ApplyQuery::default()
        };
        let (_, _, answer) = self.input.send(&self.client, "apply", query)?;
        let done = format!("revision {}", answer["revision"]);
        report(&self.client.output, &answer, self.dry_run, &done)?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Arguments of `dgate diff`.
#[derive(clap::Args)]
#[command(mut_arg("files", |files| files.required(false).required_unless_present("config")))]
pub(in crate::cli) struct Diff {
    #[command(flatten)]
    input: BundleFiles,
    /// Show what a reload (SIGHUP) of this configuration file would change
    #[arg(short, long, value_name = "FILE", value_hint = ValueHint::FilePath,
        conflicts_with_all = ["files", "prune", "bypass_document_validation"])]
    config: Option<PathBuf>,
    /// Exit with code 3 if there are differences
    #[arg(long)]
    exit_code: bool,
    #[command(flatten)]
    client: Client,
}

impl Diff {
    pub(super) fn run(&self) -> Result<ExitCode, Failure> {
        let query = ApplyQuery {
            dry_run: true,
            reload: self.config.is_some(),
            ..ApplyQuery::default()
        };
        let (api, merged, mut answer) = match &self.config {
            None => self.input.send(&self.client, "diff", query)?,
            Some(config) => {
                let merged = Merged::of_config(config, "diff")?;
                let (api, answer) = send(&self.client, "diff", &merged, &query)?;
                (api, merged, answer)
            }
        };
        for change in answer["changes"].as_array_mut().into_iter().flatten() {
            complete(change, &api, &merged)?;
        }
        let paint = Paint::for_stdout();
        let none = answer["changes"].as_array().is_none_or(Vec::is_empty);
        if none && self.client.output.is_for_people() {
            note("nothing would change");
        }
        unless_closed(self.client.output.show(&answer, |answer| {
            changes::detailed(&answer["changes"], paint) + &parts::unlisted(answer)
        }))?;
        match self.exit_code && !none {
            true => Ok(ExitCode::from(DIFFERENT)),
            false => Ok(ExitCode::SUCCESS),
        }
    }
}

/// Adds the resource before and after a change, if the response does not contain them.
fn complete(change: &mut Value, api: &Api, merged: &Merged) -> Result<(), Failure> {
    let text = |name: &str| change[name].as_str().unwrap_or_default();
    let (op, key) = (text("op"), text("key").to_owned());
    // An unknown kind is shown without its fields.
    let Some(kind) = Kind::parse(text("kind")) else {
        return Ok(());
    };
    let (is_new, is_gone) = (op == "create", op == "delete");
    if change.get("before").is_none() && !is_new {
        let target = Target::parse(kind, &key)?;
        let mut before = api.call(&target.get(), None)?.json().unwrap_or_default();
        if let Some(fields) = before.as_object_mut() {
            fields.retain(|name, _| !READ_ONLY.contains(&name.as_str()));
        }
        change["before"] = before;
    }
    if change.get("after").is_none() && !is_gone {
        change["after"] = declared(&merged.json, kind, &key);
    }
    // A backup has the private keys of automatic certificates in such records.
    let mut path = key.splitn(3, '/');
    let [namespace, collection] = [path.next(), path.next()].map(Option::unwrap_or_default);
    if kind == Kind::Document
        && is_sealed(&crate::resource::Key::document(namespace, collection, ""))
    {
        for side in ["before", "after"] {
            change[side]
                .as_object_mut()
                .map(|fields| fields.remove("data"));
        }
    }
    Ok(())
}

/// The resource with this key in the bundle, in the format of the gateway's responses: without defaults and sensitive
/// fields.
fn declared(bundle: &Value, kind: Kind, key: &str) -> Value {
    let read = |item| Spec::read(kind, &Node::from_json(item), "").ok();
    let mut specs = items(&bundle[kind.plural()]).iter().filter_map(read);
    let found = specs.find(|spec| spec.key().path() == key);
    found.map_or(Value::Null, |spec| spec.to_json())
}
