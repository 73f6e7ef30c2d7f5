//! Where the credentials of a provider come from, and where they must not appear.

use super::apis::{SESSION, TOKEN};
use super::{DnsFixture, PROVIDERS, variables};
use crate::acme::dgate;
use dgate_tests::client::get;
use dgate_tests::process::TestDir;
use futures_util::future::join_all;
use serde_json::{Value, json};

const WRONG: &str = "a-token-that-was-revoked";

fn check(dir: TestDir, hook: Value) -> (Option<i32>, String) {
    let tls = json!({"listen": "127.0.0.1:0", "acme": {"dns_hook": hook}});
    let config = json!({"version": 1, "storage": {}, "proxy": {"tls": tls}});
    let output = dir
        .file("dgate.yaml", &config.to_string())
        .run(&["check", "dgate.yaml"]);
    (output.code, output.stdout + &output.stderr)
}

#[test]
fn a_name_is_a_provider_unless_it_is_a_program() {
    let with_token = TestDir::new().env("CLOUDFLARE_DNS_API_TOKEN", TOKEN);
    assert_eq!(check(with_token, json!("cloudflare")).0, Some(0));
    let with_program = TestDir::new().file("cloudflare", "#!/bin/sh\n");
    assert_eq!(check(with_program, json!("cloudflare")).0, Some(0));
    assert_eq!(check(TestDir::new(), json!("./cloudflare")).0, Some(0));
}

#[test]
fn unusable_settings_say_what_to_do() {
    let with = |env: Value| json!({"provider": "hetzner", "env": env});
    for (hook, expected) in [
        (
            json!("cloudflare"),
            "set CF_DNS_API_TOKEN, or CF_API_EMAIL and CF_API_KEY",
        ),
        (
            json!("route53"),
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        ),
        (json!({"provider": "route-53"}), "route53"),
        (
            with(json!({"HETZNER_API_KEY": WRONG})),
            "expected one of HETZNER_API_TOKEN",
        ),
        (
            with(json!({"HETZNER_API_TOKEN": ""})),
            "set HETZNER_API_TOKEN",
        ),
        (
            with(json!({"HETZNER_API_TOKEN": format!("Bearer {WRONG}")})),
            "expected one word",
        ),
        (
            with(json!({"HETZNER_API_TOKEN_FILE": WRONG})),
            "cannot read the file in HETZNER_API_TOKEN_FILE",
        ),
        (
            with(json!({"HETZNER_API_TOKEN": [WRONG]})),
            "expected a string",
        ),
        (with(json!(WRONG)), "expected a map"),
        (
            with(json!({format!("HETZNER_API_TOKEN={WRONG}"): ""})),
            "expected one of",
        ),
        (json!({"provider": "hetzner", "token": WRONG}), "token"),
        (
            json!({"provider": "hetzner", "wait": "1h"}),
            "the maximum is `30m`",
        ),
    ] {
        let (code, said) = check(TestDir::new(), hook);
        assert_eq!(code, Some(78), "{said}");
        assert!(said.contains(expected) && !said.contains(WRONG), "{said}");
    }
}

#[tokio::test]
async fn the_environment_gives_the_credentials_and_a_reload_reads_their_file() {
    let mut hosted = DnsFixture::at("cloudflare").await;
    hosted.hook().as_object_mut().unwrap().remove("env");
    let dir = TestDir::new()
        .file("dgate.yaml", &hosted.world.config.to_string())
        .file("key", WRONG)
        .env("CLOUDFLARE_BASE_URL", &format!("{}/", hosted.api.url()))
        .env("CLOUDFLARE_EMAIL", "ops@shop.test\n")
        .env("CF_API_KEY_FILE", "key");
    hosted.world.process = Some(dir.serve(&[]));
    assert!(hosted.error().await.contains("403"));
    hosted
        .world
        .process()
        .dir()
        .write("key", &format!("{TOKEN}\r\n"));
    hosted.world.process().signal("HUP");
    hosted.world.wait_for_certificate("a.shop.test").await;
}

#[tokio::test]
async fn refused_credentials_appear_nowhere_and_corrected_ones_are_tried_at_once() {
    join_all(PROVIDERS.map(async |provider| {
        let mut hosted = DnsFixture::at(provider).await;
        hosted.hook()["env"] = variables(provider, &hosted.api.url(), WRONG);
        hosted.world.config["log"]["level"] = "trace".into();
        hosted.world.start();
        let error = hosted.error().await;
        assert!(
            error.contains(&format!("{provider}: the API responds with 40")),
            "{error}"
        );
        assert!(
            error.contains("_TOKEN must be") || error.contains("check AWS_"),
            "{error}"
        );
        let process = hosted.world.process();
        let metrics = get(process.admin_addr(), "/metrics")
            .await
            .text()
            .to_string();
        let export = dgate(process, &["export"]).stdout;
        for text in [error, metrics, export, process.output()] {
            assert!(!text.contains(WRONG) && !text.contains(SESSION), "{text}");
        }
        hosted.hook()["env"] = variables(provider, &hosted.api.url(), TOKEN);
        hosted.obtain().await;
    }))
    .await;
}
