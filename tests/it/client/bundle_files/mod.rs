//! Folders, overlays and variables in the files of `apply`, `diff` and `check`.

mod folders;
mod overlays;
mod secrets;
mod variables;

use crate::client::{assert_exit_code, assert_fails, assert_succeeds, client, json_output};
use dgate_tests::process::{Process, TestDir};
use serde_json::{Value, json};

/// A namespace with a service.
const SHOP: &str = "\
namespaces: [{name: shop}]
services:
  - namespace: shop
    name: cart
    urls: ['http://127.0.0.1:9']
    tags: [kept]
    timeouts: {request: 5s, connect: 1s}
";

fn gateway() -> Process {
    Process::start(json!({"resources": {"namespaces": [{"name": "default"}]}}))
}

/// A bundle with one route to the service of [`SHOP`].
fn cart_route_yaml(name: &str) -> String {
    format!("routes:\n  - {{namespace: shop, name: {name}, paths: [/{name}], service: cart}}\n")
}

/// The keys that a command changes.
fn changed_keys(dir: &TestDir, args: &[&str]) -> Vec<String> {
    let response = json_output(dir, args);
    let keys = response["changes"].as_array().unwrap().iter();
    let mut keys: Vec<_> = keys
        .map(|change| change["key"].as_str().unwrap().to_owned())
        .collect();
    keys.sort();
    keys
}

/// The resource as `dgate get` prints it.
fn stored(dir: &TestDir, kind: &str, key: &str) -> Value {
    json_output(dir, &["get", kind, key])
}

/// Asserts that `check`, `diff` and `apply` reject the files with errors that contain every given
/// fragment.
#[track_caller]
fn assert_all_reject(dir: &TestDir, args: &[&str], expected: &[&str]) {
    let diff = ["diff", "--show-variables", "-f"];
    for command in [&["check"][..], &diff, &["apply", "-f"]] {
        let message = assert_exit_code(dir.run(&[command, args].concat()), 78).stderr;
        assert!(
            expected.iter().all(|word| message.contains(word)),
            "{command:?} {expected:?}\n{message}"
        );
    }
}
