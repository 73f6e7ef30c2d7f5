//! Tests of incremental applies. With `part=changes`, an owner sends only new and changed
//! resources, and lists deletions in `x-delete`.

use super::{Gateway, URL, changes, summaries};
use dgate_tests::client::get;
use dgate_tests::fixtures::route_to;
use dgate_tests::gateway::call;
use serde_json::{Value, json};

const CHANGES_QUERY: &str = "owner=k8s&part=changes";

fn service(name: &str) -> Value {
    json!({"name": name, "urls": [URL]})
}

/// A bundle that deletes resources such as `route old`.
fn deletion_bundle(resources: &[&str]) -> Value {
    let item = |text: &&str| {
        let (kind, name) = text.split_once(' ').unwrap();
        json!({"kind": kind, "key": format!("default/{name}")})
    };
    json!({"x-delete": Vec::from_iter(resources.iter().map(item))})
}

impl Gateway {
    /// Applies a bundle, and returns the error code followed by the JSON pointers of the errors,
    /// such as `invalid /x-delete/0 /x-delete/1`.
    async fn rejection(&self, query: &str, bundle: &Value) -> String {
        let url = format!("/api/v1/apply?{query}");
        let response = call(self.0.admin_addr(), "POST", &url, &[], Some(bundle.clone())).await;
        let problem = response.json();
        let errors = problem["errors"].as_array().into_iter().flatten();
        let pointers = errors.map(|error| error["pointer"].as_str());
        let words = [problem["code"].as_str()].into_iter().chain(pointers);
        Vec::from_iter(words.flatten()).join(" ")
    }
}

fn owned_resources() -> Value {
    json!({
        "secrets": [{"name": "token", "data": "a"}],
        "services": [service("a"), service("b"), service("shared")],
        "routes": [route_to("a", "a"), route_to("b", "b")],
    })
}

/// A gateway with the [`owned_resources`] of `k8s`, the service `foreign` of another owner, and the
/// route `manual`, which has no owner and uses `shared`. Also returns the revision.
async fn gateway_with_mixed_owners() -> (Gateway, Value) {
    let gateway = Gateway::new();
    gateway.apply(CHANGES_QUERY, &owned_resources()).await;
    gateway
        .put("route/default/manual", route_to("manual", "shared"))
        .await;
    let foreign = json!({"services": [service("foreign")]});
    let revision = gateway.apply("owner=other", &foreign).await["revision"].take();
    (gateway, revision)
}

#[tokio::test]
async fn keeps_resources_that_bundle_omits() {
    let (gateway, revision) = gateway_with_mixed_owners().await;
    for unchanged in [
        json!({}),
        deletion_bundle(&[]),
        deletion_bundle(&["route missing"]),
        owned_resources(),
    ] {
        let response = gateway.apply(CHANGES_QUERY, &unchanged).await;
        assert_eq!(
            response,
            json!({"revision": revision, "changes": []}),
            "{unchanged}"
        );
    }
}

#[tokio::test]
async fn rejects_outdated_revision_even_without_changes() {
    let (gateway, _) = gateway_with_mixed_owners().await;
    let outdated = format!("{CHANGES_QUERY}&expected_revision=1");
    let mut with_changes = deletion_bundle(&["service a", "route a"]);
    with_changes["routes"] = json!([route_to("c", "b")]);
    for bundle in [with_changes, json!({})] {
        gateway
            .assert_conflict(&outdated, &bundle, "revision_mismatch")
            .await;
    }
}

#[tokio::test]
async fn deletes_only_listed_resources_of_owner() {
    let (gateway, revision) = gateway_with_mixed_owners().await;

    // Resources of others stay, and `shared` only loses its owner, because a route needs it.
    let mut bundle = deletion_bundle(&[
        "service a",
        "route a",
        // A duplicate is deleted once.
        "route a",
        "secret token",
        "service shared",
        "service foreign",
        "route manual",
    ]);
    bundle["routes"] = json!([route_to("c", "b")]);

    // The dry run and the real apply report the same changes.
    for mode in [
        "dry_run=true".to_owned(),
        format!("expected_revision={revision}"),
    ] {
        let response = gateway
            .apply(&format!("{CHANGES_QUERY}&{mode}"), &bundle)
            .await;
        let expected = [
            "create route default/c",
            "delete route default/a",
            "delete service default/a",
            "delete secret default/token",
            "update service default/shared",
        ];
        assert_eq!(changes(&response), expected);
        assert_eq!(summaries(&response, "warnings"), ["service default/shared"]);
    }
    assert_eq!(gateway.owner("service/default/shared").await, Value::Null);
    assert_eq!(gateway.owner("route/default/b").await, "k8s");

    // The owner can delete its three remaining resources later.
    let remaining = deletion_bundle(&["route b", "route c", "service b"]);
    assert_eq!(
        changes(&gateway.apply(CHANGES_QUERY, &remaining).await).len(),
        3
    );
}

