//! Tests of owners. An apply with `owner=NAME` claims its resources, and deletes those that the
//! same owner applied earlier and now omits. `take=true` takes resources over from another owner.
//! Also tests `unchanged_since` and the details of dry runs.

mod changes;
mod declarations;

use dgate_tests::client::{DEADLINE, poll_until};
use dgate_tests::gateway::call;
use dgate_tests::process::Process;
use serde_json::{Value, json};

const URL: &str = "http://127.0.0.1:9";
const NO_CHANGES: [&str; 0] = [];

/// A gateway process, with calls of its Admin API that assert the status.
struct Gateway(Process);

impl Gateway {
    fn new() -> Self {
        Self(Process::start(json!({})))
    }

    /// Returns the body of a response with this status. 200 stands for any success.
    async fn expect_status(
        &self,
        method: &str,
        path: &str,
        body: Option<Value>,
        status: u16,
    ) -> Value {
        let url = format!("/api/v1/{path}");
        let response = call(self.0.admin_addr(), method, &url, &[], body).await;
        let is_expected =
            response.status == status || (status == 200 && response.status / 100 == 2);
        assert!(is_expected, "{method} {path}: {}", response.text());
        serde_json::from_str(&response.text()).unwrap_or_default()
    }

    async fn get(&self, path: &str) -> Value {
        self.expect_status("GET", path, None, 200).await
    }

    async fn put(&self, path: &str, body: Value) -> Value {
        self.expect_status("PUT", path, Some(body), 200).await
    }

    /// Applies the bundle `files`. With an empty `query`, the resources have no owner.
    async fn apply(&self, query: &str, files: &Value) -> Value {
        let path = format!("apply?{query}");
        self.expect_status("POST", &path, Some(files.clone()), 200)
            .await
    }

    /// Asserts that applying `files` fails with 409 and this code, and returns the error detail.
    async fn assert_conflict(&self, query: &str, files: &Value, code: &str) -> String {
        let path = format!("apply?{query}");
        let problem = self
            .expect_status("POST", &path, Some(files.clone()), 409)
            .await;
        assert_eq!(problem["code"], code, "{problem}");
        problem["detail"].as_str().unwrap().to_owned()
    }

    async fn owner(&self, path: &str) -> Value {
        self.get(path).await["owner"].take()
    }

    /// Reloads the configuration file with these resources, and waits for the result.
    async fn reload(&self, resources: Value) {
        let reloads = || {
            self.0
                .output()
                .matches("configuration file reloaded")
                .count()
        };
        let before = reloads();
        self.0.reload(json!({"resources": resources}));
        poll_until(DEADLINE, "the reload", async || reloads() > before).await;
    }
}

/// A bundle with a namespace and services with these names.
fn bundle_with_services(namespace: &str, names: &[&str]) -> Value {
    let service = |name| json!({"namespace": namespace, "name": name, "urls": [URL]});
    let services: Vec<_> = names.iter().map(service).collect();
    json!({"namespaces": [{"name": namespace}], "services": services})
}

/// Appends `item` to the list `kind` of a bundle.
fn with_resource(mut files: Value, kind: &str, item: Value) -> Value {
    match files[kind].as_array_mut() {
        Some(items) => items.push(item),
        None => files[kind] = json!([item]),
    }
    files
}

/// The items of `changes` or `warnings`, as `delete service shop/cart`.
fn summaries(response: &Value, field: &str) -> Vec<String> {
    let line = |item: &Value| {
        let words = ["op", "kind", "key"].map(|name| item[name].as_str());
        words.into_iter().flatten().collect::<Vec<_>>().join(" ")
    };
    response[field]
        .as_array()
        .into_iter()
        .flatten()
        .map(line)
        .collect()
}

fn changes(response: &Value) -> Vec<String> {
    summaries(response, "changes")
}

/// A bundle with a consumer's API key, a secret, and a document whose data is `count`.
fn bundle_with_values(key: &str, secret: &str, count: u64) -> Value {
    let credentials =
        json!([{"key": key}, {"basic": {"username": "ann", "password": "open sesame"}}]);
    json!({
        "consumers": [{"name": "ann", "credentials": credentials}],
        "secrets": [{"name": "token", "data": secret}],
        "collections": [{"name": "visits"}],
        "documents": [{"collection": "visits", "id": "hits", "data": count}],
    })
}

