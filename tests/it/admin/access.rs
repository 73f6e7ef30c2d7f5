//! Tests of the access audit, which shows who can reach each route and which routes bypass the
//! authentication of others. It appears in the report, the status, search results and warnings.

use super::assert_problem;
use dgate_tests::fixtures::{bundle, route};
use dgate_tests::gateway::{TestGateway, call};
use serde_json::{Value, json};

fn app_route(name: &str, path: &str, plugins: &[&str]) -> Value {
    route(
        name,
        json!({"paths": [path], "service": "app", "plugins": plugins}),
    )
}

fn app_bundle(routes: Vec<Value>) -> Value {
    bundle(json!({
        "services": [{"name": "app", "urls": ["http://127.0.0.1:9"]}],
        "routes": routes,
    }))
}

/// Only `/api` requires authentication, so its subpaths match the public route.
fn bundle_with_auth_bypass() -> Value {
    let api = app_route("api", "/api", &["key-auth"]);
    app_bundle(vec![api, app_route("site", "/**", &[])])
}

async fn gateway_with_auth_bypass() -> TestGateway {
    let gateway = TestGateway::start(json!({}));
    gateway.restore(bundle_with_auth_bypass()).await;
    gateway
}

async fn get_json(gateway: &TestGateway, path: &str) -> Value {
    let response = gateway.admin("GET", &format!("/api/v1/{path}"), None).await;
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

#[tokio::test]
async fn paginates_access_report() {
    let gateway = gateway_with_auth_bypass().await;
    let database = json!({"name": "db", "urls": ["tcp://127.0.0.1:10"]});
    let stream = json!({"name": "api", "ports": [5432], "service": "db"});
    let stream_resources = json!({"services": [database], "streams": [stream]});
    gateway.apply(stream_resources).await;

    let mut entries = Vec::new();
    let mut path = "access?limit=1".to_owned();
    loop {
        let page = get_json(&gateway, &path).await;
        // The initial resources are revision 1, and the stream is revision 2.
        assert_eq!(page["revision"], 2);
        let item = &page["items"][0];
        entries.push(json!([item["kind"], item["key"], item["access"]]));
        match page["next"].as_str() {
            Some(next) => path = format!("access?limit=1&cursor={next}"),
            None => break,
        }
    }
    let expected = json!([
        ["route", "default/api", "login"],
        ["route", "default/site", "everyone"],
        ["stream", "default/api", "everyone"],
    ]);
    assert_eq!(json!(entries), expected);
}

#[tokio::test]
async fn filters_access_report_by_namespace() {
    let gateway = gateway_with_auth_bypass().await;
    let other = get_json(&gateway, "access?namespace=other").await;
    assert_eq!(other["items"], json!([]));
}

#[tokio::test]
async fn accepts_cursor_for_route_defined_in_code() {
    let gateway = gateway_with_auth_bypass().await;
    // A route that is defined in code is named after its method and path, here `GET /api/**`.
    let page = get_json(&gateway, "access?cursor=route/default/GET%20/api/**").await;
    assert_eq!(page["items"][0]["key"], "default/api");
}

#[tokio::test]
async fn rejects_invalid_queries() {
    let gateway = gateway_with_auth_bypass().await;
    for query in [
        // The cursor has no kind.
        "cursor=default/api",
        // The report does not list modules.
        "cursor=module/a/b",
        // The report cannot be filtered by tag.
        "tag=a",
        "limit=x",
    ] {
        let path = format!("/api/v1/access?{query}");
        assert_problem(&gateway.admin("GET", &path, None).await, 400, "malformed");
    }
}

#[tokio::test]
async fn lists_auth_plugins_without_their_secrets() {
    let acl = json!({"name": "acl", "config": {"allow": ["${secret:group}"]}});
    let mut resources = app_bundle(vec![app_route("site", "/**", &[])]);
    resources["routes"][0]["plugins"] = json!(["key-auth", acl]);
    resources["secrets"] = json!([{"name": "group", "data": "the-inner-circle"}]);
    let gateway = TestGateway::start(resources);
    for path in ["access", "search", "references/route?key=default/site"] {
        let text = get_json(&gateway, path).await.to_string();
        assert!(text.contains("acl"), "{text}");
        assert!(!text.contains("the-inner-circle"), "{text}");
    }
}

#[tokio::test]
async fn bypass_degrades_health() {
    let gateway = gateway_with_auth_bypass().await;
    let status = call(gateway.admin_addr(), "GET", "/api/v1/status", &[], None).await;
    let status = status.json();
    let mut problems = status["problems"].as_array().unwrap().iter();
    let bypass = problems
        .find(|problem| problem["code"] == "side_door")
        .unwrap();
    assert_eq!(bypass["subject"], "configuration");
    // The detail suggests the tag that marks the bypass as intentional.
    assert!(bypass["detail"].as_str().unwrap().contains("opens:api"));
    assert_eq!(status["health"], "warning", "{status}");
}

#[tokio::test]
async fn search_includes_access() {
    let gateway = gateway_with_auth_bypass().await;
    let report = get_json(&gateway, "access").await;
    let site_access = &report["items"][1];
    let results = get_json(&gateway, "search?q=site").await;
    assert_eq!(results["items"][0]["access"], *site_access);
}

#[tokio::test]
async fn references_include_access_of_routes_and_bypasses_of_protected_routes() {
    let gateway = gateway_with_auth_bypass().await;
    let report = get_json(&gateway, "access").await;
    let site_access = &report["items"][1];

    let public = get_json(&gateway, "references/route?key=default/site").await;
    assert_eq!(public["access"], *site_access);
    assert_eq!(public.get("side_doors"), None);

    let protected = get_json(&gateway, "references/route?key=default/api").await;
    assert_eq!(protected["side_doors"][0]["around"], "api");
    assert_eq!(protected["side_doors"], site_access["warnings"]);

    let service = get_json(&gateway, "references/service?key=default/app").await;
    assert_eq!(service.get("access"), None);
}

#[tokio::test]
async fn truncates_warning_headers_of_deletion() {
    // `guard` outranks 30 public routes, so deleting it exposes `/admin/**` on each of their hosts.
    let mut guard = app_route("guard", "/admin/**", &["key-auth"]);
    guard["priority"] = 9.into();
    let mut routes = vec![guard];
    for number in 0..30 {
        let mut site = app_route(&format!("site-{number}"), "/**", &[]);
        site["hosts"] = json!([format!("site-{number}.test")]);
        routes.push(site);
    }
    let gateway = TestGateway::start(app_bundle(routes));

    // A dry run returns all warnings in its body.
    let path = "/api/v1/route/default/guard";
    let dry_run = format!("{path}?dry_run=true");
    let preview = gateway.admin("DELETE", &dry_run, None).await.json();
    let warning_count = preview["warnings"].as_array().unwrap().len();

    // The deletion returns them as headers, and proxies may reject a response head above 4 KiB.
    let deleted = gateway.admin("DELETE", path, None).await;
    assert_eq!(deleted.status, 204);
    assert!(deleted.raw.len() < 4096, "{}", deleted.raw.len());
    let headers: Vec<_> = deleted.headers_named("x-dgate-warning").collect();
    let (last, shown) = headers.split_last().unwrap();
    assert!(shown[0].contains("opens:guard"), "{headers:?}");
    let omitted = format!("omitted {} of", warning_count - shown.len());
    assert!(last.contains(&omitted), "{last}");
}

#[tokio::test]
async fn rejects_a_new_bypass_unless_it_has_the_tag() {
    let gateway = TestGateway::start(json!({}));
    let mut resources = bundle_with_auth_bypass();
    for path in [
        "/api/v1/apply",
        "/api/v1/apply?dry_run=true",
        "/api/v1/apply?owner=git",
    ] {
        let reply = gateway.admin("POST", path, Some(resources.clone())).await;
        assert_eq!(reply.status, 422, "{}", reply.text());
        let error = &reply.json()["errors"][0];
        assert_eq!(error["code"], "side_door");
        assert_eq!(error["pointer"], "/routes/1");
        assert!(error["detail"].as_str().unwrap().contains("opens:api"));
    }
    resources["routes"][1]["tags"] = json!(["opens:api"]);
    gateway.apply(resources).await;

    let untagged = Some(bundle_with_auth_bypass());
    let reply = gateway.admin("POST", "/api/v1/apply", untagged).await;
    assert_eq!(reply.status, 422, "{}", reply.text());
}

#[tokio::test]
async fn a_stored_bypass_blocks_no_other_change() {
    let gateway = gateway_with_auth_bypass().await;
    let mut resources = bundle_with_auth_bypass();
    resources["routes"][1]["max_body"] = "1MiB".into();
    resources["routes"][0]["tags"] = json!(["edited"]);
    gateway.apply(resources).await;
}

#[tokio::test]
async fn rejects_a_deletion_that_uncovers_a_bypass() {
    let gateway = TestGateway::start(app_bundle(vec![
        app_route("api", "/api", &["key-auth"]),
        app_route("below", "/api/**", &["key-auth"]),
        app_route("site", "/**", &[]),
    ]));
    let path = "/api/v1/route/default/below";
    let reply = gateway.admin("DELETE", path, None).await;
    assert_eq!(reply.status, 422, "{}", reply.text());
}

#[tokio::test]
async fn a_source_tag_from_a_pipeline_does_not_allow_a_later_bypass() {
    let gateway = TestGateway::start(json!({}));
    let mut resources = bundle_with_auth_bypass();
    resources["routes"][1]["tags"] = json!(["source:HTTPRoute/shop/site"]);
    let public = app_bundle(vec![resources["routes"][1].take()]);
    let protected = json!({"routes": [resources["routes"][0]]});
    for (path, files, status) in [
        ("/api/v1/apply?owner=git", public, 200),
        ("/api/v1/apply", protected, 422),
    ] {
        let reply = gateway.admin("POST", path, Some(files)).await;
        assert_eq!(reply.status, status, "{}", reply.text());
    }
}

#[tokio::test]
async fn a_source_tag_alone_does_not_allow_a_bypass() {
    let gateway = TestGateway::start(json!({}));
    let mut resources = bundle_with_auth_bypass();
    resources["routes"][1]["tags"] = json!(["source:HTTPRoute/shop/site"]);
    for path in ["/api/v1/apply", "/api/v1/apply?owner=git"] {
        let reply = gateway.admin("POST", path, Some(resources.clone())).await;
        assert_eq!(reply.status, 422, "{}", reply.text());
    }

    // A public route that the controller owns does not block a new protected route.
    let public = app_bundle(vec![resources["routes"][1].take()]);
    let path = "/api/v1/apply?owner=k8s&part=changes";
    let reply = gateway.admin("POST", path, Some(public)).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
    let protected = json!({"routes": [resources["routes"][0]]});
    let reply = gateway
        .admin("POST", "/api/v1/apply", Some(protected))
        .await;
    assert_eq!(reply.status, 200, "{}", reply.text());
    assert!(reply.text().contains("side_door"), "{}", reply.text());
}
