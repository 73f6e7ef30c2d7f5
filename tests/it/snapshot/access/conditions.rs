//! The audit of checks with `when` or `unless`.

use super::{AccessFixture, OFFICE, public_route, summarize};
use serde_json::{Value, json};

fn route_with(name: &str, path: &str, unless: &Value) -> Value {
    let plugins = json!([{"name": "key-auth", "unless": unless}]);
    public_route(name, path, json!({"plugins": plugins}))
}

#[tokio::test]
async fn a_route_with_an_exception_is_protected_only_if_few_clients_get_it() {
    let fixture = AccessFixture::new();
    for (unless, level, condition) in [
        (
            json!({"paths": ["/public/**"]}),
            "everyone",
            "unless paths /public/**",
        ),
        (
            json!({"clients": [OFFICE]}),
            "address",
            "unless clients 10.0.0.0/8",
        ),
        (
            json!({"clients": ["0.0.0.0/0"]}),
            "everyone",
            "unless clients 0.0.0.0/0",
        ),
    ] {
        fixture
            .set_routes(json!([route_with("all", "/**", &unless)]))
            .await;
        let row = fixture.report_row("all");
        assert_eq!(row["access"], level);
        assert_eq!(row["checks"][0]["condition"], condition);
    }
}

#[tokio::test]
async fn a_wider_exception_is_reported_with_a_request_that_passes() {
    let fixture = AccessFixture::new();
    let narrow = route_with("all", "/**", &json!({"paths": ["/health"]}));
    fixture.set_routes(json!([narrow])).await;
    let wide = route_with("all", "/**", &json!({"paths": ["/health", "/docs/**"]}));
    let warnings = fixture.set_routes(json!([wide])).await;
    assert_eq!(summarize(&warnings), ["opened all around all"]);
    assert_eq!(fixture.send_example(&warnings[0]).await.status, 200);
    assert!(fixture.set_routes(json!([narrow])).await.is_empty());
}

#[tokio::test]
async fn the_requests_that_a_conditional_check_covers_cannot_be_bypassed() {
    let fixture = AccessFixture::new();
    let admin = route_with("admin", "/admin/**", &json!({"paths": ["/admin/health"]}));
    let site = public_route("site", "/**", json!({"priority": 1}));
    let warnings = fixture.set_routes(json!([admin, site])).await;
    assert_eq!(summarize(&warnings), ["side_door site around admin"]);
    assert_eq!(fixture.send_example(&warnings[0]).await.status, 200);

    // The wider route checks these requests itself.
    fixture.reset().await;
    let mut site = route_with("site", "/**", &json!({"paths": ["/public/**"]}));
    site["priority"] = 1.into();
    assert!(fixture.set_routes(json!([admin, site])).await.is_empty());
}

#[tokio::test]
async fn the_hosts_and_methods_of_a_condition_are_audited() {
    let fixture = AccessFixture::new();
    for (field, kept, removed) in [("hosts", "a.test", "b.test"), ("methods", "POST", "MKCOL")] {
        fixture.reset().await;
        let routes = |values: Value| {
            let plugins = json!([{"name": "key-auth", "when": {field: values}}]);
            json!([public_route("all", "/**", json!({"plugins": plugins}))])
        };
        fixture.set_routes(routes(json!([kept, removed]))).await;
        let warnings = fixture.set_routes(routes(json!([kept]))).await;
        assert_eq!(summarize(&warnings), ["opened all around all"], "{field}");
    }
}

#[tokio::test]
async fn a_rewrite_to_the_paths_of_a_condition_is_a_bypass() {
    let fixture = AccessFixture::new();
    let plugins = json!([{"name": "key-auth", "when": {"paths": ["/admin/**"]}}]);
    let all = public_route("all", "/**", json!({"plugins": plugins}));
    let api = public_route("api", "/v1/**", json!({"strip_path": true}));
    let warnings = fixture.set_routes(json!([all, api])).await;
    assert_eq!(summarize(&warnings), ["side_door api around all"]);
    assert_eq!(fixture.send_example(&warnings[0]).await.status, 200);
}