/// Changes all three values of [`bundle_with_values`] through the Admin API.
async fn rotate_values(gateway: &Gateway) {
    let rotated = json!({"credentials": [{"key": "the-rotated-key-0123456789"}]});
    gateway.put("consumer/default/ann", rotated).await;
    gateway
        .put("secret/default/token", json!({"data": "rotated"}))
        .await;
    gateway
        .put("document/default/visits/hits", json!({"data": 7}))
        .await;
}

#[tokio::test]
async fn deletes_only_owned_resources_in_other_namespace() {
    let gateway = Gateway::new();
    gateway
        .apply("", &bundle_with_services("other", &["by-hand"]))
        .await;
    let owned = json!({"namespace": "other", "name": "old", "urls": [URL]});
    gateway
        .apply(
            "owner=web",
            &with_resource(bundle_with_services("shop", &["cart"]), "services", owned),
        )
        .await;

    // `web` now omits its service `old`. The service `by-hand` has no owner, so it stays.
    let applied = gateway
        .apply("owner=web", &bundle_with_services("shop", &["cart"]))
        .await;
    assert_eq!(changes(&applied), ["delete service other/old"]);

    // Repeating the apply deletes nothing more.
    let again = gateway
        .apply("owner=web", &bundle_with_services("shop", &["cart"]))
        .await;
    assert_eq!(
        again,
        json!({"changes": [], "revision": applied["revision"]})
    );
}

#[tokio::test]
async fn keeps_removed_namespace_that_has_contents() {
    let gateway = Gateway::new();
    let mut files = bundle_with_services("shop", &["cart"]);
    gateway.apply("owner=web", &files).await;

    // The namespace still contains a service, so it only loses its owner.
    files["namespaces"] = json!([]);
    let applied = gateway.apply("owner=web", &files).await;
    assert_eq!(changes(&applied), ["update namespace shop"]);
    assert_eq!(summaries(&applied, "warnings"), ["namespace shop"]);
    assert!(gateway.owner("namespace/shop").await.is_null());
    assert_eq!(gateway.owner("service/shop/cart").await, "web");
}

#[tokio::test]
async fn keeps_resources_needed_by_others_when_owner_leaves() {
    let gateway = Gateway::new();
    let mut orders = bundle_with_services("shop", &["cart", "pay"]);
    orders["namespaces"][0]["tags"] = json!(["of orders"]);
    gateway.apply("owner=orders", &orders).await;

    // Another owner's route needs `pay`, and a consumer without an owner needs the namespace.
    let route = json!({"namespace": "shop", "name": "find", "paths": ["/"], "service": "pay"});
    let search = with_resource(bundle_with_services("shop", &[]), "routes", route);
    // An entry with only a name refers to the namespace, so even `take` leaves it with `orders`.
    let applied = gateway.apply("owner=search&take=true", &search).await;
    assert_eq!(changes(&applied), ["create route shop/find"]);
    gateway.put("consumer/shop/ann", json!({})).await;

    // An empty bundle suggests a wrong folder or owner name, so it needs `take`. It then deletes
    // only what nobody else needs. The two updates remove the owner from the rest.
    let detail = gateway
        .assert_conflict("owner=orders", &json!({}), "owned")
        .await;
    assert!(
        detail.contains("shop/cart") && detail.contains("--take"),
        "{detail}"
    );
    let applied = gateway.apply("owner=orders&take=true", &json!({})).await;
    let expected = [
        "delete service shop/cart",
        "update namespace shop",
        "update service shop/pay",
    ];
    assert_eq!(changes(&applied), expected);
    assert_eq!(gateway.get("namespace/shop").await["tags"][0], "of orders");
    // `get` asserts that the consumer, which has no owner, still exists.
    gateway.get("consumer/shop/ann").await;
}

