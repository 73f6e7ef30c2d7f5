//! `dgate diff`: shows what `dgate apply` or a reload would change.

use crate::Program;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::ValueHint;
use serde_json::Value;

use super::apply::{BundleFiles, send};
use super::backup_settings::{self, Protection};
use super::bundle::{MergedBundle, ReadPurpose};
use super::failure::{Failure, ignore_closed_output};
use super::http::Api;
use super::output::{Colors, OutputFormat, note, sanitize};
use super::received::parse;
use super::settings::fetch;
use super::table::array_items;
use super::write_response::{metadata, warn};
use super::{Client, changes, global_plugins, parts};
use dgate_api::messages::{ApplyQuery, NewerData, ServerSettings, SettingChange};
use dgate_model::problem::AccessFinding;

const OPERATION: &str = "diff";

/// Exit code of `--exit-code` if there are changes, because 1 and 2 mean errors.
const EXIT_DIFFERENT: u8 = 3;

/// Exit code for `--fail-on-open`. It takes precedence over `--exit-code`, because any change that
/// exposes a route is also a difference.
const EXIT_EXPOSED: u8 = 4;

/// Arguments of `dgate diff`.
#[derive(clap::Args)]
#[command(mut_arg("files", |files| files.required(false).required_unless_present("config")))]
pub struct Diff {
    #[command(flatten)]
    input: BundleFiles,
    /// Show what a reload of this configuration file would change: settings, resources and access
    #[arg(short, long, value_name = "FILE", value_hint = ValueHint::FilePath,
        conflicts_with_all = ["files", "overlays", "owner", "prune", "bypass_document_validation"])]
    config: Option<PathBuf>,
    /// Show the old and new values of variables instead of `${NAME}`; do not use this in shared logs
    #[arg(long)]
    show_variables: bool,
    /// Show `${NAME}` instead of a variable's values, which is the default
    #[arg(long, conflicts_with = "show_variables")]
    hide_variables: bool,
    /// Exit with code 3 if there are differences
    #[arg(long)]
    exit_code: bool,
    /// Exit with code 4 if the change exposes something protected to unauthenticated clients,
    /// unless an `opens:NAME` tag allows it
    #[arg(long)]
    fail_on_open: bool,
    #[command(flatten)]
    client: Client,
}

impl Diff {
    pub(super) fn run(&self, program: &Program) -> Result<ExitCode, Failure> {
        let client = &self.client;
        let hide_variables = self.hide_variables || !self.show_variables;
        let merged = match &self.config {
            None => self.input.read(
                program,
                client,
                OPERATION,
                ReadPurpose::Diff { hide_variables },
            )?,
            Some(config) => MergedBundle::for_reload(
                config,
                program,
                &client.connection,
                OPERATION,
                hide_variables,
            )?,
        };
        let query = ApplyQuery {
            dry_run: true,
            reload: self.config.is_some(),
            // Shows all differences, with a warning for each one that is newer than the backup.
            newer: merged.is_restore().then_some(NewerData::Overwrite),
            ..self.input.query(&merged)
        };
        let api = client.connection.open()?;
        let mut lacks_protection = backup_settings::compare(&api, &merged) == Protection::Missing;
        // A reload sets the global plugins too.
        if !lacks_protection
            && !query.reload
            && let Some(cause) = global_plugins::missing(&api, &merged, OPERATION)?
        {
            note(&format!("warning: {}", merged.mask_text(&cause)));
            lacks_protection = true;
        }
        let accepted_bundle = send(&api, OPERATION, &merged, &query);
        let accepted_bundle = accepted_bundle.map_err(|failure| {
            if hide_variables {
                failure.hiding(|text| merged.mask_text(text))
            } else {
                failure
            }
        })?;
        // Keep the raw JSON, so that `-o json` includes fields added by newer gateways.
        let mut response = accepted_bundle.json();
        merged.ignore_omitted_credentials(&mut response);
        // Inspect the response before redaction, which may replace any string.
        let loosened = loosened_settings(&response)?;
        let weakens_access =
            lacks_protection || !loosened.is_empty() || has_exposure_warning(&response);
        merged.mask_response(&mut response);
        if hide_variables {
            hide_settings(&api, &merged, &mut response);
        }
        warn(&response);
        for name in &loosened {
            note(&format!(
                "warning: the change to `{name}` weakens access control"
            ));
        }
        let changed = array_items(&response["changes"]);
        let settings = array_items(&response["settings"]);
        let has_changes = !changed.is_empty() || !settings.is_empty();
        if !has_changes && client.output.is_human_readable() {
            note("nothing would change");
        }
        let mut text = String::new();
        if client.output.form == OutputFormat::Table {
            let colors = Colors::for_stdout();
            for setting in settings {
                text += &changes::setting(&parse::<SettingChange>(setting)?, colors);
            }
            // One at a time, because a copy of a large diff would double its memory.
            for change in changed {
                text += &changes::detailed(&[parse(change)?], colors);
            }
            text += &parts::unlisted(&response);
        }
        ignore_closed_output(client.output.show(&response, |_| text))?;
        if self.fail_on_open && weakens_access {
            note("the change allows unauthenticated access (--fail-on-open): see the warnings");
            Ok(ExitCode::from(EXIT_EXPOSED))
        } else if self.exit_code && has_changes {
            Ok(ExitCode::from(EXIT_DIFFERENT))
        } else {
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Removes the values of the settings that use a variable, in the file or on the gateway.
fn hide_settings(api: &Api, merged: &MergedBundle, response: &mut Value) {
    let Some(Value::Array(changes)) = response.get_mut("settings") else {
        return;
    };
    let current = fetch(api).and_then(|json| parse::<ServerSettings>(&json));
    for change in changes {
        let name = change["name"].as_str().unwrap_or_default();
        let was_literal = current.as_ref().is_ok_and(|current| {
            current
                .get(name)
                .is_none_or(|setting| setting.variables.is_empty())
        });
        let is_literal = !merged
            .settings_with_variables
            .iter()
            .any(|known| known == name);
        if !(was_literal && is_literal)
            && let Some(fields) = change.as_object_mut()
        {
            fields.remove("before");
            fields.remove("after");
        }
    }
}

fn loosened_settings(response: &Value) -> Result<Vec<String>, Failure> {
    let mut names = Vec::new();
    for setting in array_items(&response["settings"]) {
        let change = parse::<SettingChange>(setting)?;
        if change.loosens_access {
            names.push(sanitize(&change.name));
        }
    }
    Ok(names)
}

fn has_exposure_warning(response: &Value) -> bool {
    let warnings = metadata(response).warnings;
    let mut codes = warnings
        .iter()
        .filter_map(|warning| warning.code.as_deref());
    codes.any(|code| [AccessFinding::AUTH_BYPASS, AccessFinding::OPENED].contains(&code))
}
