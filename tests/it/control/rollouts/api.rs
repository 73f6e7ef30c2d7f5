//! The Admin API of rollouts: defaults, actions, the revision at the end, and errors.

use super::*;

#[tokio::test]
async fn start_uses_defaults_and_creates_no_revision() {
    let site = Site::new().await;
    let base_revision = site.revision().await;
    let body = json!({"changes": mock_bundle(200, "next")});
    let rollout = body_of(&site.admin("POST", "rollout", Some(body)).await, 201);
    let expected = json!({"namespace": "default", "status": "running", "step": 0, "share": "1%", "author": "admin",
        "steps": ["1%", "10%", "50%"], "interval": "5m", "sticky": "client_ip", "on_failure": "rollback",
        "on_untried": "pause",
        "guard": {"min_requests": 200, "error_ratio": "1%", "latency_p99": "20%", "module_limits": 0},
        "changes": [{"op": "update", "kind": "route", "key": "default/all"}],
        "base_revision": base_revision, "revision": null, "reason": null});
    for (field, value) in expected.as_object().unwrap() {
        assert_eq!(rollout.get(field), Some(value), "{field}");
    }

    assert_eq!(site.revision().await, base_revision);
}

#[tokio::test]
async fn completion_creates_one_revision_that_can_be_rolled_back() {
    let site = Site::new().await;
    let base_revision = site.revision().await;
    let id = site
        .start(json!({"steps": ["50%", "100%"], "interval": "1s", "message": "new"}))
        .await;
    let completed = site.send_traffic_until_decided(id).await;
    assert_eq!(completed["status"], "completed", "{completed}");
    assert_eq!(completed["revision"], base_revision + 1);
    site.wait_for_all_users("/", "next").await;
    assert_eq!(site.get("/", &[]).await.header("x-dgate-rollout"), None);

    // The revision has the id and the message of the rollout.
    let revision = site.read(&format!("revision/{}", base_revision + 1)).await;
    assert_eq!(revision["rollout"], id);
    assert_eq!(revision["message"], "new");

    // A rollback restores the previous version for all users.
    body_of(
        &site
            .admin("POST", "rollback", Some(json!({"to": base_revision})))
            .await,
        200,
    );
    assert_eq!(site.versions("/").await, ["live"; USERS]);
}

#[tokio::test]
async fn pause_and_resume_keep_each_user_on_same_version() {
    let site = Site::new().await;
    let id = site.start(json!({})).await;
    let versions = site.versions("/").await;
    for (action, status) in [("pause", "paused"), ("resume", "running")] {
        assert_eq!(site.control(id, action).await["status"], status);
        assert_eq!(site.versions("/").await, versions, "after {action}");
    }
}

#[tokio::test]
async fn rejects_second_rollout_in_namespace() {
    let site = Site::new().await;
    let id = site.start(json!({})).await;

    // The first rollout blocks a second one both while it is paused and while it is running.
    for action in ["pause", "resume"] {
        site.control(id, action).await;
        let rejected = body_of(&site.post_rollout(json!({})).await, 409);
        assert_eq!(rejected["code"], "rollout_in_progress", "after {action}");
    }
}

#[tokio::test]
async fn abort_restores_live_version_without_revision() {
    let site = Site::new().await;
    let base_revision = site.revision().await;
    let id = site.start(json!({})).await;
    site.control(id, "pause").await;
    site.control(id, "resume").await;
    assert_eq!(site.control(id, "abort").await["status"], "aborted");
    assert_eq!(site.versions("/").await, ["live"; USERS]);
    assert_eq!(site.revision().await, base_revision);
}

#[tokio::test]
async fn ended_rollout_rejects_every_action() {
    let site = Site::new().await;
    let id = site.start(json!({})).await;
    site.control(id, "abort").await;
    for action in ["pause", "resume", "promote", "abort"] {
        let reply = site
            .admin("POST", &format!("rollout/{id}/{action}"), None)
            .await;
        assert_eq!(body_of(&reply, 409)["code"], "rollout_ended", "{action}");
    }
}

#[tokio::test]
async fn lists_newest_first_across_pages() {
    let site = Site::new().await;
    let first = site.start(json!({})).await;
    site.control(first, "abort").await;
    let second = site.start(json!({})).await;

    let page = site.read("rollout?limit=1").await;
    assert_eq!(page["items"][0]["id"], second);
    let cursor = page["next"].as_str().unwrap();
    let page = site.read(&format!("rollout?limit=1&cursor={cursor}")).await;
    assert_eq!(page["items"][0]["id"], first);
    assert_eq!(page["next"], Value::Null);
}

#[tokio::test]
async fn unknown_id_is_not_found() {
    let site = Site::new().await;
    body_of(&site.admin("GET", "rollout/999", None).await, 404);
    body_of(&site.admin("GET", "rollout/999/diff", None).await, 404);
    body_of(&site.admin("POST", "rollout/999/abort", None).await, 404);
    body_of(&site.admin("POST", "rollout/999/next", None).await, 404);
}

#[tokio::test]
async fn rejects_invalid_input() {
    let site = Site::new().await;
    site.apply(json!({"namespaces": [{"name": "shop"}]})).await;
    let changes_with =
        |resources: Value| json!({"changes": with_fields(mock_bundle(200, "next"), &resources)});
    for (fields, pointer) in [
        (json!({"steps": []}), "/steps"),
        (json!({"steps": ["10%", "10%"]}), "/steps"),
        (json!({"steps": ["101%"]}), "/steps"),
        (json!({"interval": "500ms"}), "/interval"),
        (json!({"sticky": "header:"}), "/sticky"),
        (
            json!({"preview": {"header": "a b", "value": "1"}}),
            "/preview",
        ),
        // A misspelled limit.
        (json!({"guard": {"eror_ratio": "1%"}}), "/guard"),
        // Changes that affect no route: the live version itself, and an unused service.
        (json!({"changes": mock_bundle(200, "live")}), "/changes"),
        (
            json!({"changes": {"services": [{"name": "unused", "urls": []}]}}),
            "/changes",
        ),
        // A syntax error.
        (
            changes_with(json!({"modules": [{"name": "m", "source": "export const = 1"}]})),
            "/changes/modules/0/source",
        ),
        // A rollout cannot change unused secrets, consumers, a second namespace or documents.
        (
            changes_with(json!({"secrets": [{"name": "s", "data": "x"}]})),
            "/changes/secrets",
        ),
        (
            changes_with(json!({"consumers": [{"name": "c"}]})),
            "/changes/consumers",
        ),
        (
            changes_with(json!({"services": [{"namespace": "shop", "name": "s", "urls": []}]})),
            "/changes/services/0",
        ),
        (
            changes_with(json!({"documents": [{"collection": "c", "id": "d", "data": 1}]})),
            "/changes/documents/0",
        ),
    ] {
        let problem = body_of(&site.post_rollout(fields.clone()).await, 422);
        let error_pointer = problem["errors"][0]["pointer"].as_str().unwrap_or_default();
        assert!(error_pointer.starts_with(pointer), "{fields}: {problem}");
    }
    assert_eq!(site.read("rollout").await["items"], json!([]));
}
