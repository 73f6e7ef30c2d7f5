//! Tests of what teams, editors and viewers may change, directly or indirectly.

use super::{Teams, config, keys, module, rollout};
use dgate_tests::process::Process;
use serde_json::{Value, json};

/// The request that restores a backup.
const RESTORE: &str = "POST apply?restore=true";

#[tokio::test]
async fn team_manages_own_resources() {
    let teams = Teams::start();
    for (request, body) in [
        ("PUT document/shop/app/new", json!({"data": {"n": 1}})),
        (
            "POST consumer/shop/app/credential",
            json!({"generate": "key"}),
        ),
        ("POST module/shop/app/try", json!({})),
        ("POST check/module", module("shop", "two")),
        ("POST explain", json!({"url": "http://shop.test/shop"})),
        ("GET references/route?key=shop/app", Value::Null),
        ("GET namespace/shop", Value::Null),
        ("POST rollout", rollout("shop")),
        ("GET rollout/1/changes", Value::Null),
        ("GET rollout/1/diff", Value::Null),
        ("POST rollout/1/pause", Value::Null),
        ("POST rollout/1/promote", Value::Null),
    ] {
        teams.assert_allowed("shop", request, body).await;
    }
    assert_eq!(teams.visit("shop").await, "two");

    // The team can undo its promotion (revision 3).
    teams
        .assert_allowed("shop", "POST rollback", json!({"undo": 3}))
        .await;
    assert_eq!(teams.visit("shop").await, "one");
}

#[tokio::test]
async fn team_cannot_undo_revision_of_config_file() {
    let teams = Teams::start();
    teams
        .assert_forbidden("shop", "POST rollback", json!({"undo": 1}))
        .await;
}

/// A viewer may preview a change that only an admin can apply.
#[tokio::test]
async fn viewer_can_preview_new_namespace() {
    let teams = Teams::start();
    let new_namespace = json!({"namespaces": [{"name": "new"}]});
    teams
        .assert_allowed("guest", "POST apply?dry_run=true", new_namespace)
        .await;
}

#[tokio::test]
async fn only_admin_changes_namespace() {
    let teams = Teams::start();
    let with_plugin = json!({"plugins": [{"name": "request-id"}]});
    teams
        .assert_allowed("ops", "PUT namespace/shop", with_plugin)
        .await;
    let mut files = rollout("shop");
    files["changes"]["namespaces"] = json!([{"name": "shop"}]);
    // `dev` is an editor of all namespaces, and `shop` only of its own.
    for (who, rollout_id) in [("dev", 1), ("shop", 2)] {
        // Naming the namespace without fields changes nothing, so it is allowed.
        let bare = json!({"namespaces": [{"name": "shop"}]});
        teams.assert_allowed(who, "POST apply", bare).await;
        for request in ["POST rollout?dry_run=true", "POST rollout/apply"] {
            teams.assert_allowed(who, request, files.clone()).await;
        }
        // The rollout that has just started would block the next caller's.
        let abort = format!("POST rollout/{rollout_id}/abort");
        teams.call_as("ops", &abort, Value::Null).await;

        // Changing or deleting the namespace is forbidden.
        let tagged = json!({"namespaces": [{"name": "shop", "tags": ["ours"]}]});
        for request in ["POST apply", "POST apply?dry_run=true"] {
            teams.assert_forbidden(who, request, tagged.clone()).await;
        }
        teams
            .assert_forbidden(who, "DELETE namespace/shop?cascade=true", Value::Null)
            .await;
        teams
            .assert_forbidden(who, "PUT namespace/shop", json!({}))
            .await;
    }

    // None of these requests has removed the admin's plugin.
    let stored = teams.read("ops", "namespace/shop").await;
    assert!(stored.contains("request-id"), "{stored}");
}

#[tokio::test]
async fn team_cannot_preview_reload() {
    let teams = Teams::start();
    let reload = "POST apply?reload=true&dry_run=true";
    teams
        .assert_forbidden("shop", reload, json!({"version": 1}))
        .await;
}

#[tokio::test]
async fn treats_omitted_namespace_as_default() {
    let teams = Teams::start();
    // The service goes to `default`, not to the caller's namespace.
    let bundle = json!({"services": [{"name": "app", "urls": []}]});
    let detail = teams.assert_forbidden("shop", "POST apply", bundle).await;
    assert!(detail.contains("default/app"), "{detail}");
}