#[tokio::test]
async fn transfers_ownership_without_recreating_resource() {
    let gateway = Gateway::new();
    let files = bundle_with_services("shop", &["cart"]);
    gateway.apply("", &files).await;
    let created = gateway.get("service/shop/cart").await["created_at"].take();
    gateway.apply("owner=old", &files).await;

    // Another owner needs `take`.
    let detail = gateway.assert_conflict("owner=new", &files, "owned").await;
    assert!(
        detail.contains("shop/cart") && detail.contains("`old`"),
        "{detail}"
    );

    let preview = gateway
        .apply("owner=new&take=true&dry_run=true", &files)
        .await;
    let change = &preview["changes"][0];
    assert_eq!(
        [&change["before"]["owner"], &change["after"]["owner"]],
        ["old", "new"]
    );
    gateway.apply("owner=new&take=true", &files).await;

    // The previous owner no longer deletes the service by omitting it.
    let without_service = bundle_with_services("shop", &[]);
    let applied = gateway.apply("owner=old", &without_service).await;
    assert_eq!(changes(&applied), NO_CHANGES);
    let service = gateway.get("service/shop/cart").await;
    assert_eq!(
        (&service["created_at"], &service["owner"]),
        (&created, &json!("new"))
    );
}

#[tokio::test]
async fn rollback_restores_owners_without_hashing_or_exporting_them() {
    let gateway = Gateway::new();
    // `old` creates two services, `new` takes over `cart`, and `old` deletes `pay`.
    let first = gateway
        .apply("owner=old", &bundle_with_services("shop", &["cart", "pay"]))
        .await;
    gateway
        .apply(
            "owner=new&take=true",
            &bundle_with_services("shop", &["cart"]),
        )
        .await;
    gateway
        .apply("owner=old", &bundle_with_services("shop", &[]))
        .await;
    // A manual write changes `cart`, but cannot set its owner.
    let by_hand = json!({"urls": [URL], "tags": ["by hand"], "owner": "me"});
    assert_eq!(
        gateway.put("service/shop/cart", by_hand).await["owner"],
        "new"
    );

    let rollback = json!({"to": first["revision"]});
    gateway
        .expect_status("POST", "rollback", Some(rollback), 200)
        .await;
    assert_eq!(gateway.owner("service/shop/cart").await, "old");
    assert_eq!(gateway.owner("service/shop/pay").await, "old");

    // Owners are neither hashed nor exported.
    let history = gateway.get("revision").await;
    // Newest first: the rollback, the manual write, the deletion, the takeover and the first apply.
    // The takeover differs from the rollback and the first apply only in an owner.
    let [rollback, takeover, first_apply] =
        [0, 3, 4].map(|index| &history["items"][index]["state_hash"]);
    assert_eq!(rollback, first_apply);
    assert_eq!(rollback, takeover);
    assert!(!gateway.get("export").await.to_string().contains("owner"));
}

/// Applies `files` without secret values, as CI does for a pull request from a
/// fork, and then with them again.
async fn assert_files_without_values_change_nothing(gateway: &Gateway, files: &Value) {
    let mut without_values = files.clone();
    without_values["secrets"] = json!([{"name": "token"}]);
    for files in [&without_values, files] {
        assert_eq!(
            changes(&gateway.apply("owner=web", files).await),
            NO_CHANGES
        );
    }
}

/// An apply overwrites credentials, secrets and documents only if their values in the files have
/// changed, so that a rotated key or a counter survives each run.
#[tokio::test]
async fn keeps_rotated_values_until_files_change() {
    let gateway = Gateway(Process::start(json!({"storage": {}})));
    let files = bundle_with_values("the-first-key-0123456789", "first", 0);
    gateway.apply("owner=web", &files).await;
    rotate_values(&gateway).await;
    let author = gateway.get("secret/default/token").await["updated_by"].take();

    // Even after a restart, the unchanged files do not overwrite the rotated values.
    let gateway = Gateway(gateway.0.kill().serve(&[]));
    assert_eq!(
        changes(&gateway.apply("owner=web", &files).await),
        NO_CHANGES
    );
    let secret = gateway.get("secret/default/token").await;
    assert!(author.is_string(), "{author}");
    assert_eq!(secret["updated_by"], author);
    assert_files_without_values_change_nothing(&gateway, &files).await;

    // New values in the files replace all three.
    let applied = gateway
        .apply(
            "owner=web",
            &bundle_with_values("the-second-key-0123456789", "second", 1),
        )
        .await;
    assert_eq!(changes(&applied).len(), 3, "{applied}");
    assert_eq!(gateway.get("document/default/visits/hits").await["data"], 1);
}

