//! `dgate rollout`: starts, shows and controls rollouts.

mod apply;
mod diff;
mod flag;
mod settings;
mod start;
mod stats;
mod view;
mod watch;

pub(super) use apply::roll_out;
pub(super) use flag::RolloutFlag;
pub(super) use settings::Settings;

use crate::Program;
use std::process::ExitCode;

use super::failure::Failure;
use super::http::Api;
use super::output::{OutputFormat, note};
use super::pages::pages;
use super::received::{WithRawJson, json_list, parse};
use super::write_response::{show_dry_run, warn};
use super::{Client, WriteOptions};
use dgate_api::endpoints::{
    ABORT_ROLLOUT, END_ROLLOUT_STEP, GET_ROLLOUT, LIST_ROLLOUTS, PAUSE_ROLLOUT, PROMOTE_ROLLOUT,
    RESUME_ROLLOUT,
};
use dgate_api::line::RequestLine;
use dgate_api::messages::{self, StepQuery};

const HINT: &str = "`dgate rollout list` shows the rollouts";

const ACTION_HINT: &str =
    "`dgate rollout list` shows the rollouts, and `dgate undo REVISION` reverts a completed one";

/// The subcommands.
#[derive(clap::Subcommand)]
pub enum Rollout {
    /// Start a rollout from files and print its ID
    ///
    /// For example: dgate rollout start -f pricing.yaml --steps 5%,50% --interval 1m --watch
    Start(Box<start::Start>),
    /// List rollouts, newest first
    List(List),
    /// Show a rollout, with statistics for both versions
    ///
    /// If no ID is given and no rollout is in progress, this shows the most recent rollout.
    Status(RolloutArg),
    /// Follow a rollout until it ends
    ///
    /// The exit code is 0 if it completed, and 1 if it was rolled back or aborted. Ctrl-C does not
    /// stop the rollout.
    ///
    /// If no ID is given and no rollout is in progress, this shows the result of the most recent
    /// rollout.
    Watch(RolloutArg),
    /// Show how the two versions' responses differ during the `shadow` step
    ///
    /// For example: dgate rollout diff --ignore etag,updated_at
    ///
    /// If no ID is given and no rollout is in progress, this shows the most recent rollout.
    Diff(diff::Diff),
    /// Pause a rollout at its current traffic percentage
    Pause(Action),
    /// Resume a paused rollout at the same step, and reset its statistics
    Resume(Action),
    /// End the current step now, such as `hold`; after the last step, commit the change
    Next(Next),
    /// Commit the change for all traffic now, regardless of the guard
    Promote(Action),
    /// Return all traffic to the live version, and discard the change
    Abort(Action),
}

/// Arguments of `dgate rollout list`.
#[derive(clap::Args)]
pub struct List {
    /// Maximum number of rollouts
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 20)]
    limit: usize,
    #[command(flatten)]
    client: Client,
}

/// A rollout, by its id.
#[derive(clap::Args)]
pub struct RolloutArg {
    /// Rollout ID; optional if only one rollout is in progress
    #[arg(value_name = "ID")]
    id: Option<u64>,
    #[command(flatten)]
    client: Client,
}

/// Arguments of a command that controls a rollout.
#[derive(clap::Args)]
pub struct Action {
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    target: RolloutArg,
}

/// Arguments of `dgate rollout next`.
#[derive(clap::Args)]
pub struct Next {
    /// Fail unless the rollout is at this step (starting from 1), so that retrying the command
    /// cannot skip a step
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    step: Option<u64>,
    #[command(flatten)]
    action: Action,
}

