//! Tests of resources that are declared in the nodes' configuration files. The nodes receive an
//! edited file at different times, so an outdated file must not undo newer changes.
//!
//! A file can restore a replaced value or delete a resource only if the same node's previous file
//! contained the current value. It is then a deliberate revert. Otherwise, it is outdated.

use dgate_tests::fixtures::mock_route_at;

use super::*;

/// A bundle with the route `r`, which responds to `/` with `text`.
fn route_responding(text: &str) -> Value {
    json!({"routes": [mock_route_at("r", "/", text)]})
}

/// Changes the configuration file.
fn edit_config(dir: &TestDir, modify: impl FnOnce(&mut Value)) {
    let text = std::fs::read_to_string(dir.path().join("dgate.yaml")).unwrap();
    let mut config = serde_json::from_str(&text).unwrap();
    modify(&mut config);
    dir.write("dgate.yaml", &config.to_string());
}

/// Gives a node a file with these resources, and waits until it has applied them.
async fn reload_with(process: &Process, resources: Value) {
    catch_up(process).await;
    edit_config(process.dir(), |config| config["resources"] = resources);
    let reloads = || {
        process
            .output()
            .matches("configuration file reloaded")
            .count()
    };
    let before = reloads();
    process.signal("HUP");
    poll_until(DEADLINE, "the reload", async || reloads() > before).await;
}

/// The response to `/`, after the node has caught up with the leader.
async fn served_body(process: &Process) -> String {
    catch_up(process).await;
    get(process.addr(), "/").await.text()
}

/// Two nodes that have applied the same file.
async fn two_nodes_with_file(resources: Value) -> (Process, Process) {
    let first = start_first_node();
    let second = add_learner(&first, &free_address()).await;
    reload_with(&first, resources.clone()).await;
    reload_with(&second, resources).await;
    (first, second)
}

#[tokio::test]
async fn partial_apply_manages_route_taken_from_file() {
    let (first, second) = two_nodes_with_file(route_responding("file")).await;
    let path = "apply?owner=k8s&part=changes";

    // The route belongs to the file, so the owner needs `take=true`.
    let rejected = second
        .call_api("POST", path, Some(route_responding("owner")))
        .await;
    assert_eq!(rejected.json()["errors"][0]["pointer"], "/routes/0");
    call_with_retry(
        &second,
        "POST",
        &format!("{path}&take=true"),
        Some(route_responding("owner")),
    )
    .await;

    // With `part=changes`, each request of the owner keeps what it does not mention.
    let secret = json!({"secrets": [{"name": "s", "data": "a"}]});
    call_with_retry(&second, "POST", path, Some(secret)).await;
    assert_eq!(served_body(&first).await, "owner");

    // Only an explicit deletion removes the route, and the secret remains.
    let deletion = json!({"x-delete": [{"kind": "route", "key": "default/r"}]});
    call_with_retry(&second, "POST", path, Some(deletion)).await;
    for node in [&first, &second] {
        assert!(served_body(node).await.contains("no_route"));
        assert_eq!(
            node.call_api("GET", "secret/default/s", None).await.status,
            200
        );
    }
}

#[tokio::test]
async fn older_file_reverts_only_on_node_that_applied_newer_one() {
    let (first, second) = two_nodes_with_file(route_responding("v1")).await;
    reload_with(&first, route_responding("v2")).await;

    // The second node has never had `v2`, so its file is merely outdated.
    reload_with(&second, route_responding("v1")).await;
    assert_eq!(served_body(&second).await, "v2");

    // On the node that has applied the newer file, the same content is a deliberate revert.
    reload_with(&first, route_responding("v1")).await;
    assert_eq!(served_body(&second).await, "v1");

    // A file that the cluster has already applied does not undo a later Admin API change.
    reload_with(&first, route_responding("v3")).await;
    reload_with(&second, route_responding("v1")).await;
    put_ok(&first, "route/default/r", mock_route_at("r", "/", "api")).await;
    reload_with(&second, route_responding("v3")).await;
    assert_eq!(served_body(&second).await, "api");
}

#[tokio::test]
async fn late_file_does_not_repeat_deletion() {
    let (first, second) = two_nodes_with_file(route_responding("v1")).await;

    // The route is removed from the file, and recreated before the second node gets that file.
    reload_with(&first, json!({})).await;
    put_ok(&first, "route/default/r", mock_route_at("r", "/", "api")).await;
    reload_with(&second, json!({})).await;
    assert_eq!(served_body(&second).await, "api");
}

