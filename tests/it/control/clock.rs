//! A single gateway whose system clock is wrong. A preloaded library shifts the clock of the
//! process.

use super::{expect_status, serve_again};
use dgate_tests::client::{DEADLINE, get, poll_until};
use dgate_tests::gateway::call;
use dgate_tests::process::{Process, TestDir};
use serde_json::{Value, json};
use std::process::Command;

pub(crate) const HOUR: i64 = 3600;

/// Adds the seconds in the file `shift` to the system clock.
const LIBRARY: &str = r#"
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t id, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, id, time);
    int file = id == CLOCK_REALTIME ? open("shift", O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0) return result;
    char text[32] = {0};
    if (read(file, text, 31) > 0) time->tv_sec += atol(text);
    close(file);
    return result;
}
"#;

const LOCK: &str = r#"
import { collection } from "dgate/state";
export const requestHandler = (ctx) => collection("sessions")
  .put(new URL(ctx.request.url).pathname.slice(6), 1, { if_version: 0, ttl: "25s" })
  .then(() => "taken", (error) => error.code);
"#;

const KEY: &str = "a-key-that-expires-0123456789";

/// A directory whose processes have a clock that is this many seconds ahead.
pub(crate) fn place_with_clock(seconds: i64) -> TestDir {
    let dir = TestDir::new().file("clock.c", LIBRARY);
    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", "-o", "clock.so", "clock.c"]);
    assert!(cc.current_dir(dir.path()).status().unwrap().success());
    shift_clock(&dir, seconds);
    dir.env("LD_PRELOAD", "./clock.so")
}

pub(crate) fn shift_clock(dir: &TestDir, seconds: i64) {
    dir.write("shift.new", &seconds.to_string());
    std::fs::rename(dir.path().join("shift.new"), dir.path().join("shift")).unwrap();
}

/// Waits until the system clock of a gateway is this many seconds ahead of the time that it uses.
pub(crate) async fn has_offset(gateway: &Process, seconds: i64) {
    poll_until(DEADLINE, &format!("an offset of {seconds} s"), async || {
        let metrics = get(gateway.admin_addr(), "/metrics").await.text();
        let mut lines = metrics.lines();
        let value = lines.find_map(|line| line.strip_prefix("dgate_clock_offset_seconds "));
        value.unwrap().parse::<f64>().unwrap().round() as i64 == seconds
    })
    .await;
}

async fn api(gateway: &Process, method: &str, path: &str, body: Value) -> Value {
    let path = format!("/api/v1/{path}");
    let body = (!body.is_null()).then_some(body);
    let mut last = None;
    // A cluster may be in an election.
    poll_until(DEADLINE, &path, async || {
        let response = call(gateway.admin_addr(), method, &path, &[], body.clone()).await;
        last.insert(response).status != 503
    })
    .await;
    let response = last.unwrap();
    assert!(response.status < 300, "{path}: {}", response.text());
    response.json()
}

/// Writes a document that lives for 30 minutes. Returns when it expires.
pub(crate) async fn put_session(gateway: &Process, id: &str) -> String {
    let path = format!("document/default/sessions/{id}");
    api(gateway, "PUT", &path, json!({"data": 1})).await;
    let stored = api(gateway, "GET", &path, Value::Null).await;
    stored["expires_at"].as_str().unwrap().to_owned()
}

/// Creates a document, a credential and a rollout that all end in 30 minutes, and the route
/// `/lock/NAME`.
pub(crate) async fn create_expiring(gateway: &Process) {
    let mock = |body| json!({"name": "mock", "config": {"body": body}});
    let page = |body| json!({"name": "page", "paths": ["/page"], "plugins": [mock(body)]});
    let resources = json!({
        "collections": [{"name": "sessions", "ttl": "30m"}],
        "modules": [{"name": "lock", "source": LOCK}],
        "routes": [
            page("live"),
            {"name": "lock", "paths": ["/lock/{name}"], "modules": ["lock"]},
            {"name": "private", "paths": ["/private"], "plugins": ["key-auth", mock("in")]},
        ],
    });
    api(gateway, "POST", "apply", resources).await;
    let expires_at = put_session(gateway, "first").await;
    let consumer = json!({"credentials": [{"key": KEY, "expires_at": expires_at}]});
    api(gateway, "PUT", "consumer/default/ann", consumer).await;
    let rollout = json!({"changes": {"routes": [page("next")]}, "steps": ["1%", "2%"], "interval": "20m", "deadline": "30m"});
    api(gateway, "POST", "rollout", rollout).await;
}

