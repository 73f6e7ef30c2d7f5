//! Tests of the client commands with the real binary and a real gateway: output, effects and exit
//! codes.
//!
//! The exit codes are 1 for a failure, 2 for a usage error, 3 for a finding with `--exit-code`, 4
//! for weaker access control with `--fail-on-open`, and 78 for invalid input.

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
mod placement;
mod plugin;
mod printed_resources;
mod queues;
mod resources;
mod rollout_flag;
mod settings;
mod shipped_plugins;
mod streams;

use dgate_tests::cli::{assert_exit_code, assert_fails, assert_succeeds, client, json_output};
use dgate_tests::process::{CommandOutput, Process, TestDir};
use serde_json::{Value, json};

/// A gateway with service `svc` and route `all` in namespace `default`.
fn gateway() -> Process {
    Process::start(json!({"resources": {
        "namespaces": [{"name": "default", "tags": ["a"]}],
        "services": [{"name": "svc", "urls": ["http://127.0.0.1:9"], "tags": ["old"]}],
        "routes": [{"name": "all", "paths": ["/**"], "service": "svc"}],
    }}))
}
