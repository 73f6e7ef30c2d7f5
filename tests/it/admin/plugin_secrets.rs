//! Tests of sensitive plugin fields: reads never return them, and writing back the mask preserves
//! them.

use super::*;
use dgate::plugin::{HttpUrl, Sensitive};
use dgate::{BoxError, DGate, Exchange, FieldError, Flow, Plugin, Request, Setup};
use dgate_tests::fixtures::route;
use dgate_tests::gateway::{call_api, loaded};
use dgate_tests::process::TestDir;
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

const MASK: &str = "<hidden>";

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[allow(dead_code, reason = "the tests need only the schema of most fields")]
struct VaultConfig {
    label: Option<String>,
    url: Option<HttpUrl>,
    token: Option<Sensitive<String>>,
    pin: Option<Sensitive<u32>>,
    keys: Option<Sensitive<Vec<String>>>,
    owners: Option<Sensitive<BTreeMap<String, String>>>,
    headers: Option<BTreeMap<String, Sensitive<String>>>,
    accounts: Option<Vec<Account>>,
}

#[derive(Deserialize, JsonSchema)]
#[allow(dead_code, reason = "the tests need only the schema")]
struct Account {
    user: String,
    password: Sensitive<String>,
}

/// A third-party plugin that quotes its token in an error if the token ends with `wrong`, and in a
/// warning if it ends with `weak`.
struct Vault;

#[dgate::plugin]
impl Plugin for Vault {
    const NAME: &'static str = "vault";
    type Config = VaultConfig;

    fn new(config: VaultConfig, setup: &Setup) -> Result<Self, BoxError> {
        let token = config.token.unwrap_or_default().into_inner();
        if token.ends_with("wrong") {
            return Err(FieldError::new("/token", format!("`{token}` is invalid")).into());
        }
        if token.ends_with("weak") {
            setup.warn("/token", format!("`{token}` is easy to guess"));
        }
        Ok(Self)
    }

    async fn request_modifier(&self, _: &Exchange, req: Request) -> Flow<Request> {
        Ok(req)
    }
}

fn start_with_vault() -> TestGateway {
    let mut bundle = proxy_to("http://127.0.0.1:9");
    bundle["secrets"] = json!([{"name": "ref", "data": "hush-of-the-secret"}]);
    let builder = DGate::builder().plugin::<Vault>();
    TestGateway::serving(builder.loaded(loaded(bundle, json!({}))))
}

fn vault(config: Value) -> Value {
    json!({"name": "vault", "config": config})
}

fn catch_all_route(plugins: Value) -> Value {
    route(
        "all",
        json!({"paths": ["/**"], "service": "svc", "plugins": plugins}),
    )
}

/// Every sensitive string in these tests contains `hush`, so that a leak is easy to find.
fn vault_with_all_fields() -> Value {
    vault(json!({
        "token": "hush-token",
        "pin": 4711,
        "keys": ["hush-one", "${secret:ref}", "hush-${secret:ref}", "Bearer ${secret:ref}"],
        "owners": {"hush-key": "ann"},
        "headers": {"a/b": "hush-header"},
        "accounts": [{"user": "ann", "password": "hush-ann"}, {"user": "bob", "password": "hush-bob"}],
    }))
}

/// Sends a `request` such as `GET export` to the Admin API, without a body if `body` is null.
/// Asserts that the response has this status and contains no sensitive value.
async fn call_without_leak(
    gateway: &TestGateway,
    request: &str,
    body: Value,
    status: u16,
) -> Value {
    let (method, path) = request.split_once(' ').unwrap();
    let body = Some(body).filter(|body| !body.is_null());
    let reply = call_api(gateway.admin_addr(), method, path, body).await;
    assert_eq!(reply.status, status, "{request}: {}", reply.text());
    assert!(
        !reply.text().contains("hush"),
        "{request}: {}",
        reply.text()
    );
    reply.json()
}

/// Replaces the route's plugins. Asserts like [`call_without_leak`], and returns the response.
async fn put_route_plugins(gateway: &TestGateway, plugins: Value, status: u16) -> Value {
    call_without_leak(
        gateway,
        "PUT route/default/all",
        catch_all_route(plugins),
        status,
    )
    .await
}

async fn get_without_leak(gateway: &TestGateway, path: &str) -> Value {
    call_without_leak(gateway, &format!("GET {path}"), Value::Null, 200).await
}

/// The route's plugins with their unmasked values, read from the gateway's state.
fn stored_plugins(gateway: &TestGateway) -> Value {
    let key = dgate::resource::Key::new(dgate::resource::Kind::Route, "default", "all");
    let state = gateway.control().state();
    state.get(&key).unwrap().spec.to_json()["plugins"].take()
}

