//! Tests that a cluster replicates the assets (static files) of a module.

use super::*;
use dgate_model::resource::AssetContents;

/// A module whose only asset, `/a.txt`, contains `text`.
fn module_with_asset(text: &str) -> Value {
    let hash = AssetContents::default().insert(text.as_bytes());
    let content = data_encoding::BASE64.encode(text.as_bytes());
    json!({"source": "", "assets": {"files": {"/a.txt": hash}, "contents": {&hash: content}}})
}

/// Waits until `/a.txt` contains `text`.
async fn wait_until_served(process: &Process, text: &str) {
    poll_until(DEADLINE, text, async || {
        get(process.addr(), "/a.txt").await.text() == text
    })
    .await;
}

#[tokio::test]
async fn new_node_can_roll_back_to_assets_from_before_it_joined() {
    let first = start_first_node();
    put_ok(&first, "module/default/site", module_with_asset("old")).await;
    put_ok(
        &first,
        "route/default/all",
        json!({"paths": ["/**"], "modules": ["site"]}),
    )
    .await;
    let route = first
        .call_api("GET", "route/default/all", None)
        .await
        .json();
    let revision_with_old_asset = &route["revision"];
    put_ok(&first, "module/default/site", module_with_asset("new")).await;
    let second = add_learner(&first, &free_address()).await;
    wait_until_served(&second, "new").await;

    // The new node has never served the old contents.
    let target = json!({"to": revision_with_old_asset});
    let rollback = call_with_retry(&second, "POST", "rollback", Some(target)).await;
    assert_eq!(rollback.status, 200, "{}", rollback.text());
    wait_until_served(&first, "old").await;

    // The restored contents survive a restart.
    let second = second.kill().serve(&[]);
    wait_until_served(&second, "old").await;
}

#[tokio::test]
async fn concurrent_deployments_keep_their_contents() {
    let first = start_first_node();
    put_ok(&first, "module/default/site", module_with_asset("a")).await;
    put_ok(
        &first,
        "route/default/all",
        json!({"paths": ["/**"], "modules": ["site"]}),
    )
    .await;
    let second = add_learner(&first, &free_address()).await;

    // A node does not replicate contents that the module already has. They must not be lost if the
    // other node replaces them at the same time.
    let deploy = async |process: &Process, text: &str| {
        for _ in 0..10 {
            put_ok(process, "module/default/site", module_with_asset(text)).await;
        }
    };
    tokio::join!(deploy(&first, "a"), deploy(&second, "b"));

    // Either node may have won, so a last write decides which contents to expect.
    put_ok(&first, "module/default/site", module_with_asset("a")).await;
    wait_until_served(&second, "a").await;
}
