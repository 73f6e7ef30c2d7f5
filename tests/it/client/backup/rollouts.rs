//! Tests of how a restore affects the gateway's rollouts and the rollouts in the backup.

use super::*;
use dgate_tests::client::poll_until;
use dgate_tests::fixtures::mock_route;

fn route_with_body(text: &str) -> Value {
    json!({"routes": [mock_route("a", text)]})
}

/// Starts a rollout that stays in progress until it is ended explicitly.
async fn start_rollout(gateway: &Process, changes: &Value) {
    let rollout = json!({"changes": changes, "steps": ["50%", "hold"]});
    admin_ok(gateway, "POST", "rollout", rollout).await;
}

#[tokio::test]
async fn warns_when_change_ends_rollout() {
    let gateway = Process::start(json!({}));
    apply(&gateway, route_with_body("yesterday")).await;
    let dir = operator(&gateway).file("backup", &back_up(&gateway));
    let commands = [
        "restore backup",
        "put route a paths=/b plugins.mock.body=b",
        "delete route a",
        "rollback 1",
        "diff -f backup",
    ];
    // Each command conflicts with a new rollout. `diff` comes last, because it only warns and
    // leaves the rollout in progress.
    for (rollout_id, command) in (1..).zip(commands) {
        apply(&gateway, route_with_body("today")).await;
        start_rollout(&gateway, &route_with_body("candidate")).await;
        let output = assert_exit_code(dir.run(&Vec::from_iter(command.split(' '))), 0);
        let warning = format!("ends rollout {rollout_id}");
        assert!(output.stderr.contains(&warning), "{command}: {output:?}");
    }
}

/// A change that was rolled out but never promoted must not go live after a restore, even if the
/// configuration file declares it.
#[tokio::test]
async fn restore_withholds_unpromoted_file_change() {
    let config = |resources: &Value| json!({"storage": {"path": "data"}, "resources": resources});
    let unpromoted = json!({"routes": [mock_route("a", "bad"), mock_route("added", "bad")]});
    let old = Process::start(config(&route_with_body("good")));
    start_rollout(&old, &unpromoted).await;
    let running = back_up(&old);
    admin_ok(&old, "POST", "rollout/1/abort", Value::Null).await;
    let aborted = back_up(&old);

    // The new gateway starts empty, with the unpromoted change, or with unrelated resources.
    for (case, backup, initial_resources) in [
        ("running", &running, json!({})),
        ("backup first", &aborted, json!({})),
        ("file first", &aborted, unpromoted.clone()),
        (
            "in use",
            &aborted,
            json!({"collections": [{"name": "other"}]}),
        ),
    ] {
        let new = Process::start(config(&initial_resources));
        let warnings = restore(&new, backup);
        let warned = warnings.contains("rollout 1 was in progress");
        let should_warn = case == "running";
        assert_eq!(warned, should_warn, "{case}: {warnings}");

        // The unpromoted change in the file stays inactive, even after a restart.
        new.reload(config(&unpromoted));
        let new = new.kill().serve(&[]);
        let get = async |path| call(new.addr(), "GET", path, &[], None).await;
        assert_eq!(get("/a").await.text(), "good", "{case}");
        assert_eq!(get("/added").await.status, 404, "{case}");

        // A different change takes effect.
        new.reload(config(&route_with_body("corrected")));
        poll_until(PROCESS_TIMEOUT, case, async || {
            get("/a").await.text() == "corrected"
        })
        .await;
    }
}

#[tokio::test]
async fn restore_does_not_keep_a_newer_secret_for_an_older_destination() {
    let provider = |name: &str| {
        json!({
            "secrets": [{"name": "token", "data": format!("token-for-{name}")}],
            "routes": [mock_route("a", format!("{name} ${{secret:token}}"))],
        })
    };
    let gateway = Process::start(json!({}));
    apply(&gateway, provider("old")).await;
    let dir = operator(&gateway).file("backup", &back_up(&gateway));
    apply(&gateway, provider("new")).await;

    let restore = ["restore", "backup", "--keep-newer"];
    assert_fails(&dir, &restore, 1, &["default/token", "dgate rollback 1"]);
    assert_succeeds(&dir, &["rollback", "1"]);
    assert_succeeds(&dir, &restore);
}