/// The Admin API builds filtered and unfiltered pages with separate code, and the two must agree.
#[tokio::test]
async fn revision_pages_are_same_with_filter_that_matches_everything() {
    let gateway = Gateway::new();
    // Two revisions in `default`. Their messages contain a quote (`%22`), which JSON must escape.
    for name in ["a", "b"] {
        let bundle = json!({"services": [service(name)], "routes": [route_to(name, name)]});
        gateway
            .apply(&format!("{CHANGES_QUERY}&message=%22{name}"), &bundle)
            .await;
    }
    for query in ["limit=1", "limit=1&cursor=2", "cursor=1"] {
        let filtered = gateway
            .get(&format!("revision?{query}&namespace=default"))
            .await;
        assert_eq!(gateway.get(&format!("revision?{query}")).await, filtered);
    }
}

#[tokio::test]
async fn rejects_invalid_deletions() {
    let gateway = Gateway::new();
    // Without an owner, `x-delete` can list only routes.
    let rejection = gateway.rejection("", &deletion_bundle(&["secret a"])).await;
    assert_eq!(rejection, "invalid /x-delete");
    for query in [
        "prune=true",
        "owner=k8s",
        "owner=k8s&part=documents",
        "reload=true&dry_run=true",
    ] {
        let rejection = gateway
            .rejection(query, &deletion_bundle(&["route a"]))
            .await;
        assert_eq!(rejection, "invalid /x-delete", "{query}");
    }

    // An unknown kind, an invalid key, a document, a resource that the bundle also writes, and
    // one valid deletion.
    let mut bundle = deletion_bundle(&[
        "rout a",
        "route a/b",
        "document a/b",
        "service a",
        "route a",
    ]);
    bundle["services"] = json!([service("a")]);
    let expected = "invalid /x-delete/0 /x-delete/1 /x-delete/2 /x-delete/3";
    assert_eq!(gateway.rejection(CHANGES_QUERY, &bundle).await, expected);
}

#[tokio::test]
async fn rejects_changes_part_without_owner() {
    let gateway = Gateway::new();
    assert_eq!(
        gateway.rejection("part=changes", &json!({})).await,
        "malformed"
    );
}

#[tokio::test]
async fn overwrites_manually_set_secret() {
    let gateway = Gateway::new();
    let secret = |data: &str| json!({"secrets": [{"name": "s", "data": data}]});
    // The Admin API never returns a secret's value, so a route responds with it.
    let mock = json!({"name": "mock", "config": {"body": "${secret:s}"}});
    gateway.apply(CHANGES_QUERY, &secret("a")).await;
    gateway
        .put(
            "route/default/r",
            json!({"paths": ["/"], "plugins": [mock]}),
        )
        .await;
    gateway
        .put("secret/default/s", json!({"data": "by hand"}))
        .await;

    // Only the first apply of each value changes the secret.
    for (data, change_count) in [("a", 1), ("a", 0), ("b", 1), ("b", 0)] {
        let response = gateway.apply(CHANGES_QUERY, &secret(data)).await;
        assert_eq!(changes(&response).len(), change_count, "{data}");
        assert_eq!(get(gateway.0.addr(), "/").await.text(), data);
    }
}

const HOOK: &str = "export function requestModifier() {}";

fn module(name: &str, source: &str) -> Value {
    json!({"name": name, "source": source})
}

/// `k8s` owns two services and a module. The resources of `other` depend on all three.
async fn store_resources_of_two_owners(gateway: &Gateway) {
    let library = format!("export const a = 1; {HOOK}");
    let own = json!({"services": [service("own"), service("copy")], "modules": [module("lib", &library)]});
    gateway.apply(CHANGES_QUERY, &own).await;
    let mirror = json!({"name": "mirror", "config": {"service": "copy"}});
    // A conflict is reported at the later name, so `m` sorts between the offending `a` and `z`.
    let foreign = json!({
        "services": [{"name": "tcp", "urls": ["tcp://127.0.0.1:9"]}],
        "modules": [module("m", "import { a } from './lib'; console.assert(a);")],
        "routes": [{"name": "m", "paths": ["/m"], "service": "own", "plugins": [mirror]}],
        "domains": [{"name": "m", "patterns": ["m.test"]}],
        "streams": [{"name": "m", "ports": [5432], "service": "tcp"}],
    });
    gateway.apply("owner=other", &foreign).await;
}

