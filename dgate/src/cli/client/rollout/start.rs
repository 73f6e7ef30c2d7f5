//! `dgate rollout start`: starts one rollout, or fails.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::ValueHint;
use http::StatusCode;
use serde_json::Value;

use super::settings::Settings;
use super::watch;
use crate::admin::endpoints::START_ROLLOUT;
use crate::cli::client::Client;
use crate::cli::client::backup::Passphrase;
use crate::cli::client::bundle::Merged;
use crate::cli::client::failure::{Failure, unless_closed};
use crate::cli::client::http::Api;
use crate::cli::client::output::print;
use crate::cli::client::progress;
use crate::cli::client::write::warn;
use crate::cli::words::Words;
use crate::config::{Diagnostic, steps};

/// Arguments of `dgate rollout start`.
#[derive(clap::Args)]
pub(in crate::cli) struct Start {
    /// Bundles, or configuration files with `resources`; `-` for stdin. Several files are one change
    #[arg(short = 'f', long = "file", required = true, num_args = 1.., value_name = "FILE", value_hint = ValueHint::FilePath)]
    files: Vec<PathBuf>,
    /// Comment for the rollout and its revision
    #[arg(short, long, value_name = "TEXT", allow_hyphen_values = true, value_parser = Words)]
    message: Option<String>,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    client: Client,
}

impl Start {
    pub(super) fn run(&self) -> Result<ExitCode, Failure> {
        let what = "rollout start";
        let merged = Merged::read(
            &self.files,
            &Passphrase::default(),
            &self.client.connection,
            what,
        )?;
        let (api, output) = (self.client.connection.open()?, &self.client.output);
        let settings = self.settings.to_json(self.message.as_deref())?;
        let rollout = send(&api, what, &merged, body(what, &merged, settings)?)?;
        let id = format!("{}\n", rollout["id"]);
        if !self.settings.watch {
            output.done(&rollout, |_| id)?;
            return Ok(ExitCode::SUCCESS);
        }
        // In the other formats, the first record of the watch has the id.
        if output.is_for_people() {
            unless_closed(print(&id))?;
        }
        watch::follow(&api, vec![rollout], output)
    }
}

/// The body of a request with these settings. Those that are null get their default.
pub(super) fn body(what: &str, merged: &Merged, mut body: Value) -> Result<Value, Failure> {
    if !merged.apart.is_empty() {
        let cause = "the backup contains documents, which cannot be rolled out";
        return Err(Failure::new(what, cause, "use `dgate apply -f FILE`"));
    }
    body["changes"] = merged.json.clone();
    if let Some(fields) = body.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    Ok(body)
}

/// Starts a rollout.
pub(super) fn send(
    api: &Api,
    what: &str,
    merged: &Merged,
    mut body: Value,
) -> Result<Value, Failure> {
    if let (None, Some(namespace)) = (body.get("namespace"), common_namespace(&merged.json)) {
        body["namespace"] = namespace.into();
    }
    let answer = progress::during(what, &merged.on_the_way_to(api.base()), || {
        api.call(&START_ROLLOUT.at(&[]), Some(&body))
    })?;
    let rollout = answer.json().map_err(|problem| {
        let hint = match problem.status {
            StatusCode::CONFLICT => "nothing was started; `dgate rollout list` shows the rollouts",
            _ => "nothing was started; `dgate diff -f FILE` shows what a file would change",
        };
        problem.of(what, hint, |error| place(merged, error))
    })?;
    warn(&rollout);
    Ok(rollout)
}

/// The namespace that all resources of a bundle name.
fn common_namespace(bundle: &Value) -> Option<&str> {
    let lists = bundle.as_object()?.iter();
    let mut names = lists
        .filter(|(kind, _)| *kind != "namespaces")
        .filter_map(|(_, items)| items.as_array())
        .flatten()
        .map(|item| item["namespace"].as_str());
    let first = names.next()??;
    names.all(|name| name == Some(first)).then_some(first)
}

/// Formats an error with its position in a file, or with the option that caused it.
pub(super) fn place(merged: &Merged, error: &Diagnostic) -> String {
    if let Some(pointer) = error.pointer.strip_prefix("/changes") {
        return merged.place(&Diagnostic {
            pointer: pointer.to_owned(),
            detail: error.detail.replace(" at /changes/", " at /"),
            ..error.clone()
        });
    }
    let mut path = steps(&error.pointer);
    match (path.next(), path.next()) {
        (Some(field), Some(name)) if field == "guard" => {
            format!("--guard {name}: {}", error.detail)
        }
        (Some(field), Some(name)) if field == "notify" && name == "secret" => {
            format!("--notify-secret: {}", error.detail)
        }
        (Some(field), _) => format!("--{}: {}", field.replace('_', "-"), error.detail),
        (None, _) => error.to_string(),
    }
}