#[tokio::test]
async fn outdated_file_does_not_restore_rotated_key() {
    let ann = |key: &str, group: &str| json!({"consumers": [{"name": "ann", "groups": [group], "credentials": [{"key": key}]}]});
    let (first, second) = two_nodes_with_file(ann("the-old-key-of-ann", "silver")).await;
    reload_with(&first, ann("the-new-key-of-ann", "silver")).await;
    let credential_id = async |node: &Process| {
        let listed = node
            .call_api("GET", "consumer/default/ann/credential", None)
            .await;
        listed.json()["items"][0]["id"].as_str().unwrap().to_owned()
    };
    let rotated = credential_id(&first).await;

    // The second node gets a file with a new group, but still with the old key.
    reload_with(&second, ann("the-old-key-of-ann", "gold")).await;
    let consumer = second
        .call_api("GET", "consumer/default/ann", None)
        .await
        .json();
    assert_eq!(consumer["groups"], json!(["gold"]));
    assert_eq!(credential_id(&second).await, rotated);
}

#[tokio::test]
async fn new_node_does_not_restore_deleted_resource() {
    let first = start_first_node();
    reload_with(&first, route_responding("v1")).await;
    call_with_retry(&first, "DELETE", "route/default/r", None).await;
    let second = add_learner(&first, &free_address()).await;
    reload_with(&second, route_responding("v1")).await;
    assert_eq!(
        second.call_api("GET", "route/default/r", None).await.status,
        404
    );
}

#[tokio::test]
async fn recreates_deleted_resource_when_file_declares_it_again() {
    let first = start_first_node();
    reload_with(&first, route_responding("v1")).await;
    call_with_retry(&first, "DELETE", "route/default/r", None).await;
    // This node has applied a file without the route since the deletion, so the route is new to it.
    reload_with(&first, json!({})).await;
    reload_with(&first, route_responding("v1")).await;
    assert_eq!(served_body(&first).await, "v1");
}

/// What a node logs when it ignores an outdated file.
const OUTDATED_FILE_WARNING: &str = "older than the state of the cluster";

/// Version `n` of a file with a route, a key, a secret and a document. Only odd versions have the
/// consumer `odd`.
fn file_version(n: u32) -> Value {
    let mut consumers =
        vec![json!({"name": "ann", "credentials": [{"key": format!("key-number-{n}-of-ann")}]})];
    if n % 2 == 1 {
        consumers.push(json!({"name": "odd"}));
    }
    let mut protected = mock_route_at("r", "/", "${secret:word}");
    protected["tags"] = json!([format!("v{n}")]);
    protected["plugins"]
        .as_array_mut()
        .unwrap()
        .insert(0, json!({"name": "key-auth"}));
    json!({
        "routes": [protected], "consumers": consumers, "secrets": [{"name": "word", "data": format!("word {n}")}],
        "collections": [{"name": "flags"}], "documents": [{"collection": "flags", "id": "n", "data": n}],
    })
}

/// Asserts that the node has all resources of [`file_version`] `n`.
async fn assert_serves_version(node: &Process, n: u32) {
    let route = call_with_retry(node, "GET", "route/default/r?consistent=true", None).await;
    assert_eq!(route.json()["tags"], json!([format!("v{n}")]));
    let key = format!("key-number-{n}-of-ann");
    let served = call(node.addr(), "GET", "/", &[("apikey", &key)], None).await;
    assert_eq!(served.text(), format!("word {n}"));
    let document = node.call_api("GET", "document/default/flags/n", None).await;
    assert_eq!(document.json()["data"], n);
    let odd = node.call_api("GET", "consumer/default/odd", None).await;
    let is_declared = n % 2 == 1;
    assert_eq!(odd.status == 200, is_declared, "`odd` in version {n}");
}

#[tokio::test]
async fn new_node_warns_about_older_files_until_it_has_had_current_one() {
    let first = start_first_node();
    for n in 1..=4 {
        reload_with(&first, file_version(n)).await;
    }
    let second = add_learner(&first, &free_address()).await;
    for n in [2, 3, 1] {
        reload_with(&second, file_version(n)).await;
        assert_serves_version(&second, 4).await;
    }
    let warning = second.wait_for_line(OUTDATED_FILE_WARNING);
    assert!(
        warning.contains("default/ann") && !warning.contains("key-number"),
        "{warning}"
    );

    // Once the node has had the current file, an older one is a deliberate revert.
    reload_with(&second, file_version(4)).await;
    reload_with(&second, file_version(1)).await;
    assert_serves_version(&first, 1).await;
    assert!(!first.output().contains(OUTDATED_FILE_WARNING));
}

