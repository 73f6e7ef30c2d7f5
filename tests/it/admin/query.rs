//! Tests of query parameters, which have the same rules on all endpoints.
//!
//! A misspelt or invalid flag is an error, because ignoring it could return stale data or commit a
//! change that was meant as a dry run.

use super::*;

#[tokio::test]
async fn validates_consistent_parameter() {
    let gateway = gateway();
    for path in [
        ROUTE_PATH,
        "/api/v1/route",
        "/api/v1/export",
        "/api/v1/revision",
    ] {
        // Valid spellings. `%63` is an encoded `c`.
        for query in ["consistent=True", "consistent=1", "%63onsistent=FALSE&"] {
            let response = gateway.admin("GET", &format!("{path}?{query}"), None).await;
            assert_eq!(response.status, 200, "{path}?{query}: {}", response.text());
        }

        // A missing or invalid value, a misspelt name, or a repeated parameter.
        for query in [
            "consistent",
            "consistent=maybe",
            "Consistent=true",
            "consistant=true",
            "consistent=true&consistent=false",
        ] {
            let response = gateway.admin("GET", &format!("{path}?{query}"), None).await;
            let problem = assert_problem(&response, 400, "malformed").to_string();
            assert!(problem.contains("onsist"), "{problem}");
        }
    }
}

#[tokio::test]
async fn dry_run_spellings_never_commit() {
    let gateway = gateway();
    let namespace_path = "/api/v1/namespace/shop";
    for (query, put_status, apply_status) in [
        ("dry_run=True", 200, 200),
        ("dry_run=1", 200, 200),
        // A missing value or a misspelt name.
        ("dry_run", 400, 400),
        ("dry-run=true", 400, 400),
        ("dryRun=true", 400, 400),
        ("dry+run=true", 400, 400),
        ("--dry-run=true", 400, 400),
        ("message=a&amp;dry_run=true", 400, 400),
        ("dry_run=true&other=1", 400, 400),
    ] {
        let put_path = format!("{namespace_path}?{query}");
        let apply_path = format!("/api/v1/apply?{query}");
        let response = gateway.admin("PUT", &put_path, Some(json!({}))).await;
        assert_eq!(response.status, put_status, "{query}");
        let bundle = json!({"namespaces": [{"name": "shop"}]});
        let response = gateway.admin("POST", &apply_path, Some(bundle)).await;
        assert_eq!(response.status, apply_status, "{query}");
        assert_eq!(gateway.admin("GET", namespace_path, None).await.status, 404);
    }
}

#[tokio::test]
async fn rejects_unknown_parameters_without_writing() {
    let gateway = gateway_with_shop().await;
    for (method, path) in [
        ("PUT", SHOP_PATH),
        ("PATCH", SHOP_PATH),
        ("DELETE", SHOP_PATH),
        ("GET", SHOP_PATH),
        ("POST", "/api/v1/check/namespace"),
        ("GET", "/api/v1/status"),
        ("GET", "/api/v1/plugin"),
        ("GET", "/api/v1/in-flight"),
    ] {
        for name in ["unchanged_since", "owner", "expected_revision", "_"] {
            let body = (method != "GET").then(|| json!({"tags": ["x"]}));
            let path = format!("{path}?{name}=1");
            let response = gateway.admin(method, &path, body).await;
            let problem = assert_problem(&response, 400, "malformed").to_string();
            assert!(problem.contains(&format!("`{name}`")), "{path}: {problem}");
        }
    }
    assert_namespaces_are_unchanged(&gateway).await;
}

#[tokio::test]
async fn probes_and_metrics_ignore_unknown_parameters() {
    let gateway = gateway();
    for path in ["/healthz?_=17", "/readyz?verbose", "/metrics?_=17"] {
        assert_eq!(gateway.admin("GET", path, None).await.status, 200, "{path}");
    }
}

#[tokio::test]
async fn accepts_capitalized_boolean() {
    let gateway = gateway();

    // The namespace contains a route, so it can be deleted only if `True` enables `cascade`.
    let path = "/api/v1/namespace/default?cascade=True";
    assert_eq!(gateway.admin("DELETE", path, None).await.status, 204);
}

#[tokio::test]
async fn error_names_invalid_query_parameter() {
    let gateway = gateway();
    let response = gateway.admin("GET", "/api/v1/route?limit=many", None).await;
    let problem = assert_problem(&response, 400, "malformed").to_string();
    assert!(problem.contains("the query: limit"), "{problem}");
}

const SHOP_PATH: &str = "/api/v1/namespace/shop";

/// A gateway whose revision 2 has created the namespace `shop`.
async fn gateway_with_shop() -> TestGateway {
    let gateway = gateway();
    let created = gateway.admin("PUT", SHOP_PATH, Some(json!({}))).await;
    assert_eq!(created.status, 201);
    gateway
}

/// Asserts that the namespaces are still as [`gateway_with_shop`] has left them.
async fn assert_namespaces_are_unchanged(gateway: &TestGateway) {
    let listed = gateway.admin("GET", "/api/v1/namespace", None).await;
    assert_eq!(names(&listed), ["default", "shop"]);
    let shop = gateway.admin("GET", SHOP_PATH, None).await.json();
    assert_eq!((&shop["revision"], shop.get("tags")), (&json!(2), None));
}

#[tokio::test]
async fn dry_run_previews_rollback() {
    let gateway = gateway_with_shop().await;
    let path = "/api/v1/rollback?dry_run=true";
    let preview = gateway.admin("POST", path, Some(json!({"to": 1}))).await;
    let deletion = json!({"op": "delete", "kind": "namespace", "key": "shop", "before": {"name": "shop"}, "after": null});
    assert_eq!(
        preview.json(),
        json!({"revision": 2, "changes": [deletion]})
    );
    assert_namespaces_are_unchanged(&gateway).await;
}

#[tokio::test]
async fn rejects_rollback_with_misspelt_dry_run() {
    let gateway = gateway_with_shop().await;
    let path = "/api/v1/rollback?dryrun=true";
    let response = gateway.admin("POST", path, Some(json!({"to": 1}))).await;
    assert_problem(&response, 400, "malformed");
    assert_namespaces_are_unchanged(&gateway).await;
}

#[tokio::test]
async fn rejects_write_with_invalid_dry_run_value() {
    let gateway = gateway_with_shop().await;
    for (method, path) in [
        ("PUT", SHOP_PATH),
        ("PATCH", SHOP_PATH),
        ("PUT", "/api/v1/namespace/other"),
        ("DELETE", SHOP_PATH),
    ] {
        let path = format!("{path}?dry_run=yes");
        let response = gateway
            .admin(method, &path, Some(json!({"tags": ["x"]})))
            .await;
        assert_problem(&response, 400, "malformed");
    }
    assert_namespaces_are_unchanged(&gateway).await;
}
