//! Tests of revisions, which record the author, the message and the changes of each commit.

use super::{SERVICE_PATH, assert_problem, gateway};
use dgate::resource::Key;
use dgate_ledger::{ChangeSet, Options};
use dgate_tests::gateway::TestGateway;
use serde_json::{Value, json};

/// Reads `/api/v1/revision` followed by `path`.
async fn get_revisions(gateway: &TestGateway, path: &str) -> Value {
    let response = gateway
        .admin("GET", &format!("/api/v1/revision{path}"), None)
        .await;
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

/// Changes the service's tag, which creates a revision.
async fn tag_service(gateway: &TestGateway, tag: impl Into<Value>) {
    let body = json!({"urls": ["http://a"], "tags": [tag.into()]});
    let response = gateway.admin("PUT", SERVICE_PATH, Some(body)).await;
    assert_eq!(response.status, 200, "{}", response.text());
}

fn ids(page: &Value) -> Vec<u64> {
    let items = page["items"].as_array().unwrap().iter();
    items
        .map(|revision| revision["id"].as_u64().unwrap())
        .collect()
}

#[tokio::test]
async fn records_details_of_update() {
    let gateway = gateway();
    tag_service(&gateway, "old").await;
    tag_service(&gateway, "new").await;

    let newest = get_revisions(&gateway, "/3").await;
    assert_eq!(
        (&newest["id"], &newest["author"], &newest["message"]),
        (&json!(3), &json!("admin"), &json!(""))
    );
    let stored = gateway.admin("GET", SERVICE_PATH, None).await.json();
    assert_eq!(newest["created_at"], stored["updated_at"]);
    let change = &newest["changes"][0];
    assert_eq!(
        (&change["op"], &change["kind"], &change["key"]),
        (&json!("update"), &json!("service"), &json!("default/svc"))
    );
    assert_eq!(
        (&change["before"]["tags"], &change["after"]["tags"]),
        (&json!(["old"]), &json!(["new"]))
    );
}

#[tokio::test]
async fn first_revision_comes_from_config_file() {
    let gateway = gateway();
    // The file creates three resources: the namespace, the service and the route.
    let first = get_revisions(&gateway, "/1").await;
    assert_eq!(
        (&first["author"], &first["change_count"]),
        (&json!("config file"), &json!(3))
    );
    assert!(first["changes"][0]["before"].is_null());
}

#[tokio::test]
async fn records_deleted_resource() {
    let gateway = gateway();
    gateway
        .admin("DELETE", "/api/v1/route/default/all", None)
        .await;
    let deletion = &get_revisions(&gateway, "/2").await["changes"][0];
    assert_eq!(
        (
            &deletion["op"],
            &deletion["before"]["name"],
            &deletion["after"]
        ),
        (&json!("delete"), &json!("all"), &Value::Null)
    );
}

#[tokio::test]
async fn records_message_of_apply() {
    let gateway = gateway();
    let bundle = json!({"namespaces": [{"name": "other"}]});
    let path = "/api/v1/apply?message=a%20reason";
    assert_eq!(gateway.admin("POST", path, Some(bundle)).await.status, 200);
    assert_eq!(get_revisions(&gateway, "/2").await["message"], "a reason");
}

#[tokio::test]
async fn records_author_given_through_rust_api() {
    let gateway = gateway();
    gateway
        .apply(json!({"namespaces": [{"name": "other"}]}))
        .await;

    let change = ChangeSet {
        author: "operator".to_owned(),
        ..ChangeSet::delete(Key::namespace("other"))
    };
    let control = gateway.control();
    control.apply(change, &Options::default()).unwrap();
    assert_eq!(get_revisions(&gateway, "/3").await["author"], "operator");
    assert_eq!(
        control.ledger().revision(3).unwrap().unwrap().author,
        "operator"
    );
}

#[tokio::test]
async fn pages_list_revision_summaries_newest_first() {
    let gateway = gateway();
    // Revisions 2 to 6.
    for n in 0..5 {
        tag_service(&gateway, n.to_string()).await;
    }
    let first = get_revisions(&gateway, "?limit=4").await;
    assert_eq!(
        (ids(&first), &first["revision"]),
        (vec![6, 5, 4, 3], &json!(6))
    );
    assert_eq!(
        first["items"][0]["changes"],
        json!([{"op": "update", "kind": "service", "key": "default/svc"}])
    );
    let cursor = first["next"].as_str().unwrap();
    let last = get_revisions(&gateway, &format!("?limit=4&cursor={cursor}")).await;
    assert_eq!((ids(&last), &last["next"]), (vec![2, 1], &Value::Null));
}

#[tokio::test]
async fn only_committed_changes_create_revisions() {
    let gateway = gateway();

    // A dry run, an unchanged resource and an invalid one.
    let bundle = json!({"namespaces": [{"name": "other"}]});
    gateway
        .admin("POST", "/api/v1/apply?dry_run=true", Some(bundle))
        .await;
    let stored = gateway.admin("GET", SERVICE_PATH, None).await.json();
    gateway.admin("PUT", SERVICE_PATH, Some(stored)).await;
    gateway
        .admin("PUT", SERVICE_PATH, Some(json!({"urls": 1})))
        .await;
    assert_eq!(ids(&get_revisions(&gateway, "").await), [1]);
}

#[tokio::test]
async fn returns_404_for_unknown_revision() {
    let gateway = gateway();

    for absent in ["/2", "/0", "/none"] {
        let path = format!("/api/v1/revision{absent}");
        assert_problem(&gateway.admin("GET", &path, None).await, 404, "not_found");
    }
}

#[tokio::test]
async fn revisions_cannot_be_deleted() {
    let gateway = gateway();

    let response = gateway.admin("DELETE", "/api/v1/revision/1", None).await;
    assert_problem(&response, 405, "method_not_allowed");
}

#[tokio::test]
async fn keeps_a_thousand_revisions() {
    let gateway = gateway();
    let control = gateway.control().clone();
    let put_namespace = |name: &str| {
        let spec = dgate_model::resource::Spec::read(
            dgate::resource::Kind::Namespace,
            &dgate::config::Node::from_json(&json!({"name": name})),
            "",
        );
        ChangeSet::put(spec.unwrap())
    };
    // Creating and deleting in turn makes each call a change, and thus a revision.
    for n in 0..1001 {
        let change = if n % 2 == 0 {
            put_namespace("other")
        } else {
            ChangeSet::delete(Key::namespace("other"))
        };
        control.apply(change, &Options::default()).unwrap();
    }
    // Of the 1002 revisions, the two oldest are gone. The list is newest first.
    let retained = ids(&get_revisions(&gateway, "?limit=2000").await);
    assert_eq!(retained.len(), 1000);
    assert_eq!(retained[0], 1002);
    assert_eq!(retained[999], 3);
    assert_problem(
        &gateway.admin("GET", "/api/v1/revision/2", None).await,
        404,
        "not_found",
    );
}

/// `POST /api/v1/rollback`
async fn roll_back(gateway: &TestGateway, body: Value) -> dgate_tests::client::Reply {
    gateway.admin("POST", "/api/v1/rollback", Some(body)).await
}

#[tokio::test]
async fn rollback_creates_revision_with_old_resources() {
    let gateway = gateway();
    let export = async || gateway.admin("GET", "/api/v1/export", None).await.json();
    let export_at_1 = export().await;

    // Revision 2 adds a namespace whose route refers to its service and its module. Revision 3
    // changes a service, and revision 4 deletes a route.
    let additions = json!({
        "namespaces": [{"name": "more"}],
        "services": [{"namespace": "more", "name": "s", "urls": ["http://b"]}],
        "modules": [{"namespace": "more", "name": "m", "source": "export function requestModifier() {}"}],
        "routes": [{"namespace": "more", "name": "r", "paths": ["/r"], "service": "s", "modules": ["m"]}],
    });
    let response = gateway
        .admin("POST", "/api/v1/apply", Some(additions))
        .await;
    assert_eq!(response.status, 200, "{}", response.text());
    tag_service(&gateway, "changed").await;
    let export_at_3 = export().await;
    let response = gateway
        .admin("DELETE", "/api/v1/route/default/all", None)
        .await;
    assert_eq!(response.status, 204, "{}", response.text());

    let response = roll_back(&gateway, json!({"to": 1, "message": "back"})).await;
    assert_eq!(response.status, 200, "{}", response.text());
    // Revision 5 deletes the four additions, and restores the service and the route.
    let changes = response.json()["changes"].as_array().unwrap().clone();
    assert_eq!(changes.len(), 6);
    assert_eq!(response.json()["revision"], 5);
    assert_eq!(export().await, export_at_1);
    let revision = get_revisions(&gateway, "/5").await;
    assert_eq!(
        (&revision["author"], &revision["message"]),
        (&json!("admin"), &json!("back"))
    );

    // Forward again, which also reverts the rollback.
    let response = roll_back(&gateway, json!({"to": 3})).await;
    assert_eq!(response.json()["revision"], 6, "{}", response.text());
    assert_eq!(export().await, export_at_3);
}

#[tokio::test]
async fn rollback_to_current_state_creates_no_revision() {
    let gateway = gateway();
    tag_service(&gateway, "changed").await;

    let response = roll_back(&gateway, json!({"to": 2})).await;
    assert_eq!(response.json(), json!({"revision": 2, "changes": []}));
}

#[tokio::test]
async fn rejects_invalid_rollbacks() {
    let gateway = gateway();
    for unknown_revision in [9, 0] {
        let response = roll_back(&gateway, json!({"to": unknown_revision})).await;
        assert_problem(&response, 404, "not_found");
    }
    for (body, pointer) in [
        (json!({"to": "1"}), "/to"),
        (json!({"message": "x"}), "/to"),
        (json!({"to": 1, "mesage": "x"}), "/mesage"),
    ] {
        let problem = assert_problem(&roll_back(&gateway, body).await, 422, "invalid");
        assert_eq!(problem["errors"][0]["pointer"], pointer, "{problem}");
    }
    assert_eq!(ids(&get_revisions(&gateway, "").await), [1]);
}
