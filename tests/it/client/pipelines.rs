//! Tests of the command line in CI pipelines: `--owner`, `--expect`, `--wait`, failures as JSON,
//! older gateways, and the GitHub Actions workflow in the manual.

use crate::client::{assert_exit_code, assert_fails, assert_succeeds, client, json_output};
use dgate::config::{Format, parse};
use dgate_tests::client::send_raw;
use dgate_tests::process::{CommandOutput, Process, ReservedPort, TestDir, binary};
use dgate_tests::upstream::{RawUpstream, TestUpstream};
use http::Response;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::fs;
use std::process::Command;
use std::sync::Mutex;

/// Splits a command line at spaces. Quotes are not supported.
fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Runs a command that must fail with `-o json`. Returns the only value on stdout.
#[track_caller]
fn json_failure(dir: &TestDir, line: &str, code: i32) -> Value {
    let output = assert_exit_code(dir.run(&words(&format!("{line} -o json"))), code);
    serde_json::from_str(&output.stdout)
        .unwrap_or_else(|error| panic!("{line}: {error}: {output:?}"))
}

/// A bundle with the service `s`. The tag identifies the version.
fn service_bundle(tag: &str) -> String {
    json!({"services": [{"name": "s", "urls": ["http://127.0.0.1:9"], "tags": [tag]}]}).to_string()
}

/// Starts a mock Admin API, where `respond` maps a method and a path to a status and a body. JSON
/// responses get the header that identifies a gateway. The directory contains the bundle `a.yaml`.
fn mock_gateway(
    respond: impl Fn(&str, &str) -> (u16, String) + Send + Sync + 'static,
) -> (TestUpstream, TestDir) {
    let server = TestUpstream::with(move |request| {
        let (status, body) = respond(request.method.as_str(), request.path());
        let mut response = Response::builder().status(status);
        if body.starts_with('{') {
            response = response.header("x-dgate-revision", "1");
        }
        std::future::ready(response.body(body).unwrap())
    });
    let dir = TestDir::new().env("DGATE_ADMIN_API", &server.url());
    (server, dir.file("a.yaml", &service_bundle("new")))
}

/// The commands that take `--dry-run` and `-m`.
const WRITES: [&str; 17] = [
    "apply -f a.yaml",
    "put namespace shop",
    "patch service s tags=a",
    "delete service s",
    "plugin add service s request-id",
    "plugin set service s cors max_age=1s",
    "plugin remove service s cors",
    "credential add ann",
    "credential remove ann 1",
    "rollback 1",
    "undo 1",
    "rollout start -f a.yaml",
    "rollout pause 1",
    "rollout resume 1",
    "rollout next 1",
    "rollout promote 1",
    "rollout abort 1",
];

/// A response that satisfies every command that reads before it writes.
const READ_RESPONSE: &str = r#"{"name": "s", "revision": 1, "index": 1, "plugins": [{"name": "cors"}], "version": "4.0.0",
    "items": [{"name": "cors", "schema": {}}, {"name": "request-id", "schema": {}}]}"#;

#[test]
fn json_error_has_file_position() {
    let gateway = Process::start(json!({}));
    let text = "routes:\n- {name: r, paths: [/r],\n   service: ghost}\n";
    let dir = client(&gateway).file("a:1: b.yaml", text);

    // The file name resembles a position. The unknown service is at line 3, column 13.
    for command in [&["check"][..], &["diff", "-f"], &["apply", "-f"]] {
        let args = [command, &["a:1: b.yaml"]].concat();
        let plain = assert_exit_code(dir.run(&args), 78);
        let output = assert_exit_code(dir.run(&[&args[..], &["-o", "json"]].concat()), 78);

        // `-o json` adds the error to stdout, and leaves stderr unchanged.
        assert_eq!(plain.stdout, "");
        assert_eq!(plain.stderr, output.stderr);
        let json: Value = serde_json::from_str(&output.stdout).unwrap();
        let [error] = &json["errors"].as_array().unwrap()[..] else {
            panic!("{json}");
        };
        let code_and_position =
            json!([json["code"], error["file"], error["line"], error["column"]]);
        assert_eq!(
            code_and_position,
            json!(["invalid", "a:1: b.yaml", 3, 13]),
            "{json}"
        );
        assert!(error["detail"].as_str().unwrap().starts_with("route "));
    }
}

