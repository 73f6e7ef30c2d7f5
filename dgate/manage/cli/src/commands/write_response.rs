//! Shared handling of Admin API writes: builds their query, and prints warnings and dry-run
//! results.

use serde_json::Value;

use super::failure::Failure;
use super::output::{Colors, Output, note};
use super::received::parse;
use super::{WriteOptions, changes};
use dgate_api::messages::{Applied, ChangeWarning, WriteMetadata, WriteQuery};

/// The query for `--dry-run` and `--message`.
pub(super) fn query(options: &WriteOptions) -> WriteQuery {
    WriteQuery {
        dry_run: options.dry_run,
        message: options.message.clone(),
    }
}

/// Prints the response of a dry run, with the changed lines of each resource. It is printed with
/// `--quiet` too, because it is the only result.
pub(super) fn show_dry_run(output: &Output, response: &Value) -> Result<(), Failure> {
    warn(response);
    let applied: Applied = parse(response)?;
    let render_text = |_: &Value| {
        let lines = changes::detailed(&applied.changes, Colors::for_stdout());
        let revision = applied.revision;
        format!("{lines}nothing was changed: this is a dry run, at revision {revision}\n")
    };
    Ok(output.show(response, render_text)?)
}

/// Extracts the revision and warnings from a resource or a write response.
pub(super) fn metadata(response: &Value) -> WriteMetadata {
    parse(response).unwrap_or_default()
}

/// Prints the warnings in a response.
pub(super) fn warn(response: &Value) {
    for warning in metadata(response).warnings {
        let ChangeWarning {
            kind, key, detail, ..
        } = warning;
        note(&format!("warning: {kind} {key}: {detail}"));
    }
}
