//! Tests of how a request's path selects an operation: servers, variables and trailing slashes.

use super::{JSON, document, header_driven_upstream, plugin, post, site};
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use dgate_tests::tables::assert_responses;
use serde_json::{Value, json};

/// A Path Item Object with a GET operation, whose path parameters have these schemas.
fn get_operation(schemas: Value) -> Value {
    let mut parameters = Vec::new();
    for (name, schema) in schemas.as_object().unwrap() {
        parameters.push(json!({"name": name, "in": "path", "required": true, "schema": schema}));
    }
    json!({"get": {"parameters": parameters}})
}

fn integer() -> Value {
    json!({"type": "integer"})
}

fn string() -> Value {
    json!({"type": "string"})
}

/// The document's server is at `/v1`, `/orders/{id}` is at `/v2`, and its PUT is at `/upload`.
pub(super) fn document_with_servers() -> Value {
    let mut orders = get_operation(json!({"id": integer()}));
    orders["servers"] =
        json!([{"url": "https://internal.test/{v}/", "variables": {"v": {"default": "v2"}}}]);
    orders["put"] = json!({"servers": [{"url": "/upload"}]});
    let mut document =
        document(json!({"/teas": {"servers": [], "get": {}}, "/orders/{id}": orders}));
    document["servers"] = json!([{"url": "https://internal.test/v1"}]);
    document
}

#[tokio::test]
async fn supports_servers_per_path_or_operation() {
    site(json!({"document": document_with_servers()}))
        .assert_responses(json!([
            ["GET /v1/teas", 200],
            ["GET /v2/teas", 404],
            ["GET /v2/orders/7", 200],
            ["GET /v2/orders/x", 400],
            ["PUT /upload/orders/7", 200],
            ["PUT /v2/orders/7", 405, {"allow": "GET, HEAD"}],
            ["GET /upload/orders/7", 405, {"allow": "PUT"}],
            // Every operation is also available under the document's server.
            ["GET /v1/orders/7", 200],
        ]))
        .await;
}

#[tokio::test]
async fn base_path_replaces_server_paths() {
    // This base path adds a prefix to `/v1`, so the other servers get the same prefix.
    site(json!({"document": document_with_servers(), "base_path": "/shop/v1"}))
        .assert_responses(json!([
            ["GET /shop/v1/teas", 200],
            ["GET /shop/v2/orders/7", 200],
            ["GET /v2/orders/7", 404],
        ]))
        .await;

    site(json!({"document": document_with_servers(), "base_path": "/api"}))
        .assert_responses(json!([
            ["GET /api/orders/7", 200],
            ["GET /v2/orders/7", 404]
        ]))
        .await;
}

#[tokio::test]
async fn accepts_segment_with_several_variables_if_one_split_is_valid() {
    let date = json!({"type": "string", "pattern": r"^\d{4}-\d\d-\d\d$"});
    let paths = json!({
        "/a/{id}-{slug}": get_operation(json!({"id": integer(), "slug": string()})),
        "/b/{slug}-{id}": get_operation(json!({"id": integer(), "slug": string()})),
        "/c/{id}/{from}-{to}-{slug}.csv": get_operation(json!({"id": integer(), "from": date, "to": date})),
        "/d/{id}:archive": get_operation(json!({"id": integer()})),
    });
    site(json!({"document": document(paths)}))
        .assert_responses(json!([
            ["GET /a/12-green-tea", 200],
            ["GET /a/-12-green%2Dtea", 200],
            ["GET /a/green-tea-12", 400],
            ["GET /a/12", 404],
            // Thousands of possible splits, none of which is valid.
            [format!("GET /a/x{}", "-x".repeat(2000)), 400],
            ["GET /b/green-tea-12", 200],
            ["GET /c/1/2026-01-01-2026-02-01-green-tea.csv", 200],
            ["GET /c/1/2026-01-01-2026-02-green-tea.csv", 400],
            ["GET /d/7:archive", 200],
            ["GET /d/x:archive", 400],
        ]))
        .await;
}

#[tokio::test]
async fn allows_slashes_in_path_variables() {
    let text_file = json!({"type": "string", "pattern": r"^[a-z/]+\.txt$"});
    let mut rows = Vec::new();
    // Each row is one way to mark a variable as containing slashes: by its name, by a field of the
    // parameter, or by a framework's notation.
    for (variable, parameter) in [
        ("{file_path}", json!({"name": "file_path"})),
        ("{filePath}", json!({"name": "filePath"})),
        ("{key}", json!({"name": "key", "allowReserved": true})),
        ("{key}", json!({"name": "key", "x-multi-segment": true})),
        (
            "{key}",
            json!({"name": "key", "schema": {"format": "path", "allOf": [text_file]}}),
        ),
        ("{key:path}", json!({"name": "key"})),
        ("{key:.*}", json!({"name": "key"})),
        ("{key+}", json!({"name": "key"})),
        ("{key}*", json!({"name": "key"})),
        ("{*key}", json!({"name": "key"})),
        ("{*}", json!({"name": "*"})),
    ] {
        let mut definition = json!({"in": "path", "schema": text_file});
        let fields = definition.as_object_mut().unwrap();
        fields.extend(parameter.as_object().unwrap().clone());
        rows.push((variable, definition));
    }

    let mut paths = json!({});
    let mut requests = Vec::new();
    for (index, (variable, definition)) in rows.into_iter().enumerate() {
        let id = json!({"name": "id", "in": "path", "schema": integer()});
        paths[format!("/{index}/{{id}}/{variable}")] =
            json!({"get": {"parameters": [id, definition]}});
        for (end, status) in [
            ("7/a.txt", 200),
            ("7/a/b/c.txt", 200),
            ("7/a/b.png", 400),
            ("x/a/b.txt", 400),
        ] {
            requests.push(json!([format!("GET /{index}/{end}"), status]));
        }
    }
    site(json!({"document": document(paths)}))
        .assert_responses(requests.into())
        .await;
}

