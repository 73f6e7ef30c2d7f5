//! Tests of the guard against routes that expose the gateway's own Admin API without
//! authentication.

use super::{ROUTE_PATH, SERVICE_PATH, gateway};
use dgate_tests::client::{Reply, get};
use dgate_tests::gateway::{TestGateway, call, call_api, proxy_to};
use dgate_tests::process::{Process, ReservedPort, TestDir};
use serde_json::{Value, json};

const WARNING: &str = "has the address of the Admin API";
const STATUS_PROBLEM: &str = "1 route leads to the Admin API";

/// The guard treats a write with this parameter as the restore of a backup, and only warns.
const RESTORE: &str = "apply?restore=true";

/// How the Admin API treats a change: `Warned` and `Rejected` come with [`WARNING`].
#[derive(Debug, PartialEq)]
enum Verdict {
    Accepted,
    Warned,
    Rejected,
}
use Verdict::{Accepted, Rejected, Warned};

fn verdict(reply: &Reply) -> Verdict {
    match (reply.status, reply.text().contains(WARNING)) {
        (200 | 201, false) => Accepted,
        (200 | 201, true) => Warned,
        (422, true) => Rejected,
        _ => panic!("{}", reply.text()),
    }
}

async fn verdict_of_patch(gateway: &TestGateway, path: &str, fields: Value) -> Verdict {
    verdict(&gateway.admin("PATCH", path, Some(fields)).await)
}

async fn verdict_of_post(gateway: &TestGateway, endpoint: &str, body: Value) -> Verdict {
    verdict(
        &gateway
            .admin("POST", &format!("/api/v1/{endpoint}"), Some(body))
            .await,
    )
}

fn admin_url(gateway: &TestGateway) -> String {
    format!("http://{}", gateway.admin_addr())
}

#[tokio::test]
async fn rejects_every_spelling_of_admin_address() {
    let gateway = gateway();
    let port = gateway.admin_addr().port();
    for host in [
        "127.0.0.1",
        "LocalHost",
        "localhost.",
        "a.localhost",
        "0.0.0.0",
        "[::ffff:127.0.0.1]",
    ] {
        // The first URL is the proxy's, which is allowed. Every URL must be checked.
        let fields = json!({"urls": [gateway.url(), format!("http://{host}:{port}/api")]});
        assert_eq!(
            verdict_of_patch(&gateway, SERVICE_PATH, fields).await,
            Rejected,
            "{host}"
        );
    }
}

#[tokio::test]
async fn accepts_addresses_that_resemble_admin_address() {
    let gateway = gateway();
    let port = gateway.admin_addr().port();
    let dir = TestDir::new();
    // The same host with another port, and a socket path that ends with the Admin API's port.
    for url in [
        gateway.url(),
        format!("unix:{}/{port}", dir.path().display()),
    ] {
        assert_eq!(
            verdict_of_patch(&gateway, SERVICE_PATH, json!({"urls": [url]})).await,
            Accepted,
            "{url}"
        );
    }
}

