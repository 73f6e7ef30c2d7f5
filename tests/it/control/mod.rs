//! Tests of the control plane with a store: restarts and kills, documents, secrets, the history,
//! and damaged, full or read-only storage.

mod broken;
#[cfg(target_os = "linux")]
pub(crate) mod clock;
mod concurrent;
mod default_namespace;
mod disk;
mod documents;
mod entry_positions;
mod folder;
mod handler_order;
mod incremental;
#[cfg(target_os = "linux")]
mod large;
mod modules;
mod older_revocations;
mod outdated;
mod protections;
#[cfg(target_os = "linux")]
mod releases;
mod restart;
mod restorable;
mod rollouts;
mod secrets;
mod stored_format;
mod upgrade;
mod webhook_relay;

use std::net::SocketAddr;

use dgate::config::Node;
use dgate_ledger::ChangeSet;
use dgate_model::resource::read_bundle;
use dgate_tests::gateway::{TestGateway, call, call_api, loaded};
use dgate_tests::process::{Process, TestDir};
use serde_json::{Value, json};

/// A gateway process that stores its state in `data` of its directory.
fn start_persistent(bundle: Value) -> Process {
    start_with_storage(bundle, json!({}))
}

/// Like [`start_persistent`], with further fields of `storage`.
fn start_with_storage(bundle: Value, storage: Value) -> Process {
    let mut config = json!({"storage": {"path": "data"}, "proxy": {"workers": 1}});
    for (name, value) in storage.as_object().unwrap() {
        config["storage"][name] = value.clone();
    }
    config["resources"] = bundle;
    Process::start(config)
}

/// A storage directory that can contain resources which no gateway would accept.
struct Storage(tempfile::TempDir);

impl Storage {
    /// Stores a bundle without compiling it, as if an earlier release had accepted it.
    fn with(bundle: Value) -> Self {
        let storage = Self(tempfile::tempdir().unwrap());
        let gateway = storage.serve();
        let ledger = gateway.control().ledger();
        let index = ledger.last_applied() + 1;
        let now = dgate_ledger::clock::now();
        let options = dgate_ledger::Options::default();
        ledger
            .apply(index, now, change_set(bundle), &options)
            .unwrap();
        ledger.sync().unwrap();
        stop(gateway);
        storage
    }

    /// A builder for a gateway on this storage, whose file declares `resources`.
    fn builder(&self, resources: Value) -> dgate::Builder {
        let config = json!({"storage": {"path": self.0.path()}, "proxy": {"workers": 1}});
        dgate::DGate::builder().loaded(loaded(resources, config))
    }

    fn serve(&self) -> TestGateway {
        TestGateway::serving(self.builder(json!({})))
    }
}

/// Stops a gateway and closes its storage, so that the next gateway can open it.
fn stop(gateway: TestGateway) {
    gateway.control().ledger().close().unwrap();
}

/// The gateway's condition with this code, or null.
async fn condition(gateway: &TestGateway, code: &str) -> Value {
    let status = expect_status(gateway.admin_addr(), "GET", "status", None, 200).await;
    let mut all = status["problems"].as_array().unwrap().iter();
    all.find(|problem| problem["code"] == code)
        .cloned()
        .unwrap_or_default()
}

/// Starts the next process in the same directory.
fn serve_again(dir: TestDir) -> Process {
    dir.serve(&[])
}

/// Calls the Admin API, asserts the status, and returns the JSON body.
async fn expect_status(
    admin: SocketAddr,
    method: &str,
    path: &str,
    body: Option<Value>,
    status: u16,
) -> Value {
    let response = call_api(admin, method, path, body).await;
    assert_eq!(
        response.status,
        status,
        "{method} {path}: {}",
        response.text()
    );
    match response.text().as_str() {
        "" => Value::Null,
        _ => response.json(),
    }
}

/// The state hash of the newest revision.
async fn state_hash(admin: SocketAddr) -> String {
    let newest = expect_status(admin, "GET", "revision?limit=1", None, 200).await;
    newest["items"][0]["state_hash"]
        .as_str()
        .unwrap()
        .to_owned()
}

/// The JSON pointers of the errors in a problem response.
fn pointers(problem: &Value) -> Vec<&str> {
    let errors = problem["errors"].as_array().unwrap();
    errors
        .iter()
        .map(|e| e["pointer"].as_str().unwrap())
        .collect()
}

/// Parses a JSON bundle into a change set.
fn change_set(bundle: Value) -> ChangeSet {
    ChangeSet::bundle(read_bundle(&Node::from_json(&bundle)).unwrap())
}
