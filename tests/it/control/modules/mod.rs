//! Tests of modules as resources: validation, references, and sources in files.

mod compiled;
mod env;
mod files;
mod queues;
mod schedule;
mod top_level;

use dgate::hook::RequestModifierLayer;
use dgate::{BoxError, DGate, Exchange, Interrupt, Pipeline, Request};
use dgate_core::Body;
use dgate_snapshot::Routed;
use dgate_tests::client::Reply;
use dgate_tests::fixtures::bundle;
use dgate_tests::gateway::{TestGateway, loaded};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use std::sync::Arc;
use tower::ServiceExt;

const HANDLER: &str = "export const requestHandler = () => 'x';\n";
/// A syntax error in line 2.
const BROKEN: &str = "export function requestHandler(ctx) {\n  const = 1\n}\n";
const MODULE: &str = "/api/v1/module/default/fn";

/// The module `fn` on the route `/fn`, and the unused module `library`.
fn handler_bundle() -> Value {
    bundle(json!({
        "modules": [{"name": "fn", "source": HANDLER}, {"name": "library", "source": "export const a = 1;\n"}],
        "routes": [{"name": "r", "paths": ["/fn"], "modules": ["fn"]}],
    }))
}

async fn apply(gateway: &TestGateway, bundle: Value) -> Reply {
    gateway.admin("POST", "/api/v1/apply", Some(bundle)).await
}

/// An entry of `errors` in a problem response.
#[derive(Debug, serde::Deserialize)]
struct ValidationError {
    pointer: String,
    detail: String,
}

/// Asserts the status 422, and returns the errors.
fn validation_errors(response: &Reply) -> Vec<ValidationError> {
    assert_eq!(response.status, 422, "{}", response.text());
    serde_json::from_value(response.json()["errors"].take()).unwrap()
}

#[tokio::test]
async fn stored_module_can_be_written_back() {
    let gateway = TestGateway::start(handler_bundle());
    let stored = gateway.admin("GET", MODULE, None).await;
    assert!(stored.header("etag").unwrap().starts_with("\"1-"));
    assert_eq!(stored.json()["source"], HANDLER);
    let written_back = gateway.admin("PUT", MODULE, Some(stored.json())).await;
    assert_eq!(written_back.status, 200);
    assert_eq!(written_back.json(), stored.json());
}

#[tokio::test]
async fn patch_appears_in_response_list_and_export() {
    let gateway = TestGateway::start(handler_bundle());
    let patch =
        json!({"type": "javascript", "limits": {"cpu": "20ms"}, "permissions": {"net": []}});
    let mut patched = gateway.admin("PATCH", MODULE, Some(patch)).await.json();
    let warnings = patched.as_object_mut().unwrap().remove("warnings").unwrap();
    // Only the response to the write warns that the module is from the configuration file.
    assert!(warnings.to_string().contains("configuration file"));
    assert_eq!(patched["type"], "javascript");
    assert_eq!(patched["limits"], json!({"cpu": "20ms"}));
    assert_eq!(patched["permissions"], json!({"net": []}));
    assert_eq!(patched["revision"], 2);

    // `mod` is the short name of `module`.
    let listed = gateway.admin("GET", "/api/v1/mod", None).await.json();
    assert_eq!(listed["items"][0], patched);
    let export = gateway.admin("GET", "/api/v1/export", None).await.json();
    assert_eq!(export["modules"][0]["limits"], json!({"cpu": "20ms"}));
    assert_eq!(export["routes"][0]["modules"], json!(["fn"]));
}

#[tokio::test]
async fn serves_schema_of_modules() {
    let gateway = TestGateway::start(handler_bundle());
    let schema = gateway.admin("GET", "/api/v1/schema/modules", None).await;
    assert!(schema.json()["properties"]["source"].is_object());
}