#[test]
fn json_error_has_code_of_failure() {
    let gateway = Process::start(json!({}));
    let dir = client(&gateway);
    let closed = ReservedPort::any();
    let unreachable = format!("list routes --admin {}", closed.addr());
    for (line, exit_code, error_code) in [
        ("get service s", 1, "not_found"),
        ("rollout status 7", 1, "not_found"),
        ("put service s urls=x", 78, "invalid"),
        ("apply -f missing.yaml", 1, "failed"),
        ("apply -f a.yaml --owner a --prune", 2, "usage"),
        ("apply -f a.yaml --take", 2, "usage"),
        ("apply -f a.yaml --wait 60", 2, "usage"),
        ("check", 2, "usage"),
        (&unreachable, 1, "unreachable"),
    ] {
        let json = json_failure(&dir, line, exit_code);
        assert_eq!(json["code"], error_code, "{line}: {json}");
        assert!(json["detail"].is_string() && json["errors"].is_array());
    }
}

#[test]
fn every_command_detects_login_page() {
    let reads = ["diff -f a.yaml", "revisions", "status", "rollout list"];
    let others = ["apply -f a.yaml --wait 1h", "cache purge", "cluster status"];
    for status in [200, 302] {
        let (_server, dir) = mock_gateway(move |_, _| (status, "Please sign in".into()));
        for line in WRITES.iter().chain(&reads).chain(&others) {
            assert_eq!(
                json_failure(&dir, line, 1)["code"],
                "not_a_gateway",
                "{line}"
            );
        }
    }
}

#[test]
fn proxy_timeout_leaves_only_writes_unconfirmed() {
    let (_server, dir) = mock_gateway(|method, _| match method {
        "GET" => (200, READ_RESPONSE.into()),
        _ => (504, String::new()),
    });
    for line in WRITES {
        let json = json_failure(&dir, line, 1);
        assert_eq!(json["code"], "unconfirmed", "{line}");
        assert!(!json.to_string().contains("nothing was"), "{line}: {json}");

        // A dry run cannot have changed anything, so its outcome is known.
        let preview = json_failure(&dir, &format!("{line} --dry-run"), 1);
        assert_eq!(preview["code"], "failed", "{line}");
    }
}

#[test]
fn every_write_accepts_message_that_starts_with_hyphen() {
    let (server, dir) = mock_gateway(|_, _| (200, READ_RESPONSE.into()));
    for line in WRITES {
        dir.run(&[&words(line)[..], &["-m", "- moved"]].concat());
        let mut requests = server.requests();
        requests.retain(|request| request.method != "GET");
        let last = requests.pop().unwrap();
        // The message may be in the query or in the body.
        let sent = format!("{} {:?}", last.path(), last.body).replace("%20", " ");
        assert!(sent.contains("- moved"), "{line}: {sent}");
    }
}

#[test]
fn does_not_take_option_as_message() {
    let (_server, dir) = mock_gateway(|_, _| (200, READ_RESPONSE.into()));
    assert_exit_code(dir.run(&words("delete service s -m --dry-run")), 2);
}

