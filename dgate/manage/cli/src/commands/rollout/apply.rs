//! `dgate apply --rollout` rolls out what differs between files and the live configuration. The
//! gateway decides whether that starts a rollout, continues one or aborts one, so a deployment
//! pipeline can repeat the command.

use std::process::ExitCode;

use serde_json::Value;

use super::settings::Settings;
use super::{start, view, watch};
use crate::commands::bundle::MergedBundle;
use crate::commands::failure::{Failure, ignore_closed_output};
use crate::commands::http::Api;
use crate::commands::output::{Colors, Output, OutputFormat, format_record, note, print};
use crate::commands::received::WithRawJson;
use crate::commands::wait::Wait;
use crate::commands::write_response::warn;
use crate::commands::{Client, changes, progress};
use dgate_api::endpoints::APPLY_WITH_ROLLOUTS;
use dgate_api::messages::{RolledOut, Rollout, RolloutApplyQuery};

const OPERATION: &str = "apply";

const HINT: &str =
    "`dgate diff -f FILE` shows what a file would change; the command can be repeated";

/// Retains the raw JSON of both the response and each rollout, for JSON and YAML output.
type Response = WithRawJson<RolledOut<WithRawJson<Rollout>>>;

/// Rolls out what differs between the files and the live version.
pub(in crate::commands) fn roll_out(
    client: &Client,
    merged: &MergedBundle,
    settings: &Settings,
    message: Option<&str>,
    query: &RolloutApplyQuery,
    wait: Option<Wait>,
) -> Result<ExitCode, Failure> {
    let api = client.connection.open()?;
    let output = &client.output;
    let body = start::body(OPERATION, merged, settings.to_json(message)?)?;
    let response = send(&api, merged, &body, query)?;
    for rollout in &response.rollouts {
        if !response.started.contains(&rollout.id) {
            warn_of_ignored_settings(rollout, &body);
        }
    }
    let show = || ignore_closed_output(show(&response, output, settings.watch));
    match wait {
        Some(wait) => wait.for_nodes(response.applied.revision, output, show)?,
        None => show()?,
    }
    if settings.watch {
        watch::follow(&api, response.message.rollouts, output)
    } else {
        Ok(ExitCode::SUCCESS)
    }
}

fn send(
    api: &Api,
    merged: &MergedBundle,
    body: &Value,
    query: &RolloutApplyQuery,
) -> Result<Response, Failure> {
    let response = progress::during(OPERATION, &merged.progress_text(api.base_url()), || {
        api.call(&APPLY_WITH_ROLLOUTS.line_with_query(query), Some(body))
    })?;
    match response.json() {
        Ok(response) => {
            warn(&response);
            WithRawJson::new(response)
        }
        Err(problem) => {
            Err(problem.into_failure(OPERATION, HINT, |error| start::format_error(merged, error)))
        }
    }
}

/// Warns that a rollout already in progress keeps its original settings. `notify` is write-only, so
/// the gateway compares it instead.
fn warn_of_ignored_settings(rollout: &WithRawJson<Rollout>, body: &Value) {
    let differs = |name: &&str| match (&body[*name], &rollout.json[*name]) {
        (Value::Null, _) => false,
        (Value::Object(requested), effective) => requested
            .iter()
            .any(|(name, value)| *value != effective[name]),
        (requested, effective) => requested != effective,
    };
    let names: Vec<_> = [
        "steps",
        "interval",
        "deadline",
        "sticky",
        "preview",
        "guard",
        "on_failure",
        "on_untried",
        "message",
    ]
    .into_iter()
    .filter(differs)
    .collect();
    if !names.is_empty() {
        let id = rollout.id;
        let names = names.join(", ");
        note(&format!(
            "rollout {id} already contains this change, and keeps its {names}: abort it to start again"
        ));
    }
}

/// Prints the result. JSON and YAML output contains each rollout, or the whole response if there
/// are none. With `--watch`, the watcher prints the rollouts instead.
fn show(response: &Response, output: &Output, watch: bool) -> std::io::Result<()> {
    let rollouts = &response.rollouts;
    match output.form {
        _ if output.quiet => Ok(()),
        OutputFormat::Table => print(&format_summary(response, watch)),
        _ if rollouts.is_empty() && watch => print(&format_record(&response.json, output.form)),
        _ if rollouts.is_empty() => output.show(&response.json, |_| String::new()),
        _ if watch => Ok(()),
        _ if rollouts.len() == 1 => output.show(&rollouts[0].json, |_| String::new()),
        form => rollouts
            .iter()
            .try_for_each(|rollout| print(&format_record(&rollout.json, form))),
    }
}

fn format_summary(response: &Response, watch: bool) -> String {
    let colors = Colors::for_stdout();
    let revision = response.applied.revision;
    let mut text = changes::list(&response.applied.changes, colors);
    if !text.is_empty() {
        text += &format!("applied without a rollout: revision {revision}\n");
    } else if response.rollouts.is_empty() {
        text += &format!("nothing to change, revision {revision}\n");
    }
    for rollout in &response.aborted {
        text += &view::headline(rollout);
    }
    for rollout in &response.rollouts {
        text += &changes::list(&rollout.changes, colors);
        if !watch {
            text += &view::headline(rollout);
        }
    }
    text
}