#[tokio::test]
async fn rejects_invalid_fields() {
    let gateway = TestGateway::start(handler_bundle());

    // For a value that is out of range, the expected text names the bound.
    for (fields, pointer, expected_text) in [
        (json!({"source": "", "sorce": ""}), "/sorce", "`source`"),
        (json!({}), "/source", "source"),
        (
            json!({"source_file": "x.ts"}),
            "/source_file",
            "source_file",
        ),
        (json!({"source": "", "type": "python"}), "/type", "python"),
        (
            json!({"source": "x".repeat(8 * 1024 * 1024 + 1)}),
            "/source",
            "8MiB",
        ),
        (
            json!({"source": "", "limits": {"cpu": "0s"}}),
            "/limits/cpu",
            "1ms",
        ),
        (
            json!({"source": "", "limits": {"cpu": "2m"}}),
            "/limits/cpu",
            "1m",
        ),
        (
            json!({"source": "", "limits": {"wall": "2d"}}),
            "/limits/wall",
            "1h",
        ),
        (
            json!({"source": "", "limits": {"memory": "1KiB"}}),
            "/limits/memory",
            "4MiB",
        ),
        (
            json!({"source": "", "limits": {"fetches": -1}}),
            "/limits/fetches",
            "at least",
        ),
        (
            json!({"source": "", "permissions": {"net": ["a.com", "http://a.com"]}}),
            "/permissions/net/1",
            "http://a.com",
        ),
        (
            json!({"source": "", "isolation": "none"}),
            "/isolation",
            "none",
        ),
        (
            json!({"source": "", "on_error": "ignore"}),
            "/on_error",
            "ignore",
        ),
    ] {
        let response = gateway.admin("PUT", MODULE, Some(fields.clone())).await;
        let reported = validation_errors(&response);
        assert!(
            reported
                .iter()
                .any(|error| error.pointer == pointer && error.detail.contains(expected_text)),
            "{pointer} {expected_text}: {reported:?}"
        );
    }
}

#[tokio::test]
async fn accepts_each_form_of_net_permission() {
    let gateway = TestGateway::start(handler_bundle());
    let valid = json!({"source": HANDLER, "permissions": {"net": ["a.com:443", "*.b.com", "[::1]:80", "127.0.0.1"]}});
    assert_eq!(gateway.admin("PUT", MODULE, Some(valid)).await.status, 200);
}

#[tokio::test]
async fn route_rejects_unknown_duplicate_or_handlerless_modules() {
    let gateway = TestGateway::start(handler_bundle());
    let route = |modules: Value| json!({"paths": ["/other"], "modules": modules});
    let put = async |modules: Value| {
        let path = "/api/v1/route/default/other";
        gateway.admin("PUT", path, Some(route(modules))).await
    };

    let unknown = validation_errors(&put(json!(["fn", "libary", "ghost"])).await);
    assert_eq!(unknown[0].pointer, "/modules/1");
    assert!(
        unknown[0].detail.contains("did you mean `library`?"),
        "{unknown:?}"
    );
    assert_eq!(unknown[1].pointer, "/modules/2");
    assert!(!unknown[1].detail.contains("did you mean"), "{unknown:?}");

    let duplicate = validation_errors(&put(json!(["fn", "library", "fn"])).await);
    assert_eq!(duplicate.len(), 1, "{duplicate:?}");
    assert_eq!(duplicate[0].pointer, "/modules/2");

    // The route could not respond, because it has no service and `library` exports no handler.
    let no_handler = validation_errors(&put(json!(["library"])).await);
    assert!(
        no_handler[0].detail.contains("requestHandler"),
        "{no_handler:?}"
    );
    assert_eq!(put(json!(["fn"])).await.status, 201);
}

#[tokio::test]
async fn deletes_module_only_if_no_route_uses_it() {
    let gateway = TestGateway::start(handler_bundle());
    let rejected = gateway.admin("DELETE", MODULE, None).await;
    assert_eq!(rejected.status, 409);
    assert_eq!(rejected.json()["code"], "referenced");
    assert_eq!(
        rejected.json()["referrers"],
        json!([{"kind": "route", "key": "default/r"}])
    );

    let unused = gateway
        .admin("DELETE", "/api/v1/module/default/library", None)
        .await;
    assert_eq!(unused.status, 204);

    let route = gateway
        .admin("DELETE", "/api/v1/route/default/r", None)
        .await;
    assert_eq!(route.status, 204);
    assert_eq!(gateway.admin("DELETE", MODULE, None).await.status, 204);
}

