//! `dgate trace --profile`: saves a CPU profile of a gateway's modules, and prints the costliest
//! functions.

use crate::commands::Client;
use crate::commands::failure::Failure;
use crate::commands::output::{as_message, note};
use crate::commands::table::Table;
use dgate_api::endpoints::PROFILE;
use dgate_api::messages::{CpuProfile, ProfileRequest};
use dgate_core::units::Duration;
use dgate_model::config::Diagnostic;
use serde_json::{Value, json};
use std::fs::{self, OpenOptions};
use std::io;
use std::path::Path;

const SHOWN_FUNCTIONS: usize = 10;

/// How long the response may take after the profile has ended.
const RESPONSE_TIME: std::time::Duration = std::time::Duration::from_secs(60);

pub(super) fn record(
    client: &Client,
    request: &ProfileRequest,
    duration: Duration,
    path: &Path,
) -> Result<(), Failure> {
    let write_failure = |error: io::Error| {
        let operation = format!("--profile {}", path.display());
        Failure::new(operation, error, "choose a file that you can write")
    };
    check_writable(path).map_err(write_failure)?;
    let limit = RESPONSE_TIME.saturating_add(duration.into());
    let api = client.connection.open_within(limit)?;
    eprintln!("Recording a CPU profile for {duration} (Ctrl-C to cancel)");
    let response = api.call(&PROFILE.line_with_path(&[]), Some(&json!(request)))?;
    let mut report = response.json().map_err(|problem| {
        if problem.is_unsupported_endpoint() {
            let cause = format!("{} does not support profiles", api.base_url());
            let hint = "profiles need a gateway with support for modules";
            return Failure::new("trace", cause, hint).with_code("unsupported");
        }
        if problem.has_field_error("duration") {
            let cause = "expected a duration above 0s and up to 5m";
            return Failure::usage("--for", cause, "for example: --for 30s");
        }
        let hint = if problem.has_code("not_found") {
            "`dgate list modules` shows the names"
        } else {
            "`dgate trace --help` lists the options"
        };
        problem.into_failure("trace", hint, Diagnostic::to_string)
    })?;

    let profile = report.as_object_mut().and_then(|all| all.remove("profile"));
    let profile = profile.unwrap_or_default();
    if report["cpu_ms"].as_f64().unwrap_or(0.0) == 0.0 {
        return Err(Failure::new(
            "trace",
            format!("no module used measurable CPU time on this node within {duration}"),
            "send requests while the profile is being recorded, or record for longer with --for",
        )
        .with_code("empty_profile"));
    }
    fs::write(path, profile.to_string()).map_err(write_failure)?;
    client.output.show(&report, as_message(ranking))?;
    if report["truncated"] == Value::Bool(true) {
        note(
            "warning: there were too many different stacks, so some functions count as their callers",
        );
    }
    if client.output.is_human_readable() {
        let path = path.display();
        eprintln!(
            "Saved {path}. Open it in the Performance panel of Chrome DevTools, or in VS Code."
        );
    }
    Ok(())
}

/// Fails before the recording rather than after it, and leaves an existing file unchanged.
fn check_writable(path: &Path) -> io::Result<()> {
    match fs::metadata(path) {
        // Opening a pipe would end its reader's input.
        Ok(found) if !found.is_file() && !found.is_dir() => Ok(()),
        Ok(_) => OpenOptions::new().append(true).open(path).map(drop),
        Err(_) => fs::File::create(path).and_then(|_| fs::remove_file(path)),
    }
}

fn ranking(profile: &CpuProfile) -> String {
    let time = |ms: f64| format!("{ms:.0} ms ({:.0}%)", 100.0 * ms / profile.cpu_ms);
    let mut table = Table::new(vec!["SELF", "TOTAL", "FUNCTION", "SOURCE", "MODULE"]);
    for function in profile.functions.iter().take(SHOWN_FUNCTIONS) {
        let source = match (&function.file, function.line) {
            (Some(file), Some(line)) => format!("{file}:{line}"),
            _ => "built-in".to_owned(),
        };
        table.row(vec![
            time(function.self_ms),
            time(function.total_ms),
            function.name.clone(),
            source,
            format!("{}/{}", function.namespace, function.module),
        ]);
    }
    table.text()
}
