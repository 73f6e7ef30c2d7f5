//! Tests of the errors and security schemes that `publish` adds to a document, and of error
//! handlers that format validation errors.

use super::paths::document_with_servers;
use super::{JSON, document, header_driven_upstream, plugin, post, site};
use dgate_core::hook::ErrorHandlerLayer;
use dgate_core::{Body, Error, Exchange, Pipeline, Response};
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use dgate_tests::tables::{assert_responses, send};
use jsonschema::is_valid;
use serde_json::{Value, json};

const PROBLEM: &str = "application/problem+json";

/// The document that the gateway publishes.
async fn fetch_published(gateway: &TestGateway) -> Value {
    let reply = send(gateway, "GET /openapi.json").await;
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.json()
}

/// A bundle that publishes the document on a public route. `/health` has no plugins, and all other
/// paths have `plugins`, which may use the module `sessions` and the consumer `guest`.
fn resources(document: &Value, plugins: Value) -> Value {
    let publisher = plugin(json!({"document": document, "publish": "/openapi.json"}));
    let source = "export const credentials = [{ cookie: 'session' }];
        export const authenticate = () => 'ann';";
    json!({
        "modules": [{"name": "sessions", "source": source}],
        "consumers": [{"name": "guest"}],
        "services": [{"name": "api", "urls": ["http://127.0.0.1:1"]}],
        "routes": [
            {"name": "document", "paths": ["/openapi.json"], "plugins": [publisher]},
            {"name": "health", "paths": ["/health"], "service": "api"},
            {"name": "api", "paths": ["/**"], "service": "api", "plugins": plugins},
        ],
    })
}

fn key_auth() -> Value {
    json!({"name": "key-auth", "config": {"in": ["header"], "key_names": ["X-Key"]}})
}

fn jwt() -> Value {
    json!({"name": "jwt", "config": {}})
}

/// The statuses that an operation documents.
fn statuses(operation: &Value) -> Vec<&str> {
    let responses = operation["responses"].as_object().unwrap();
    responses.keys().map(String::as_str).collect()
}

/// The schema of a response, with the components that it references.
fn response_schema(document: &Value, response: &Value, media_type: &str) -> Value {
    let response = match response["$ref"].as_str() {
        Some(reference) => document.pointer(&reference[1..]).unwrap(),
        None => response,
    };
    let schema = &response["content"][media_type]["schema"];
    assert!(schema.is_object(), "no {media_type} in {response}");
    json!({"allOf": [schema], "components": document["components"]})
}

#[tokio::test]
async fn merges_gateway_errors_into_document() {
    let application_error = json!({"required": ["loc"]});
    let application_response = json!({"description": "No", "content": {"application/json": {"schema": application_error}}});
    let reference = json!({"$ref": "#/components/responses/Invalid"});
    let mut document = document(json!({}));
    document["components"] = json!({"responses": {"Invalid": application_response}});
    // Each row has a path, the key under which it documents the application's error, and that
    // response.
    let cases = [
        ("/inline", "422", &application_response),
        ("/shared", "422", &reference),
        ("/class", "4XX", &application_response),
        ("/default", "default", &application_response),
    ];
    for (path, key, response) in cases {
        document["paths"][path] = post(json!({"type": "string"}));
        document["paths"][path]["post"]["responses"] =
            json!({"200": {"description": "OK"}, key: response});
    }
    let site = site(json!({"document": document, "publish": "/openapi.json"}));
    let published = fetch_published(&site.gateway).await;

    for (path, key, _) in cases {
        let problem = send(&site.gateway, &format!("POST {path}\n{JSON}\n\n1"))
            .await
            .json();
        assert_eq!(problem["status"], 422);
        let responses = &published["paths"][path]["post"]["responses"];
        // No entry for 422 is added where `4XX` or `default` already covers that status.
        let had_own_entry = key == "422";
        assert_eq!(responses.get("422").is_some(), had_own_entry, "{path}");
        let problem_schema = response_schema(&published, &responses[key], PROBLEM);
        let application_body = json!({"loc": 1});
        assert!(is_valid(&problem_schema, &problem));
        assert!(!is_valid(&problem_schema, &application_body));
        // Generated clients read both kinds of errors with the first media type's schema.
        let combined_schema = response_schema(&published, &responses[key], "application/json");
        assert!(is_valid(&combined_schema, &problem));
        assert!(is_valid(&combined_schema, &application_body));
        assert!(!is_valid(&combined_schema, &json!({})));
    }
}

#[tokio::test]
async fn allows_undocumented_application_error_for_added_status() {
    let document = document(json!({"/teas": {"get": {}}}));
    let site = site(json!({"document": document, "publish": "/openapi.json"}));
    let published = fetch_published(&site.gateway).await;
    let response = &published["paths"]["/teas"]["get"]["responses"]["400"];
    let schema = response_schema(&published, response, "application/json");
    assert!(is_valid(&schema, &json!(["not in stock"])));
}