/// Checks what [`create_expiring`] has created, after another write.
pub(crate) async fn nothing_has_expired(gateway: &Process) {
    put_session(gateway, "another").await;
    let first = api(
        gateway,
        "GET",
        "document/default/sessions/first",
        Value::Null,
    )
    .await;
    let listed = api(gateway, "GET", "document?namespace=default", Value::Null).await;
    assert!(listed["items"].as_array().unwrap().contains(&first));
    let private = call(gateway.addr(), "GET", "/private", &[("apikey", KEY)], None).await;
    assert_eq!(private.text(), "in");
    // The Admin API refuses a time in the past.
    let dated = json!({"data": 1, "expires_at": first["expires_at"]});
    api(gateway, "PUT", "document/default/sessions/dated", dated).await;
    let rollout = api(gateway, "GET", "rollout/1", Value::Null).await;
    assert_eq!(rollout["status"], "running", "{rollout}");
    assert_eq!(rollout["step"], 0, "{rollout}");
    assert_eq!(rollout["waiting_for"]["code"], "interval", "{rollout}");
}

pub(crate) async fn take_lock(gateway: &Process, name: &str) -> String {
    get(gateway.addr(), &format!("/lock/{name}")).await.text()
}

fn gateway() -> Process {
    let config = json!({"version": 1, "storage": {"path": "data"}, "log": {"format": "json"},
        "proxy": {"listen": "127.0.0.1:0", "workers": 1}, "admin": {"listen": "127.0.0.1:0"}});
    serve_again(place_with_clock(0).file("dgate.yaml", &config.to_string()))
}

#[tokio::test]
async fn a_clock_that_jumps_ahead_expires_nothing() {
    let gateway = gateway();
    create_expiring(&gateway).await;
    for seconds in [HOUR, 8 * HOUR, 365 * 24 * HOUR] {
        let lock = seconds.to_string();
        assert_eq!(take_lock(&gateway, &lock).await, "taken");
        shift_clock(gateway.dir(), seconds);
        assert_eq!(take_lock(&gateway, &lock).await, "conflict");
        has_offset(&gateway, seconds).await;
        nothing_has_expired(&gateway).await;
        let during = put_session(&gateway, "during").await;

        shift_clock(gateway.dir(), 0);
        has_offset(&gateway, 0).await;
        nothing_has_expired(&gateway).await;
        // What was written meanwhile does not live longer.
        let after = put_session(&gateway, "after").await;
        assert!(during[..19] <= after[..19], "{during} {after}");
    }
    gateway.wait_for_line("the system clock has jumped");
}

#[tokio::test]
async fn a_start_with_a_clock_that_is_ahead_deletes_no_documents() {
    let mut gateway = gateway();
    let resources = json!({"collections": [{"name": "sessions", "ttl": "30m"}]});
    api(&gateway, "POST", "apply", resources).await;
    put_session(&gateway, "first").await;
    // The second start must not trust the time of the first one.
    for seconds in [HOUR, HOUR, 2 * 365 * 24 * HOUR] {
        let dir = gateway.kill();
        shift_clock(&dir, seconds);
        gateway = serve_again(dir);
        put_session(&gateway, "another").await;
    }
    shift_clock(gateway.dir(), 0);
    let path = "document/default/sessions/first";
    expect_status(gateway.admin_addr(), "GET", path, None, 200).await;
    put_session(&gateway, "after").await;
    let gateway = serve_again(gateway.kill());
    expect_status(gateway.admin_addr(), "GET", path, None, 200).await;
}

#[tokio::test]
async fn schedules_and_expiry_go_on_while_the_clock_jumps() {
    let gateway = gateway();
    let source = r#"import { collection } from "dgate/state";
        export default { scheduled: () => collection("runs").increment("all") };"#;
    let resources = json!({
        "collections": [{"name": "runs"}, {"name": "brief", "ttl": "200ms"}],
        "documents": [{"collection": "runs", "id": "all", "data": 0}],
        "modules": [{"name": "job", "source": source, "schedule": ["* * * * * *"]}],
    });
    api(&gateway, "POST", "apply", resources).await;
    let runs = async || {
        let counter = api(&gateway, "GET", "document/default/runs/all", Value::Null).await;
        counter["data"].as_u64().unwrap()
    };
    for seconds in [24 * HOUR, 0, -HOUR] {
        shift_clock(gateway.dir(), seconds);
        let path = "document/default/brief/one";
        api(&gateway, "PUT", path, json!({"data": 1})).await;
        let before = runs().await;
        poll_until(DEADLINE, "a run and an expiry", async || {
            let brief = get(gateway.admin_addr(), &format!("/api/v1/{path}")).await;
            brief.status == 404 && runs().await > before
        })
        .await;
    }
}