#[tokio::test]
async fn masks_sensitive_fields_of_every_type() {
    let gateway = start_with_vault();
    let written = put_route_plugins(&gateway, json!([vault_with_all_fields()]), 200).await;
    // References to secrets stay visible. A map that is sensitive as a whole hides its keys too.
    let masked_config = json!({
        "token": MASK,
        "pin": MASK,
        "keys": [MASK, "${secret:ref}", "<hidden>${secret:ref}", "Bearer ${secret:ref}"],
        "owners": MASK,
        "headers": {"a/b": MASK},
        "accounts": [{"user": "ann", "password": MASK}, {"user": "bob", "password": MASK}],
    });
    assert_eq!(written["plugins"][0]["config"], masked_config);
}

/// Gives the service and the namespace a plugin with sensitive values too.
async fn add_inherited_vaults(gateway: &TestGateway) {
    let with_plugin = json!({"plugins": [vault_with_all_fields()]});
    for path in ["service/default/svc", "namespace/default"] {
        call_without_leak(gateway, &format!("PATCH {path}"), with_plugin.clone(), 200).await;
    }
}

#[tokio::test]
async fn reads_mask_sensitive_values() {
    let gateway = start_with_vault();
    let written = put_route_plugins(&gateway, json!([vault_with_all_fields()]), 200).await;
    add_inherited_vaults(&gateway).await;

    // Resources, lists, exports and revisions.
    let revision = format!("revision/{}", written["revision"]);
    let history = "revision?kind=route&key=default/all";
    for path in [
        "route/default/all",
        "route",
        "service",
        "namespace",
        "export",
        &revision,
        history,
    ] {
        let text = get_without_leak(&gateway, path).await.to_string();
        assert!(text.contains(MASK), "{path}: {text}");
    }
}

#[tokio::test]
async fn previews_mask_sensitive_values() {
    let gateway = start_with_vault();
    put_route_plugins(&gateway, json!([vault_with_all_fields()]), 200).await;
    add_inherited_vaults(&gateway).await;

    // Dry runs, checks and rollouts.
    let other = catch_all_route(json!([vault(json!({"token": "hush-other"}))]));
    let bundle = json!({"routes": [other]});
    for (request, body) in [
        ("PUT route/default/all?dry_run=true", other.clone()),
        ("DELETE route/default/all?dry_run=true", Value::Null),
        ("POST apply?dry_run=true", bundle.clone()),
    ] {
        let text = call_without_leak(&gateway, request, body, 200)
            .await
            .to_string();
        assert!(text.contains(MASK), "{request}: {text}");
    }
    let checked = call_without_leak(&gateway, "POST check/route", other, 200).await;
    assert_eq!(checked["sensitive"], "/plugins/0/config/token");

    let rollout = json!({"namespace": "default", "changes": bundle});
    let id = call_without_leak(&gateway, "POST rollout", rollout, 201).await["id"].take();
    let changes = get_without_leak(&gateway, &format!("rollout/{id}/changes")).await;
    assert_eq!(
        changes["changes"][0]["after"]["plugins"][0]["config"]["token"],
        MASK
    );
}

#[tokio::test]
async fn plugin_messages_mask_sensitive_values() {
    let gateway = start_with_vault();
    let rejected = put_route_plugins(
        &gateway,
        json!([vault(json!({"token": "hush-wrong"}))]),
        422,
    )
    .await;
    assert!(
        rejected.to_string().contains("`<hidden>` is invalid"),
        "{rejected}"
    );
    let warned =
        put_route_plugins(&gateway, json!([vault(json!({"token": "hush-weak"}))]), 200).await;
    assert!(
        warned.to_string().contains("`<hidden>` is easy"),
        "{warned}"
    );

    // A type error must not quote the value either, which `put_route_plugins` asserts.
    put_route_plugins(&gateway, json!([vault(json!({"pin": "hush"}))]), 422).await;
}

#[tokio::test]
async fn writing_back_mask_keeps_value() {
    let gateway = start_with_vault();
    let written = put_route_plugins(
        &gateway,
        json!(["request-id", vault_with_all_fields()]),
        200,
    )
    .await;
    let again = call_without_leak(&gateway, "PUT route/default/all", written.clone(), 200).await;
    assert_eq!(again["revision"], written["revision"]);
    let export = get_without_leak(&gateway, "export").await;
    for request in ["POST apply", "POST apply?dry_run=true&reload=true"] {
        let applied = call_without_leak(&gateway, request, export.clone(), 200).await;
        assert_eq!(applied["changes"], json!([]), "{request}");
    }
    assert_eq!(stored_plugins(&gateway)[1], vault_with_all_fields());
}