#[tokio::test]
async fn describes_route_plugins_in_each_operation() {
    let mut teas = post(json!({}));
    teas["get"] = json!({});
    let mut document = document(
        json!({"/health": {"get": {}}, "/teas/{id}": {"$ref": "#/components/pathItems/Tea"}}),
    );
    document["components"] = json!({"pathItems": {"Tea": teas}});
    let plugins = json!([
        key_auth(),
        plugin(json!({"document": document})),
        {"name": "rate-limit", "config": {"limit": 5, "window": "1s"}},
        {"name": "rate-limit", "config": {"limit": 5, "window": "1s", "status": 402, "enforce": false}},
        {"name": "ip-restriction", "config": {"deny": ["192.0.2.1"], "status": 451}},
    ]);
    let published = fetch_published(&TestGateway::start(resources(&document, plugins))).await;

    // The route of `/health` has no plugins, so it adds only the errors of the proxy.
    let health = &published["paths"]["/health"]["get"];
    assert_eq!(statuses(health), ["502", "503", "504"]);
    assert_eq!(
        [&health["security"], &published["security"]],
        [&Value::Null; 2]
    );

    // The rate limit that is not enforced never responds, so its 402 is absent.
    let teas = &published["components"]["pathItems"]["Tea"];
    assert_eq!(
        statuses(&teas["get"]),
        ["400", "401", "403", "429", "451", "502", "503", "504"]
    );

    // An operation with a body has three more statuses, which sort after 400, 401 and 403.
    assert_eq!(statuses(&teas["post"])[3..6], ["413", "415", "422"]);
    assert_eq!(
        teas["get"]["security"],
        json!([{"gateway-header-X-Key": []}])
    );
    assert_eq!(
        published["components"]["securitySchemes"],
        json!({"gateway-header-X-Key": {"type": "apiKey", "in": "header", "name": "X-Key"}})
    );
}

#[tokio::test]
async fn updates_security_when_plugins_change() {
    let document = document(json!({"/teas": {"get": {}}}));
    let gateway = TestGateway::start(json!({}));
    let key_in_two_places =
        json!({"name": "key-auth", "config": {"in": ["header", "query"], "key_names": ["k"]}});
    let mut optional = jwt();
    optional["config"]["anonymous"] = "guest".into();
    let forward_auth = json!({"name": "forward-auth", "config": {"address": "http://127.0.0.1:1"}});
    // In `security`, objects are alternatives, and `{}` allows anonymous requests.
    for (plugins, expected) in [
        (json!(["basic-auth"]), json!([{"gateway-basic": []}])),
        (json!([]), Value::Null),
        (json!([optional]), json!([{"gateway-bearer": []}, {}])),
        (
            json!(["module/sessions"]),
            json!([{"gateway-cookie-session": []}]),
        ),
        // The gateway does not know which credentials the external service expects.
        (json!([forward_auth]), Value::Null),
        (
            json!([key_in_two_places, jwt()]),
            json!([
                {"gateway-header-k": [], "gateway-bearer": []},
                {"gateway-query-k": [], "gateway-bearer": []},
            ]),
        ),
    ] {
        gateway.apply(resources(&document, plugins.clone())).await;
        assert_eq!(
            fetch_published(&gateway).await["security"],
            expected,
            "{plugins}"
        );
    }
}

#[tokio::test]
async fn combines_gateway_security_with_application_security() {
    let mut document = document(json!({
        "/inherits": {"get": {}},
        "/open": {"get": {"security": []}},
        "/basic": {"get": {"security": [{"Password": []}]}},
    }));
    document["security"] = json!([{"OAuth": ["read"]}]);
    document["components"] = json!({"securitySchemes": {
        "OAuth": {"type": "oauth2", "flows": {}},
        "Password": {"type": "http", "scheme": "Basic"},
        "Key": {"type": "apiKey", "in": "header", "name": "x-key"},
    }});
    let gateway = TestGateway::start(resources(&document, json!([key_auth(), jwt()])));
    let published = fetch_published(&gateway).await;
    // `Key` and `OAuth` already describe `key-auth` and `jwt`, so the gateway reuses these schemes.
    assert_eq!(
        published["security"],
        json!([{"OAuth": ["read"], "Key": []}])
    );
    let security = |path: &str| &published["paths"][path]["get"]["security"];
    assert_eq!(*security("/inherits"), Value::Null);
    // An operation with its own list also needs the gateway's credentials. `/basic` loses
    // `Password`, because `Authorization` holds only one credential, and `jwt` reads it first.
    for path in ["/open", "/basic"] {
        assert_eq!(*security(path), json!([{"OAuth": [], "Key": []}]));
    }
}