#[tokio::test]
async fn team_domain_is_limited_to_own_hosts() {
    let teams = Teams::start();
    // `shop` has been granted `shop.test` and `*.shop.test`.
    let put_domain = "PUT domain/shop/more";
    for pattern in [
        "API.Shop.Test.",
        "*.shop.test",
        "*-eu.shop.test",
        "a.b.shop.test",
    ] {
        teams
            .assert_allowed("shop", put_domain, json!({"patterns": [pattern]}))
            .await;
    }
    let foreign_patterns = [
        "*",
        "*shop.test",
        "myshop.test",
        "shop.test*",
        "*.shop.test*",
        // A regular expression.
        "/.shop.test/",
        "shop.test.blog.test",
    ];
    for pattern in foreign_patterns {
        let body = json!({"patterns": ["a.shop.test", pattern]});
        let detail = teams.assert_forbidden("shop", put_domain, body).await;
        assert!(
            detail.contains("shop/more") && detail.contains(pattern),
            "{detail}"
        );
    }
}

/// Without its domain, the requests of a host go to `default`.
#[tokio::test]
async fn team_cannot_delete_its_domain() {
    let teams = Teams::start();
    teams
        .assert_forbidden("blog", "DELETE domain/blog/app", Value::Null)
        .await;
    // Pruning would delete the domain too.
    let only_module = json!({"modules": [module("blog", "one")]});
    let detail = teams
        .assert_forbidden("blog", "POST apply?prune=true", only_module)
        .await;
    assert!(detail.contains("domain `blog/app`"), "{detail}");
}

/// The `hosts` of a route only choose among the requests of its namespace.
#[tokio::test]
async fn team_route_cannot_take_foreign_host() {
    let teams = Teams::start();
    let route = json!({"hosts": ["*"], "paths": ["/**"], "priority": 9, "service": "app"});
    teams
        .assert_allowed("shop", "PUT route/shop/all", route)
        .await;
    assert_eq!(teams.visit("blog").await, "one");
}

#[tokio::test]
async fn team_cannot_access_local_filesystem() {
    let teams = Teams::start();
    let route = |name: &str, config: Value| {
        let plugins = [json!({"name": name, "config": config})];
        json!({"paths": ["/x/**"], "service": "app", "plugins": plugins})
    };
    let put_route = "PUT route/shop/new";
    for (request, body) in [
        (put_route, route("files", json!({"root": "."}))),
        (
            put_route,
            route("basic-auth", json!({"users_file": "dgate.yaml"})),
        ),
        (
            put_route,
            route(
                "error-pages",
                json!({"pages": {"503": {"file": "dgate.yaml"}}}),
            ),
        ),
        (
            "PUT service/shop/new",
            json!({"urls": ["unix:/missing/app.sock"]}),
        ),
    ] {
        let detail = teams.assert_forbidden("shop", request, body).await;
        assert!(detail.contains("machine of the gateway"), "{detail}");
    }

    // A rollout is checked in the same way.
    let mut files = rollout("shop");
    files["changes"] = json!({"routes": [route("files", json!({"root": "."}))]});
    files["changes"]["routes"][0]["name"] = "new".into();
    for request in ["POST rollout", "POST rollout/apply"] {
        teams.assert_forbidden("shop", request, files.clone()).await;
    }

    // If an admin has set the path, the team may edit the rest of the route, but not the path.
    teams
        .assert_allowed("ops", put_route, route("files", json!({"root": "site"})))
        .await;
    teams
        .assert_allowed("shop", "PATCH route/shop/new", json!({"paths": ["/y/**"]}))
        .await;
    teams
        .assert_forbidden(
            "shop",
            put_route,
            route("files", json!({"root": "site/.."})),
        )
        .await;
}