#[tokio::test]
async fn new_node_applies_newer_file() {
    let first = start_first_node();
    reload_with(&first, file_version(2)).await;
    let second = add_learner(&first, &free_address()).await;
    reload_with(&second, file_version(3)).await;
    assert_serves_version(&first, 3).await;
    assert!(!second.output().contains(OUTDATED_FILE_WARNING));
}

#[tokio::test]
async fn lagging_node_does_not_undo_deployments() {
    // The file of the late node adds the consumer `odd` in one case, and removes it in the other.
    for start in [1, 2] {
        let (first, lagging) = two_nodes_with_file(file_version(start)).await;
        let dir = lagging.kill();
        reload_with(&first, file_version(start + 1)).await;
        reload_with(&first, file_version(start + 2)).await;
        // The node restarts with its old state, and a file that is one version behind the cluster.
        edit_config(&dir, |config| config["resources"] = file_version(start + 1));
        let lagging = dir.serve(&[]);
        lagging.wait_for_line(OUTDATED_FILE_WARNING);
        assert_serves_version(&lagging, start + 2).await;
    }
}

#[tokio::test]
async fn deploys_file_after_canary_reverted_it() {
    let (member, canary) = two_nodes_with_file(file_version(1)).await;
    reload_with(&canary, file_version(2)).await;
    reload_with(&canary, file_version(1)).await;
    assert_serves_version(&member, 1).await;
    // Version 2 is not outdated, because the member's previous file has the current version 1.
    reload_with(&member, file_version(2)).await;
    assert_serves_version(&canary, 2).await;
}

#[tokio::test]
async fn skipped_file_does_not_restore_consumer() {
    let consumers = |names: &[&str]| json!({"consumers": names.iter().map(|name| json!({"name": name})).collect::<Vec<_>>()});
    let (first, second) = two_nodes_with_file(consumers(&["ann"])).await;
    reload_with(&first, consumers(&["ann", "bob"])).await;
    reload_with(&first, consumers(&["ann"])).await;

    // The second node only now gets the intermediate file, which still contains `bob`. Only a node
    // that has applied a file since the deletion can restore a consumer.
    reload_with(&second, consumers(&["ann", "bob"])).await;
    second.wait_for_line(OUTDATED_FILE_WARNING);
    assert_eq!(
        second
            .call_api("GET", "consumer/default/bob", None)
            .await
            .status,
        404
    );
}

#[tokio::test]
async fn revert_works_in_any_node_order() {
    let (first, second) = two_nodes_with_file(file_version(1)).await;
    // Each row is a version of the file, and the order in which the nodes get it.
    for (n, order) in [
        (2, [&first, &second]),
        (1, [&second, &first]),
        (2, [&first, &second]),
        (3, [&second, &first]),
        (4, [&first, &second]),
        (1, [&first, &second]),
    ] {
        for node in order {
            reload_with(node, file_version(n)).await;
            assert_serves_version(&second, n).await;
        }
    }
    assert!(
        !first.output().contains(OUTDATED_FILE_WARNING)
            && !second.output().contains(OUTDATED_FILE_WARNING)
    );
}

#[tokio::test]
async fn outdated_file_does_not_restore_collection() {
    let first = start_first_node();
    let flags = json!({"collections": [{"name": "flags"}], "documents": [{"collection": "flags", "id": "n", "data": 1}]});
    reload_with(&first, flags.clone()).await;
    call_with_retry(
        &first,
        "DELETE",
        "collection/default/flags?cascade=true",
        None,
    )
    .await;
    let second = add_learner(&first, &free_address()).await;
    reload_with(&second, flags).await;
    let found = second
        .call_api("GET", "collection/default/flags", None)
        .await;
    assert_eq!(found.status, 404);
}

#[test]
fn new_node_rejects_unknown_global_plugin() {
    let dir = with_node_config(TestDir::new(), 2, &free_address(), json!({}));
    edit_config(&dir, |config| {
        config["proxy"]["plugins"] = json!([{"name": "ghost"}])
    });
    assert_eq!(dir.run(&["serve"]).code, Some(EXIT_CONFIG));
}

