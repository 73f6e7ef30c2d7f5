//! Tests of `apply --owner --rollout`: the owner gets and deletes a rollout's resources when the
//! rollout completes.

use super::*;

impl Site {
    /// Requests a rollout of files that only previews reach.
    pub(super) async fn post_files(&self, query: &str, files: Value) -> Reply {
        let body = json!({"changes": files, "steps": ["0%", "hold"], "preview": preview()});
        self.admin("POST", &format!("rollout/apply?{query}"), Some(body))
            .await
    }

    pub(super) async fn deploy(&self, query: &str, files: Value) -> Value {
        body_of(&self.post_files(query, files).await, 200)
    }
}

/// A bundle with a route at `/NAME` for each name.
fn routes(names: &[&str]) -> Value {
    let routes: Vec<_> = names.iter().map(|name| mock_route(name, name)).collect();
    json!({"routes": routes})
}

#[tokio::test]
async fn commit_records_the_owner_and_deletes_what_it_has_dropped() {
    let site = Site::configured(json!({"storage": {"path": "data"}})).await;
    let collection = json!({"collections": [{"name": "visits"}]});
    let first = with_fields(routes(&["kept", "old"]), &collection);
    body_of(
        &site.admin("POST", "apply?owner=git", Some(first)).await,
        200,
    );
    site.apply(routes(&["adopted"])).await;

    let files = routes(&["kept", "adopted", "new"]);
    assert_eq!(
        site.deploy("owner=git", files.clone()).await["started"],
        json!([1])
    );
    assert_eq!(site.read("route/default/adopted").await["owner"], "git");
    assert_eq!(site.read("collection/default/visits").await["owner"], "git");
    assert_eq!(site.get("/old", &[]).await.text(), "old");
    assert_eq!(site.get("/old", &[PREVIEW]).await.text(), "live");

    let site = site.kill_and_restart();
    assert_eq!(
        site.deploy("owner=git", files.clone()).await["started"],
        json!([])
    );
    site.control(1, "promote").await;
    assert_eq!(site.read("route/default/new").await["owner"], "git");
    assert_eq!(site.get("/old", &[]).await.text(), "live");
    assert_eq!(
        site.admin("GET", "collection/default/visits", None)
            .await
            .status,
        404
    );
    let repeated = site.deploy("owner=git", files).await;
    assert_eq!(
        [&repeated["changes"], &repeated["rollouts"]],
        [&json!([]); 2]
    );
}

#[tokio::test]
async fn owner_ends_only_its_own_rollout() {
    let site = Site::new().await;
    body_of(
        &site
            .admin("POST", "apply?owner=git", Some(routes(&["kept"])))
            .await,
        200,
    );
    site.deploy("owner=git", routes(&["kept", "new"])).await;

    let theirs = site.post_files("owner=other", routes(&["theirs"])).await;
    assert_eq!(theirs.status, 409);
    let conflict = site.post_files("owner=other", routes(&["kept"])).await;
    assert_eq!(body_of(&conflict, 409)["code"], "owned");
    assert_eq!(site.rollout(1).await["status"], "running");

    // These files declare none of the rollout's resources.
    site.deploy("owner=git", routes(&["kept"])).await;
    assert_eq!(site.rollout(1).await["status"], "aborted");
}

#[tokio::test]
async fn unreviewed_change_prevents_the_rollout() {
    let site = Site::new().await;
    let reviewed = site.revision().await;
    site.apply(mock_bundle(200, "manual")).await;
    let query = format!("owner=git&unchanged_since={reviewed}");
    let reply = site.post_files(&query, mock_bundle(200, "next")).await;
    assert_eq!(body_of(&reply, 409)["code"], "revision_mismatch");
    assert_eq!(site.read("rollout").await["items"], json!([]));
}

#[tokio::test]
async fn takeover_ends_the_rollout_that_would_delete_the_resource() {
    let site = Site::new().await;
    let first = routes(&["kept", "moved"]);
    body_of(
        &site.admin("POST", "apply?owner=git", Some(first)).await,
        200,
    );
    site.deploy("owner=git", routes(&["kept"])).await;

    site.deploy("owner=other&take=true", routes(&["moved"]))
        .await;
    assert_eq!(site.rollout(1).await["status"], "rolled_back");
    assert_eq!(site.read("route/default/moved").await["owner"], "other");
}
