//! `dgate rollout start` and `dgate apply --rollout`. The gateway validates the settings and has their defaults.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::ValueHint;
use http::{Method, StatusCode};
use serde_json::{Map, Value, json};

use super::{PATH, view, watch};
use crate::cli::client::apply::while_waiting;
use crate::cli::client::backup::Passphrase;
use crate::cli::client::bundle::Merged;
use crate::cli::client::failure::Failure;
use crate::cli::client::http::Api;
use crate::cli::client::output::{Form, Paint, print};
use crate::cli::client::write::warn;
use crate::cli::client::{Client, changes};
use crate::cli::words::Words;
use crate::config::{Diagnostic, steps};

/// Arguments of `dgate rollout start`.
#[derive(clap::Args)]
pub(in crate::cli) struct Start {
    /// Bundles, or configuration files with `resources`; `-` for stdin. Several files are one change
    #[arg(short = 'f', long = "file", required = true, num_args = 1.., value_name = "FILE", value_hint = ValueHint::FilePath)]
    files: Vec<PathBuf>,
    /// Namespace of the rollout, and of resources that name none (default: the one that all resources name, or
    /// `default`)
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Increasing shares of the traffic; the change is committed after the last one (default: 1%,10%,50%)
    #[arg(long, value_name = "SHARES", value_delimiter = ',')]
    steps: Option<Vec<String>>,
    /// Minimum time in each step (default: 5m)
    #[arg(long, value_name = "DURATION")]
    interval: Option<String>,
    /// What keeps a client on one version: `client_ip` (default), `consumer`, `header:NAME`, `cookie:NAME` or `none`
    #[arg(long, value_name = "KEY")]
    sticky: Option<String>,
    /// Requests with this header always get the candidate
    #[arg(long, value_name = "HEADER=VALUE", value_parser = pair)]
    preview: Option<(String, String)>,
    /// How much worse the candidate may be; `none` turns a limit off (default:
    /// `min_requests=200,error_ratio=1%,latency_p99=20%,module_limits=0`)
    #[arg(long, value_name = "NAME=VALUE", value_delimiter = ',', value_parser = pair)]
    guard: Vec<(String, String)>,
    /// What happens if the candidate fails the guard (default: rollback)
    #[arg(long, value_name = "ACTION", value_parser = ["rollback", "pause"])]
    on_failure: Option<String>,
    /// Comment for the rollout and its revision
    #[arg(short, long, value_name = "TEXT", allow_hyphen_values = true, value_parser = Words)]
    message: Option<String>,
    /// Follow the rollout until it ends, like `dgate rollout watch`
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    client: Client,
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

impl Start {
    pub(super) fn run(&self) -> Result<ExitCode, Failure> {
        let what = "rollout start";
        let merged = Merged::read(&self.files, &Passphrase::default(), what)?;
        let (api, output) = (self.client.connection.open()?, &self.client.output);
        let rollout = send(&api, what, &merged, self.settings())?;
        let id = format!("{}\n", rollout["id"]);
        if !self.watch {
            output.done(&rollout, |_| id)?;
            return Ok(ExitCode::SUCCESS);
        }
        // In the other formats, the first record of the watch has the id.
        if output.form == Form::Table && !output.quiet {
            watch::unless_closed(print(&id))?;
        }
        watch::follow(&api, rollout, output)
    }

    fn settings(&self) -> Value {
        let limit = |(name, value): &(String, String)| {
            let number = value.parse::<u64>();
            (name.clone(), number.map_or(json!(value), Value::from))
        };
        let guard: Map<_, _> = self.guard.iter().map(limit).collect();
        let preview = self.preview.as_ref();
        json!({
            "namespace": self.namespace,
            "steps": self.steps,
            "interval": self.interval,
            "sticky": self.sticky,
            "preview": preview.map(|(header, value)| json!({"header": header, "value": value})),
            "guard": guard,
            "on_failure": self.on_failure,
            "message": self.message,
        })
    }
}

/// Starts the rollout of `dgate apply --rollout`.
pub(in crate::cli::client) fn with_defaults(
    client: &Client,
    merged: &Merged,
    message: Option<&str>,
) -> Result<(), Failure> {
    let api = client.connection.open()?;
    let rollout = send(&api, "apply", merged, json!({"message": message}))?;
    Ok(client.output.done(&rollout, |rollout| {
        changes::list(&rollout["changes"], Paint::for_stdout()) + &view::headline(rollout)
    })?)
}

/// Starts a rollout with the settings in `body`. Those that are null get their default.
fn send(api: &Api, what: &str, merged: &Merged, mut body: Value) -> Result<Value, Failure> {
    if !merged.apart.is_empty() {
        let cause = "the backup contains documents, which cannot be rolled out";
        return Err(Failure::new(what, cause, "use `dgate apply -f FILE`"));
    }
    if body["namespace"].is_null() {
        body["namespace"] = json!(common_namespace(&merged.json));
    }
    body["changes"] = merged.json.clone();
    if let Some(fields) = body.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    let answer = while_waiting(
        &format!("{what}: {} resources to {}", merged.len(), api.base()),
        || api.call(Method::POST, PATH, Some(&body)),
    )?;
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
fn place(merged: &Merged, error: &Diagnostic) -> String {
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
        (Some(field), _) => format!("--{}: {}", field.replace('_', "-"), error.detail),
        (None, _) => error.to_string(),
    }
}
