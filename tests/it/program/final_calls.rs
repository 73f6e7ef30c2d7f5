//! Each of the builder's final calls applies a setting of the configuration, or rejects it.

use super::{fetch, request};
use dgate::{Admin, Builder, DGate, Exchange};
use dgate_tests::client::{DEADLINE, get, poll_until};
use dgate_tests::gateway::call;
use dgate_tests::process::ReservedPort;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tower::ServiceExt;
use tracing_subscriber::util::SubscriberInitExt;

const ANY_PORT: &str = "127.0.0.1:0";
const KEY: &str = "the-key-of-the-configuration";
const OTHER_KEY: &str = "the-key-of-the-application";

fn builder(mut config: Value) -> Builder {
    config["version"] = 1.into();
    config["proxy"]["listen"] = ANY_PORT.into();
    config["proxy"]["workers"] = 1.into();
    DGate::builder().config_yaml(config.to_string(), &[])
}

fn key_auth(key: &str) -> Value {
    json!({"type": "key", "keys": [{"name": "ops", "key": key}]})
}

/// The statuses of a read without a key, with [`KEY`] and with [`OTHER_KEY`].
async fn read_statuses(admin: SocketAddr) -> Vec<u16> {
    let mut statuses = vec![get(admin, "/api/v1/route").await.status];
    for key in [KEY, OTHER_KEY] {
        let headers = [("X-DGate-Key", key)];
        statuses.push(
            call(admin, "GET", "/api/v1/route", &headers, None)
                .await
                .status,
        );
    }
    statuses
}

#[tokio::test]
async fn admin_in_code_overrides_only_what_it_sets() {
    let config = json!({"admin": {"auth": key_auth(KEY), "watch_only": true}});
    for (admin, key, expected) in [
        (Admin::on(ANY_PORT), KEY, [401, 200, 401]),
        (
            Admin::on(ANY_PORT).token(OTHER_KEY),
            OTHER_KEY,
            [401, 401, 200],
        ),
    ] {
        let running = builder(config.clone()).admin(admin.clone());
        let running = running.start_embedded().await.unwrap();
        let built = builder(config.clone()).build().await.unwrap();
        let of_built = admin.start(&built).await.unwrap();
        for address in [running.admin_address().unwrap(), of_built.address()] {
            assert_eq!(read_statuses(address).await, expected);
            let headers = [("X-DGate-Key", key)];
            let write = call(
                address,
                "PUT",
                "/api/v1/namespace/a",
                &headers,
                Some(json!({})),
            );
            assert_eq!(write.await.status, 403);
        }
        running.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn reload_rotates_the_keys_of_an_admin_in_code() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("dgate.json");
    let write_config = |key: &str| {
        let proxy = json!({"listen": ANY_PORT, "workers": 1});
        let config = json!({"version": 1, "proxy": proxy, "admin": {"auth": key_auth(key)}});
        std::fs::write(&file, config.to_string()).unwrap();
    };
    write_config(KEY);
    let builder = DGate::builder()
        .config_file(&file)
        .admin(Admin::on(ANY_PORT));
    let gateway = builder.start_embedded().await.unwrap();
    let admin = gateway.admin_address().unwrap();

    write_config(OTHER_KEY);
    let reload = call(
        admin,
        "POST",
        "/api/v1/reload",
        &[("X-DGate-Key", KEY)],
        None,
    )
    .await;
    assert_eq!(reload.status, 200, "{}", reload.text());
    assert_eq!(read_statuses(admin).await, [401, 401, 200]);
    gateway.shutdown().await.unwrap();
}

#[tokio::test]
async fn serve_makes_backups() {
    let dir = tempfile::tempdir().unwrap();
    let backups = dir.path().join("backups");
    let config = json!({
        "log": {"level": "error", "access": false},
        "storage": {"path": dir.path().join("data")},
        "backups": {"path": backups, "passphrase": "correct horse"},
        "resources": {"namespaces": [{"name": "declared"}]},
    });
    let (stop, stopped) = oneshot::channel::<()>();
    let builder = builder(config).with_graceful_shutdown(async { drop(stopped.await) });
    let serving = tokio::spawn(builder.serve(ANY_PORT));
    poll_until(DEADLINE, "a backup", async || {
        let mut files = std::fs::read_dir(&backups).into_iter().flatten();
        files.any(|file| {
            file.unwrap()
                .path()
                .extension()
                .is_some_and(|end| end == "backup")
        })
    })
    .await;
    drop(stop);
    serving.await.unwrap().unwrap();
}

#[tokio::test]
async fn settings_that_a_call_cannot_apply_are_errors() {
    let dir = tempfile::tempdir().unwrap();
    let storage = json!({"path": dir.path().join("data")});
    let backups = json!({"path": dir.path().join("backups"), "passphrase": "correct horse"});
    let authority = ReservedPort::any();
    let acme = json!({"directory": format!("https://{}/directory", authority.addr())});
    let acme =
        json!({"storage": storage, "proxy": {"tls": {"listen": "127.0.0.2:0", "acme": acme}}});
    let log = json!({"log": {"level": "debug"}});
    for (name, config) in [
        ("backups", json!({"storage": storage, "backups": backups})),
        ("telemetry", json!({"telemetry": {}})),
        ("proxy.tls.acme", acme.clone()),
        ("log.level", log.clone()),
        ("log.format", json!({"log": {"format": "ecs"}})),
        ("reload", json!({"reload": "watch"})),
    ] {
        let error = builder(config).build().await.unwrap_err().to_string();
        assert!(
            error.contains(&format!("`build()` cannot apply `{name}`")),
            "{error}"
        );
    }
    let error = builder(acme).serve(ANY_PORT).await.unwrap_err().to_string();
    assert!(
        error.contains("`serve(…)` cannot apply `proxy.tls.acme`"),
        "{error}"
    );
    let error = builder(log).start_embedded().await.unwrap_err().to_string();
    assert!(
        error.contains("`start_embedded()` cannot apply `log.level`"),
        "{error}"
    );
    let error = DGate::builder()
        .demo(true)
        .build()
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("`build()` cannot apply `demo(…)`"),
        "{error}"
    );
}

