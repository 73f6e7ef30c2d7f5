//! The `--rollout` option of `dgate put`, `patch`, `delete` and `plugin`, which releases the change
//! as a canary.
//!
//! It sends the same request as `dgate rollout start`. On every gateway release, that request
//! either starts a rollout or fails, so the change can never reach all clients immediately.

use std::process::ExitCode;

use http::StatusCode;
use serde_json::{Value, json};

use super::settings::Settings;
use super::{start, view, watch};
use crate::commands::failure::{Failure, Problem, ignore_closed_output};
use crate::commands::http::Api;
use crate::commands::output::{Colors, Output, note, print};
use crate::commands::received::WithRawJson;
use crate::commands::target::Target;
use crate::commands::write_response::{metadata, show_dry_run, warn};
use crate::commands::{WriteOptions, changes};
use dgate_api::endpoints::ABORT_ROLLOUT;
use dgate_api::merge_patch::merge;
use dgate_api::messages::{Change, Rollout};
use dgate_model::config::joined::Mask;
use dgate_model::resource::Kind;
use dgate_model::resource::rollout::supports_rollout;

/// `--rollout`, with the settings of the rollout.
#[derive(clap::Args)]
#[command(mut_arg("namespace", |option| option.hide(true)))]
#[command(mut_arg("watch", |flag| flag.conflicts_with("dry_run")))]
pub(crate) struct RolloutFlag {
    /// Release this route, service or module change as a canary: shift traffic gradually, and roll
    /// back if it performs worse
    #[arg(long, help_heading = "Rollout")]
    rollout: bool,
    #[command(flatten)]
    settings: Settings,
}

impl RolloutFlag {
    /// Returns `--namespace`, for an operation on documents, which rejects all other options.
    pub(in crate::commands) fn only_namespace(
        &self,
        operation: &str,
    ) -> Result<Option<&str>, Failure> {
        if self.rollout || self.settings.first_option_except_namespace().is_some() {
            let cause = "a rollout changes routes, services and modules, but not documents";
            return Err(Failure::usage(operation, cause, DIRECT_HINT));
        }
        Ok(self.settings.namespace.as_deref())
    }

    /// Validates the options and returns the requested rollout, or `None` without `--rollout`.
    pub(in crate::commands) fn requested<'a>(
        &'a self,
        kind: Kind,
        operation: &'a str,
        options: &'a WriteOptions,
        output: &'a Output,
    ) -> Result<Option<NewRollout<'a>>, Failure> {
        if self.settings.namespace.is_some() {
            let hint = "write the key as NAMESPACE/NAME";
            return Err(Failure::usage(
                operation,
                "unexpected option --namespace",
                hint,
            ));
        }
        if !self.rollout {
            self.settings.require_none(operation)?;
            return Ok(None);
        }
        if !supports_rollout(kind) {
            let cause = format!(
                "a rollout changes routes, services and modules, and a {kind} cannot have two versions at the same time"
            );
            return Err(Failure::usage(operation, cause, DIRECT_HINT));
        }
        Ok(Some(NewRollout {
            settings: &self.settings,
            operation,
            options,
            output,
            mask: Mask::default(),
        }))
    }
}

const DIRECT_HINT: &str =
    "nothing was changed; without --rollout, the change applies to all clients immediately";

/// Converts resource errors to a failure, as the command would without `--rollout`.
type ToFailure<'a> = &'a dyn Fn(Problem) -> Failure;

/// A rollout that a command is about to start.
pub(in crate::commands) struct NewRollout<'a> {
    settings: &'a Settings,
    operation: &'a str,
    options: &'a WriteOptions,
    output: &'a Output,
    /// Hides the values of variables in a dry run.
    pub(in crate::commands) mask: Mask,
}