/// An older gateway could ignore `dry_run`, and make the change.
#[test]
fn old_gateway_gets_only_reads_and_backups() {
    for (status, body, release) in [
        (200, r#"{"version": "3.5.0"}"#, "DGate 3.5.0"),
        (404, "{}", "an older release"),
    ] {
        let (server, dir) = mock_gateway(move |_, path| match path {
            "/api/v1/status" => (status, body.into()),
            _ => (200, READ_RESPONSE.into()),
        });
        let dry_runs = WRITES.map(|line| format!("{line} --dry-run"));
        let others = ["diff -f a.yaml", "cache purge default", "cluster remove 2"];
        let dry_runs = dry_runs.iter().map(String::as_str);
        for line in dry_runs.chain(WRITES).chain(others) {
            let json = json_failure(&dir, line, 1);
            assert_eq!(json["code"], "unsupported", "{line}");
            assert!(json["detail"].as_str().unwrap().contains(release), "{json}");
        }
        assert!(assert_succeeds(&dir, &words("get service s")).contains("cors"));
        let requests = server.requests();
        assert!(requests.iter().all(|request| request.method == "GET"));

        let dir = dir.env("DGATE_BACKUP_PASSPHRASE", "correct horse battery staple");
        dir.run(&words("backup b"));
        let last = server.requests().pop().unwrap();
        assert_eq!(last.uri.path(), "/api/v1/backup");
    }
}

#[test]
fn sends_no_write_if_the_version_cannot_be_read() {
    let (server, dir) = mock_gateway(|_, path| match path {
        "/api/v1/status" => (502, String::new()),
        _ => (200, READ_RESPONSE.into()),
    });
    for line in WRITES {
        assert_eq!(json_failure(&dir, line, 1)["code"], "failed", "{line}");
    }
    let requests = server.requests();
    assert!(requests.iter().all(|request| request.method == "GET"));
}

#[test]
fn expect_rejects_only_conflicting_changes() {
    let gateway = Process::start(json!({}));
    let dir = client(&gateway).file("a.yaml", &service_bundle("reviewed"));
    let reviewed = json_output(&dir, &words("diff -f a.yaml"))["revision"].clone();
    let apply = format!("apply -f a.yaml --expect {reviewed}");

    // An unrelated change since the review is no conflict.
    assert_succeeds(&dir, &words("put namespace other"));
    assert_succeeds(&dir, &words(&apply));

    // A repeated job is harmless, until somebody has changed what it created.
    assert!(assert_succeeds(&dir, &words(&apply)).starts_with("nothing to change"));
    assert_succeeds(&dir, &words("patch service s tags=by-hand"));
    assert_fails(&dir, &words(&apply), 1, &["default/s", "--expect"]);
    assert_eq!(json_failure(&dir, &apply, 1)["code"], "revision_mismatch");

    // A revision that this gateway has not reached is rejected too.
    let unknown_revision = json_failure(&dir, "apply -f a.yaml --expect 999", 1);
    assert_eq!(unknown_revision["code"], "revision_mismatch");
    let stored = json_output(&dir, &words("get service s"));
    assert_eq!(stored["tags"], json!(["by-hand"]));
}

#[test]
fn empty_input_deletes_no_owned_resources() {
    let gateway = Process::start(json!({}));
    let dir = client(&gateway).file("a.yaml", &service_bundle("a"));
    let dir = dir.file("empty.yaml", "\n").file("docs/README.md", "");
    assert_succeeds(&dir, &words("apply -f a.yaml --owner a"));
    for input in ["empty.yaml", "docs"] {
        let output = dir.run(&["apply", "-f", input, "--owner", "a", "--take"]);
        assert!(
            output.code != Some(0) && output.stderr.contains(input),
            "{output:?}"
        );
    }
    assert_succeeds(&dir, &words("get service s"));
}

/// Writes `a.json` with these services and 40 documents, which exceed a `max_body` of 16 KiB.
fn write_large_bundle(dir: &TestDir, services: &[&str], tag: &str) {
    let service = |name| json!({"name": name, "urls": ["http://127.0.0.1:9"], "tags": [tag]});
    let document =
        |id: u8| json!({"collection": "c", "id": id.to_string(), "data": "x".repeat(1000)});
    let bundle = json!({
        "collections": [{"name": "c"}],
        "services": services.iter().map(service).collect::<Value>(),
        "documents": (0..40).map(document).collect::<Value>(),
    });
    dir.write("a.json", &bundle.to_string());
}

fn apply_as_owner(dir: &TestDir, flags: &str) -> CommandOutput {
    dir.run(&words(&format!("apply -f a.json --owner a {flags}")))
}

fn count_listed(dir: &TestDir, line: &str) -> usize {
    json_output(dir, &words(line)).as_array().unwrap().len()
}

/// `expect` names the revision before the second version, which has changed `kept` since.
fn assert_expect_rejects_outdated_revision(dir: &TestDir, expect: &str) {
    write_large_bundle(dir, &["kept"], "three");
    assert!(
        assert_exit_code(apply_as_owner(dir, expect), 1)
            .stderr
            .contains("nothing was changed")
    );
}

#[test]
fn batched_apply_supports_owner_and_expect() {
    let gateway = Process::start(json!({"admin": {"max_body": "16KiB"}, "storage": {}}));
    let dir = client(&gateway);
    // The first version is applied in batches, and then a document is changed manually.
    write_large_bundle(&dir, &["kept", "dropped"], "one");
    assert!(
        assert_exit_code(apply_as_owner(&dir, "-q"), 0)
            .stderr
            .contains("in batches")
    );
    assert_succeeds(&dir, &words("put document c/30 data:=7"));

    // The second version has two changes: it retags `kept` and deletes `dropped`. Its documents are
    // the same as before, so the manually changed one keeps its value.
    write_large_bundle(&dir, &["kept"], "two");
    let diff = json_output(&dir, &words("diff -f a.json --owner a"));
    assert_eq!(diff["changes"].as_array().unwrap().len(), 2, "{diff}");
    let expect = format!("--expect {}", diff["revision"]);
    let output = assert_exit_code(apply_as_owner(&dir, &expect), 0);

    // If the gateway took one batch for the owner's complete files, it would warn that the
    // documents of the other batches are "no longer declared".
    assert!(!output.stderr.contains("warning"), "{output:?}");
    assert_eq!(count_listed(&dir, "list services --owner a"), 1);
    assert_eq!(count_listed(&dir, "list services"), 1);
    assert_eq!(count_listed(&dir, "list documents"), 40);
    assert_eq!(json_output(&dir, &words("get document c/30"))["data"], 7);

    assert_expect_rejects_outdated_revision(&dir, &expect);
}

#[test]
fn wait_polls_for_readiness_before_change_and_for_catch_up_after_it() {
    // The status of two nodes at these positions in the log. A position also serves as the ID.
    let nodes_at = |indexes: [u8; 2]| {
        let node = |index: u8| json!({"id": index, "applied_revision": 5, "applied_index": index});
        (200, json!({"nodes": indexes.map(node)}).to_string())
    };
    let until_ready = [
        // A load balancer responds, then a gateway that cannot accept changes, then one that can.
        (404, "no backend".into()),
        (200, r#"{"problem": "the cluster has no leader"}"#.into()),
        nodes_at([8, 7]),
    ];
    let until_caught_up = [
        // The highest position in the first status after the change, 8, becomes the target.
        nodes_at([8, 7]),
        // Both nodes have reached it. It does not matter that one is already further ahead.
        nodes_at([9, 8]),
    ];
    let statuses = Mutex::new(until_ready.into_iter().chain(until_caught_up));
    let (server, dir) = mock_gateway(move |method, path| match method {
        _ if path == "/api/v1/status" => (200, READ_RESPONSE.into()),
        "POST" => (200, r#"{"revision": 5, "changes": []}"#.into()),
        _ => statuses.lock().unwrap().next().expect("too many polls"),
    });
    assert_succeeds(&dir, &words("apply -f a.yaml --wait 20s"));
    let requests = server.requests();
    let methods: Vec<_> = requests
        .iter()
        .filter(|request| request.path() != "/api/v1/status")
        .map(|request| request.method.as_str())
        .collect();
    // Three polls until the gateway is ready, the change, and two polls until both nodes have it.
    assert_eq!(methods, ["GET", "GET", "GET", "POST", "GET", "GET"]);
}

#[tokio::test]
async fn wait_times_out_on_unresponsive_server() {
    let closed = ReservedPort::any();
    let silent = RawUpstream::silent();
    for address in [closed.addr(), silent.addr()] {
        let dir = TestDir::new().file("a.yaml", &service_bundle("a"));
        let line = format!("apply -f a.yaml --wait 100ms --admin {address}");
        let json = json_failure(&dir, &line, 1);
        assert_eq!(json["code"], "timeout");
        assert!(json["hint"].as_str().unwrap().starts_with("nothing was"));
    }
}

fn assert_wait_returns_once_node_has_change(dir: &TestDir, second: &Process) {
    dir.write("a.yaml", &service_bundle("two"));
    assert_succeeds(dir, &words("apply -f a.yaml --wait 20s"));
    let stored = json_output(&client(second), &words("get service s"));
    assert_eq!(stored["tags"], json!(["two"]));
}

fn assert_timeout_names_lagging_node_of_committed_change(dir: &TestDir) {
    dir.write("a.yaml", &service_bundle("three"));
    let json = json_failure(dir, "apply -f a.yaml --wait 100ms", 1);
    assert_eq!(
        (&json["code"], &json["nodes"]),
        (&json!("timeout"), &json!([2]))
    );
    let stored = json_output(dir, &words("get service s"));
    assert_eq!(json["revision"], stored["revision"]);
}

#[test]
fn wait_succeeds_only_if_all_nodes_have_change() {
    let ports = [ReservedPort::any(), ReservedPort::any()];
    let node = |id: usize| {
        let cluster = json!({"listen": ports[id - 1].addr().to_string(), "bootstrap": id == 1, "secret": "a secret of the test cluster"});
        Process::start(json!({"node": {"id": id}, "storage": {"path": "data"}, "cluster": cluster}))
    };
    let first = node(1);
    let second = node(2);
    let dir = client(&first).file("a.yaml", &service_bundle("one"));
    assert_succeeds(&dir, &words("apply -f a.yaml --wait 20s"));

    assert_succeeds(&dir, &words(&format!("cluster add 2 {}", ports[1].addr())));
    assert_wait_returns_once_node_has_change(&dir, &second);
    drop(second);
    assert_timeout_names_lagging_node_of_committed_change(&dir);
}

#[test]
fn rollout_commands_support_dry_run() {
    let gateway = Process::start(json!({"resources": {
        "services": [{"name": "s", "urls": ["http://127.0.0.1:9"]}],
        "routes": [{"name": "r", "paths": ["/**"], "service": "s"}],
    }}));
    let dir = client(&gateway).file("a.yaml", &service_bundle("new"));
    let preview = assert_succeeds(&dir, &words("rollout start -f a.yaml --dry-run"));
    assert!(preview.contains("~ service default/s"), "{preview}");
    assert_eq!(json_output(&dir, &words("rollout list")), json!([]));
    assert_succeeds(
        &dir,
        &words("rollout start -f a.yaml --steps 10%,hold -m started"),
    );
    for action in ["pause", "next", "promote", "abort"] {
        let preview = assert_succeeds(&dir, &["rollout", action, "--dry-run"]);
        assert!(preview.contains("this is a dry run"), "{action}: {preview}");
        let rollout = json_output(&dir, &words("rollout status"));
        assert_eq!(
            json!([rollout["status"], rollout["step"]]),
            json!(["running", 0])
        );
    }

    // Without `--dry-run`, the promotion creates a revision with its message.
    assert_succeeds(&dir, &words("rollout promote -m approved"));
    assert_eq!(json_output(&dir, &["revisions"])[0]["message"], "approved");
}

/// The first code block after the string `after` in `docs/changes/git.md`.
fn manual_code_block(after: &str) -> String {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/changes/git.md");
    let page = fs::read_to_string(page).unwrap();
    let rest = page.split_once(after).unwrap().1;
    let code = rest.split("```").nth(1).unwrap();
    code.split_once('\n').unwrap().1.to_owned()
}

/// Evaluates the `if` of a workflow step. `has_succeeded` describes the earlier steps.
fn is_condition_met(
    condition: Option<&str>,
    has_succeeded: bool,
    env: &HashMap<&str, String>,
) -> bool {
    match condition {
        None => has_succeeded,
        Some("failure()") => !has_succeeded,
        Some("env.DGATE_ADMIN_KEY != ''") => has_succeeded && !env["DGATE_ADMIN_KEY"].is_empty(),
        Some(other) => panic!("unknown condition {other}"),
    }
}

/// Runs the jobs of the workflow in the manual, like GitHub Actions.
struct Runner {
    repository: TestDir,
    /// The values of `${{ … }}` expressions.
    context: HashMap<&'static str, String>,
}

impl Runner {
    /// Runs the steps of a job. Returns their combined output and highest exit code.
    fn job(&mut self, name: &str) -> CommandOutput {
        let workflow = manual_code_block("`.github/workflows/gateway.yaml`");
        let workflow = parse(&workflow, Format::Yaml).unwrap().to_json();
        let job = &workflow["jobs"][name];
        // Steps append to these files through `GITHUB_PATH` and `GITHUB_OUTPUT`.
        let temp = TestDir::new().file("path", "").file("output", "");
        let read = |file: &str| fs::read_to_string(temp.path().join(file)).unwrap();
        let mut combined = CommandOutput {
            code: Some(0),
            stdout: String::new(),
            stderr: String::new(),
        };
        for step in job["steps"].as_array().unwrap() {
            let scopes = [&workflow, job, step].into_iter();
            let variables = scopes
                .filter_map(|scope| scope["env"].as_object())
                .flatten();
            let evaluate = |text: &Value| {
                self.context[text.as_str().unwrap().trim_matches(['$', '{', '}', ' '])].clone()
            };
            let env: HashMap<_, _> = variables
                .map(|(name, text)| (name.as_str(), evaluate(text)))
                .collect();
            let should_run = is_condition_met(step["if"].as_str(), combined.code == Some(0), &env);
            let Some(script) = step["run"].as_str().filter(|_| should_run) else {
                continue;
            };
            let output = Command::new("bash")
                .args(["-eo", "pipefail", "-c", script])
                .current_dir(self.repository.path())
                .env_clear()
                .envs(env)
                .env(
                    "PATH",
                    read("path").replace('\n', ":") + &std::env::var("PATH").unwrap(),
                )
                .env("RUNNER_TEMP", temp.path())
                .env("GITHUB_PATH", temp.path().join("path"))
                .env("GITHUB_OUTPUT", temp.path().join("output"))
                .env("GITHUB_STEP_SUMMARY", temp.path().join("summary"))
                .output()
                .unwrap();
            combined.stdout += &String::from_utf8_lossy(&output.stdout);
            combined.stderr += &String::from_utf8_lossy(&output.stderr);
            combined.code = combined.code.max(output.status.code());
        }
        if let Some(revision) = read("output").trim().strip_prefix("revision=") {
            self.context
                .insert("needs.review.outputs.revision", revision.to_owned());
        }
        combined
    }
}

/// The files of the example repository, with `orders` as the upstream.
fn repository_from_manual(orders: &TestUpstream) -> TestDir {
    let repository = TestDir::new();
    for file in [
        "gateway/shop.yaml",
        "gateway/version.yaml",
        "gateway/version.ts",
        "overlays/production.yaml",
    ] {
        let text = manual_code_block(&format!("`{file}`"));
        repository.write(file, &text.replace("http://10.2.0.5:9000", &orders.url()));
    }
    repository
}

/// A directory with `dgate.tar.gz`, from which the workflow installs DGate.
fn release_archive() -> TestDir {
    let download = TestDir::new().file("dgate-1/README.md", "");
    std::os::unix::fs::symlink(binary(), download.path().join("dgate-1/dgate")).unwrap();
    let mut pack = Command::new("tar");
    pack.args(["-czf", "dgate.tar.gz", "dgate-1"])
        .current_dir(download.path());
    assert!(pack.status().unwrap().success());
    download
}

fn assert_review_shows_changes(runner: &mut Runner) {
    assert!(
        assert_exit_code(runner.job("review"), 0)
            .stdout
            .contains("+ route shop/orders")
    );
}

async fn assert_deploy_applies_repository(
    runner: &mut Runner,
    gateway: &Process,
    orders: &TestUpstream,
) {
    assert_exit_code(runner.job("deploy"), 0);
    let request = "GET /orders/7 HTTP/1.1\r\nHost: shop.example.com\r\n\r\n";
    assert_eq!(send_raw(gateway.addr(), request).await.status, 200);
    assert_eq!(
        orders.requests()[0].header("authorization"),
        Some("Bearer hush")
    );
    assert_eq!(orders.requests()[0].header("x-version"), Some("1"));
}

fn assert_revision_has_commit_title(operator_cli: &TestDir) {
    assert_eq!(
        json_output(operator_cli, &["revisions"])[0]["message"],
        "- orders $(move)"
    );
}

fn assert_review_after_deploy_finds_no_changes(runner: &mut Runner) {
    assert!(
        assert_exit_code(runner.job("review"), 0)
            .stderr
            .contains("nothing would change")
    );
}

/// Somebody changes the gateway between the review and the approval.
fn assert_deploy_rejects_change_since_review(runner: &mut Runner, operator_cli: &TestDir) {
    assert_succeeds(
        operator_cli,
        &words("patch service shop/orders tags=urgent"),
    );
    assert!(
        assert_exit_code(runner.job("deploy"), 1)
            .stderr
            .contains("shop/orders")
    );
}

/// GitHub sets a secret that does not exist to an empty string.
fn assert_deploy_rejects_missing_secret(runner: &mut Runner) {
    runner.context.insert("secrets.ORDERS_TOKEN", String::new());
    assert!(
        assert_exit_code(runner.job("deploy"), 78)
            .stderr
            .contains("ORDERS_TOKEN")
    );
}

/// A pull request from a fork gets no secrets.
fn assert_review_works_without_key(runner: &mut Runner) {
    runner
        .context
        .insert("secrets.DGATE_VIEWER_KEY", String::new());
    assert_exit_code(runner.job("review"), 0);
}

fn assert_review_annotates_invalid_file(runner: &mut Runner) {
    let invalid_bundle =
        manual_code_block("`gateway/shop.yaml`").replace("service: orders", "service: ghost");
    runner
        .repository
        .write("gateway/shop.yaml", &invalid_bundle);
    let annotations = assert_exit_code(runner.job("review"), 78).stdout;
    assert!(
        annotations.starts_with("::error file=gateway/shop.yaml,line=16,col=14::"),
        "{annotations}"
    );
}

#[tokio::test]
async fn workflow_from_manual_works() {
    let viewer = "the-key-of-the-viewer";
    let deployer = "the-key-of-the-deployer";
    let gateway = TestDir::new()
        .file("dgate.yaml", &manual_code_block("## Set it up"))
        .env("SHOP_VIEWER_KEY", viewer)
        .env("SHOP_DEPLOY_KEY", deployer)
        .env("DGATE_PROXY__LISTEN", "127.0.0.1:0")
        .env("DGATE_ADMIN__LISTEN", "127.0.0.1:0")
        .env("DGATE_LOG__FORMAT", "json")
        .serve(&[]);
    let orders = TestUpstream::echo();
    let repository = repository_from_manual(&orders);
    let download = release_archive();
    let context = HashMap::from([
        ("vars.DGATE_ADMIN_API", gateway.admin_addr().to_string()),
        (
            "vars.DGATE_TARBALL",
            format!("file://{}/dgate.tar.gz", download.path().display()),
        ),
        ("secrets.DGATE_VIEWER_KEY", viewer.to_owned()),
        ("secrets.DGATE_DEPLOY_KEY", deployer.to_owned()),
        ("secrets.ORDERS_TOKEN", "hush".to_owned()),
        (
            "github.event.head_commit.message",
            // The title must be treated neither as an option nor as shell code.
            "- orders $(move)\n\nbecause".to_owned(),
        ),
    ]);
    let mut runner = Runner {
        repository,
        context,
    };

    let operator_cli = client(&gateway).env("DGATE_ADMIN_KEY", deployer);

    assert_review_shows_changes(&mut runner);
    assert_deploy_applies_repository(&mut runner, &gateway, &orders).await;
    assert_revision_has_commit_title(&operator_cli);
    assert_review_after_deploy_finds_no_changes(&mut runner);
    assert_deploy_rejects_change_since_review(&mut runner, &operator_cli);
    assert_deploy_rejects_missing_secret(&mut runner);
    assert_review_works_without_key(&mut runner);
    assert_review_annotates_invalid_file(&mut runner);
}
