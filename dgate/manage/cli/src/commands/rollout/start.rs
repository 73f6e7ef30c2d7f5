//! `dgate rollout start`: starts a single rollout. A change that is already live is an error,
//! except with `--watch`.

use crate::Program;
use std::process::ExitCode;

use http::StatusCode;
use serde_json::Value;

use super::settings::Settings;
use super::watch;
use crate::commands::backup::Passphrase;
use crate::commands::bundle::{FileArgs, MergedBundle, ReadPurpose};
use crate::commands::failure::{Failure, ignore_closed_output};
use crate::commands::http::{Api, ApiResponse};
use crate::commands::output::{Output, OutputFormat, format_record, print};
use crate::commands::progress;
use crate::commands::received::WithRawJson;
use crate::commands::write_response::{show_dry_run, warn};
use crate::commands::{Client, WriteOptions};
use dgate_api::endpoints::{APPLY, START_ROLLOUT};
use dgate_api::line::RequestLine;
use dgate_api::messages::{Applied, ApplyQuery, Rollout, WriteQuery};
use dgate_model::config::{Diagnostic, steps};

/// Arguments of `dgate rollout start`.
#[derive(clap::Args)]
#[command(mut_arg("dry_run", |flag| flag.conflicts_with("watch")))]
#[command(mut_arg("message", |text| text.help("Comment for the rollout and its revision")))]
pub struct Start {
    #[command(flatten)]
    sources: FileArgs,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    client: Client,
}

impl Start {
    pub(super) fn run(&self, program: &Program) -> Result<ExitCode, Failure> {
        let operation = "rollout start";
        let Client { connection, output } = &self.client;
        let dry_run = self.options.dry_run;
        let merged = self.sources.read(
            &Passphrase::default(),
            program,
            connection,
            operation,
            ReadPurpose::Apply { dry_run },
        )?;
        let api = connection.open()?;
        crate::commands::global_plugins::require(&api, &merged, operation)?;
        let settings = self.settings.to_json(self.options.message.as_deref())?;
        let body = with_namespace(body(operation, &merged, settings)?);
        let response = request(&api, operation, &merged, &body, dry_run)?;
        // Without `--watch`, scripts expect a new rollout's ID. An empty file remains an error,
        // because it suggests that its generator failed.
        if self.settings.watch
            && merged.empty_file().is_none()
            && rejects_only_changes(&response)
            && let Some(unchanged) = check_already_live(&api, &body)
        {
            show_unchanged(&unchanged, output)?;
            return Ok(ExitCode::SUCCESS);
        }
        let rollout = read_rollout(response, operation, &merged)?;
        if dry_run {
            return show_dry_run(output, &rollout).map(|()| ExitCode::SUCCESS);
        }
        let rollout = WithRawJson::<Rollout>::new(rollout)?;
        let id = format!("{}\n", rollout.id);
        if !self.settings.watch {
            output.show_change(&rollout.json, |_| id)?;
            return Ok(ExitCode::SUCCESS);
        }
        // In JSON and YAML, the first record printed by the watcher contains the ID.
        if output.is_human_readable() {
            ignore_closed_output(print(&id))?;
        }
        watch::follow(&api, vec![rollout], output)
    }
}

/// Builds the request body. Null settings are omitted, so that their defaults apply.
pub(super) fn body(
    operation: &str,
    merged: &MergedBundle,
    settings: Value,
) -> Result<Value, Failure> {
    if !merged.streamed_documents.is_empty() {
        let cause = "the backup contains documents, which cannot be rolled out";
        return Err(Failure::new(operation, cause, "use `dgate apply -f FILE`"));
    }
    Ok(with_changes(settings, merged.json_with_documents()))
}

/// Adds the bundle to `body` as `changes`, and removes null settings.
pub(super) fn with_changes(mut body: Value, bundle: Value) -> Value {
    body["changes"] = bundle;
    if let Some(fields) = body.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    body
}

/// Defaults the rollout's namespace to the one shared by all its resources.
pub(super) fn with_namespace(mut body: Value) -> Value {
    if body.get("namespace").is_none()
        && let Some(namespace) = common_namespace(&body["changes"]).map(str::to_owned)
    {
        body["namespace"] = namespace.into();
    }
    body
}

/// Builds the request line. The message is part of the body.
pub(super) fn request_line(dry_run: bool) -> RequestLine {
    START_ROLLOUT.line_with_query(&WriteQuery {
        dry_run,
        message: None,
    })
}

fn request(
    api: &Api,
    operation: &str,
    merged: &MergedBundle,
    body: &Value,
    dry_run: bool,
) -> Result<ApiResponse, Failure> {
    let line = request_line(dry_run);
    progress::during(operation, &merged.progress_text(api.base_url()), || {
        api.call(&line, Some(body))
    })
}

fn read_rollout(
    response: ApiResponse,
    operation: &str,
    merged: &MergedBundle,
) -> Result<Value, Failure> {
    let mut rollout = response.json().map_err(|problem| {
        let hint = match problem.status {
            StatusCode::CONFLICT => "nothing was started; `dgate rollout list` shows the rollouts",
            _ => "nothing was started; `dgate diff -f FILE` shows what a file would change",
        };
        problem.into_failure(operation, hint, |error| format_error(merged, error))
    })?;
    merged.mask_response(&mut rollout);
    warn(&rollout);
    Ok(rollout)
}

/// Whether the gateway accepted the settings but rejected the `changes` field as a whole.
pub(super) fn rejects_only_changes(response: &ApiResponse) -> bool {
    response.status == StatusCode::UNPROCESSABLE_ENTITY
        && response.problem().has_field_error("changes")
}

/// Dry-runs the changes, and returns the response if they are all live already.
pub(super) fn check_already_live(api: &Api, body: &Value) -> Option<WithRawJson<Applied>> {
    let mut changes = body["changes"].clone();
    if let Some(namespace) = body.get("namespace") {
        let lists = changes.as_object_mut()?.iter_mut();
        let resources = lists
            .filter(|(kind, _)| *kind != "namespaces")
            .filter_map(|(_, items)| items.as_array_mut())
            .flatten();
        for fields in resources.filter_map(Value::as_object_mut) {
            fields.entry("namespace").or_insert(namespace.clone());
        }
    }
    let query = ApplyQuery {
        dry_run: true,
        ..ApplyQuery::default()
    };
    let response = api
        .call(&APPLY.line_with_query(&query), Some(&changes))
        .ok()?;
    let applied = WithRawJson::<Applied>::new(response.json().ok()?).ok()?;
    applied.changes.is_empty().then_some(applied)
}

/// Reports that nothing needs to change. JSON and YAML output is a single record, as with
/// `--watch`.
pub(super) fn show_unchanged(
    applied: &WithRawJson<Applied>,
    output: &Output,
) -> Result<(), Failure> {
    let text = match output.form {
        _ if output.quiet => return Ok(()),
        OutputFormat::Table => format!("nothing to change, revision {}\n", applied.revision),
        form => format_record(&applied.json, form),
    };
    ignore_closed_output(print(&text))
}

/// Returns the namespace if all resources in the bundle specify the same one.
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
pub(super) fn format_error(merged: &MergedBundle, error: &Diagnostic) -> String {
    if let Some(pointer) = error.pointer.strip_prefix("/changes") {
        return merged.format_error(&Diagnostic {
            pointer: pointer.to_owned(),
            detail: error.detail.replace(" at /changes/", " at /"),
            ..error.clone()
        });
    }
    format_option_error(error)
}

/// Formats an error in the settings with the option that caused it.
pub(super) fn format_option_error(error: &Diagnostic) -> String {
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
