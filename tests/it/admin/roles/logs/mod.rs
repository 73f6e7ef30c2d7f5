//! Tests of team isolation and secret redaction in logs, charts and debug tokens.

mod command;

use super::{Teams, config, key, keys};
use data_encoding::BASE64URL_NOPAD;
use dgate_tests::client::{Conn, DEADLINE, Reply, poll_until, send_raw};
use dgate_tests::process::{CommandOutput, Process, TestDir};
use dgate_tests::upstream::{ClosedPort, RawUpstream, TestUpstream};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::Semaphore;

const BOTH_TEAMS: [&str; 2] = ["shop", "blog"];
/// The log message of every access record.
const ACCESS_RECORD: &str = "answered";

fn upstream_with_status(status: u16) -> TestUpstream {
    TestUpstream::with(move |_| async move {
        http::Response::builder().status(status).body("{}").unwrap()
    })
}

/// A header line with a well-formed JWT, which makes the `jwt` plugin fetch its key set (JWKS).
fn bearer_header() -> String {
    let parts = [
        r#"{"alg":"ES256","kid":"one"}"#,
        r#"{"iss":"us","sub":"ann","exp":99999999999}"#,
        "signature",
    ];
    let token = parts.map(|part| BASE64URL_NOPAD.encode(part.as_bytes()));
    format!("Authorization: Bearer {}\r\n", token.join("."))
}

fn jwt_plugin(url: &str) -> Value {
    json!({"name": "jwt", "config": {"jwks_uri": url, "issuer": "us", "audiences": ["*"]}})
}

/// Runs `dgate logs` as `ops` against this Admin API.
async fn run_logs_command_at(admin: SocketAddr, args: &[&str]) -> CommandOutput {
    let dir = TestDir::new()
        .env("DGATE_ADMIN_API", &format!("http://{admin}"))
        .env("DGATE_ADMIN_KEY", &key("ops"));
    let args: Vec<String> = ["logs"]
        .iter()
        .chain(args)
        .map(|arg| (*arg).to_owned())
        .collect();
    let run = move || dir.run(&Vec::from_iter(args.iter().map(String::as_str)));
    tokio::task::spawn_blocking(run).await.unwrap()
}

impl Teams {
    async fn set_plugin(&self, team: &str, plugin: Value) {
        let request = format!("PATCH route/{team}/app");
        self.assert_allowed(team, &request, json!({"plugins": [plugin]}))
            .await;
    }

    /// Changes the team's secret `app`, whose initial value is `hush-of-TEAM`.
    async fn set_secret(&self, team: &str, data: &str) {
        let request = format!("PUT secret/{team}/app");
        self.assert_allowed(team, &request, json!({"data": data}))
            .await;
    }

    /// Requests the team's route. Each line of `headers` must end in CRLF.
    async fn visit_with_headers(&self, team: &str, headers: &str) -> Reply {
        let request = format!("GET /{team} HTTP/1.1\r\nHost: {team}.test\r\n{headers}\r\n");
        send_raw(self.0.addr(), request).await
    }

    /// Waits until the log of `who` contains `text`, and returns the log.
    async fn wait_for_log(&self, who: &str, text: &str) -> String {
        let has_text = async || self.read(who, "logs").await.contains(text);
        poll_until(DEADLINE, text, has_text).await;
        self.read(who, "logs").await
    }

    async fn run_logs_command(&self, args: &[&str]) -> CommandOutput {
        run_logs_command_at(self.0.admin_addr(), args).await
    }

    /// The header line with a new debug token of `who`.
    async fn debug_header(&self, who: &str) -> String {
        let reply = self.call_as(who, "POST explain/token", Value::Null).await;
        format!(
            "X-DGate-Debug: {}\r\n",
            reply.json()["token"].as_str().unwrap()
        )
    }
}

#[tokio::test]
async fn logs_shared_jwks_failure_for_each_team() {
    let issuer = upstream_with_status(502);
    let teams = Teams::start();
    for team in BOTH_TEAMS {
        teams.set_plugin(team, jwt_plugin(&issuer.url())).await;
        // Both teams use one issuer, but a team's log shows the failure only after its own request.
        assert!(!teams.read(team, "logs").await.contains("key set"));
        let response = teams.visit_with_headers(team, &bearer_header()).await;
        assert_eq!(response.status, 503);
        teams
            .wait_for_log(team, "a key set cannot be fetched")
            .await;
    }
}

