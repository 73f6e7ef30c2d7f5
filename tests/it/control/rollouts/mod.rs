//! Tests of rollouts (canary releases) with the real binary. [`Site`] is a gateway whose route
//! `all` responds with `live`, and whose candidate responds with `next`. Users are numbers in the
//! header `x-user`. The latency guard is off unless it is the subject, because the machine may be
//! busy.

mod api;
mod cached;
mod cli;
mod evidence;
mod guard;
mod nodes;
mod notify;
mod owners;
mod pipeline;
mod pipeline_file;
mod pipeline_gates;
mod random;
mod rebase;
mod restart;
mod secrets;
mod shadow;
mod shadow_diff;
mod shadow_effects;
mod share;
mod side_effects;
mod split;
mod traffic;

use dgate_tests::client::{DEADLINE, Reply, poll_until};
use dgate_tests::fixtures::{mock_route, route_bundle, with_fields};
use dgate_tests::gateway::call;
use dgate_tests::process::{Process, ReservedPort};
use serde_json::{Value, json};

/// With a share of 50%, the chance that all of them get the same version is 2 in 10^12.
const USERS: usize = 40;

/// A bundle with the route `all`, which has this fixed response.
fn mock_bundle(status: u16, body: &str) -> Value {
    let mock = json!({"name": "mock", "config": {"status": status, "body": body}});
    json!({"routes": [{"name": "all", "paths": ["/**"], "plugins": [mock]}]})
}

/// A bundle with a route at `/NAME` that responds with its name.
fn named_route_bundle(name: &str) -> Value {
    route_bundle(mock_route(name, name))
}

/// Asserts that some users get `live`, and the others get `next`.
#[track_caller]
fn assert_both_versions(versions: &[String]) {
    let mut distinct = versions.to_vec();
    distinct.sort();
    distinct.dedup();
    assert_eq!(distinct, ["live", "next"]);
}

/// Asserts the status, and returns the JSON body.
#[track_caller]
fn body_of(reply: &Reply, status: u16) -> Value {
    assert_eq!(reply.status, status, "{}", reply.text());
    reply.json()
}

/// A gateway process, with shortcuts for its rollout API.
struct Site {
    process: Process,
}

impl Site {
    async fn new() -> Self {
        Self::configured(json!({})).await
    }

    /// Starts a gateway with this configuration and the live version of the route `all`.
    async fn configured(mut config: Value) -> Self {
        config["proxy"] = json!({"workers": 2, "trusted_proxies": ["127.0.0.1/32"]});
        let site = Self {
            process: Process::start(config),
        };
        site.apply(mock_bundle(200, "live")).await;
        site
    }

    /// Kills the process, and starts a new one with the same storage.
    fn kill_and_restart(self) -> Self {
        Self {
            process: self.process.kill().serve(&[]),
        }
    }

    async fn admin(&self, method: &str, path: &str, body: Option<Value>) -> Reply {
        self.process.call_api(method, path, body).await
    }

    /// Returns the body of a successful `GET` in the Admin API.
    async fn read(&self, path: &str) -> Value {
        body_of(&self.admin("GET", path, None).await, 200)
    }

    async fn apply(&self, bundle: Value) {
        body_of(&self.admin("POST", "apply", Some(bundle)).await, 200);
    }

    /// The newest revision.
    async fn revision(&self) -> u64 {
        self.read("revision").await["revision"].as_u64().unwrap()
    }

    /// Requests a rollout of `next` that stays at 50% of the users. `fields` overrides the
    /// defaults.
    async fn post_rollout(&self, fields: Value) -> Reply {
        let defaults = json!({"changes": mock_bundle(200, "next"), "steps": ["50%"], "interval": "1h",
            "sticky": "header:x-user", "guard": {"min_requests": 20, "latency_p99": "none"}});
        self.admin("POST", "rollout", Some(with_fields(defaults, &fields)))
            .await
    }

    /// Starts a rollout as in [`Self::post_rollout`], and returns its id.
    async fn start(&self, fields: Value) -> u64 {
        body_of(&self.post_rollout(fields).await, 201)["id"]
            .as_u64()
            .unwrap()
    }

    async fn rollout(&self, id: u64) -> Value {
        self.read(&format!("rollout/{id}")).await
    }

    /// Performs an action such as `pause` or `promote`, and returns the rollout.
    async fn control(&self, id: u64, action: &str) -> Value {
        let path = format!("rollout/{id}/{action}");
        body_of(&self.admin("POST", &path, None).await, 200)
    }

    async fn get(&self, path: &str, headers: &[(&str, &str)]) -> Reply {
        call(self.process.addr(), "GET", path, headers, None).await
    }

    /// The response body for each user.
    async fn versions(&self, path: &str) -> Vec<String> {
        let mut bodies = Vec::new();
        for user in 0..USERS {
            bodies.push(
                self.get(path, &[("x-user", &user.to_string())])
                    .await
                    .text(),
            );
        }
        bodies
    }

    /// Waits until every user gets this body.
    async fn wait_for_all_users(&self, path: &str, body: &str) {
        poll_until(DEADLINE, body, async || {
            self.versions(path).await == [body; USERS]
        })
        .await;
    }

    /// Waits until the rollout has a value at a JSON Pointer.
    async fn wait_for_value(&self, id: u64, pointer: &str, value: impl Into<Value>) -> Value {
        let value = value.into();
        poll_until(DEADLINE, &format!("{pointer}: {value}"), async || {
            self.rollout(id).await.pointer(pointer) == Some(&value)
        })
        .await;
        self.rollout(id).await
    }

    /// Sends requests of new users while the rollout is running.
    async fn send_traffic_until_decided(&self, id: u64) -> Value {
        let mut users = 0..;
        poll_until(DEADLINE, "a decision", async || {
            for user in users.by_ref().take(5) {
                self.get("/", &[("x-user", &user.to_string())]).await;
            }
            self.rollout(id).await["status"] != "running"
        })
        .await;
        self.rollout(id).await
    }

    /// Sends requests to the candidate of a rollout with [`preview`].
    async fn send_previews(&self, count: usize) {
        for _ in 0..count {
            assert_eq!(self.get("/", &[PREVIEW]).await.text(), "next");
        }
    }
}

/// The request header that selects the candidate.
const PREVIEW: (&str, &str) = ("x-preview", "blue");

/// The field `preview` of a rollout that accepts [`PREVIEW`].
fn preview() -> Value {
    json!({"header": PREVIEW.0, "value": PREVIEW.1})
}

/// Why a rollout has paused or ended, or an empty string.
fn reason(rollout: &Value) -> &str {
    rollout["reason"].as_str().unwrap_or_default()
}