#[tokio::test]
async fn matches_masked_values_in_reordered_lists() {
    let gateway = start_with_vault();
    let account = |user: &str, password: &str| json!({"user": user, "password": password});
    let vault_a = |token: &str| vault(json!({"label": "a", "url": "http://a", "token": token}));
    let vault_b =
        |url: &str, accounts: Value| vault(json!({"label": "b", "url": url, "accounts": accounts}));
    let accounts = json!([account("ann", "hush-ann"), account("bob", "hush-bob")]);
    put_route_plugins(
        &gateway,
        json!([vault_a("hush-a"), vault_b("http://b", accounts)]),
        200,
    )
    .await;

    // The patch reorders the plugins and the accounts, adds one of each, and changes a URL.
    let reordered = |ann: &str, bob: &str, token: &str| {
        let accounts = json!([
            account("bob", bob),
            account("eve", "hush-eve"),
            account("ann", ann)
        ]);
        json!([{"name": "request-id"}, vault_b("http://moved", accounts), vault_a(token)])
    };
    let patch = json!({"plugins": reordered(MASK, MASK, MASK)});
    call_without_leak(&gateway, "PATCH route/default/all", patch, 200).await;
    assert_eq!(
        stored_plugins(&gateway),
        reordered("hush-ann", "hush-bob", "hush-a")
    );
}

#[tokio::test]
async fn omitting_field_removes_its_value() {
    let gateway = start_with_vault();
    let with_token = vault(json!({"label": "a", "token": "hush-a"}));
    put_route_plugins(&gateway, json!([with_token]), 200).await;

    put_route_plugins(&gateway, json!([vault(json!({"label": "a"}))]), 200).await;
    assert_eq!(
        stored_plugins(&gateway),
        json!([vault(json!({"label": "a"}))])
    );
}

#[tokio::test]
async fn rejects_ambiguous_mask() {
    let gateway = start_with_vault();
    let before = json!([vault(
        json!({"token": "hush-token", "keys": ["hush-one", "hush-two"]})
    )]);
    put_route_plugins(&gateway, before.clone(), 200).await;
    for (config, field) in [
        // The mask could stand for either stored key.
        (json!({"keys": [MASK]}), "keys/0"),
        (json!({"keys": [MASK, "hush-three"]}), "keys/0"),
        // The mask is only a part of the value.
        (json!({"token": "<hidden>hush"}), "token"),
    ] {
        let rejected = put_route_plugins(&gateway, json!([vault(config)]), 422).await;
        assert_eq!(pointers(&rejected), [format!("/plugins/0/config/{field}")]);
    }
    assert_eq!(stored_plugins(&gateway), before);
}

#[tokio::test]
async fn rejects_mask_without_stored_value() {
    let gateway = start_with_vault();
    let basic_auth = |users: &str| json!({"name": "basic-auth", "config": {"users": users}});
    let masked = vault(json!({"label": MASK, "token": MASK, "keys": [MASK, "hush-new", MASK]}));
    let rejected = put_route_plugins(&gateway, json!([masked, basic_auth(MASK)]), 422).await;
    // One error each for `token`, the two keys and `users`. `label` is not sensitive.
    let errors = rejected["errors"].to_string();
    assert_eq!(errors.matches("no stored value").count(), 4, "{errors}");

    // The flag does not turn an export into a backup.
    let export = json!({"routes": [catch_all_route(json!([basic_auth(MASK)]))]});
    call_without_leak(&gateway, "POST apply?restore=true", export, 422).await;
}

#[tokio::test]
async fn rejects_mask_without_stored_value_in_required_field() {
    let gateway = start_with_vault();

    let required = vault(json!({"accounts": [{"user": "ann", "password": MASK}]}));
    let rejected = put_route_plugins(&gateway, json!([required]), 422).await;
    assert!(
        rejected.to_string().contains("no stored value"),
        "{rejected}"
    );
}

#[tokio::test]
async fn rollout_keeps_masked_values() {
    let gateway = start_with_vault();
    let plugin = |label: &str, token: &str| json!([vault(json!({"label": label, "token": token}))]);
    put_route_plugins(&gateway, plugin("old", "hush-token"), 200).await;
    let files = json!({"changes": {"routes": [catch_all_route(plugin("new", MASK))]}});
    let first = call_without_leak(&gateway, "POST rollout/apply", files.clone(), 200).await;
    // The same files start no second rollout, because the mask resolves to the same value.
    let second = call_without_leak(&gateway, "POST rollout/apply", files, 200).await;
    assert_eq!(second["started"], json!([]));
    let promote = format!("POST rollout/{}/promote", first["started"][0]);
    call_without_leak(&gateway, &promote, Value::Null, 200).await;
    assert_eq!(stored_plugins(&gateway), plugin("new", "hush-token"));
}