#[tokio::test]
async fn cascade_deletes_modules() {
    let gateway = TestGateway::start(handler_bundle());

    // Copy the modules and the route to a second namespace.
    let mut other = handler_bundle();
    other["namespaces"] = json!([{"name": "other"}]);
    for kind in ["modules", "routes"] {
        for item in other[kind].as_array_mut().unwrap() {
            item["namespace"] = json!("other");
        }
    }
    gateway.apply(other).await;
    let deleted = gateway
        .admin("DELETE", "/api/v1/namespace/other?cascade=true", None)
        .await;
    assert_eq!(deleted.status, 204, "{}", deleted.text());
}

#[tokio::test]
async fn prune_deletes_only_unused_modules() {
    let gateway = TestGateway::start(handler_bundle());
    let mut pruned = handler_bundle();

    // Omit the unused module `library`.
    pruned["modules"].as_array_mut().unwrap().pop();
    let response = gateway
        .admin("POST", "/api/v1/apply?prune=true", Some(pruned))
        .await;
    assert_eq!(
        response.json()["changes"],
        json!([{"op": "delete", "kind": "module", "key": "default/library"}])
    );

    // Pruning a module that a route lists is rejected, and nothing changes.
    let route = json!({"namespaces": [{"name": "default"}], "routes": handler_bundle()["routes"]});
    let response = gateway
        .admin("POST", "/api/v1/apply?prune=true", Some(route))
        .await;
    assert_eq!(
        validation_errors(&response)[0].pointer,
        "/routes/0/modules/0"
    );
    assert_eq!(gateway.admin("GET", MODULE, None).await.status, 200);
}

#[tokio::test]
async fn reports_position_of_syntax_error() {
    let gateway = TestGateway::start(handler_bundle());
    let put = gateway
        .admin("PUT", MODULE, Some(json!({"source": BROKEN})))
        .await;
    let reported = validation_errors(&put);
    assert_eq!(reported[0].pointer, "/source");
    assert!(reported[0].detail.contains(": 2:"), "{reported:?}");

    let second_is_broken = json!({"modules": [{"name": "good", "source": HANDLER}, {"name": "bad", "source": BROKEN}]});
    assert_eq!(
        validation_errors(&apply(&gateway, second_is_broken).await)[0].pointer,
        "/modules/1/source"
    );
    assert_nothing_changed(&gateway).await;
}

#[tokio::test]
async fn rejects_import_of_missing_module() {
    let gateway = TestGateway::start(handler_bundle());
    let missing_import = json!({"modules": [{"name": "user", "source": "import { a } from './ghost';\nexport const b = a;\n"}]});
    let reported = validation_errors(&apply(&gateway, missing_import).await);
    assert!(reported[0].detail.contains("ghost"), "{reported:?}");

    assert_nothing_changed(&gateway).await;
}

/// Asserts that the gateway still has the first revision of [`handler_bundle`].
async fn assert_nothing_changed(gateway: &TestGateway) {
    let listed = gateway.admin("GET", "/api/v1/module", None).await;
    assert_eq!(listed.header("x-dgate-revision"), Some("1"));
    assert_eq!(listed.json()["items"][0]["source"], HANDLER);
}

#[tokio::test]
async fn rejects_deleting_imported_module() {
    let gateway = TestGateway::start(handler_bundle());
    let importer = json!({"source": "import { a } from './library';\nexport const requestHandler = () => a;\n"});
    assert_eq!(
        gateway.admin("PUT", MODULE, Some(importer)).await.status,
        200
    );
    let rejected = gateway
        .admin("DELETE", "/api/v1/module/default/library", None)
        .await;
    let reported = validation_errors(&rejected);
    assert!(
        reported[0].detail.contains("default/fn") && reported[0].detail.contains("library"),
        "{reported:?}"
    );
}

const MISSPELT_HOOK: &str = "export const requestHandlr = () => 'x';\n";
const MISSPELT_MODULE: &str = "/api/v1/module/default/typo";

/// Creates the module `typo` with a misspelt hook, and returns the response body.
async fn create_misspelt_module(gateway: &TestGateway) -> Value {
    let module = json!({"source": MISSPELT_HOOK});
    let created = gateway.admin("PUT", MISSPELT_MODULE, Some(module)).await;
    assert_eq!(created.status, 201, "{}", created.text());
    created.json()
}