#[tokio::test]
async fn global_plugin_can_use_secret_from_same_file() {
    let first = start_first_node();
    reload_with(&first, route_responding("v1")).await;
    let dir = first.kill();
    edit_config(&dir, |config| {
        let header = json!({"add": {"headers": {"x-word": "${secret:word}"}}});
        config["proxy"]["plugins"] = json!([{"name": "response-transform", "config": header}]);
        config["resources"]["secrets"] = json!([{"name": "word", "data": "hush"}]);
    });
    let first = dir.serve(&[]);
    poll_until(DEADLINE, "the secret", async || {
        get(first.addr(), "/").await.header("x-word") == Some("hush")
    })
    .await;
    let ready = get(first.admin_addr(), "/readyz").await;
    assert_eq!(ready.json()["checks"]["configuration"], "ok");
}

#[tokio::test]
async fn invalid_resources_fail_check_and_show_in_readiness() {
    let dir = with_node_config(
        TestDir::new(),
        1,
        &free_address(),
        json!({"bootstrap": true}),
    );
    let invalid = json!({"routes": [{"name": "r", "paths": ["/"], "service": "ghost"}]});
    edit_config(&dir, |config| config["resources"] = invalid);
    assert_eq!(dir.run(&["check", "dgate.yaml"]).code, Some(EXIT_CONFIG));
    let first = dir.serve(&[]);
    poll_until(DEADLINE, "the error", async || {
        get(first.admin_addr(), "/readyz")
            .await
            .text()
            .contains("ghost")
    })
    .await;
}

#[tokio::test]
async fn embedded_build_rejects_cluster_configuration() {
    let dir = with_node_config(
        TestDir::new(),
        1,
        &free_address(),
        json!({"bootstrap": true}),
    );
    let file = dir.path().join("dgate.yaml");
    let built = dgate::DGate::builder().config_file(file).build().await;
    assert!(
        built
            .unwrap_err()
            .to_string()
            .contains("`build()` cannot apply `cluster`")
    );
}

#[tokio::test]
async fn owner_keeps_taken_resources_on_every_node() {
    let first = start_first_node();
    reload_with(&first, route_responding("file")).await;
    let bundle = |text: &str, ids: &[&str]| {
        let document = |id| json!({"collection": "c", "id": id, "data": 0});
        let documents: Vec<_> = ids.iter().map(document).collect();
        json!({"routes": [mock_route_at("r", "/", text)], "collections": [{"name": "c"}], "documents": documents})
    };
    let apply_as_owner = async |node: &Process, bundle: Value| {
        let response =
            call_with_retry(node, "POST", "apply?owner=web&take=true", Some(bundle)).await;
        assert_eq!(response.status, 200, "{}", response.text());
    };
    apply_as_owner(&first, bundle("v1", &["a", "b"])).await;
    put_ok(&first, "document/default/c/a", json!({"data": 7})).await;

    // Once an owner has taken the route, the files of the nodes no longer affect it.
    let second = add_learner(&first, &free_address()).await;
    reload_with(&second, route_responding("newer file")).await;
    reload_with(&first, json!({})).await;
    assert_eq!(served_body(&second).await, "v1");

    // The owner applies through the new node. Document `a` keeps its manual change, and the omitted
    // document `b` no longer belongs to the owner.
    apply_as_owner(&second, bundle("v2", &["a"])).await;
    for node in [&first, &second] {
        assert_eq!(served_body(node).await, "v2");
        let read = async |path| node.call_api("GET", path, None).await.json();
        assert_eq!(read("route/default/r").await["owner"], "web");
        assert_eq!(read("document/default/c/a").await["data"], 7);
        assert!(read("document/default/c/b").await["owner"].is_null());
    }

    // The leader does not report the new node as stale.
    assert_second_node_is_current(&first).await;

    // The owner deletes the route.
    apply_as_owner(&second, json!({})).await;
    let gone = call_with_retry(&first, "GET", "route/default/r?consistent=true", None).await;
    assert_eq!(gone.status, 404);
}

async fn assert_second_node_is_current(first: &Process) {
    let status = first.call_api("GET", "cluster", None).await.json();
    let nodes = &status["nodes"];
    assert!(
        nodes[1]["applied_index"].is_u64() && nodes[1]["stale"] == false,
        "{status}"
    );
}
