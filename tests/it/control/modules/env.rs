//! Tests of a module's environment variables (`env`), which a route can override, and of its
//! field `api`.

use super::{MODULE, apply, validation_errors};
use dgate_tests::client::get;
use dgate_tests::fixtures::bundle;
use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

/// Responds with `A` at load time, and with `A` and `KEY` at request time.
const ENV_ECHO_SOURCE: &str = "const early = process.env.A; export default { fetch: (_, env) => Response.json([early, env.A, env.KEY]) };";

/// The route `plain` uses the module's `env`, and the route `own` overrides it.
fn env_bundle() -> Value {
    bundle(json!({
        "secrets": [{"name": "one", "data": "1"}, {"name": "two", "data": "2"}],
        "collections": [{"name": "kv"}],
        "modules": [{"name": "fn", "source": ENV_ECHO_SOURCE, "env": {"A": "a", "KEY": {"secret": "one"}, "KV": {"collection": "kv"}}}],
        "routes": [
            {"name": "plain", "paths": ["/plain"], "modules": [{"name": "fn"}]},
            {"name": "own", "paths": ["/own"], "modules": [{"name": "fn", "env": {"A": "b", "KEY": {"secret": "two"}}}]},
        ],
    }))
}

#[tokio::test]
async fn route_overrides_env_only_at_request_time() {
    let gateway = TestGateway::start(env_bundle());
    let env_at = async |path| get(gateway.addr(), path).await.json();
    // The values are `A` at load time, `A` at request time, and `KEY` at request time.
    assert_eq!(env_at("/plain").await, json!(["a", "a", "1"]));
    assert_eq!(env_at("/own").await, json!(["a", "b", "2"]));
}

#[tokio::test]
async fn changed_secret_updates_env_of_module_and_route() {
    let gateway = TestGateway::start(env_bundle());
    let env_at = async |path| get(gateway.addr(), path).await.json();

    // Each route's `KEY` comes from its own secret, and is the third value of the response.
    for (name, path, old_key) in [("two", "/own", "2"), ("one", "/plain", "1")] {
        let key = &env_at(path).await[2];
        assert_eq!(key, old_key, "{path}");
        gateway
            .apply(json!({"secrets": [{"name": name, "data": "new"}]}))
            .await;
        let key = &env_at(path).await[2];
        assert_eq!(key, "new", "{path}");
    }
}

#[tokio::test]
async fn keeps_route_env_in_stored_resource() {
    let gateway = TestGateway::start(env_bundle());
    let patched = gateway
        .admin(
            "PATCH",
            "/api/v1/route/default/own",
            Some(json!({"priority": 1})),
        )
        .await;
    let route_modules = &env_bundle()["routes"][1]["modules"];
    assert_eq!(&patched.json()["modules"], route_modules);

    // The export lists `own` before `plain`, which has no override and so only names its module.
    let export = gateway.admin("GET", "/api/v1/export", None).await.json();
    assert_eq!(&export["routes"][0]["modules"], route_modules);
    assert_eq!(export["routes"][1]["modules"], json!(["fn"]));
}

#[tokio::test]
async fn rejects_deleting_resources_named_in_env() {
    let gateway = TestGateway::start(env_bundle());
    for key in [
        "secret/default/one",
        "secret/default/two",
        "collection/default/kv?cascade=true",
    ] {
        let rejected = gateway
            .admin("DELETE", &format!("/api/v1/{key}"), None)
            .await;
        assert_eq!(rejected.status, 409, "{key}: {}", rejected.text());
    }
}

#[tokio::test]
async fn rejects_invalid_env_entries() {
    let gateway = TestGateway::start(env_bundle());
    for (value, expected_text) in [
        (json!({"secret": "none"}), "secret `none` does not exist"),
        (
            json!({"collection": "none"}),
            "collection `none` does not exist",
        ),
        (json!({"secert": "one"}), "`secret`"),
        // A reference must have exactly one field.
        (json!({"secret": "one", "collection": "kv"}), "1"),
        (json!({}), "1"),
        (json!(5), "string"),
    ] {
        // The value is invalid both in the module's `env` and in a route's override.
        let route = json!({"modules": [{"name": "fn", "env": {"X": value}}]});
        for (path, patch, pointer) in [
            (MODULE, json!({"env": {"X": value}}), "/env/X"),
            ("/api/v1/route/default/plain", route, "/modules/0/env/X"),
        ] {
            let reported = validation_errors(&gateway.admin("PATCH", path, Some(patch)).await);
            assert!(
                reported[0].pointer.starts_with(pointer)
                    && reported[0].detail.contains(expected_text),
                "{value} at {pointer}: {reported:?}"
            );
        }
    }
}

#[tokio::test]
async fn fetch_with_hook_requires_api_field() {
    let upstream = TestUpstream::echo();
    let source = "export default { fetch: () => new Response('own'), requestModifier() {} };";
    let mut bundle = proxy_to(upstream.url());
    bundle["modules"] = json!([{"name": "fn", "source": source}]);
    bundle["routes"][0]["modules"] = json!(["fn"]);
    let gateway = TestGateway::start(json!({}));

    let reply = gateway
        .admin("POST", "/api/v1/apply", Some(bundle.clone()))
        .await;
    let reported = validation_errors(&reply);
    assert!(reported[0].detail.contains("api: workers"), "{reported:?}");

    // With the field, `fetch` handles the request, and the field cannot be removed.
    bundle["modules"][0]["api"] = json!("workers");
    apply(&gateway, bundle).await;
    let without_field = gateway.admin("PATCH", MODULE, Some(json!({"api": null})));
    assert_eq!(without_field.await.status, 422);
    assert_eq!(get(gateway.addr(), "/").await.text(), "own");
}

#[tokio::test]
async fn rejects_fetch_beside_request_handler() {
    let source = "export default { fetch: () => new Response('own'), requestHandler() {} };";
    let gateway = TestGateway::start(env_bundle());
    let both = json!({"source": source, "api": "workers"});
    let reported = validation_errors(&gateway.admin("PATCH", MODULE, Some(both)).await);
    assert!(
        reported[0].detail.contains("remove `requestHandler`"),
        "{reported:?}"
    );
}

#[tokio::test]
async fn isolates_env_of_modules_sharing_library() {
    let source = |name| {
        format!(
        "import {{ seen }} from './lib'; const early = KEY;
         addEventListener('fetch', (event) => event.respondWith(Response.json(['{name}', early, KEY, ...seen])));"
    )
    };
    let module =
        |name| json!({"name": name, "source": source(name), "env": {"KEY": name, "SAME": "same"}});
    let route = |name| json!({"name": name, "paths": [format!("/{name}")], "modules": [name]});
    let library = json!({"name": "lib", "source": "export const seen = [process.env.KEY, process.env.SAME];"});
    let gateway = TestGateway::start(json!({"namespaces": [{"name": "default"}],
        "modules": [module("a"), module("z"), library], "routes": [route("a"), route("z")]}));
    for name in ["a", "z"] {
        let seen_by_module = get(gateway.addr(), &format!("/{name}")).await.json();
        // The module sees its own `KEY` at load time and at request time. The library sees only the
        // values on which its importers agree: `SAME`, but not `KEY`.
        assert_eq!(seen_by_module, json!([name, name, name, null, "same"]));
    }
}
