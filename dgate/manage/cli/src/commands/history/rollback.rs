//! `dgate rollback` returns to the resources of an earlier revision. `dgate undo` reverts one
//! revision, and keeps later ones.

use http::StatusCode;
use serde_json::json;

use super::HINT;
use crate::commands::apply::report;
use crate::commands::failure::Failure;
use crate::commands::received::WithRawJson;
use crate::commands::write_response::warn;
use crate::commands::{Client, WriteOptions};
use dgate_api::endpoints::ROLLBACK;
use dgate_api::messages::{self, Applied, RollbackQuery};
use dgate_model::config::Diagnostic;

/// Arguments of `dgate rollback`.
#[derive(clap::Args)]
pub struct Rollback {
    /// Revision number to roll back to
    #[arg(value_name = "ID")]
    id: u64,
    #[command(flatten)]
    settings: Settings,
}

/// Arguments of `dgate undo`.
#[derive(clap::Args)]
pub struct Undo {
    /// Revision number to revert
    #[arg(value_name = "ID")]
    id: u64,
    #[command(flatten)]
    settings: Settings,
}

#[derive(clap::Args)]
struct Settings {
    /// Fail if an affected resource was modified after this revision
    #[arg(long, value_name = "REVISION")]
    expect: Option<u64>,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    client: Client,
}

impl Rollback {
    pub(in crate::commands) fn run(&self) -> Result<(), Failure> {
        let id = self.id;
        let to = Some(self.id);
        let body = messages::Rollback {
            to,
            ..Default::default()
        };
        let referenced_hint =
            "a rollback does not change documents and secrets: delete these first, then roll back";
        let operation = format!("rollback to revision {id}");
        let response = self.settings.send(body, &operation, referenced_hint)?;
        let revision = response.revision;
        let undo = if revision > 1 {
            format!(" (undo: dgate rollback {})", revision - 1)
        } else {
            String::new()
        };
        let success_message = format!("revision {revision}, restored from revision {id}{undo}");
        self.settings.report(&response, &success_message)
    }
}

impl Undo {
    pub(in crate::commands) fn run(&self) -> Result<(), Failure> {
        let id = self.id;
        let undo = Some(self.id);
        let body = messages::Rollback {
            undo,
            ..Default::default()
        };
        let referenced_hint = "these resources depend on something that the revision created: delete or change them first";
        let operation = format!("undo revision {id}");
        let response = self.settings.send(body, &operation, referenced_hint)?;
        let revision = response.revision;
        let success_message =
            format!("revision {revision}, reverts revision {id} (undo: dgate undo {revision})");
        self.settings.report(&response, &success_message)
    }
}

impl Settings {
    /// Sends the rollback request. `referenced_hint` is shown if a resource cannot be deleted
    /// because it is still referenced.
    fn send(
        &self,
        mut body: messages::Rollback,
        operation: &str,
        referenced_hint: &str,
    ) -> Result<WithRawJson<Applied>, Failure> {
        body.message.clone_from(&self.options.message);
        let line = ROLLBACK.line_with_query(&RollbackQuery {
            dry_run: self.options.dry_run,
            unchanged_since: self.expect,
            message: None,
        });
        let api = self.client.connection.open()?;
        let response = api.call(&line, Some(&json!(body)))?;
        let problem = match response.json() {
            Ok(body) => return WithRawJson::new(body),
            Err(problem) => problem,
        };
        let is_referenced = problem.is_referenced();
        let hint = match problem.status {
            StatusCode::CONFLICT | StatusCode::UNPROCESSABLE_ENTITY => {
                "nothing was changed; `dgate revisions KIND KEY` shows the later changes of a resource"
            }
            _ => HINT,
        };
        let failure = problem.into_failure(operation, hint, Diagnostic::to_string);
        if is_referenced {
            return Err(failure.with_hint(referenced_hint));
        }
        Err(failure)
    }

    fn report(
        &self,
        response: &WithRawJson<Applied>,
        success_message: &str,
    ) -> Result<(), Failure> {
        warn(&response.json);
        report(
            &self.client.output,
            response,
            self.options.dry_run,
            success_message,
        )
    }
}
