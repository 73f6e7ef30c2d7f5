//! What the commands that write have in common: their query, their warnings and the output of a dry run.

use serde_json::Value;

use super::failure::Failure;
use super::output::{Output, Paint, note};
use super::{Trial, changes};
use dgate_api::messages::WriteQuery;

/// The query for `--dry-run` and `--message`.
pub(super) fn query(trial: &Trial) -> WriteQuery {
    WriteQuery {
        dry_run: trial.dry_run,
        message: trial.message.clone(),
    }
}

/// Prints the response of a dry run, with the changed lines of each resource. It is printed with `--quiet` too, because
/// it is the only result.
pub(super) fn show_dry_run(output: &Output, answer: &Value) -> Result<(), Failure> {
    warn(answer);
    let people = |answer: &Value| {
        let lines = changes::detailed(&answer["changes"], Paint::for_stdout());
        let revision = &answer["revision"];
        format!("{lines}nothing was changed: this is a dry run, at revision {revision}\n")
    };
    Ok(output.show(answer, people)?)
}

/// Prints the warnings in a response.
pub(super) fn warn(answer: &Value) {
    for warning in answer["warnings"].as_array().into_iter().flatten() {
        let text = |name: &str| warning[name].as_str().unwrap_or_default();
        let [kind, key, detail] = ["kind", "key", "detail"].map(text);
        note(&format!("warning: {kind} {key}: {detail}"));
    }
}