#[tokio::test]
async fn takeover_from_config_file_keeps_rotated_values() {
    let files = bundle_with_values("the-first-key-0123456789", "first", 0);
    let gateway = Gateway(Process::start(json!({"resources": files})));
    rotate_values(&gateway).await;
    let hash = async || gateway.get("revision").await["items"][0]["state_hash"].take();
    let before = hash().await;

    let detail = gateway.assert_conflict("owner=web", &files, "owned").await;
    assert!(detail.contains("config file"), "{detail}");
    gateway.apply("owner=web&take=true", &files).await;

    // The configuration file can no longer change or delete the resources. The state hash ignores
    // owners, so an equal hash shows that neither the takeover nor a reload has changed a value.
    gateway
        .reload(bundle_with_values("the-second-key-0123456789", "second", 1))
        .await;
    assert!(gateway.0.output().contains("they have another owner"));
    gateway.reload(json!({})).await;
    assert_eq!(hash().await, before);
    let counter = gateway.get("document/default/visits/hits").await;
    assert_eq!(
        (&counter["data"], &counter["owner"]),
        (&json!(7), &json!("web"))
    );
}

#[tokio::test]
async fn other_owner_cannot_claim_documents() {
    let gateway = Gateway::new();
    let files = bundle_with_values("the-first-key-0123456789", "first", 0);
    gateway.apply("owner=web", &files).await;
    let documents = json!({"documents": files["documents"]});
    assert!(
        gateway
            .assert_conflict("owner=other", &documents, "owned")
            .await
            .contains("visits/hits")
    );
}

/// The CLI sends large files in parts, so a part with only documents must delete nothing else.
#[tokio::test]
async fn documents_part_leaves_other_resources() {
    let gateway = Gateway::new();
    let files = bundle_with_values("the-first-key-0123456789", "first", 0);
    gateway.apply("owner=web", &files).await;
    let documents = json!({"documents": files["documents"]});
    for query in [
        "owner=web&part=documents",
        "owner=web&part=documents&take=true",
    ] {
        assert_eq!(changes(&gateway.apply(query, &documents).await), NO_CHANGES);
    }
}

#[tokio::test]
async fn keeps_removed_data_with_warning() {
    let gateway = Gateway::new();
    let files = bundle_with_values("the-first-key-0123456789", "first", 0);
    gateway.apply("owner=web", &files).await;

    let consumers = json!({"consumers": files["consumers"]});
    // `part=resources` ignores documents, so only the secret and the collection get a warning.
    let preview = gateway
        .apply("owner=web&part=resources&dry_run=true", &consumers)
        .await;
    assert_eq!(summaries(&preview, "warnings").len(), 2, "{preview}");

    // Omitted data is kept, but loses its owner. Only the first apply warns about it.
    let applied = gateway.apply("owner=web", &consumers).await;
    let released = [
        "secret default/token",
        "collection default/visits",
        "document default/visits/hits",
    ];
    assert_eq!(summaries(&applied, "warnings"), released);
    for key in released {
        assert!(gateway.owner(&key.replace(' ', "/")).await.is_null());
    }
    assert!(gateway.apply("owner=web", &consumers).await["warnings"].is_null());

    // `prune` warns again about the collection and the secret that it keeps.
    let pruned = gateway.apply("prune=true", &consumers).await;
    assert_eq!(
        summaries(&pruned, "warnings"),
        ["collection default/visits", "secret default/token"]
    );
}

#[tokio::test]
async fn rollout_without_owner_survives_change_of_owner() {
    let gateway = Gateway::new();
    let route = |tag: &str| json!({"namespace": "shop", "name": "r", "paths": ["/"], "service": "cart", "tags": [tag]});
    let files = with_resource(
        bundle_with_services("shop", &["cart"]),
        "routes",
        route("live"),
    );
    gateway.apply("", &files).await;
    let rollout = json!({"namespace": "shop", "changes": {"routes": [route("new")]}});

    // An owner claims the route during the rollout, and keeps it after the promotion.
    gateway
        .expect_status("POST", "rollout", Some(rollout), 201)
        .await;
    gateway.apply("owner=web", &files).await;
    gateway
        .expect_status("POST", "rollout/1/promote", None, 200)
        .await;
    let route = gateway.get("route/shop/r").await;
    assert_eq!([&route["tags"][0], &route["owner"]], ["new", "web"]);
}

