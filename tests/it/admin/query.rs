//! Tests of query parameters, which have the same rules on all endpoints.

use super::*;

#[tokio::test]
async fn consistent_is_never_ignored() {
    let gateway = gateway();
    for path in [ALL, "/api/v1/route", "/api/v1/export", "/api/v1/revision"] {
        for query in ["consistent=True", "consistent=1", "%63onsistent=FALSE&"] {
            let response = gateway.admin("GET", &format!("{path}?{query}"), None).await;
            assert_eq!(response.status, 200, "{path}?{query}: {}", response.text());
        }
        for query in [
            "consistent",
            "consistent=maybe",
            "Consistent=true",
            "consistant=true",
            "consistent=true&consistent=false",
        ] {
            let response = gateway.admin("GET", &format!("{path}?{query}"), None).await;
            let refused = assert_problem(&response, 400, "malformed").to_string();
            assert!(refused.contains("consistent"), "{refused}");
        }
    }
}

#[tokio::test]
async fn no_spelling_of_dry_run_changes_anything() {
    let gateway = gateway();
    let shop = "/api/v1/namespace/shop";
    for (query, of_put, of_apply) in [
        ("dry_run=True", 200, 200),
        ("dry_run=1", 200, 200),
        ("dry_run", 400, 400),
        ("dry-run=true", 400, 400),
        ("dryRun=true", 400, 400),
        ("dry_run=true&other=1", 200, 400),
    ] {
        let put = format!("{shop}?{query}");
        let apply = format!("/api/v1/apply?{query}");
        let response = gateway.admin("PUT", &put, Some(json!({}))).await;
        assert_eq!(response.status, of_put, "{query}");
        let bundle = json!({"namespaces": [{"name": "shop"}]});
        let response = gateway.admin("POST", &apply, Some(bundle)).await;
        assert_eq!(response.status, of_apply, "{query}");
        assert_eq!(gateway.admin("GET", shop, None).await.status, 404);
    }
}

#[tokio::test]
async fn parameters_of_other_endpoints_are_rejected() {
    let gateway = gateway();
    let path = format!("{ALL}?expected_revision=7");
    let response = gateway.admin("PATCH", &path, Some(json!({}))).await;
    let refused = assert_problem(&response, 400, "malformed").to_string();
    assert!(refused.contains("expected_revision"), "{refused}");
    let response = gateway
        .admin("GET", &format!("{ALL}?_=17&namespace=default"), None)
        .await;
    assert_eq!(response.status, 200);
    let path = "/api/v1/namespace/default?cascade=True";
    assert_eq!(gateway.admin("DELETE", path, None).await.status, 204);
}