/// The expected error code, a list of the bundle, and an item for that list that causes the error.
fn offending_items(gateway: &Gateway) -> Vec<(&'static str, &'static str, Value)> {
    let admin = format!("http://{}", gateway.0.admin_addr());
    let secret = json!({"name": "mock", "config": {"body": "${secret:missing}"}});
    let mut cases = vec![
        ("invalid", "routes", json!({"name": "x", "paths": 1})),
        ("invalid", "routes", route_to("x", "missing")),
        (
            "invalid",
            "routes",
            json!({"name": "x", "paths": ["/"], "plugins": [secret]}),
        ),
        ("owned", "routes", route_to("m", "own")),
        ("invalid", "modules", module("x", "export {")),
        ("invalid", "modules", module("x", "throw new Error('no');")),
        (
            "invalid",
            "modules",
            json!({"name": "x", "source": "for (;;) {}", "limits": {"cpu": "50ms"}}),
        ),
        // These break resources of `other`: `lib` loses an imported export, and the route `m` gets
        // a TCP service or leads to the Admin API.
        ("invalid", "modules", module("lib", HOOK)),
        (
            "invalid",
            "services",
            json!({"name": "own", "urls": ["tcp://127.0.0.1:9"]}),
        ),
        (
            "invalid",
            "services",
            json!({"name": "own", "urls": [admin]}),
        ),
    ];
    // The error must point to the new item, whether it sorts before or after the stored `m`.
    for name in ["a", "z"] {
        cases.extend([
            (
                "conflict",
                "routes",
                json!({"name": name, "paths": ["/m"], "service": "own"}),
            ),
            (
                "conflict",
                "domains",
                json!({"name": name, "patterns": ["m.test"]}),
            ),
            (
                "conflict",
                "streams",
                json!({"name": name, "ports": [5432], "service": "tcp"}),
            ),
        ]);
    }
    cases
}

#[tokio::test]
async fn error_points_to_offending_item() {
    let gateway = Gateway::new();
    store_resources_of_two_owners(&gateway).await;

    // The item comes second in its list, after a valid one.
    for (code, kind, item) in offending_items(&gateway) {
        let mut bundle = json!({
            "routes": [route_to("good", "good")],
            "services": [service("good")],
            "modules": [module("good", HOOK)],
            "domains": [{"name": "good", "patterns": ["good.test"]}],
            "streams": [{"name": "good", "ports": [5433], "service": "tcp"}],
        });
        bundle[kind].as_array_mut().unwrap().push(item.clone());
        let rejection = gateway.rejection(CHANGES_QUERY, &bundle).await;
        let (actual_code, pointers) = rejection.split_once(' ').unwrap_or_default();
        let prefix = format!("/{kind}/1");
        let all_point_to_item = pointers
            .split(' ')
            .all(|pointer| pointer.starts_with(&prefix));
        assert_eq!(actual_code, code, "{item}: {rejection}");
        assert!(all_point_to_item, "{item}: {rejection}");
    }
}

/// A service that a route names in `service` is retained, like `shared` in
/// [`deletes_only_listed_resources_of_owner`]. If only a plugin refers to it, the apply fails.
#[tokio::test]
async fn error_points_to_deletion_of_service_that_only_plugin_uses() {
    let gateway = Gateway::new();
    store_resources_of_two_owners(&gateway).await;

    // The `mirror` plugin of the route `m` uses `copy`.
    let deletion_of_used_service = deletion_bundle(&["service copy"]);
    assert_eq!(
        gateway
            .rejection(CHANGES_QUERY, &deletion_of_used_service)
            .await,
        "invalid /x-delete/0"
    );
}

#[tokio::test]
async fn ownership_conflict_of_whole_bundle_has_no_pointer() {
    let gateway = Gateway::new();
    store_resources_of_two_owners(&gateway).await;

    // The route `m` belongs to `other`. With `part=changes`, the error points to this item (see
    // `offending_items`). This apply has no `part`, so the response has the code but no pointer.
    let foreign_route = json!({"routes": [route_to("m", "own")]});
    assert_eq!(
        gateway.rejection("owner=new", &foreign_route).await,
        "owned"
    );
}