#[tokio::test]
async fn warns_about_misspelt_hooks() {
    let gateway = TestGateway::start(handler_bundle());
    let created = create_misspelt_module(&gateway).await;
    let warning = &created["warnings"][0];
    assert_eq!(warning["kind"], "module");
    assert_eq!(warning["key"], "default/typo");
    let detail = warning["detail"].as_str().unwrap();
    assert!(detail.contains("requestHandler"), "{warning}");
}

#[tokio::test]
async fn response_with_warning_can_be_written_back() {
    let gateway = TestGateway::start(handler_bundle());
    let created = create_misspelt_module(&gateway).await;
    let written_back = gateway.admin("PUT", MISSPELT_MODULE, Some(created)).await;
    assert_eq!(written_back.status, 200);
}

#[tokio::test]
async fn warns_only_about_changed_modules() {
    let gateway = TestGateway::start(handler_bundle());
    create_misspelt_module(&gateway).await;
    let other = json!({"modules": [{"name": "other", "source": HANDLER}]});
    assert_eq!(gateway.apply(other).await.get("warnings"), None);
    let changed = json!({"modules": [{"name": "typo", "source": format!("{MISSPELT_HOOK}\n")}]});
    assert_eq!(
        gateway.apply(changed).await["warnings"][0]["key"],
        "default/typo"
    );
}

#[tokio::test]
async fn route_error_names_misspelt_hook() {
    let gateway = TestGateway::start(handler_bundle());
    create_misspelt_module(&gateway).await;
    let route = json!({"routes": [{"name": "typo", "paths": ["/typo"], "modules": ["typo"]}]});
    let reported = validation_errors(&apply(&gateway, route).await);
    let reason = "; module `typo`: 1:14: the export `requestHandlr` is not a hook: did you mean `requestHandler`?";
    assert!(reported[0].detail.ends_with(reason), "{reported:?}");
}

#[tokio::test]
async fn recompiles_route_only_if_its_modules_change() {
    let gateway = TestGateway::start(handler_bundle());
    let route = || {
        let mut req = Request::new(Body::empty());
        *req.uri_mut() = "/fn".parse().unwrap();
        let snapshot = gateway.control().snapshot().load_full();
        match snapshot.route("h", &mut req) {
            Routed::Route(route, _) => route,
            _ => panic!("/fn has a route"),
        }
    };
    let first = route();
    let put = async |name: &str, source: &str| {
        let path = format!("/api/v1/module/default/{name}");
        let body = json!({"source": source});
        let response = gateway.admin("PUT", &path, Some(body)).await;
        assert!([200, 201].contains(&response.status), "{}", response.text());
    };

    // The route uses neither of these modules.
    put("library", "export const a = 2;\n").await;
    put("new", HANDLER).await;
    assert!(Arc::ptr_eq(&first, &route()));

    put("fn", "export const requestHandler = () => 'y';\n").await;
    assert!(!Arc::ptr_eq(&first, &route()));
}

#[tokio::test]
async fn exposes_error_cause_only_if_configured() {
    for exposed in [false, true] {
        let fail = RequestModifierLayer::from_fn(|_: Exchange, _: Request| async {
            Err(Interrupt::Fail(BoxError::from("secret words")))
        });
        let stack = Pipeline::builder()
            .layer(fail)
            .service(Pipeline::handler(|_: Exchange| async { "never" }));
        let config = json!({"proxy": {"expose_module_errors": exposed}});
        let gateway = DGate::builder().loaded(loaded(json!({}), config));
        let gateway = gateway.route("/x", stack).build().await.unwrap();

        let request = http::Request::get("/x").header("host", "h");
        let response = gateway.oneshot(request.body(Body::empty()).unwrap()).await;
        let response = response.unwrap();
        assert_eq!(response.status(), 500);
        let body = response.into_body().collect().await.unwrap().to_bytes();
        let problem: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(problem["code"], "module_error");

        // The cause consists of the error's message and the name of the failed hook.
        let detail = problem["detail"].as_str().unwrap();
        assert_eq!(detail.contains("secret words"), exposed, "{detail}");
        assert_eq!(detail.contains("request_modifier"), exposed, "{detail}");
    }
}
