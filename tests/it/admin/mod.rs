//! Tests of the Admin API over its socket. This file has the shared helpers, and tests the reading,
//! writing and deleting of single resources.

mod access;
mod auth;
mod bundles;
mod client_keys;
mod credentials;
mod cross_site;
mod dashboard;
mod editing;
mod history;
mod lists;
mod logs;
mod open_routes;
mod openapi;
mod owners;
mod plugin_secrets;
mod preconditions;
mod query;
mod queues;
mod request_lines;
mod revisions;
mod roles;
mod scheduled_backups;
mod schemas;
mod stats;
mod status;
mod validation;
mod writes;

use dgate_tests::client::{Reply, get};
use dgate_tests::gateway::{TestGateway, call, proxy_to};
use dgate_tests::process::Process;
use serde_json::{Value, json};

const SERVICE_PATH: &str = "/api/v1/service/default/svc";
const ROUTE_PATH: &str = "/api/v1/route/default/all";

/// A gateway with the service at [`SERVICE_PATH`] and the route at [`ROUTE_PATH`], as revision 1.
fn gateway() -> TestGateway {
    TestGateway::start(proxy_to("http://127.0.0.1:9"))
}

/// Asserts that a response is a problem document with this status and code, and returns it.
#[track_caller]
fn assert_problem(response: &Reply, status: u16, code: &str) -> Value {
    assert_eq!(response.status, status, "{}", response.text());
    assert_eq!(
        response.header("content-type"),
        Some("application/problem+json")
    );
    let problem = response.json();
    assert_eq!(problem["code"], code, "{problem}");
    assert_eq!(
        (&problem["status"], &problem["type"]),
        (&status.into(), &format!("urn:dgate:error:{code}").into())
    );
    assert!(
        problem["title"].is_string() && problem["request_id"].is_string(),
        "{problem}"
    );
    problem
}

/// The JSON pointer of each error in a problem document.
fn pointers(problem: &Value) -> Vec<&str> {
    let errors = problem["errors"].as_array().unwrap();
    errors
        .iter()
        .map(|error| error["pointer"].as_str().unwrap())
        .collect()
}

