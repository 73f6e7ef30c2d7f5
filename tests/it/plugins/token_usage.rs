//! `token-usage` in a whole gateway: what operators and teams read.

use super::budgets::{provider, token_usage};
use dgate_tests::client::ask;
use dgate_tests::gateway::call;
use dgate_tests::process::Process;
use serde_json::{Value, json};

const TOKEN: &str = "the-token-of-the-red-team-0123456789";

/// Two namespaces, each with a route and a consumer named after it.
fn start(url: &str, mut config: Value) -> Process {
    let each = |make: &dyn Fn(&str) -> Value| Value::from_iter(["red", "blue"].map(make));
    let plugins = json!([{"name": "key-auth"}, token_usage()]);
    config["resources"] = json!({
        "namespaces": each(&|name| json!({"name": name})),
        "domains": each(&|name| json!({"namespace": name, "name": name, "patterns": [format!("{name}.test")]})),
        "consumers": each(&|name| json!({"namespace": name, "name": name, "credentials": [{"key": key_of(name)}]})),
        "services": each(&|name| json!({"namespace": name, "name": "provider", "urls": [url]})),
        "routes": each(&|name| json!({"namespace": name, "name": "all", "paths": ["/**"], "service": "provider", "plugins": plugins})),
    });
    Process::start(config)
}

fn key_of(consumer: &str) -> String {
    format!("{consumer}-0123456789abcdef")
}

async fn chat(process: &Process, consumer: &str, tokens: &str) {
    let key = key_of(consumer);
    let request = format!(
        "POST /generate HTTP/1.1\r\nHost: {consumer}.test\r\napikey: {key}\r\ntokens: {tokens}\r\nContent-Length: 0\r\n\r\n"
    );
    let reply = ask(process.addr(), request).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
}

#[tokio::test]
async fn each_format_of_the_log_has_the_tokens() {
    let provider = provider();
    for (format, expected) in [
        ("text", r#"tokens.output=30 cost=0.00003"#),
        ("json", r#""tokens.output":30,"cost":0.00003"#),
        ("ecs", r#""tokens_output":30"#),
    ] {
        let process = start(&provider.url(), json!({"log": {"format": format}}));
        chat(&process, "red", "30").await;
        let line = process.wait_for_line("dgate::access");
        assert!(line.contains(expected), "{line}");
    }
}

#[tokio::test]
async fn a_team_sees_only_the_tokens_of_its_namespace() {
    let provider = provider();
    let keys = json!([
        {"name": "root", "key": format!("{TOKEN}-root"), "role": "admin"},
        {"name": "team", "key": TOKEN, "role": "viewer", "namespaces": ["red"]},
    ]);
    let process = start(
        &provider.url(),
        json!({"admin": {"auth": {"type": "key", "keys": keys}}}),
    );
    for (consumer, tokens) in [("red", "30"), ("blue", "500"), ("red", "12")] {
        chat(&process, consumer, tokens).await;
    }
    let rows = async |token: &str| {
        let login = format!("Bearer {token}");
        let headers = [("authorization", &*login)];
        let reply = call(
            process.admin_addr(),
            "GET",
            "/api/v1/stats/figures",
            &headers,
            None,
        )
        .await;
        reply.json()["tokens"]["items"].take()
    };
    let row = |name: &str, output: u64, cost: f64| json!({"namespace": name, "consumer": name, "model": "m", "input": 0, "cached": 0, "output": output, "cost": cost});
    let red = row("red", 42, 0.000042);
    assert_eq!(
        rows(&format!("{TOKEN}-root")).await,
        json!([row("blue", 500, 0.0005), red])
    );
    assert_eq!(rows(TOKEN).await, json!([red]));
}
