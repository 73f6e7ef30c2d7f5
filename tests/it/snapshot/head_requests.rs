//! Tests that a `GET` route serves `HEAD` requests.

use super::RouteTable;
use super::hosts::assert_routing;
use serde_json::json;

#[tokio::test]
async fn routes_head_like_get() {
    let get = json!({"paths": ["/a"], "methods": ["GET"]});
    let exact = json!({"paths": ["/a"], "methods": ["GET"], "exact_methods": true});
    assert_routing(json!([
        [{"get": get, "post": {"paths": ["/form"], "methods": ["POST"]}}, {"HEAD /a": "get", "HEAD /form": 405, "HEAD /b": 404}],
        [{"get": get, "all": "/**"}, {"HEAD /a": "get", "HEAD /b": "all"}],
        [{"get": get, "read": {"paths": ["/**"], "methods": ["GET", "HEAD"]}}, {"HEAD /a": "get"}],
        [{"get": get, "same": "/a"}, {"HEAD /a": "get", "POST /a": "same"}],
        // A route for `HEAD` wins if the paths are equal.
        [{"get": get, "head": {"paths": ["/a"], "methods": ["HEAD"]}}, {"HEAD /a": "head", "/a": "get"}],
        [{"exact": exact, "all": "/**"}, {"HEAD /a": "all", "/a": "exact"}],
        [{"exact": exact}, {"HEAD /a": 405}],
        [{"both": {"paths": ["/a"], "methods": ["GET", "HEAD"]}, "all": "/**"}, {"HEAD /a": "both"}],
        // It also works with hosts and regular expressions.
        [{"regex": {"hosts": ["a.test"], "paths": ["~^/a"], "methods": ["GET"]}}, {"HEAD a.test/a": "regex", "HEAD b.test/a": 404}],
    ]))
    .await;
}

#[tokio::test]
async fn forwards_head_through_get_route() {
    let table = RouteTable::new();
    let echo_method = json!({"name": "response-transform", "config": {"placeholders": true, "add": {"headers": {"X-Method": "{request.method}"}}}});
    table
        .set(&json!({
            "open": {"paths": ["/open"], "methods": ["GET"], "plugins": [echo_method]},
        }))
        .await;

    // Both the plugin and the upstream must see the client's method.
    for (method, body_is_empty) in [("HEAD", true), ("GET", false)] {
        let response = table.send_request(method, "/open", "").await;
        assert_eq!(
            (response.status, response.header("x-method")),
            (200, Some(method))
        );
        assert_eq!(response.body.is_empty(), body_is_empty, "{method}");
        assert_eq!(table.upstream.requests().pop().unwrap().method, method);
    }
}

#[tokio::test]
async fn applies_authentication_of_get_route_to_head() {
    let table = RouteTable::new();
    let protected =
        json!({"paths": ["/closed"], "methods": ["GET"], "plugins": [{"name": "key-auth"}]});
    table.set(&json!({"closed": protected})).await;
    for method in ["HEAD", "GET"] {
        assert_eq!(table.send_request(method, "/closed", "").await.status, 401);
    }
}