/// The name of each item in a page of a list.
fn names(response: &Reply) -> Vec<String> {
    let items = response.json()["items"].as_array().unwrap().clone();
    items
        .iter()
        .map(|item| item["name"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test]
async fn writing_back_unchanged_resource_creates_no_revision() {
    let gateway = gateway();
    for path in [SERVICE_PATH, ROUTE_PATH, "/api/v1/namespace/default"] {
        let stored = gateway.admin("GET", path, None).await;
        let written = gateway.admin("PUT", path, Some(stored.json())).await;
        assert_eq!(
            (written.status, written.json()),
            (200, stored.json()),
            "{path}"
        );
        assert_eq!(written.header("x-dgate-revision"), Some("1"));
    }
}

#[tokio::test]
async fn rejects_body_that_contradicts_path() {
    let gateway = gateway();
    for (method, body) in [
        ("PUT", json!({"name": "other", "urls": ["http://a"]})),
        ("PATCH", json!({"namespace": "other"})),
    ] {
        let response = gateway.admin(method, SERVICE_PATH, Some(body)).await;
        assert_problem(&response, 422, "invalid");
    }
}

#[tokio::test]
async fn concurrent_writers_each_create_a_revision() {
    let gateway = gateway();
    let admin = gateway.admin_addr();
    // 20 writers share five services. Each writes another URL, so every write is a change.
    let writers: Vec<_> = (0..20)
        .map(|n| {
            tokio::spawn(async move {
                let path = format!("/api/v1/service/default/s{}", n % 5);
                let body = json!({"urls": [format!("http://a/{n}")]});
                call(admin, "PUT", &path, &[], Some(body)).await.status
            })
        })
        .collect();
    for writer in writers {
        assert!([200, 201].contains(&writer.await.unwrap()));
    }
    // The first revision, and one for each writer.
    assert_eq!(
        gateway
            .admin("GET", SERVICE_PATH, None)
            .await
            .header("x-dgate-revision"),
        Some("21")
    );
}

const NEW_SERVICE_PATH: &str = "/api/v1/service/default/other";

/// Creates a service with a tag, as revision 2.
async fn create_service(gateway: &TestGateway) -> Reply {
    let service = json!({"urls": ["http://a"], "tags": ["x"]});
    gateway.admin("PUT", NEW_SERVICE_PATH, Some(service)).await
}

#[tokio::test]
async fn put_creates_resource_with_metadata() {
    let gateway = gateway();
    let missing = gateway.admin("GET", NEW_SERVICE_PATH, None).await;
    assert_problem(&missing, 404, "not_found");

    let created = create_service(&gateway).await;
    assert_eq!(created.status, 201);
    // The ETag starts with the revision.
    assert!(created.header("etag").unwrap().starts_with("\"2-"));
    let stored = created.json();
    assert_eq!(
        (&stored["namespace"], &stored["name"], &stored["revision"]),
        (&"default".into(), &"other".into(), &2.into())
    );
    assert_eq!(stored["created_at"], stored["updated_at"]);
    assert!(stored["created_at"].as_str().unwrap().ends_with('Z'));
}

#[tokio::test]
async fn put_replaces_whole_resource() {
    let gateway = gateway();
    let stored = create_service(&gateway).await.json();

    let untagged = json!({"urls": ["http://b"]});
    let replaced = gateway.admin("PUT", NEW_SERVICE_PATH, Some(untagged)).await;
    assert_eq!(
        (replaced.status, replaced.header("x-dgate-revision")),
        (200, Some("3"))
    );
    assert_eq!(replaced.json().get("tags"), None);
    assert_eq!(replaced.json()["created_at"], stored["created_at"]);
}

#[tokio::test]
async fn patch_changes_only_given_fields() {
    let gateway = gateway();
    create_service(&gateway).await;

    let additions = json!({"tags": ["y"], "timeouts": {"request": "1s"}});
    let patched = gateway
        .admin("PATCH", NEW_SERVICE_PATH, Some(additions))
        .await;
    assert_eq!(
        (patched.status, &patched.json()["urls"][0]),
        (200, &"http://a".into())
    );

    let removals = json!({"tags": null, "timeouts": null});
    let patched = gateway
        .admin("PATCH", NEW_SERVICE_PATH, Some(removals))
        .await
        .json();
    assert_eq!((patched.get("tags"), patched.get("timeouts")), (None, None));
    let stored = gateway.admin("GET", NEW_SERVICE_PATH, None).await;
    assert_eq!(stored.json(), patched);
}

#[tokio::test]
async fn deleted_resource_is_not_found() {
    let gateway = gateway();
    create_service(&gateway).await;

    let deleted = gateway.admin("DELETE", NEW_SERVICE_PATH, None).await;
    assert_eq!(deleted.status, 204);
    for (method, body) in [("GET", None), ("DELETE", None), ("PATCH", Some(json!({})))] {
        let response = gateway.admin(method, NEW_SERVICE_PATH, body).await;
        assert_problem(&response, 404, "not_found");
    }
}

#[tokio::test]
async fn rejects_invalid_utf8_in_paths() {
    let gateway = gateway();
    for path in [
        "%ff",
        "service/default/%ff",
        "document/default/c/%ff",
        "revision/%ff",
        "schema/%ff",
    ] {
        let response = gateway.admin("GET", &format!("/api/v1/{path}"), None).await;
        assert_problem(&response, 400, "malformed");
    }
}

#[tokio::test]
async fn distinguishes_encoded_slash_in_document_path() {
    let gateway = gateway();
    gateway.apply(json!({"collections": [{"name": "c"}]})).await;
    let url = |path: &str| format!("/api/v1/document/default/{path}");
    let document = json!({"data": 1});

    // This path is the document `a/b` in the collection `c`.
    let put = gateway
        .admin("PUT", &url("c/a%2Fb"), Some(document.clone()))
        .await;
    assert_eq!(put.status, 201, "{}", put.text());

    // This path decodes to the same string, but is the document `b` in the collection `c/a`.
    for (method, body) in [("GET", None), ("PUT", Some(document)), ("DELETE", None)] {
        let other = gateway.admin(method, &url("c%2Fa/b"), body).await;
        assert_problem(&other, 404, "not_found");
    }
    assert_eq!(
        gateway.admin("GET", &url("c/a%2Fb"), None).await.status,
        200
    );
}

#[tokio::test]
async fn deletes_referenced_resources_only_by_cascade() {
    let gateway = gateway();
    let rejected = gateway.admin("DELETE", SERVICE_PATH, None).await;
    let referrers = assert_problem(&rejected, 409, "referenced")["referrers"].clone();
    assert_eq!(referrers, json!([{"kind": "route", "key": "default/all"}]));

    // The service and the route both refer to the namespace.
    let namespace = "/api/v1/namespace/default";
    let rejected = gateway.admin("DELETE", namespace, None).await;
    let problem = assert_problem(&rejected, 409, "referenced");
    assert_eq!(problem["referrers"].as_array().unwrap().len(), 2);

    let cascade = gateway
        .admin("DELETE", &format!("{namespace}?cascade=true"), None)
        .await;
    assert_eq!(cascade.status, 204);
    assert_eq!(
        gateway.admin("GET", "/api/v1/export", None).await.json(),
        json!({})
    );
    assert_eq!(get(gateway.addr(), "/").await.status, 404);
}

#[tokio::test]
async fn unknown_endpoints_return_problem_documents() {
    let gateway = gateway();
    for (method, path, status, code) in [
        ("GET", "/api/v1/sevrice", 404, "not_found"),
        ("GET", "/api/v1/namespace/a/b", 404, "not_found"),
        ("GET", "/api/v1/service/one", 404, "not_found"),
        ("GET", "/api/v2/service", 404, "not_found"),
        ("GET", "/unknown", 404, "not_found"),
        ("DELETE", "/api/v1/apply", 405, "method_not_allowed"),
    ] {
        assert_problem(&gateway.admin(method, path, None).await, status, code);
    }
}

#[tokio::test]
async fn serves_monitoring_endpoints() {
    let gateway = gateway();
    for path in ["/healthz", "/readyz", "/metrics"] {
        assert_eq!(gateway.admin("GET", path, None).await.status, 200, "{path}");
    }
    assert_eq!(
        gateway.admin("GET", "/readyz", None).await.json()["ready"],
        true
    );
}

#[tokio::test]
async fn watch_only_allows_only_dry_runs_of_writes() {
    let bundle = proxy_to("http://127.0.0.1:9");
    let process = Process::start(json!({"admin": {"watch_only": true}, "resources": bundle}));
    let admin = process.admin_addr();
    for method in ["PUT", "PATCH", "DELETE"] {
        let service = json!({"urls": ["http://a"]});
        let rejected = call(admin, method, SERVICE_PATH, &[], Some(service)).await;
        assert_problem(&rejected, 403, "watch_only");
    }

    let change = json!({"services": [{"name": "svc", "urls": ["http://a"]}]});
    let apply = "/api/v1/apply";
    let rejected = call(admin, "POST", apply, &[], Some(change.clone())).await;
    assert_problem(&rejected, 403, "watch_only");
    assert_eq!(rejected.header("x-dgate-revision"), Some("1"));

    // A dry run is not a write.
    let dry_run = format!("{apply}?dry_run=true");
    let preview = call(admin, "POST", &dry_run, &[], Some(change)).await;
    assert_eq!(preview.status, 200, "{}", preview.text());
    assert_eq!(preview.json()["changes"][0]["op"], "update");
    assert_eq!(
        call(admin, "GET", SERVICE_PATH, &[], None).await.json()["revision"],
        1
    );
}

#[tokio::test]
async fn rejects_body_above_max_body() {
    let process = Process::start(json!({"admin": {"max_body": "1KiB"}}));
    let large =
        json!({"services": [{"name": "a", "urls": ["http://a"], "tags": ["x".repeat(2000)]}]});
    let admin = process.admin_addr();
    let response = call(admin, "POST", "/api/v1/apply", &[], Some(large)).await;
    assert_problem(&response, 413, "body_too_large");
}