#[tokio::test]
async fn rejects_invalid_owner_parameters() {
    let gateway = Gateway::new();
    // An owner has at most 128 characters.
    let too_long = format!("owner={}", "a".repeat(129));
    for query in [
        "owner=",
        // Reserved names.
        "owner=none",
        "owner=config%20file",
        &too_long,
        // `take` needs an owner, and `prune` excludes one.
        "take=true",
        "owner=a&prune=true",
    ] {
        gateway
            .expect_status("POST", &format!("apply?{query}"), Some(json!({})), 400)
            .await;
    }
}

#[tokio::test]
async fn unchanged_since_detects_conflicting_changes() {
    let gateway = Gateway(Process::start(json!({"storage": {"history": 3}})));
    gateway
        .apply("owner=web", &bundle_with_services("shop", &["cart", "pay"]))
        .await;
    let conflict_detail_since = async |since: u64, names: &[&str]| {
        let query = format!("owner=web&unchanged_since={since}");
        gateway
            .assert_conflict(
                &query,
                &bundle_with_services("shop", names),
                "revision_mismatch",
            )
            .await
    };

    // The apply above made revision 1. A later apply conflicts if it would change a service that
    // was modified after the given revision. Revision 2 deletes `pay`, which it would create.
    gateway
        .expect_status("DELETE", "service/shop/pay", None, 200)
        .await;
    let detail = conflict_detail_since(1, &["cart", "pay"]).await;
    assert!(
        detail.contains("shop/pay") && detail.contains("revision 2"),
        "{detail}"
    );

    // Revision 3 recreates `pay` without an owner, and the apply would claim it.
    gateway
        .put("service/shop/pay", json!({"urls": [URL]}))
        .await;
    assert!(
        conflict_detail_since(1, &["cart", "pay"])
            .await
            .contains("revision 3")
    );

    // Revision 4 changes `cart`, which the apply would delete.
    gateway.put("service/shop/cart", json!({"urls": []})).await;
    assert!(conflict_detail_since(3, &[]).await.contains("shop/cart"));

    // A revision that does not exist yet is a conflict too.
    conflict_detail_since(99, &["cart"]).await;

    // Revision 5 pushes revision 2 out of the history of three. The gateway can then no longer tell
    // whether a service `new` was deleted after revision 1, so it does not create one.
    gateway.put("collection/shop/notes", json!({})).await;
    assert!(
        conflict_detail_since(1, &["cart", "new"])
            .await
            .contains("older than the stored history")
    );

    // Nothing has touched these services since revision 4, and the repetition changes nothing.
    for _ in 0..2 {
        gateway
            .apply(
                "owner=web&unchanged_since=4",
                &bundle_with_services("shop", &["cart", "new"]),
            )
            .await;
    }
}

#[tokio::test]
async fn dry_run_shows_only_non_sensitive_values() {
    let gateway = Gateway::new();
    gateway
        .apply(
            "",
            &bundle_with_values("the-first-key-0123456789", "the-first-secret", 0),
        )
        .await;
    let files = bundle_with_values("the-second-key-0123456789", "the-second-secret", 1);
    let preview = gateway
        .apply(
            "dry_run=true",
            &with_resource(files, "services", json!({"name": "s", "urls": []})),
        )
        .await;

    // No key, secret, password or Argon2 password hash appears.
    let text = preview.to_string();
    for word in ["first", "second", "sesame", "argon"] {
        assert!(!text.contains(word), "{word}: {text}");
    }

    let [secret, _consumer, service, document] = &preview["changes"].as_array().unwrap()[..] else {
        panic!("{text}");
    };
    assert_eq!(
        secret["before"],
        json!({"namespace": "default", "name": "token"})
    );
    assert!(service["before"].is_null() && service["after"]["name"] == "s");
    assert_eq!(
        [&document["before"]["data"], &document["after"]["data"]],
        [0, 1]
    );
}

#[tokio::test]
async fn dry_run_of_cascade_shows_deleted_documents() {
    let gateway = Gateway::new();
    let files = bundle_with_values("the-first-key-0123456789", "the-first-secret", 0);
    gateway.apply("", &files).await;

    let path = "collection/default/visits?cascade=true&dry_run=true";
    let preview = gateway.expect_status("DELETE", path, None, 200).await;
    // The first change deletes the collection.
    let document = &preview["changes"][1];
    assert!(
        document["before"]["data"] == 0 && document["after"].is_null(),
        "{preview}"
    );
}