#[tokio::test]
async fn requires_auth_on_every_route_to_admin_api() {
    let gateway = gateway();
    let urls = [admin_url(&gateway)];
    let bundle = json!({
        "services": [
            {"name": "admin", "urls": urls},
            {"name": "health", "urls": [format!("{}/healthz", urls[0])]},
            {"name": "api", "urls": [format!("{}/api/v1/namespace", urls[0])]},
            {"name": "with-auth", "urls": urls, "plugins": ["basic-auth"]},
            {"name": "with-fallback", "urls": [gateway.url()], "circuit_breaker": {"fallback": {"service": "admin"}}},
        ],
        "consumers": [{"name": "guest", "credentials": [{"key": "the-key-of-guests"}]}],
        "modules": [
            {"name": "before", "source": "export function requestModifier() {}"},
            {"name": "after", "source": "export function responseModifier() {}"},
        ],
    });
    gateway.apply(bundle).await;
    let split = json!({"name": "traffic-split", "config": {"rules": [{"backends": [{"service": "with-auth"}]}]}});
    let mirror = json!({"name": "mirror", "config": {"service": "admin"}});
    let optional_auth = json!({"name": "key-auth", "config": {"anonymous": "guest"}});
    let allow_staff = json!({"name": "acl", "config": {"allow": ["staff"]}});
    let deny_banned = json!({"name": "acl", "config": {"deny": ["banned"]}});
    let add_key = json!({"name": "request-transform", "config": {"add": {"headers": {"apikey": "the-key-of-guests"}}}});
    let forward_auth = json!({"name": "forward-auth", "config": {"address": gateway.url()}});

    // Each row patches the route in a dry run, so the rows are independent.
    for (fields, expected) in [
        // The route reaches the Admin API directly, as a fallback, by a split or as a mirror.
        (json!({"service": "admin"}), Rejected),
        (json!({"service": "with-fallback"}), Rejected),
        (
            json!({"plugins": [split], "tags": ["opens:with-auth"]}),
            Rejected,
        ),
        (json!({"plugins": [mirror]}), Rejected),
        // Clients without a key pass as `guest`.
        (
            json!({"service": "admin", "plugins": [optional_auth]}),
            Rejected,
        ),
        // A response hook cannot authenticate clients. A request hook might, so it gets a warning.
        (json!({"service": "admin", "modules": ["after"]}), Rejected),
        (json!({"service": "admin", "modules": ["before"]}), Warned),
        // `guest` is not in the allowed group.
        (
            json!({"service": "admin", "plugins": [optional_auth, allow_staff]}),
            Accepted,
        ),
        // Another server authenticates clients.
        (
            json!({"service": "admin", "plugins": [forward_auth]}),
            Accepted,
        ),
        // Status pages are safe to expose.
        (json!({"service": "admin", "paths": ["/readyz"]}), Accepted),
        // `guest` is not in the denied group.
        (
            json!({"service": "admin", "plugins": [optional_auth, deny_banned]}),
            Rejected,
        ),
        // The route supplies the key itself.
        (
            json!({"service": "admin", "plugins": [add_key, "key-auth"]}),
            Rejected,
        ),
        // `mock` responds in place of the service.
        (json!({"service": "admin", "plugins": ["mock"]}), Accepted),
        // After the service's base path, `/metrics` is not a status page.
        (json!({"service": "api", "paths": ["/metrics"]}), Rejected),
        (
            json!({"service": "api", "upstream_path": "/metrics"}),
            Rejected,
        ),
        // The upstream path is `/healthz`.
        (
            json!({"service": "health", "paths": ["/up"], "strip_path": true}),
            Accepted,
        ),
        // The route's own service or the route requires a credential.
        (json!({"service": "with-auth"}), Accepted),
        (
            json!({"plugins": [split, "key-auth"], "tags": ["opens:with-auth"]}),
            Accepted,
        ),
    ] {
        let path = format!("{ROUTE_PATH}?dry_run=true");
        assert_eq!(
            verdict_of_patch(&gateway, &path, fields.clone()).await,
            expected,
            "{fields}"
        );
    }
}

#[tokio::test]
async fn rejects_removing_anonymous_consumer_from_denied_group() {
    let gateway = gateway();
    let mut bundle = proxy_to(admin_url(&gateway));
    bundle["consumers"] = json!([{"name": "guest", "groups": ["anonymous"]}]);
    bundle["routes"][0]["plugins"] = json!([
        {"name": "key-auth", "config": {"anonymous": "guest"}},
        {"name": "acl", "config": {"deny": ["anonymous"]}},
    ]);
    assert_eq!(verdict_of_post(&gateway, "apply", bundle).await, Accepted);

    // Without the group, clients that have no key would pass the ACL as `guest`.
    let change = json!({"consumers": [{"name": "guest"}]});
    assert_eq!(verdict_of_post(&gateway, "apply", change).await, Rejected);
}

#[tokio::test]
async fn requires_auth_throughout_rollout() {
    let gateway = gateway();
    let namespace = "/api/v1/namespace/default";
    let changes = json!({"services": [{"name": "svc", "urls": [admin_url(&gateway)]}]});
    let rollout =
        json!({"namespace": "default", "changes": changes, "steps": ["50%"], "interval": "1h"});

    // The rollout would send the unauthenticated route to the Admin API.
    assert_eq!(
        verdict_of_post(&gateway, "rollout", rollout.clone()).await,
        Rejected
    );

    // With authentication on the namespace, the rollout starts. The plugin then cannot be removed.
    verdict_of_patch(&gateway, namespace, json!({"plugins": ["key-auth"]})).await;
    assert_eq!(
        verdict_of_post(&gateway, "rollout", rollout).await,
        Accepted
    );
    assert_eq!(
        verdict_of_patch(&gateway, namespace, json!({"plugins": []})).await,
        Rejected
    );
}

#[tokio::test]
async fn restored_open_route_does_not_block_writes() {
    let gateway = gateway();
    let mut bundle = proxy_to(admin_url(&gateway));
    let bypass = "apply?bypass_document_validation=true";
    assert_eq!(
        verdict_of_post(&gateway, bypass, bundle.clone()).await,
        Rejected
    );
    assert_eq!(
        verdict_of_post(&gateway, RESTORE, bundle.clone()).await,
        Warned
    );

    // Later writes succeed, with a warning if they touch the route.
    assert_eq!(
        verdict_of_post(&gateway, "apply", json!({"consumers": [{"name": "ann"}]})).await,
        Accepted
    );
    bundle["consumers"] = json!([{"name": "bob"}]);
    assert_eq!(verdict_of_post(&gateway, "apply", bundle).await, Warned);
    assert_eq!(
        verdict_of_patch(&gateway, ROUTE_PATH, json!({"paths": ["/api/**"]})).await,
        Warned
    );
}