#[tokio::test]
async fn matches_segments_after_variable_with_slashes() {
    let paths = json!({
        "/files/{path}": get_operation(json!({"path": string()})),
        "/files/{path}/versions/{n}": get_operation(json!({"path": string(), "n": integer()})),
    });
    site(json!({"document": document(paths)}))
        .assert_responses(json!([
            ["GET /files/a/b/versions/2", 200],
            ["GET /files/a/b/versions/last", 400],
            ["GET /files/a/b/versions", 200],
        ]))
        .await;
}

#[tokio::test]
async fn rejects_slashes_in_other_variables() {
    let paths = json!({"/users/{name}": get_operation(json!({"name": string()}))});
    site(json!({"document": document(paths)}))
        .assert_responses(json!([
            ["GET /users/a%2Fb", 200],
            ["GET /users/ann/secrets", 404]
        ]))
        .await;
}

#[tokio::test]
async fn matches_operation_despite_trailing_slash_and_forwards_path_unchanged() {
    // Each operation accepts one body, so the status shows which operation was selected.
    let accepting_only = |value: u8| post(json!({"enum": [value]}));
    let paths = json!({"/a": accepting_only(1), "/b/{id}/": accepting_only(1), "/c": accepting_only(1), "/c/": accepting_only(2)});
    let site = site(json!({"document": document(paths)}));
    site.assert_responses(json!([
        [format!("POST /a/\n{JSON}\n\n1"), 200],
        [format!("POST /a/\n{JSON}\n\n2"), 422],
        [format!("POST /b/7\n{JSON}\n\n1"), 200],
        [format!("POST /b/7\n{JSON}\n\n2"), 422],
        [format!("POST /c/\n{JSON}\n\n1"), 422],
        ["GET /a/", 405, {"allow": "POST"}],
        ["POST /a//", 404],
    ]))
    .await;
    let requests = site.upstream.requests();
    let paths = Vec::from_iter(requests.iter().map(|request| request.uri.path()));
    assert_eq!(paths, ["/a/", "/b/7"]);
}

#[tokio::test]
async fn prevents_route_bypass_by_trailing_slash() {
    let upstream = header_driven_upstream();
    let paths = json!({"/teas": {"get": {}}, "/admin": {"get": {}}, "/staff": {"get": {}}});
    let mut resources = proxy_with_plugins(upstream.url(), json!([]));
    resources["services"][0]["plugins"] = json!([plugin(json!({"document": document(paths)}))]);
    let service = &resources["services"][0]["name"];
    resources["routes"] = json!([
        {"name": "open", "paths": ["/**", "/staff/"], "service": service, "tags": ["opens:admin"]},
        {"name": "admin", "paths": ["/admin", "/staff"], "service": service, "plugins": ["key-auth"]},
    ]);
    let rows = json!([
        ["GET /teas/", 200],
        ["GET /admin", 401],
        ["GET /admin/", 400],
        // The route `open` lists this path, but it must not reach the operation `/staff`.
        ["GET /staff/", 404]
    ]);
    assert_responses(&TestGateway::start(resources), rows).await;
}

#[tokio::test]
async fn trailing_slash_does_not_divert_request_to_variable_with_slashes() {
    let parameters = json!([{"name": "path", "in": "path", "schema": {"type": "string"}}]);
    let without_extra_fields =
        json!({"content": {"application/json": {"schema": {"additionalProperties": false}}}});
    let paths = json!({
        "/files": {"get": {}},
        "/files/{path}": {"parameters": parameters, "post": {}, "delete": {}},
        "/files/{path}/meta": {"parameters": parameters, "post": {"requestBody": without_extra_fields}},
    });
    site(json!({"document": document(paths)}))
        .assert_responses(json!([
            ["DELETE /files/a/b/", 200],
            ["DELETE /files", 405],
            ["DELETE /files/", 405],
            [
                "POST /files/a/meta/\nContent-Type: application/json\n\n{\"admin\": 1}",
                422
            ],
        ]))
        .await;
}

#[tokio::test]
async fn prefers_literal_path_to_variable_under_other_server() {
    let without_extra_fields =
        json!({"content": {"application/json": {"schema": {"additionalProperties": false}}}});
    // `/reports/export` matches both paths, but only the first one rejects the body.
    let paths = json!({
        "/reports/export": {"post": {"requestBody": without_extra_fields}},
        "/{id}": {"servers": [{"url": "/reports"}], "post": {}},
    });
    site(json!({"document": document(paths)}))
        .assert_responses(json!([
            ["POST /reports/7", 200],
            [
                "POST /reports/export\nContent-Type: application/json\n\n{\"admin\": 1}",
                422
            ],
        ]))
        .await;
}
