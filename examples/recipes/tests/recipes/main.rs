//! Runs each example as a process.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod discovery;
mod without_sockets;

use dgate_tests::client::{DEADLINE, get};
use dgate_tests::gateway::{call, proxy_to};
use dgate_tests::process::TestDir;
use dgate_tests::upstream::TestUpstream;
use hmac::{Hmac, KeyInit, Mac};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};

fn config(resources: Value) -> String {
    let any_port = json!({"listen": "127.0.0.1:0"});
    json!({"version": 1, "log": {"format": "json"}, "proxy": any_port, "admin": any_port, "resources": resources}).to_string()
}

fn example_dir(program: &str, resources: Value) -> TestDir {
    TestDir::new()
        .program(program)
        .file("dgate.yaml", &config(resources))
}

#[tokio::test]
async fn layers_apply_to_errors_and_signals_are_handled() {
    let mut process = example_dir(env!("CARGO_BIN_EXE_middleware"), json!({})).serve(&[]);
    let origin = "https://shop.example";
    let headers = [("Origin", origin), ("Accept-Encoding", "gzip")];
    let reply = call(process.addr(), "GET", "/nowhere", &headers, None).await;
    assert_eq!(reply.status, 404);
    assert_eq!(reply.header("access-control-allow-origin"), Some(origin));
    assert_eq!(reply.header("content-encoding"), Some("gzip"));
    assert!(process.wait_for_line("/nowhere").contains("no_route"));

    let upstream = TestUpstream::echo();
    process
        .dir()
        .write("dgate.yaml", &config(proxy_to(upstream.url())));
    process.signal("HUP");
    process.wait_for_line("configuration file reloaded");
    assert_eq!(get(process.addr(), "/").await.status, 200);
    assert_eq!(get(process.admin_addr(), "/readyz").await.status, 200);
    process.signal("TERM");
    assert_eq!(process.wait(DEADLINE), Some(0));
}

#[tokio::test]
async fn only_users_with_a_session_reach_the_upstream() {
    let upstream = TestUpstream::echo();
    let dir = example_dir(env!("CARGO_BIN_EXE_login"), proxy_to(upstream.url()));
    let process = dir.env("PASSWORD", "secret").serve(&[]);
    let addr = process.addr();
    let log_in = async |password: &str| {
        let body = json!({"user": "ann", "password": password});
        call(
            addr,
            "POST",
            "/login",
            &[("Content-Type", "application/json")],
            Some(body),
        )
        .await
    };
    assert_eq!(get(addr, "/app").await.status, 401);
    assert_eq!(log_in("wrong").await.status, 401);
    let reply = log_in("secret").await;
    let (cookie, _) = reply.header("set-cookie").unwrap().split_once(';').unwrap();
    let headers = [("Cookie", cookie), ("X-User", "root")];
    assert_eq!(call(addr, "GET", "/app", &headers, None).await.status, 200);
    assert_eq!(upstream.requests()[0].header("x-user"), Some("ann"));
    call(addr, "DELETE", "/login", &headers, None).await;
    assert_eq!(call(addr, "GET", "/app", &headers, None).await.status, 401);
}

#[tokio::test]
async fn tenant_upstream_receives_a_valid_signature() {
    let upstream = TestUpstream::echo();
    let process = example_dir(env!("CARGO_BIN_EXE_signing"), json!({}))
        .env("SIGNING_KEY", "secret")
        .env("ACME_URL", &upstream.url())
        .serve(&[]);
    assert_eq!(get(process.addr(), "/tenants/other/x").await.status, 404);
    assert_eq!(get(process.addr(), "/tenants/acme/x?y").await.status, 200);
    let received = upstream.requests().remove(0);
    let at = received.header("x-signed-at").unwrap();
    let mut key = Hmac::<sha2::Sha256>::new_from_slice(b"secret").unwrap();
    key.update(format!("{at} GET {}{}", upstream.url(), received.uri).as_bytes());
    let expected = data_encoding::HEXLOWER.encode(&key.finalize().into_bytes());
    assert_eq!(received.header("x-signature"), Some(&*expected));
    // A killed process would leave its database behind.
    let mut process = process;
    process.signal("TERM");
    assert_eq!(process.wait(DEADLINE), Some(0));
}

#[tokio::test]
async fn application_handlers_and_upstreams_share_a_listener() {
    let upstream = TestUpstream::echo();
    // The application has its own listener and log.
    let config = json!({"version": 1, "resources": proxy_to(upstream.url())});
    let dir = TestDir::new()
        .program(env!("CARGO_BIN_EXE_handlers"))
        .file("dgate.yaml", &config.to_string());
    let process = dir.env("LISTEN", "127.0.0.1:0").spawn_serve(&[]);
    let line = process.wait_for_line("listening on");
    let addr = line.rsplit(' ').next().unwrap().parse().unwrap();
    assert_eq!(get(addr, "/healthz").await.text(), "ok\n");
    assert_eq!(
        get(addr, "/users/7").await.text(),
        "user 7 of shop, for 127.0.0.1\n"
    );
    assert_eq!(get(addr, "/app").await.status, 200);
    assert_eq!(
        upstream.requests()[0].header("x-forwarded-for"),
        Some("127.0.0.1")
    );
}

/// Prepares the `pool` example with a mock Redis server that counts commands and accepts only one
/// connection.
fn with_quota(requests: Value) -> TestDir {
    let redis = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = redis.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let (stream, _) = redis.accept().unwrap();
        for (count, _) in (1..).zip(BufReader::new(&stream).lines().map_while(Result::ok)) {
            write!(&stream, ":{count}\r\n").unwrap();
        }
    });
    let plugins = json!([{"name": "quota", "config": {"requests": requests}}, {"name": "mock"}]);
    let route = json!({"name": "all", "paths": ["/**"], "plugins": plugins});
    let resources = json!({"namespaces": [{"name": "default"}], "routes": [route]});
    example_dir(env!("CARGO_BIN_EXE_pool"), resources).env("REDIS", &address)
}

#[tokio::test]
async fn serve_and_dev_use_the_plugin_with_its_pool() {
    for start in [TestDir::serve, TestDir::dev] {
        let process = start(with_quota(json!(2)), &[]);
        for status in [200, 200, 429] {
            assert_eq!(get(process.addr(), "/").await.status, status);
        }
    }
}

#[test]
fn check_validates_the_plugin_config() {
    for (requests, code) in [(json!(2), 0), (json!("many"), 78)] {
        let output = with_quota(requests).run(&["check", "dgate.yaml"]);
        assert_eq!(output.code, Some(code), "{output:?}");
    }
}

#[test]
fn module_tests_can_use_the_plugin() {
    let test = r#"
        import { expect, gateway, test } from "dgate/test";
        test("quota", async () => {
          const modules = [{ source: "export const requestHandler = () => 'ok'" }];
          const route = { plugins: [{ name: "quota", config: { requests: 0 } }] };
          expect((await gateway({ modules, route }).fetch("/")).status).toBe(429);
        });"#;
    let output = with_quota(json!(0))
        .file("quota.test.js", test)
        .run(&["module", "test"]);
    assert_eq!(output.code, Some(0), "{output:?}");
}