#[tokio::test]
async fn restored_or_rolled_back_route_is_out_of_service() {
    let gateway = gateway();
    let open_route = proxy_to(admin_url(&gateway));
    assert_eq!(verdict_of_post(&gateway, RESTORE, open_route).await, Warned);
    let status = async || get(gateway.addr(), "/api/v1/status").await.status;
    assert_eq!(status().await, 503);

    assert_eq!(
        verdict_of_patch(&gateway, ROUTE_PATH, json!({"plugins": ["key-auth"]})).await,
        Accepted
    );
    assert_eq!(
        verdict_of_patch(&gateway, ROUTE_PATH, json!({"plugins": []})).await,
        Rejected
    );
    assert_eq!(status().await, 401);
    // Revision 2 is the restored route without authentication.
    assert_eq!(
        verdict_of_post(&gateway, "rollback", json!({"to": 2})).await,
        Warned
    );
    assert_eq!(status().await, 503);
}

#[tokio::test]
async fn file_may_only_repeat_a_stored_route_until_admin_auth_is_set() {
    const KEY: &str = "0123456789abcdef0123456789abcdef";
    let port = ReservedPort::any();
    let resources = proxy_to(format!("http://{}", port.addr()));
    let empty =
        json!({"version": 1, "admin": {"listen": port.addr()}, "storage": {"path": "data"}});
    let mut config = empty.clone();
    config["resources"] = resources.clone();

    // As new input, the route is an error at startup, for `dgate check` and in a reload.
    let dir = TestDir::new().file("dgate.yaml", &config.to_string());
    for command in [&["serve", "-c", "dgate.yaml"][..], &["check", "dgate.yaml"]] {
        let output = dir.run(command);
        assert_eq!(output.code, Some(78), "{output:?}");
        assert!(format!("{output:?}").contains(WARNING), "{output:?}");
    }
    let process = Process::start(empty);
    process.reload(config.clone());
    process.wait_for_line("the old configuration stays active");
    assert_eq!(get(process.addr(), "/api/v1/status").await.status, 404);

    // Once it is stored, the file may contain it.
    let restored = call_api(port.addr(), "POST", RESTORE, Some(resources)).await;
    assert_eq!(verdict(&restored), Warned);
    let process = process.kill().serve(&[]);
    process.wait_for_line(WARNING);
    let has_condition = async || {
        let status = call(
            port.addr(),
            "GET",
            "/api/v1/status",
            &[("x-dgate-key", KEY)],
            None,
        )
        .await;
        assert_eq!(status.status, 200);
        status.text().contains(STATUS_PROBLEM)
    };
    assert!(has_condition().await);
    assert_eq!(get(process.addr(), "/api/v1/status").await.status, 503);

    // One reload can add both authentication and another such route.
    config["admin"]["auth"] = json!({"type": "key", "keys": [{"name": "ann", "key": KEY}]});
    let routes = config["resources"]["routes"].as_array_mut().unwrap();
    routes.push(json!({"name": "second", "paths": ["/second"], "service": "svc"}));
    process.reload(config.clone());
    process.wait_for_line("reloaded");
    assert!(!has_condition().await);

    config["admin"].as_object_mut().unwrap().remove("auth");
    process.reload(config);
    process.wait_for_line("before you remove `admin.auth`");
    assert_eq!(get(process.addr(), "/api/v1/status").await.status, 401);

    // A restart cannot be rejected, so it takes the routes out of service.
    let process = process.kill().serve(&[]);
    assert_eq!(get(process.addr(), "/api/v1/status").await.status, 503);
}

#[tokio::test]
async fn admin_api_that_starts_later_closes_the_routes_to_it() {
    let port = ReservedPort::any();
    let resources = proxy_to(format!("http://{}", port.addr()));
    let config = json!({"version": 1, "resources": resources}).to_string();
    let gateway = dgate::DGate::builder()
        .config_yaml(config, &[])
        .build()
        .await
        .unwrap();
    let _admin = dgate::Admin::on(port.addr().to_string())
        .start(&gateway)
        .await
        .unwrap();
    let request = http::Request::get("/api/v1/status").header("host", "localhost");
    let request = request.body(dgate::Body::empty()).unwrap();
    let response = tower::ServiceExt::oneshot(gateway, request).await.unwrap();
    assert_eq!(response.status(), 503);
}

#[test]
fn import_rejects_admin_route() {
    let port = ReservedPort::any();
    let v1_config = json!({"version": "v1", "storage": {"type": "memory"},
    "admin": {"host": "127.0.0.1", "port": port.addr().port()},
    "proxy": {"init_resources": {
        "namespaces": [{"name": "default"}],
        "services": [{"name": "admin", "namespace": "default", "urls": [format!("http://{}", port.addr())]}],
        "routes": [{"name": "admin", "namespace": "default", "paths": ["/*"], "methods": ["*"], "service": "admin"}],
    }}});
    let output = TestDir::new()
        .file("old.json", &v1_config.to_string())
        .run(&["import", "old.json", "--from", "dgate1"]);
    assert_eq!(output.code, Some(78), "{output:?}");
    assert!(output.stderr.contains(WARNING), "{output:?}");
}