impl NewRollout<'_> {
    /// Rolls out the resources of a bundle.
    pub(in crate::commands) fn put_all(
        &self,
        api: &Api,
        bundle: Value,
        to_failure: ToFailure<'_>,
    ) -> Result<ExitCode, Failure> {
        let started = self.start(api, &self.body(bundle)?, "/changes", to_failure)?;
        self.report(api, started)
    }

    /// Rolls out `patch` applied to `live`, the previously fetched resource.
    pub(in crate::commands) fn patch(
        &self,
        api: &Api,
        target: &Target,
        mut live: Value,
        patch: Value,
        to_failure: ToFailure<'_>,
    ) -> Result<ExitCode, Failure> {
        let read_revision = metadata(&live).revision;
        // Use the stored namespace, because the key may contain an alias.
        let namespace = live["namespace"].as_str().unwrap_or("default");
        let target = target.clone().with_namespace(namespace.to_owned());
        merge(&mut live, patch);
        let started = self.start_resource(api, &target, live, to_failure)?;
        if let Some(rollout) = &started {
            self.abort_if_outdated(api, &target, read_revision, rollout.id)?;
        }
        self.report(api, started)
    }

    /// Rolls out the deletions that a dry run has reported.
    pub(in crate::commands) fn delete(
        &self,
        api: &Api,
        deletions: &[Change],
    ) -> Result<ExitCode, Failure> {
        let mut body = self.body(json!({}))?;
        body["namespace"] = deletions
            .first()
            .and_then(|first| first.key.split('/').next())
            .into();
        body["delete"] = deletions
            .iter()
            .map(|Change { kind, key, .. }| json!({"kind": kind, "key": key}))
            .collect();
        let started = self.start(api, &body, "/changes", &|problem| {
            problem.into_failure(self.operation, "nothing was started", ToString::to_string)
        })?;
        self.report(api, started)
    }

    fn body(&self, bundle: Value) -> Result<Value, Failure> {
        let settings = self.settings.to_json(self.options.message.as_deref())?;
        Ok(start::with_namespace(start::with_changes(settings, bundle)))
    }

    /// Starts a rollout of a complete resource. Pass the result to [`Self::report`].
    pub(in crate::commands) fn start_resource(
        &self,
        api: &Api,
        target: &Target,
        mut resource: Value,
        to_failure: ToFailure<'_>,
    ) -> Result<Option<WithRawJson<Rollout>>, Failure> {
        if let Some(fields) = resource.as_object_mut() {
            for (field, key_segment) in ["namespace", "name"].into_iter().zip(target.segments()) {
                let field_value = fields.entry(field).or_insert(key_segment.into());
                if *field_value != key_segment {
                    let line = format!(
                        "  `{field}` is {field_value}, but the key has `{key_segment}`: remove the field, or change the key"
                    );
                    return Err(Failure::invalid(self.operation, vec![line]));
                }
            }
        }
        let list = target.kind.plural();
        let body = self.body(json!({list: [resource]}))?;
        self.start(api, &body, &format!("/changes/{list}/0"), to_failure)
    }

    /// Sends the request. For a dry run or a change that is already live, prints the result and
    /// returns `None`. `to_failure` gets errors whose pointers start at `input_pointer`.
    fn start(
        &self,
        api: &Api,
        body: &Value,
        input_pointer: &str,
        to_failure: ToFailure<'_>,
    ) -> Result<Option<WithRawJson<Rollout>>, Failure> {
        let response = api.call(&start::request_line(self.options.dry_run), Some(body))?;
        if body.get("delete").is_none()
            && start::rejects_only_changes(&response)
            && let Some(unchanged) = start::check_already_live(api, body)
        {
            start::show_unchanged(&unchanged, self.output)?;
            return Ok(None);
        }
        let mut response = response.json().map_err(|problem| {
            self.failure(problem.masked(&self.mask), input_pointer, to_failure)
        })?;
        if self.options.dry_run {
            self.mask.response(&mut response);
            show_dry_run(self.output, &response)?;
            return Ok(None);
        }
        warn(&response);
        WithRawJson::new(response).map(Some)
    }

    fn failure(&self, problem: Problem, input_pointer: &str, to_failure: ToFailure<'_>) -> Failure {
        if problem.has_field_error("changes") {
            return problem.into_failure(self.operation, DIRECT_HINT, |error| {
                format!("  {}", error.detail)
            });
        }
        if problem.has_errors_only_under(input_pointer) {
            return to_failure(problem.relative_to(input_pointer));
        }
        let hint = match problem.status {
            StatusCode::CONFLICT => {
                "nothing was started; `dgate rollout list` shows the rollouts, and `dgate rollout abort` ends one"
            }
            _ => "nothing was started",
        };
        problem.into_failure(self.operation, hint, |error| {
            if error.pointer.starts_with("/changes") {
                format!("  {}", error.detail)
            } else {
                start::format_option_error(error)
            }
        })
    }

    /// Aborts the rollout if the resource was modified between being read and the rollout starting,
    /// because the candidate would revert that write. The gateway handles later writes itself.
    fn abort_if_outdated(
        &self,
        api: &Api,
        target: &Target,
        read_revision: Option<u64>,
        id: u64,
    ) -> Result<(), Failure> {
        let hint = format!("rollout {id} has started: `dgate rollout status {id}` shows it");
        let current = api
            .call(&target.get(), None)
            .map_err(|failure| failure.with_second_hint(&hint))?;
        if current.status != StatusCode::NOT_FOUND
            && metadata(&current.or_fail(self.operation, &hint)?).revision == read_revision
        {
            return Ok(());
        }
        let aborted = api.call(&ABORT_ROLLOUT.line_with_path(&[&id.to_string()]), None)?;
        aborted.or_fail(self.operation, &hint)?;
        let cause = format!("the resource was modified concurrently, so rollout {id} was aborted");
        Err(Failure::new(self.operation, cause, "repeat the command"))
    }

    /// Prints a rollout that has started. With `--watch`, it follows the rollout to its end.
    pub(in crate::commands) fn report(
        &self,
        api: &Api,
        started: Option<WithRawJson<Rollout>>,
    ) -> Result<ExitCode, Failure> {
        let Some(rollout) = started else {
            return Ok(ExitCode::SUCCESS);
        };
        let changes = changes::list(&rollout.changes, Colors::for_stdout());
        if self.settings.watch {
            if self.output.is_human_readable() {
                ignore_closed_output(print(&changes))?;
            }
            return watch::follow(api, vec![rollout], self.output);
        }
        self.output
            .show_change(&rollout.json, |_| changes + &view::headline(&rollout))?;
        if self.output.is_human_readable() {
            note(
                "`dgate rollout watch` follows it, `dgate rollout promote` completes it now, and `dgate rollout abort` discards it",
            );
        }
        Ok(ExitCode::SUCCESS)
    }
}