#[tokio::test]
async fn logs_fail_open_for_own_team() {
    let closed = ClosedPort::new();
    let teams = Teams::start();
    let config = json!({"address": format!("http://{}", closed.addr()), "fail_open": true});
    teams
        .set_plugin("shop", json!({"name": "forward-auth", "config": config}))
        .await;
    teams.visit("shop").await;
    // `intern` is a viewer of `shop`.
    teams
        .wait_for_log("intern", "`fail_open` lets requests pass")
        .await;
    assert!(!teams.read("blog", "logs").await.contains("fail_open"));
}

#[tokio::test]
async fn throttles_repeated_lines_per_team() {
    let teams = Teams::start();
    // Repeated warnings for `shop` must not suppress the first warning for `blog`.
    for team in ["shop", "shop", "shop", "blog"] {
        teams
            .visit_with_headers(team, "X-DGate-Debug: wrong\r\n")
            .await;
    }
    for team in BOTH_TEAMS {
        teams.wait_for_log(team, "debug token ignored").await;
    }
}

#[tokio::test]
async fn logs_requests_rejected_before_routing() {
    let teams = Teams::start();
    let huge_cookie = format!("Cookie: a={}\r\n", "b".repeat(70_000));
    assert_eq!(
        teams.visit_with_headers("shop", &huge_cookie).await.status,
        431
    );
    let malformed = teams.visit_with_headers("shop", "bad header\r\n").await;
    assert_eq!(malformed.status, 400);
    let long_uri = format!(
        "GET /?{} HTTP/1.1\r\nHost: shop.test\r\n\r\n",
        "a".repeat(20_000)
    );
    assert_eq!(send_raw(teams.0.addr(), long_uri).await.status, 414);
    let redirect = json!({"redirect_https": true});
    teams
        .assert_allowed("ops", "PATCH domain/shop/app", redirect)
        .await;
    assert_eq!(teams.visit_with_headers("shop", "").await.status, 308);

    // Although no route was chosen, the requests are in the log of the team that has the host.
    for status in [431, 400, 414, 308] {
        teams
            .wait_for_log("shop", &format!(r#""status":{status}"#))
            .await;
    }
    assert!(!teams.read("blog", "logs").await.contains("shop.test"));
}

#[tokio::test]
async fn team_charts_count_only_own_requests() {
    let teams = Teams::start();
    teams.visit("blog").await;
    let peak_request_rate = async |who: &str| {
        let reply = teams.call_as(who, "GET stats", Value::Null).await.json();
        let steps = reply["figures"]["history"].as_array().unwrap().iter();
        let rates = steps.map(|step| step["per_second"]["requests"].as_f64().unwrap());
        rates.reduce(f64::max)
    };
    poll_until(DEADLINE, "a history step with the request", async || {
        peak_request_rate("blog").await > Some(0.0)
    })
    .await;
    assert_eq!(peak_request_rate("shop").await, Some(0.0));
}

#[tokio::test]
async fn team_debug_token_reveals_only_own_timings() {
    let auth_server = upstream_with_status(200);
    let mut config = config(keys());
    let plugin = json!({"name": "forward-auth", "config": {"address": auth_server.url()}});
    config["proxy"] = json!({"plugins": [plugin]});
    let teams = Teams(Process::start(config));
    let timing = async |team: &str, header: &str| {
        let reply = teams.visit_with_headers(team, header).await;
        reply.header("server-timing").unwrap_or_default().to_owned()
    };

    // A team's token shows its own requests, without the settings of global plugins.
    let header = teams.debug_header("intern").await;
    let own_timing = timing("shop", &header).await;
    assert!(
        own_timing.contains("fetch;") && own_timing.contains("app handler"),
        "{own_timing}"
    );
    assert!(!own_timing.contains(&auth_server.url()), "{own_timing}");
    let log = teams.wait_for_log("shop", "fetch;").await;
    assert!(!log.contains(&auth_server.url()), "{log}");

    // The token does not work in another namespace, even if the namespace that it contains is
    // replaced or removed.
    assert_eq!(timing("blog", &header).await, "");
    assert_eq!(
        timing("blog", &header.replace(":shop.", ":blog.")).await,
        ""
    );
    assert_eq!(timing("blog", &header.replace(":shop.", ".")).await, "");

    // An admin's token shows everything.
    let admin_header = teams.debug_header("ops").await;
    assert!(
        timing("blog", &admin_header)
            .await
            .contains(&auth_server.url())
    );
}

#[tokio::test]
async fn failing_plugins_never_log_secrets() {
    let failing = upstream_with_status(500);
    let url = failing.url() + "/${secret:app}";
    let plugins = [
        jwt_plugin(&url),
        json!({"name": "oidc", "config": {"issuer": url, "client_id": "shop"}}),
    ];
    let mut config = config(keys());
    config["log"] = json!({"level": "trace", "format": "json"});
    let teams = Teams(Process::start(config));
    for (index, plugin) in plugins.into_iter().enumerate() {
        teams.set_plugin("shop", plugin).await;
        let id = format!("request-{index}");
        let headers = format!(
            "Accept: text/html\r\nX-Request-Id: {id}\r\n{}",
            bearer_header()
        );
        assert_eq!(teams.visit_with_headers("shop", &headers).await.status, 503);
        teams.0.wait_for_line(&id);
    }
    // The secret in the URL must be in neither the log API, the status nor the process output.
    let in_memory = teams.wait_for_log("guest", "<hidden>").await;
    let status = teams.read("guest", "status").await;
    for text in [in_memory, status, teams.0.output()] {
        assert!(!text.contains("hush-of-shop"), "{text}");
    }
}

#[tokio::test]
async fn hides_secret_rotated_during_fetch() {
    // The issuer delays its error response until the gate, which has no permits, is closed.
    let gate = Arc::new(Semaphore::new(0));
    let issuer = TestUpstream::with({
        let gate = gate.clone();
        move |_| {
            let gate = gate.clone();
            async move {
                let _closed = gate.acquire().await;
                http::Response::builder().status(500).body("").unwrap()
            }
        }
    });
    let teams = Teams::start();
    teams
        .set_plugin("shop", jwt_plugin(&(issuer.url() + "/${secret:app}")))
        .await;
    let rotate = async {
        poll_until(DEADLINE, "the fetch", async || {
            !issuer.requests().is_empty()
        })
        .await;
        teams.set_secret("shop", "the-next-value").await;
        gate.close();
    };
    let header = bearer_header();
    tokio::join!(teams.visit_with_headers("shop", &header), rotate);
    teams.visit_with_headers("shop", &header).await;

    // Neither the old value (`hush-of-shop`) nor the new one is logged.
    let log = teams.wait_for_log("shop", "<hidden>").await;
    assert!(
        !log.contains("hush") && !log.contains("the-next-value"),
        "{log}"
    );
}

#[tokio::test]
async fn redacts_secrets_per_team() {
    let teams = Teams::start();
    // A plugin of `shop` uses a secret whose value both teams then receive as `User-Agent`.
    teams.set_secret("shop", "our-browser").await;
    teams
        .set_plugin(
            "shop",
            json!({"name": "key-auth", "config": {"key_names": ["${secret:app}"]}}),
        )
        .await;
    teams
        .visit_with_headers("blog", "User-Agent: our-browser\r\n")
        .await;
    teams
        .visit_with_headers("shop", "User-Agent: our-browser\r\n")
        .await;

    // Only the log of `shop` hides the value.
    teams.wait_for_log("shop", "<hidden>").await;
    let log = teams.wait_for_log("blog", "our-browser").await;
    assert!(!log.contains("<hidden>"), "{log}");
}

/// Starts a gateway with a global plugin, which can refer to `secret` as `${secret:global}`.
fn with_global_plugin(plugin: Value, secret: &str) -> Teams {
    let mut config = config(keys());
    config["proxy"] = json!({"plugins": [plugin]});
    let secrets = config["resources"]["secrets"].as_array_mut().unwrap();
    secrets.push(json!({"name": "global", "data": secret}));
    Teams(Process::start(config))
}

/// If a team's own input came back as `<hidden>`, the team would know that it equals the secret.
#[tokio::test]
async fn redaction_does_not_confirm_guessed_global_secret() {
    let guess = "127.0.0.0/8";
    let plugin = json!({"name": "ip-restriction", "config": {"allow": ["${secret:global}"]}});
    let teams = with_global_plugin(plugin, guess);

    // The team submits its guess in a module, in request headers, to `explain` and to `check`.
    let source = format!(
        "export function requestHandler(ctx) {{ console.log('{guess}'); ctx.log.guess = '{guess}'; return 'ok' }}"
    );
    teams
        .assert_allowed("shop", "PUT module/shop/app", json!({"source": source}))
        .await;
    let headers = format!("User-Agent: {guess}\r\nReferer: /{guess}\r\n");
    assert_eq!(
        teams.visit_with_headers("shop", &headers).await.text(),
        "ok"
    );
    let log = teams.wait_for_log("intern", "user_agent").await;
    let request = json!({"url": format!("http://shop.test/{guess}")});
    let explanation = teams
        .assert_allowed("intern", "POST explain", request)
        .await;
    let plugin = json!({"name": "key-auth", "config": {guess: true}});
    let route = json!({"namespace": "shop", "name": "new", "paths": ["/new"], "modules": ["app"], "plugins": [plugin]});
    let checked = teams
        .assert_allowed("shop", "POST check/route", route)
        .await;

    for text in [log, explanation, checked] {
        assert!(text.contains(guess) && !text.contains("<hidden>"), "{text}");
    }
}

#[tokio::test]
async fn hides_secret_of_failing_global_plugin() {
    let failing = upstream_with_status(500);
    let config = json!({"issuer": failing.url() + "/${secret:global}", "client_id": "all"});
    let teams = with_global_plugin(json!({"name": "oidc", "config": config}), "hush-of-all");
    let headers = teams.debug_header("ops").await + "Accept: text/html\r\n";
    let reply = teams.visit_with_headers("shop", &headers).await;
    assert_eq!(reply.status, 503);
    let log = teams.wait_for_log("shop", ACCESS_RECORD).await;
    assert!(log.contains("<hidden>"), "{log}");
    for text in [log, reply.text()] {
        assert!(!text.contains("hush-of-all"), "{text}");
    }
}

#[tokio::test]
async fn truncation_leaves_no_secret_prefix() {
    let teams = Teams::start();
    // The lines are long enough to be truncated. The repeated string has 13 bytes, so each shift
    // truncates the secret at a different byte.
    let source = "export function requestHandler(ctx) {
        for (let shift = 0; shift < 13; shift++) {
            const text = '.'.repeat(shift) + 'hush-of-shop '.repeat(2000);
            console.log(text);
            ctx.log['field' + shift] = text;
        }
        return 'ok';
    }";
    // A debug build on a busy machine needs more than the default limit to hide so many secrets.
    let module = json!({"source": source, "limits": {"cpu": "10s"}});
    teams
        .assert_allowed("ops", "PUT module/shop/app", module)
        .await;
    // This plugin only serves to put the secret in use.
    let plugin = json!({"name": "request-transform", "config": {"add": {"headers": {"x-key": "${secret:app}"}}}});
    teams.set_plugin("shop", plugin).await;
    assert_eq!(teams.visit("shop").await, "ok");
    let in_memory = teams.wait_for_log("shop", ACCESS_RECORD).await;
    teams.0.wait_for_line("field0");
    for text in [in_memory, teams.0.output()] {
        assert!(text.contains("<hidden>") && !text.contains("hush"));
    }
}

#[tokio::test]
async fn logs_stalled_upload_for_own_team() {
    // The upstream responds before it has read the request body.
    let upstream = RawUpstream::start(|mut conn| async move {
        conn.read_head().await?;
        conn.write("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            .await?;
        conn.stall().await
    });
    let teams = Teams::start();
    let service = json!({"urls": [upstream.url()], "timeouts": {"idle": "1s"}});
    teams
        .assert_allowed("shop", "PUT service/shop/app", service)
        .await;
    let route = json!({"paths": ["/**"], "service": "app"});
    teams
        .assert_allowed("shop", "PUT route/shop/app", route)
        .await;

    // The client sends 5 of 9 bytes, and then stalls for longer than the idle timeout.
    let mut conn = Conn::open(teams.0.addr()).await;
    conn.send("POST / HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 9\r\n\r\nstart")
        .await;
    teams
        .wait_for_log("shop", "an accepted upload stalled")
        .await;
    assert!(!teams.read("blog", "logs").await.contains("stalled"));
}
