//! Tests of OIDC sessions on replicas without storage, which derive the state key that protects
//! sessions from `DGATE_SECRET_KEY`.

use super::oidc_proxy;
use super::provider::{Browser, Provider};
use dgate_tests::process::{Process, TestDir};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

/// Two valid secret keys of 32 bytes, in hex and in base64.
const KEY: &str = "5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a";
const OTHER_KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";

/// The provider and the upstream that all replicas share.
struct Deployment {
    provider: Provider,
    upstream: TestUpstream,
}

impl Deployment {
    fn new() -> Self {
        Self {
            provider: Provider::start(),
            upstream: TestUpstream::echo(),
        }
    }

    fn config(&self) -> Value {
        json!({
            "version": 1, "log": {"format": "json"}, "admin": {"listen": "127.0.0.1:0"},
            "proxy": {"listen": "127.0.0.1:0", "workers": 1},
            "resources": oidc_proxy(self.upstream.url(), &self.provider, json!({})),
        })
    }

    /// Starts a gateway without storage, with this `DGATE_SECRET_KEY`.
    fn replica(&self, key: &str) -> Process {
        serve(TestDir::new(), &self.config(), key)
    }

    async fn log_in(&self, gateway: &Process) -> Browser {
        let mut browser = Browser::new(gateway.addr());
        assert_eq!(browser.log_in(&self.provider, "/").await.status, 302);
        browser
    }
}

fn serve(dir: TestDir, config: &Value, key: &str) -> Process {
    dir.file("dgate.yaml", &config.to_string())
        .env("DGATE_SECRET_KEY", key)
        .serve(&[])
}

/// The status of this gateway's response to a request with the browser's cookies.
async fn status_at(gateway: &Process, browser: &Browser) -> u16 {
    let mut copy = browser.clone();
    copy.gateway = gateway.addr();
    copy.fetch("/").await.status
}

/// Returns the summary of the notice about state that replicas do not share.
async fn unshared_state_notice(gateway: &Process) -> Option<String> {
    let status = gateway.call_api("GET", "status", None).await.json();
    let mut notices = status["notices"].as_array().unwrap().iter();
    let notice = notices.find(|notice| notice["code"] == "state_unshared")?;
    Some(notice["summary"].as_str().unwrap().to_owned())
}

#[tokio::test]
async fn another_replica_completes_a_login() {
    let deployment = Deployment::new();
    let first = deployment.replica(KEY);
    let second = deployment.replica(KEY);
    let mut browser = Browser::new(first.addr());
    let callback = deployment.provider.authorize(&browser.open("/").await);
    browser.gateway = second.addr();
    assert_eq!(browser.open(&callback).await.status, 302);
    assert_eq!(status_at(&first, &browser).await, 200);
}

#[tokio::test]
async fn only_the_first_secret_key_decides_whether_a_session_is_valid() {
    let deployment = Deployment::new();
    let browser = deployment.log_in(&deployment.replica(KEY)).await;
    for (keys, expected) in [
        (format!("{KEY} {OTHER_KEY}"), 200),
        (format!("{OTHER_KEY} {KEY}"), 401),
    ] {
        assert_eq!(
            status_at(&deployment.replica(&keys), &browser).await,
            expected
        );
    }
}

#[tokio::test]
async fn an_empty_secret_key_gives_no_predictable_state_key() {
    let deployment = Deployment::new();
    let first = deployment.replica("");
    let browser = deployment.log_in(&first).await;
    assert_eq!(status_at(&deployment.replica(""), &browser).await, 401);
}

#[tokio::test]
async fn an_invalid_secret_key_prevents_startup() {
    let output = TestDir::new()
        .file("dgate.yaml", &Deployment::new().config().to_string())
        .env("DGATE_SECRET_KEY", "changeme")
        .run(&["serve"]);
    assert_eq!(output.code, Some(1), "{output:?}");
    assert!(output.stderr.contains("DGATE_SECRET_KEY"), "{output:?}");
}

#[tokio::test]
async fn storage_keeps_its_sessions_when_the_secret_key_rotates() {
    let deployment = Deployment::new();
    let mut config = deployment.config();
    config["storage"] = json!({});
    let with_storage = serve(TestDir::new(), &config, KEY);
    let browser = deployment.log_in(&with_storage).await;

    // A replica with the same secret key rejects the session, so the session depends on the
    // storage.
    assert_eq!(status_at(&deployment.replica(KEY), &browser).await, 401);

    let with_storage = serve(with_storage.kill(), &config, &format!("{OTHER_KEY} {KEY}"));
    assert_eq!(status_at(&with_storage, &browser).await, 200);
    assert_eq!(unshared_state_notice(&with_storage).await, None);
}

#[tokio::test]
async fn the_status_lists_the_features_that_replicas_do_not_share() {
    let deployment = Deployment::new();
    let mut config = deployment.config();
    let resources = &mut config["resources"];
    resources["collections"] = json!([{"name": "carts", "schema": {}}]);
    resources["services"][0]["load_balancer"] = json!({"sticky": "server"});
    // The route gets a quota, and `oidc` becomes a global plugin.
    let quota = json!([{"name": "rate-limit", "config": {"limit": 3, "period": "month"}}]);
    let oidc = std::mem::replace(&mut resources["routes"][0]["plugins"], quota);
    config["proxy"]["plugins"] = oidc;

    // Without a secret key (the last row), replicas share neither sessions nor sticky cookies.
    for (config, key, features) in [
        (&deployment.config(), KEY, ": oidc logouts and refreshes"),
        (
            &config,
            KEY,
            ": oidc logouts and refreshes, quotas, documents",
        ),
        (
            &config,
            "",
            ": oidc sessions, sticky cookies, quotas, documents",
        ),
    ] {
        let summary = unshared_state_notice(&serve(TestDir::new(), config, key)).await;
        assert!(summary.as_ref().unwrap().ends_with(features), "{summary:?}");
    }
}