#[test]
fn cli_preserves_client_secret_without_showing_it() {
    let gateway = start_with_vault();
    let admin = format!("http://{}", gateway.admin_addr());
    let dir = TestDir::new().env("DGATE_ADMIN_API", &admin);
    let run = |line: &str| {
        let output = dir.run(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(output.code, Some(0), "{line}: {output:?}");
        assert!(
            !format!("{}{}", output.stdout, output.stderr).contains("hush"),
            "{line}: {output:?}"
        );
        output
    };

    // `run` asserts that no command prints a secret. The undo reverts the mistaken secret.
    let add = "plugin add route all oidc issuer=http://127.0.0.1:9 client_id=app client_secret=hush-typed";
    run(add);
    run(add);
    run("plugin add route all request-id --before oidc");
    run("plugin set route all oidc client_id=other");
    run("plugin set route all oidc client_secret=hush-mistake");
    run(&format!("undo {}", gateway.control().state().revision()));

    // An export can be checked, compared and applied without losing the secret.
    dir.write("export.yaml", &run("export").stdout);
    assert!(
        run("check export.yaml")
            .stderr
            .contains("`<hidden>` is not checked")
    );
    run("diff -f export.yaml --exit-code");
    run("apply -f export.yaml");
    let config = json!({"issuer": "http://127.0.0.1:9", "client_id": "other", "client_secret": "hush-typed"});
    assert_eq!(stored_plugins(&gateway)[1]["config"], config);
}

#[tokio::test]
async fn rejects_unix_socket_in_plugin_url() {
    let gateway = start_with_vault();
    for url in ["unix:/missing/a.sock", "unix://missing.sock/a"] {
        let rejected = put_route_plugins(&gateway, json!([vault(json!({"url": url}))]), 422).await;
        assert_eq!(pointers(&rejected), ["/plugins/0/config/url"]);
    }
}

/// Whether a file below `path` contains `text`.
fn is_on_disk(path: &std::path::Path, text: &str) -> bool {
    let Ok(mut entries) = path.read_dir() else {
        let bytes = std::fs::read(path).unwrap_or_default();
        return String::from_utf8_lossy(&bytes).contains(text);
    };
    entries.any(|entry| is_on_disk(&entry.unwrap().path(), text))
}

#[tokio::test]
async fn values_stay_sealed_and_masked_after_schema_is_removed_during_restart() {
    let config = |schema: &str| {
        let hook = "export const requestHandler = (ctx) => new Response(ctx.config.token);";
        let module = json!({"name": "m", "source": format!("{schema}{hook}")});
        let json = json!({
            "version": 1, "log": {"format": "json"}, "storage": {"path": "data"},
            "admin": {"listen": "127.0.0.1:0"}, "proxy": {"listen": "127.0.0.1:0"},
            "resources": {"modules": [module]},
        });
        json.to_string()
    };
    let schema =
        "export const configSchema = { properties: { token: { writeOnly: true }, note: {} } };";
    let gateway = TestDir::new()
        .file("dgate.yaml", &config(schema))
        .serve(&[]);
    let entry = json!({"name": "module/m", "config": {"token": "hush-token", "note": "visible"}});
    let large_secret = "hush-client".repeat(500);
    let oidc =
        json!({"issuer": "http://127.0.0.1:9", "client_id": "app", "client_secret": large_secret});
    let routes = json!({"routes": [
        {"name": "module", "paths": ["/module"], "plugins": [entry]},
        {"name": "login", "paths": ["/found-on-disk"], "plugins": [{"name": "oidc", "config": oidc}, "mock"]},
    ]});
    let applied = gateway.call_api("POST", "apply", Some(routes)).await;
    assert_eq!(applied.status, 200, "{}", applied.text());

    let dir = gateway.kill();
    assert!(is_on_disk(&dir.path().join("data"), "found-on-disk"));
    assert!(!is_on_disk(&dir.path().join("data"), "hush"));

    let gateway = dir.file("dgate.yaml", &config("")).serve(&[]);
    let revision = format!("revision/{}", applied.json()["revision"]);
    for path in ["route/default/module", "export", revision.as_str()] {
        let text = gateway.call_api("GET", path, None).await.text();
        assert!(!text.contains("hush") && text.contains("visible"), "{text}");
    }
    let export = gateway.call_api("GET", "export", None).await.json();
    let applied = gateway.call_api("POST", "apply", Some(export)).await;
    assert_eq!(applied.json()["changes"], json!([]));
    let reply = dgate_tests::gateway::call(gateway.addr(), "GET", "/module", &[], None).await;
    assert_eq!(reply.text(), "hush-token");
}
