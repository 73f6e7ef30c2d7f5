//! Tests that a module with `private: true` is isolated from other modules: it shares no imports,
//! bindings, globals or cache entries with them, and cannot choose a service.

use super::{gateway, modules_bundle};
use dgate_tests::client::{Reply, get};
use dgate_tests::gateway::TestGateway;
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

const LIBRARY: &str = "export const price = 1; export const requestHandler = () => 'library';";

/// Each way to import the module `lib`.
const IMPORTS: [&str; 5] = [
    "import { price } from './lib'; console.log(price);",
    "import './lib.ts';",
    "export * from './lib';",
    "export const load = () => import('./lib');",
    "export const load = () => import(`./lib.js`);",
];

/// Responds with its entries in both caches, and then stores the query parameter `set` in them.
const CACHES: &str = "import * as cache from 'dgate/cache';
export async function requestHandler(ctx: Context) {
  const url = 'https://shop.example/price';
  const response = await caches.default.match(url);
  const entries = [await cache.get('price'), await response?.text()];
  const value = ctx.query.get('set');
  if (value) {
    await cache.set('price', value);
    await caches.default.put(url, new Response(value, { headers: { 'cache-control': 'max-age=600' } }));
  }
  return entries;
}";

fn private_fields() -> Value {
    json!({"private": true})
}

async fn put_module(gateway: &TestGateway, name: &str, fields: Value) -> Reply {
    let path = format!("/api/v1/module/default/{name}");
    gateway.admin("PUT", &path, Some(fields)).await
}

/// The response of [`CACHES`] at this path.
async fn cache_entries(gateway: &TestGateway, path: &str) -> Value {
    get(gateway.addr(), path).await.json()
}

/// Asserts a 422 response that contains all these words.
#[track_caller]
fn assert_rejected(reply: &Reply, words: &[&str]) {
    let text = reply.text();
    assert_eq!(reply.status, 422, "{text}");
    for word in words {
        assert!(text.contains(word), "no {word} in {text}");
    }
}

#[tokio::test]
async fn returns_private_field_only_if_declared() {
    let gateway = gateway(
        &[("a", LIBRARY, private_fields()), ("b", LIBRARY, json!({}))],
        None,
    );
    for (name, expected) in [("a", Some(&json!(true))), ("b", None)] {
        let path = format!("/api/v1/module/default/{name}");
        let stored = gateway.admin("GET", &path, None).await.json();
        assert_eq!(stored.get("private"), expected);
    }
}

#[tokio::test]
async fn rejects_imports_in_private_module() {
    // The error is the same whether or not `lib` exists.
    for name in ["lib", "other"] {
        let gateway = gateway(&[(name, LIBRARY, json!({}))], None);
        for source in IMPORTS {
            let reply = put_module(&gateway, "a", json!({"source": source, "private": true})).await;
            assert_rejected(
                &reply,
                &["/source", "a private module cannot import `./lib"],
            );
        }
    }
}

#[tokio::test]
async fn rejects_importing_private_module() {
    let gateway = gateway(&[("lib", LIBRARY, private_fields())], None);
    for source in IMPORTS {
        let reply = put_module(&gateway, "a", json!({"source": source})).await;
        assert_rejected(
            &reply,
            &["/source", "`lib` is private and cannot be imported"],
        );
    }
}

#[tokio::test]
async fn rejects_binding_private_module() {
    let gateway = gateway(&[("lib", LIBRARY, private_fields())], None);
    let binding_module = json!({"source": "", "env": {"LIB": {"module": "lib"}}});
    let reply = put_module(&gateway, "a", binding_module).await;
    assert_rejected(
        &reply,
        &["/env/LIB", "`lib` is private and cannot be bound"],
    );
}

#[tokio::test]
async fn does_not_suggest_private_module_for_misspelt_import() {
    let gateway = gateway(&[("lib", LIBRARY, private_fields())], None);
    let misspelt = put_module(&gateway, "a", json!({"source": "import './libs';"})).await;
    assert_rejected(&misspelt, &["not found"]);
    assert!(!misspelt.text().contains("did you mean"));
}

