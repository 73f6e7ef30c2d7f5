//! Tests of `--rollout` for `put`, `patch`, `delete` and `plugin`.

use super::*;
use dgate_tests::gateway::call;
use dgate_tests::upstream::TestUpstream;
use http::Response;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}

fn assert_revisions_summarize_promoted_changes(dir: &TestDir) {
    let revisions = assert_succeeds(dir, &["revisions"]);
    assert!(
        revisions.contains("delete route default/new"),
        "{revisions}"
    );
    assert!(
        revisions.contains("create service default/svc and 1 more"),
        "{revisions}"
    );
}

#[test]
fn applies_change_only_after_rollout() {
    let gateway = gateway();
    let dir = client(&gateway);
    let printed = assert_succeeds(&dir, &words("get service svc"));
    // The file changes the service's tag.
    dir.write("svc.yaml", &printed.replace("old", "edited"));

    // A command, and a string that it adds to the export or removes from it.
    for (command, text, is_added) in [
        ("put service -f svc.yaml", "edited", true),
        (
            "patch service svc urls=localhost:10",
            "http://localhost:10",
            true,
        ),
        ("put route new paths=/new service=svc", "/new", true),
        ("plugin add route new rate-limit limit=5", "limit: 5", true),
        ("plugin set route new rate-limit limit=6", "limit: 6", true),
        ("plugin remove route new rate-limit", "rate-limit", false),
        ("delete route new", "/new", false),
    ] {
        let rollout = json_output(
            &dir,
            &words(&format!("{command} --rollout --steps 5% -m why")),
        );
        assert_eq!(rollout["share"], "5%", "{command}");
        assert_eq!(rollout["message"], "why", "{command}");
        let is_exported = || assert_succeeds(&dir, &["export"]).contains(text);
        assert_eq!(is_exported(), !is_added, "before the promotion: {command}");
        assert_succeeds(&dir, &words("rollout promote"));
        assert_eq!(is_exported(), is_added, "after the promotion: {command}");
    }

    // The later `patch` has kept the tag from the file.
    assert_eq!(
        json_output(&dir, &words("get service svc"))["tags"],
        json!(["edited"])
    );
    assert_revisions_summarize_promoted_changes(&dir);
}

#[test]
fn rejects_changes_that_cannot_be_rolled_out() {
    let gateway = gateway();
    let dir = client(&gateway);
    let before = assert_succeeds(&dir, &["export"]);
    // The exit code is 2 for a usage error, 78 for an invalid configuration, and otherwise 1.
    for (command, exit_code, expected_text) in [
        // Only routes, services and modules can have two versions at the same time.
        ("put consumer ann --rollout", 2, "without --rollout"),
        (
            "plugin add namespace default cors --rollout",
            2,
            "two versions",
        ),
        ("delete route all --steps 5%", 2, "--steps needs --rollout"),
        // No route uses this service, so the candidate would get no traffic.
        ("put service unused urls=9 --rollout", 78, "no route"),
        (
            "patch route all service=nope --rollout",
            78,
            "dgate put service",
        ),
        (
            "patch route all name=other --rollout",
            78,
            "the key has `all`",
        ),
        (
            "patch route all priority=1 --rollout --steps 200%",
            78,
            "--steps: ",
        ),
        ("patch route nope priority=1 --rollout", 1, "does not exist"),
        // The route `all` still uses the service.
        ("delete service svc --rollout", 1, "default/all"),
    ] {
        assert_fails(&dir, &words(command), exit_code, &[expected_text]);
    }
    assert_eq!(assert_succeeds(&dir, &["export"]), before);
}

#[test]
fn running_rollout_blocks_second_one() {
    let gateway = gateway();
    let dir = client(&gateway);
    let before = assert_succeeds(&dir, &["export"]);
    assert_succeeds(&dir, &words("patch route all priority=1 --rollout"));
    assert_fails(
        &dir,
        &words("delete route all --rollout"),
        1,
        &["dgate rollout abort"],
    );
    assert_eq!(assert_succeeds(&dir, &["export"]), before);
}

#[test]
fn no_op_or_dry_run_starts_no_rollout() {
    let gateway = gateway();
    let dir = client(&gateway);
    let before = assert_succeeds(&dir, &["export"]);
    assert!(
        assert_succeeds(&dir, &words("patch route all service=svc --rollout"))
            .starts_with("nothing to change")
    );
    assert!(
        assert_succeeds(&dir, &words("delete route all --rollout --dry-run"))
            .starts_with("- route default/all")
    );
    assert_eq!(json_output(&dir, &words("rollout list")), json!([]));
    assert_eq!(assert_succeeds(&dir, &["export"]), before);
}

/// `patch` reads the route before and after it starts the rollout. If the revisions differ, the
/// candidate is based on an outdated route, and would revert the other write.
#[test]
fn patch_aborts_its_rollout_after_concurrent_write() {
    let gateway = gateway();
    let command = words("patch route all priority=1 --rollout");
    // A real gateway provides the response that the mock below returns for rollouts.
    let rollout = json_output(&client(&gateway), &command);

    // This gateway reports a newer revision of the route on every read.
    let revision = Arc::new(AtomicU64::new(1));
    let busy_gateway = TestUpstream::with(move |request| {
        let body = if request.path().starts_with("/api/v1/rollout") {
            rollout.clone()
        } else if request.path() == "/api/v1/status" {
            json!({"version": "4.0.0"})
        } else {
            json!({"namespace": "default", "name": "all", "revision": revision.fetch_add(1, Ordering::Relaxed)})
        };
        let response = Response::builder()
            .header("x-dgate-revision", "1")
            .body(body.to_string());
        async move { response.unwrap() }
    });
    let dir = TestDir::new().env("DGATE_ADMIN_API", &busy_gateway.url());
    assert_fails(&dir, &command, 1, &["rollout 1 was aborted", "repeat"]);
}

#[tokio::test]
async fn api_rejects_deletion_of_unknown_route_with_or_without_dry_run() {
    let gateway = gateway();
    for (route, query, status, is_rejected) in [
        ("default/typo", "?dry_run=true", 422, true),
        ("default/typo", "", 422, true),
        ("default/all", "?dry_run=true", 200, false),
        ("default/all", "", 201, false),
    ] {
        // The service is deleted too, which is valid together with its only route, `all`.
        let delete =
            json!([{"kind": "service", "key": "default/svc"}, {"kind": "route", "key": route}]);
        let body = json!({"changes": {}, "delete": delete});
        let path = format!("/api/v1/rollout{query}");
        let reply = call(gateway.admin_addr(), "POST", &path, &[], Some(body)).await;
        assert_eq!(reply.status, status, "{route}{query}: {}", reply.text());
        // The error points to the route, the second entry of `delete`.
        let points_to_route = reply.text().contains("/delete/1");
        assert_eq!(points_to_route, is_rejected, "{route}{query}");
    }
}