impl Rollout {
    pub(super) fn run(&self, program: &Program) -> Result<ExitCode, Failure> {
        match self {
            Self::Start(start) => return start.run(program),
            Self::Watch(target) => {
                let (api, rollout) = target.read("rollout watch")?;
                return watch::follow(&api, vec![rollout], &target.client.output);
            }
            Self::List(list) => list.run()?,
            Self::Status(target) => {
                let (_, rollout) = target.read("rollout status")?;
                target
                    .client
                    .output
                    .show(&rollout.json, |_| view::details(&rollout))?;
            }
            Self::Diff(diff) => diff.run()?,
            Self::Pause(action) => action.run("pause", |id| PAUSE_ROLLOUT.line_with_path(&[id]))?,
            Self::Resume(action) => {
                action.run("resume", |id| RESUME_ROLLOUT.line_with_path(&[id]))?
            }
            Self::Next(Next { step, action }) => {
                let query = StepQuery {
                    step: step.map(|step| (step - 1) as usize),
                    ..StepQuery::default()
                };
                action.run("next", |id| END_ROLLOUT_STEP.line(&[id], &query))?;
            }
            Self::Promote(action) => {
                action.run("promote", |id| PROMOTE_ROLLOUT.line_with_path(&[id]))?
            }
            Self::Abort(action) => action.run("abort", |id| ABORT_ROLLOUT.line_with_path(&[id]))?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl List {
    fn run(&self) -> Result<(), Failure> {
        let api = self.client.connection.open()?;
        let output = &self.client.output;
        let items = pages(
            &api,
            &LIST_ROLLOUTS.line_with_path(&[]),
            Some(self.limit),
            "rollout list",
        )?;
        if items.is_empty() && output.form == OutputFormat::Table {
            note("no rollouts");
            return Ok(());
        }
        Ok(output.show(&json_list(&items), |_| view::list(&items))?)
    }
}

/// The behavior when no ID is given and no rollout is in progress.
enum Fallback {
    Newest,
    Fail,
}

impl RolloutArg {
    fn read(&self, operation: &str) -> Result<(Api, WithRawJson<messages::Rollout>), Failure> {
        let api = self.client.connection.open()?;
        // A rollout can end between `start` and `watch`, and its result is still of interest.
        let id = self.id(&api, operation, Fallback::Newest)?;
        let rollout = api
            .call(&GET_ROLLOUT.line_with_path(&[&id]), None)?
            .read(operation, HINT)?;
        Ok((api, rollout))
    }

    /// Resolves the rollout ID, defaulting to the only rollout in progress.
    fn id(&self, api: &Api, operation: &str, fallback: Fallback) -> Result<String, Failure> {
        if let Some(id) = self.id {
            return Ok(id.to_string());
        }
        let all: Vec<messages::Rollout> =
            pages(api, &LIST_ROLLOUTS.line_with_path(&[]), None, operation)?;
        let active: Vec<_> = all
            .iter()
            .filter(|rollout| rollout.is_in_progress())
            .collect();
        if active.len() > 1 {
            let names: Vec<_> = active
                .iter()
                .map(|rollout| format!("{} ({})", rollout.id, rollout.settings.namespace))
                .collect();
            let cause = format!("several rollouts are in progress: {}", names.join(", "));
            return Err(Failure::new(
                operation,
                cause,
                format!("specify one: dgate {operation} ID"),
            ));
        }
        let (found, hint) = match fallback {
            Fallback::Newest if active.is_empty() => (all.first(), HINT),
            _ => (active.first().copied(), ACTION_HINT),
        };
        let rollout =
            found.ok_or_else(|| Failure::new(operation, "no rollout is in progress", hint))?;
        Ok(rollout.id.to_string())
    }
}

impl Action {
    /// Performs the action. `line` builds the request from the rollout ID.
    fn run(&self, name: &str, line: impl FnOnce(&str) -> RequestLine) -> Result<(), Failure> {
        let operation = format!("rollout {name}");
        let client = &self.target.client;
        let api = client.connection.open()?;
        let id = self.target.id(&api, &operation, Fallback::Fail)?;
        let response = api.call(&self.options.add_to(line(&id)), None)?;
        let response = response.or_fail(&operation, ACTION_HINT)?;
        if self.options.dry_run {
            show_dry_run(&client.output, &response)
        } else {
            warn(&response);
            let rollout = parse::<messages::Rollout>(&response)?;
            client
                .output
                .show_change(&response, |_| view::headline(&rollout))?;
            if client.output.is_human_readable()
                && rollout.is_completed()
                && let Some(revision) = rollout.revision
            {
                note(&format!("`dgate undo {revision}` reverts this rollout"));
            }
            Ok(())
        }
    }
}