/// The document's servers are on `internal.test` or relative. Each gets the gateway's address, which
/// is `http://a.test` here.
#[tokio::test]
async fn keeps_paths_of_operation_servers() {
    let site = site(json!({"document": document_with_servers(), "publish": "/openapi.json"}));
    let published = fetch_published(&site.gateway).await;
    let orders = &published["paths"]["/orders/{id}"];
    assert_eq!(published["servers"], json!([{"url": "http://a.test/v1"}]));
    assert_eq!(
        orders["get"]["servers"],
        json!([{"url": "http://a.test/v2"}])
    );
    assert_eq!(
        orders["put"]["servers"],
        json!([{"url": "http://a.test/upload"}])
    );
    assert!(!published.to_string().contains("internal.test"));
}

/// A client of a mock selects one of the listed statuses with `Prefer`, so the list must not grow.
#[tokio::test]
async fn adds_no_error_statuses_to_mocked_operation() {
    let responses = json!({"200": {"description": "OK"}, "401": {"description": "No"}});
    let document = document(json!({"/teas": {"get": {"responses": responses}}}));
    let mut optional = key_auth();
    optional["config"]["anonymous"] = "guest".into();
    let mock = plugin(json!({"document": document, "mock": true, "publish": "/openapi.json"}));
    let gateway = TestGateway::start(json!({
        "consumers": [{"name": "guest"}],
        "routes": [{"name": "mock", "paths": ["/**"], "plugins": [optional, mock]}],
    }));
    let operation = &fetch_published(&gateway).await["paths"]["/teas"]["get"];
    assert_eq!(statuses(operation), ["200", "401"]);
    // A status that is already listed still gets the schema of the gateway's error.
    assert!(operation["responses"]["401"]["content"][PROBLEM].is_object());
}

#[tokio::test]
async fn publishes_malformed_parts_unchanged() {
    let paths = json!({
        "/a": {"get": {"responses": []}},
        "/b": {"get": {"responses": {"400": {"$ref": "#/missing"}}}},
        "/c": {"$ref": "#/missing"},
    });
    let site = site(
        json!({"document": document(paths.clone()), "publish": "/openapi.json", "validate": []}),
    );
    let published = fetch_published(&site.gateway).await;
    // In a JSON pointer, `~1` stands for `/`.
    for pointer in ["/~1a", "/~1b/get/responses/400", "/~1c"] {
        assert_eq!(published["paths"].pointer(pointer), paths.pointer(pointer));
    }
}

fn document_with_a_count() -> Value {
    document(json!({"/": post(json!({"properties": {"count": {"type": "integer"}}}))}))
}

#[tokio::test]
async fn lets_module_format_violations() {
    let source = "export function errorHandler(ctx, error) {
        if (!error.errors) return;
        const detail = error.errors.map((e) => [e.in, e.name, typeof e.message]);
        return Response.json({ detail }, { status: error.status });
    }";
    let upstream = header_driven_upstream();
    let validation = plugin(json!({"document": document_with_a_count()}));
    let mut resources = proxy_with_plugins(upstream.url(), json!(["module/errors", validation]));
    resources["modules"] = json!([{"name": "errors", "source": source}]);
    let rows = json!([
        [format!("POST /\n{JSON}\n\n{{\"count\": []}}"), 422, {"body": r#"{"detail":[["body","/count","string"]]}"#}],
        // This error has no violations, so the module leaves it to the gateway.
        ["GET /", 405, {"code": "method_not_allowed"}],
    ]);
    assert_responses(&TestGateway::start(resources), rows).await;
}

#[tokio::test]
async fn passes_violations_to_rust_error_handler() {
    async fn respond_with_first_invalid_field(
        _: Exchange,
        error: Error,
    ) -> Result<Response, Error> {
        Ok(Response::new(Body::from(
            error.errors()[0]["name"].to_string(),
        )))
    }
    let config = serde_json::from_value(json!({"document": document_with_a_count()})).unwrap();
    let stack = Pipeline::handler(|_: Exchange| async { "valid" })
        .layer(dgate_core::plugin::new::<dgate_plugin_openapi::OpenApi>(config).unwrap())
        .layer(ErrorHandlerLayer::from_fn(respond_with_first_invalid_field));
    let req = http::Request::post("/").header("content-type", "application/json");
    let response = stack
        .answer(req.body(Body::from(r#"{"count": []}"#)).unwrap())
        .await;
    let body = http_body_util::BodyExt::collect(response.unwrap().into_body()).await;
    assert_eq!(body.unwrap().to_bytes(), r#""/count""#);
}