#[tokio::test]
async fn dropped_gateway_keeps_its_quota() {
    let dir = tempfile::tempdir().unwrap();
    let quota = json!({"limit": 2, "period": "month", "by": "global"});
    let plugins = json!([{"name": "rate-limit", "config": quota}, "mock"]);
    let config = json!({
        "storage": {"path": dir.path().join("data")},
        "resources": {"routes": [{"name": "a", "paths": ["/"], "plugins": plugins}]},
    });
    for expected in [200, 200, 429] {
        let gateway = builder(config.clone()).build().await.unwrap();
        let Ok(response) = gateway.oneshot(request("GET", "/", "")).await;
        assert_eq!(response.status(), expected);
    }
}

#[tokio::test]
async fn axum_handler_extracts_the_exchange() {
    let handler = axum::routing::get(async |ctx: Exchange| ctx.param("id").unwrap().to_owned());
    let builder = DGate::builder().route("/users/{id}", handler);
    assert_eq!(fetch(builder, "/users/7").await.body(), "7");

    let outside: axum::Router =
        axum::Router::new().route("/", axum::routing::get(async |_: Exchange| "ok"));
    let Ok(response) = outside.oneshot(request("GET", "/", "")).await;
    assert_eq!(response.status(), 500);
}

#[tokio::test]
async fn built_gateway_applies_its_access_log_setting() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(Arc::new(file.reopen().unwrap()));
    let _logging = subscriber.finish().set_default();
    let builder = builder(json!({"log": {"access": "errors"}}))
        .route("/good", axum::routing::get(async || "ok"))
        .route(
            "/bad",
            axum::routing::get(async || http::StatusCode::INTERNAL_SERVER_ERROR),
        );
    fetch(builder.clone(), "/good").await;
    fetch(builder, "/bad").await;

    let log = std::fs::read_to_string(file.path()).unwrap();
    let records: Vec<_> = log
        .lines()
        .filter(|line| line.contains("dgate::access"))
        .collect();
    assert_eq!(records.len(), 1, "{log}");
    assert!(records[0].contains("/bad"), "{log}");
}

#[tokio::test]
async fn own_subscriber_gets_no_hidden_client_address() {
    const NAME: &str = "program::final_calls::own_subscriber_gets_no_hidden_client_address";
    const CALL: &str = "TEST_FINAL_CALL";
    // The subscriber and the setting are process-wide, so the test runs itself in child processes.
    let Ok(final_call) = std::env::var(CALL) else {
        for final_call in ["start", "start_embedded"] {
            let mut child = tokio::process::Command::new(std::env::current_exe().unwrap());
            child.args(["--exact", NAME]).env(CALL, final_call);
            let output = child.output().await.unwrap();
            let stdout = String::from_utf8_lossy(&output.stdout);
            assert!(stdout.contains("1 passed"), "{final_call}: {output:?}");
        }
        return;
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(Arc::new(file.reopen().unwrap()));
    subscriber.with_ansi(false).finish().init();
    let admin = json!({"listen": ANY_PORT, "auth": key_auth(KEY)});
    let builder = builder(json!({"log": {"client": "none"}, "admin": admin}));
    let gateway = if final_call == "start" {
        builder.start().await.unwrap()
    } else {
        builder.start_embedded().await.unwrap()
    };
    let admin = gateway.admin_address().unwrap();
    assert_eq!(get(gateway.addresses()[0], "/").await.status, 404);
    assert_eq!(get(admin, "/api/v1/route").await.status, 401);
    gateway.shutdown().await.unwrap();

    let log = std::fs::read_to_string(file.path()).unwrap();
    for target in ["dgate::access", "dgate::audit"] {
        assert!(log.contains(target), "{target}: {log}");
    }
    for field in [" client=", " peer="] {
        assert!(!log.contains(field), "{field}: {log}");
    }
}

/// A tonic server is such a service: it has its own body type, and sees only the extensions.
#[tokio::test]
async fn tower_service_finds_the_peer_in_the_extensions() {
    let service = tower::service_fn(|req: dgate::Request| async move {
        let ctx = req.extensions().get::<Exchange>().unwrap();
        let peer = ctx.client().peer.unwrap().to_string();
        let body = http_body_util::Full::new(bytes::Bytes::from(peer));
        Ok::<_, std::convert::Infallible>(http::Response::new(body))
    });
    let builder = DGate::builder()
        .route("/shop.Orders/**", service)
        .listen(ANY_PORT);
    let gateway = builder.start_embedded().await.unwrap();

    let mut client = TcpStream::connect(gateway.addresses()[0]).await.unwrap();
    let peer = client.local_addr().unwrap().to_string();
    let head = b"POST /shop.Orders/Get HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    client.write_all(head).await.unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).await.unwrap();
    assert!(response.contains(&peer), "{response}");
    drop(client);
    gateway.shutdown().await.unwrap();
}
