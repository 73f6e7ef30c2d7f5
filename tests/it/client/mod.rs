//! Tests of the client commands with the real binary and a real gateway: output, effects and exit codes.

mod access;
mod backup;
mod bundle_files;
mod bundled_diffs;
mod bundles;
mod credential;
mod dgate_cli;
mod drain;
mod encodings;
mod exports;
mod first_steps;
mod hints;
mod import;
mod import_kong;
mod import_nginx;
mod import_openapi;
mod incident_logs;
mod logs;
mod other_servers;
mod pipelines;
mod plugin;
mod printed_resources;
mod resources;
mod rollout_flag;
mod settings;
mod streams;

use dgate_tests::process::{CommandOutput, Place, Process};
use serde_json::{Value, json};

/// A gateway with service `svc` and route `all` in namespace `default`.
fn gateway() -> Process {
    Process::start(json!({"resources": {
        "namespaces": [{"name": "default", "tags": ["a"]}],
        "services": [{"name": "svc", "urls": ["http://127.0.0.1:9"], "tags": ["old"]}],
        "routes": [{"name": "all", "paths": ["/**"], "service": "svc"}],
    }}))
}

/// A directory in which commands use `gateway`.
pub(crate) fn client(gateway: &Process) -> Place {
    Place::new().variable(
        "DGATE_ADMIN_API",
        &format!("http://{}", gateway.admin_addr()),
    )
}

/// Asserts a command's exit code and returns its output.
#[track_caller]
pub(crate) fn ends(done: CommandOutput, code: i32) -> CommandOutput {
    assert_eq!(done.code, Some(code), "{}\n{}", done.stdout, done.stderr);
    done
}

/// Runs a command that must succeed. Returns its stdout.
#[track_caller]
pub(crate) fn does(place: &Place, args: &[&str]) -> String {
    ends(place.run(args), 0).stdout
}

/// Like [`does`], for JSON output.
#[track_caller]
pub(crate) fn json_of(place: &Place, args: &[&str]) -> Value {
    let text = does(place, &[args, &["-o", "json"]].concat());
    serde_json::from_str(&text).unwrap_or_else(|e| panic!("{e}: {text}"))
}

/// Runs a command that must fail, with empty stdout, and an error and a hint on stderr.
#[track_caller]
pub(crate) fn fails(place: &Place, args: &[&str], code: i32, says: &[&str]) {
    let done = ends(place.run(args), code);
    let complains = done.stderr.starts_with("dgate: ") && done.stderr.contains("\nhint: ");
    assert!(done.stdout.is_empty() && complains, "{done:?}");
    for word in says {
        assert!(done.stderr.contains(word), "{word}: {done:?}");
    }
}