/// Dry runs that would quote a secret in an error. They expect that the module `shop/app` has the
/// secret in its `env`, and imports `lib`.
fn leaking_dry_runs() -> Vec<(&'static str, Value)> {
    // The secret is reversed, so that redaction would not recognize it.
    let throws = "throw new Error([...process.env.KEY].reverse().join(''));";
    let shop_module =
        |name: &str, source: String| json!({"namespace": "shop", "name": name, "source": source});
    let mut with_own_secret = shop_module("new", throws.to_owned());
    with_own_secret["env"] = json!({"KEY": {"secret": "app"}});
    let imported = shop_module("lib", throws.to_owned());
    // The escape sequence disguises an import of `./app.ts`.
    let importing = shop_module("new", format!(r#"import ".\x2fapp.ts"; {throws}"#));
    let changes = json!({"modules": [imported]});
    vec![
        (
            "POST apply?dry_run=true",
            json!({"modules": [with_own_secret]}),
        ),
        ("POST apply?dry_run=true", json!({"modules": [importing]})),
        ("POST apply?dry_run=true", changes.clone()),
        ("POST apply?dry_run=true&reload=true", changes.clone()),
        (
            "POST rollout?dry_run=true",
            json!({"namespace": "shop", "changes": changes}),
        ),
        ("PUT module/shop/new?dry_run=true", with_own_secret.clone()),
        (
            "PATCH module/shop/app?dry_run=true",
            json!({"source": throws}),
        ),
        ("POST check/module", with_own_secret),
    ]
}

#[tokio::test]
async fn read_only_caller_cannot_run_code_with_secrets() {
    // The read-only caller is first a viewer, and then an admin of a `watch_only` gateway.
    for watch_only in [false, true] {
        let mut config = config(keys());
        config["admin"]["watch_only"] = watch_only.into();
        let modules = config["resources"]["modules"].as_array_mut().unwrap();
        let source = "import './lib'; export const requestHandler = () => 'one';";
        modules[0] = json!({"namespace": "shop", "name": "app", "source": source, "env": {"KEY": {"secret": "app"}}});
        modules.push(json!({"namespace": "shop", "name": "lib", "source": "export {}"}));
        let unchanged = json!({"modules": modules[0..1]});
        let teams = Teams(Process::start(config));
        let (who, code) = if watch_only {
            ("ops", "watch_only")
        } else {
            ("guest", "forbidden")
        };
        for (request, body) in leaking_dry_runs() {
            let reply = teams.call_as(who, request, body).await;
            assert_eq!(reply.json()["code"], code, "{request}: {}", reply.text());
        }

        // Dry runs that run no new code with the secret are allowed.
        let unrelated =
            json!({"modules": [{"namespace": "shop", "name": "new", "source": "export {}"}]});
        for harmless in [unchanged, unrelated] {
            teams
                .assert_allowed(who, "POST apply?dry_run=true", harmless)
                .await;
        }

        // `permissions.secrets` gives a module's top-level code no access to the secret.
        let source =
            "import * as secrets from 'dgate/secrets'; throw new Error(await secrets.get('app'));";
        let body = json!({"source": source, "permissions": {"secrets": ["app"]}});
        let reply = teams
            .call_as(who, "PUT module/shop/new?dry_run=true", body)
            .await;
        assert!(!reply.text().contains("hush"), "{}", reply.text());
    }
}

#[tokio::test]
async fn errors_hide_only_foreign_names() {
    let teams = Teams::start();
    let domain = json!({"patterns": ["api.shop.test"]});
    teams
        .assert_allowed("ops", "PUT domain/blog/hidden", domain.clone())
        .await;
    let conflict = teams.call_as("shop", "PUT domain/shop/api", domain).await;
    let text = conflict.text();
    assert!(text.contains("a domain of another team"), "{text}");
    assert!(!text.contains("hidden"), "{text}");

    // The team's own import path stays in the error, although it looks like `namespace/name`.
    let source = json!({"source": "import './lib/util';"});
    let missing = teams.call_as("shop", "PUT module/shop/new", source).await;
    assert!(
        missing.text().contains("`./lib/util`"),
        "{}",
        missing.text()
    );
}

/// Owner names are shared across teams, and an `apply` fails if its owner has a resource that the
/// caller cannot modify. So a resource of `blog` with the owner of `shop` would lock `shop` out.
#[tokio::test]
async fn team_cannot_block_owner_of_other_team() {
    let teams = Teams::start();
    let service = |team| json!({"services": [{"namespace": team, "name": "new", "urls": []}]});
    let document = json!({"namespace": "blog", "collection": "app", "id": "new", "data": 1});
    let apply_as_owner = "POST apply?owner=web";
    teams
        .assert_allowed("shop", apply_as_owner, service("shop"))
        .await;

    // `shop` uses the owner name `web`, so `blog` cannot use it in any form of `apply`.
    for extra_query in [
        "",
        "&take=true",
        "&part=resources",
        "&part=documents",
        "&part=changes",
    ] {
        for files in [service("blog"), json!({"documents": [document]})] {
            let detail = teams
                .assert_forbidden("blog", &format!("{apply_as_owner}{extra_query}"), files)
                .await;
            assert!(detail.contains("owner `web`"), "{detail}");
            assert!(!detail.contains("shop"), "{detail}");
        }
    }

    // `shop` can still apply as that owner, and only `shop` can delete the owner's service.
    teams
        .assert_allowed("shop", apply_as_owner, service("shop"))
        .await;
    let changes = format!("{apply_as_owner}&part=changes");
    let deletion = json!({"x-delete": [{"kind": "service", "key": "shop/new"}]});
    teams
        .assert_forbidden("blog", &changes, deletion.clone())
        .await;
    teams.assert_allowed("shop", &changes, deletion).await;
}

#[tokio::test]
async fn team_cannot_widen_folder_access() {
    let teams = Teams::start();
    let route = |config: Value| {
        let plugins = [json!({"name": "files", "config": config})];
        json!({"paths": ["/x/**"], "service": "app", "plugins": plugins})
    };
    let put_route = "PUT route/shop/new";
    let downloads = route(json!({"root": "site", "accel_redirect": "/protected/"}));
    let public = route(json!({"root": "site"}));
    teams
        .assert_allowed("ops", put_route, downloads.clone())
        .await;

    // Serving the folder publicly is allowed, because the team could already name any of its files
    // in `X-Accel-Redirect`. Enabling a directory listing is not.
    teams.assert_allowed("shop", put_route, public).await;
    let listed = route(json!({"root": "site", "listing": true}));
    let detail = teams.assert_forbidden("shop", put_route, listed).await;
    assert!(detail.contains("with `listing`"), "{detail}");
    teams.assert_allowed("shop", put_route, downloads).await;
}

/// A Unix socket as the `address` of `forward-auth` is deprecated. An existing one causes a warning,
/// and a new one causes an error with the same text.
#[tokio::test]
async fn allows_plugin_sockets_only_from_stored_data() {
    let socket = "unix://missing.sock/check";
    let route = |path: &str, address: &str| {
        let plugins = [json!({"name": "forward-auth", "config": {"address": address}})];
        json!({"paths": [path], "service": "app", "plugins": plugins})
    };
    let teams = Teams::start();
    let mut stored = route("/", socket);
    stored["name"] = "app".into();
    stored["namespace"] = "shop".into();
    let backup = json!({"routes": [stored]});
    assert_eq!(
        teams.call_as("shop", RESTORE, backup.clone()).await.status,
        422
    );
    teams.assert_allowed("ops", RESTORE, backup).await;

    // A write may keep the stored socket.
    let same_socket = route("/kept", socket);
    let written = teams
        .assert_allowed("shop", "PUT route/shop/app", same_socket)
        .await;
    assert!(written.contains("names a Unix socket"), "{written}");

    // No write may add a socket, whether directly, through a secret or in a rollout.
    let put_secret = "PUT secret/shop/address";
    let by_secret = route("/secret", "${secret:address}");
    let url = json!({"data": "http://127.0.0.1:9/check"});
    teams.assert_allowed("shop", put_secret, url).await;
    teams
        .assert_allowed("shop", "PUT route/shop/secret", by_secret)
        .await;
    let mut candidate = route("/new", socket);
    candidate["name"] = "new".into();
    candidate["namespace"] = "shop".into();
    let rollout = json!({"namespace": "shop", "changes": {"routes": [candidate]}});
    for (request, body) in [
        ("PUT route/shop/new", route("/new", socket)),
        ("PUT route/shop/app", route("/kept", "unix://other.sock/")),
        (put_secret, json!({"data": socket})),
        ("POST rollout", rollout),
    ] {
        let reply = teams.call_as("shop", request, body).await;
        assert_eq!(reply.status, 422, "{request}: {}", reply.text());
        assert!(
            reply.text().contains("names a Unix socket"),
            "{}",
            reply.text()
        );
    }
}

#[tokio::test]
async fn restore_names_revoked_credentials_only_to_own_team() {
    let teams = Teams::start();
    let credential =
        json!({"hmac": {"id": "signer", "secret": "a shared secret of at least 32 bytes"}});
    let bundle =
        json!({"consumers": [{"namespace": "shop", "name": "ann", "credentials": [credential]}]});
    teams
        .assert_allowed("shop", "POST apply", bundle.clone())
        .await;
    teams
        .assert_allowed(
            "shop",
            "DELETE consumer/shop/ann/credential/signer",
            Value::Null,
        )
        .await;

    // The bundle still contains the revoked credential. `blog` is rejected, so it does not get the
    // warning that names the credential.
    teams
        .assert_forbidden("blog", RESTORE, bundle.clone())
        .await;
    let response = teams.assert_allowed("shop", RESTORE, bundle).await;
    assert!(
        response.contains("`signer` (hmac) is not restored"),
        "{response}"
    );
}

#[tokio::test]
async fn team_cannot_restore_deeply_nested_schema() {
    let teams = Teams::start();
    // A chain of references that is too long: 1100 refers to 1099, and so on down to 0.
    let reference = |index: usize| json!({"$ref": format!("#/$defs/{index}")});
    let mut schema = reference(1100);
    schema["$defs"]["0"] = json!({"type": "array"});
    for index in 1..=1100 {
        schema["$defs"][index.to_string()] = reference(index - 1);
    }
    let bundle = json!({"collections": [{"namespace": "shop", "name": "deep", "schema": schema}]});
    let response = teams.call_as("shop", RESTORE, bundle).await;
    let text = response.text();
    assert_eq!(response.status, 422, "{text}");
    assert!(text.contains("shorten the chain"), "{text}");
}