#[test]
fn rust_api_rejects_binding_private_module() {
    let module = |fields| serde_json::from_value::<dgate_model::resource::Module>(fields).unwrap();
    let modules = [
        module(json!({"name": "lib", "source": LIBRARY, "private": true})),
        module(json!({"name": "a", "source": "", "env": {"LIB": {"module": "lib"}}})),
    ];
    let revision = 1;
    let sources = modules
        .each_ref()
        .map(|module| dgate_js::Source { module, revision });
    let compiled = dgate_js::Engine::new().compile("default", &sources, None);
    let errors = compiled.err().unwrap();
    assert_eq!(errors[0].module, "a");
    assert!(errors[0].detail.contains("cannot be bound"));
}

#[tokio::test]
async fn rejects_making_used_module_private() {
    for dependent in [
        json!({"source": IMPORTS[0]}),
        json!({"source": "", "env": {"LIB": {"module": "lib"}}}),
    ] {
        let gateway = gateway(&[("lib", LIBRARY, json!({}))], None);
        assert_eq!(
            put_module(&gateway, "checkout", dependent).await.status,
            201
        );
        let reply = put_module(&gateway, "lib", json!({"source": LIBRARY, "private": true})).await;
        assert_rejected(&reply, &["checkout", "remove `private` from `lib`"]);
    }
}

#[tokio::test]
async fn uses_separate_engines_for_modules_of_one_route() {
    let first = "export function requestModifier() { globalThis.mark = 'first'; }";
    // The specifier is computed, because a literal import would already fail to compile.
    let second = "export async function requestHandler() {
      const name = ['.', 'first'].join('/');
      return [typeof globalThis.mark, await import(name).then(() => 'imported', () => 'refused')];
    }";
    for isolation in ["shared", "request", "thread"] {
        let fields = json!({"private": true, "isolation": isolation});
        let modules = [("first", first, fields.clone()), ("second", second, fields)];
        let mut bundle = modules_bundle(&modules, None);
        bundle["routes"] =
            json!([{"name": "both", "paths": ["/"], "modules": ["first", "second"]}]);
        let gateway = TestGateway::start(bundle);
        let seen = get(gateway.addr(), "/").await.json();
        assert_eq!(seen, json!(["undefined", "refused"]), "{isolation}");
    }
}

#[tokio::test]
async fn separates_cache_entries_per_module() {
    let modules = [
        ("shared", CACHES, json!({})),
        ("a", CACHES, private_fields()),
        ("b", CACHES, private_fields()),
        ("neighbour", CACHES, json!({})),
    ];
    let gateway = gateway(&modules, None);

    for name in ["shared", "a", "b"] {
        let before = cache_entries(&gateway, &format!("/{name}/?set={name}")).await;
        assert_eq!(before, json!([null, null]), "{name}");
    }

    // `neighbour` is not private, so it reads the entries of `shared`.
    for (name, value) in [("a", "a"), ("b", "b"), ("neighbour", "shared")] {
        let entries = cache_entries(&gateway, &format!("/{name}/")).await;
        assert_eq!(entries, json!([value, value]), "{name}");
    }
}

#[tokio::test]
async fn keeps_cache_until_module_is_deleted() {
    let modules = [("a", CACHES, private_fields())];
    let gateway = gateway(&modules, None);
    cache_entries(&gateway, "/a/?set=old").await;

    let changed = json!({"source": format!("{CACHES}\n// changed"), "private": true});
    assert_eq!(put_module(&gateway, "a", changed).await.status, 200);
    assert_eq!(cache_entries(&gateway, "/a/").await, json!(["old", "old"]));

    for kind in ["route", "module"] {
        let path = format!("/api/v1/{kind}/default/a");
        assert!(gateway.admin("DELETE", &path, None).await.status < 300);
    }
    gateway.apply(modules_bundle(&modules, None)).await;
    assert_eq!(cache_entries(&gateway, "/a/").await, json!([null, null]));
}

#[tokio::test]
async fn restricts_module_to_service_of_its_route() {
    let upstream = TestUpstream::with(async |_| http::Response::new("from the service"));
    let source = "export async function requestHandler(ctx: Context) {
      try {
        return await ctx.next(ctx.request, { service: ctx.query.get('to') ?? undefined });
      } catch (error) {
        return error.message;
      }
    }";
    let modules = [
        ("a", source, private_fields()),
        ("public", source, json!({})),
    ];
    let gateway = gateway(&modules, Some(&upstream.url()));
    for (path, expected) in [
        ("/a/", "from the service"),
        ("/public/?to=svc", "from the service"),
        ("/a/?to=svc", "a private module cannot choose a service"),
    ] {
        let text = get(gateway.addr(), path).await.text();
        assert!(text.contains(expected), "{path}: {text}");
    }
}
