//! Certificates that are ordered at the first handshake for their name.

use super::{AcmeFixture, CaReaches, dgate};
use dgate_tests::client::{DEADLINE, get, poll_until};
use dgate_tests::gateway::call;
use dgate_tests::tls::{Authority, Client};
use futures_util::future::join_all;
use serde_json::{Value, json};

/// A fixture whose `domains` collection contains these names.
async fn with_collection(names: &[&str]) -> AcmeFixture {
    let mut fixture = AcmeFixture::new(json!(["*"])).await;
    fixture.acme_config()["on_demand"] = json!({"collection": "domains"});
    let documents = names
        .iter()
        .map(|name| json!({"collection": "domains", "id": name, "data": {}}));
    fixture.config["resources"]["collections"] = json!([{"name": "domains"}]);
    fixture.config["resources"]["documents"] = documents.collect();
    fixture
}

/// A fixture with a module that logs each name and returns this expression.
async fn with_module(return_value: &str) -> AcmeFixture {
    let mut fixture = AcmeFixture::new(json!(["*"])).await;
    fixture.acme_config()["on_demand"] = json!({"module": "default/ask"});
    fixture.config["resources"]["modules"] = json!([ask_module(return_value)]);
    fixture
}

/// The module `ask`, whose `allowCertificate` returns this JavaScript expression.
fn ask_module(return_value: &str) -> Value {
    let source = format!(
        "export async function allowCertificate(name) {{ console.log(`asked <${{name}}>`); return {return_value} }}"
    );
    json!({"name": "ask", "source": source})
}

async fn handshake(fixture: &AcmeFixture, name: &str) -> std::io::Result<Client> {
    fixture.handshake(&fixture.pebble.root, name).await
}

async fn wait_for_status(fixture: &AcmeFixture, path: &str, status: u16) {
    poll_until(DEADLINE, path, async || {
        fixture.admin("GET", path, None).await.status == status
    })
    .await;
}

#[tokio::test]
async fn orders_only_listed_names_once_at_first_handshake_without_warning() {
    let mut fixture = with_collection(&["customer.test", "idle.test"]).await;
    fixture.start();
    // Concurrent handshakes share one order.
    for client in join_all((0..20).map(|_| handshake(&fixture, "Customer.Test"))).await {
        assert_eq!(client.unwrap().get("customer.test").await.unwrap().0, 200);
    }

    // Another name is ordered only after it is added to the collection.
    assert!(handshake(&fixture, "new.test").await.is_err());
    assert_eq!(fixture.pebble.ordered_names(), ["customer.test"]);
    fixture
        .put("document/default/domains/new.test", json!({"data": {}}))
        .await;
    handshake(&fixture, "new.test").await.unwrap();

    // A name without a handshake has no certificate.
    let table = dgate(fixture.process(), &["certificate", "list"]).stdout;
    assert!(
        table.contains("customer.test") && !table.contains("idle.test"),
        "{table}"
    );

    // The pattern `*` causes no warning.
    assert!(
        !fixture
            .process()
            .output()
            .contains("gets no automatic certificate")
    );
}

#[tokio::test]
async fn orders_with_only_https_port_reachable() {
    let mut fixture = AcmeFixture::with_reachable_ports(json!(["*"]), CaReaches::HttpsOnly).await;
    fixture.acme_config()["on_demand"] = json!({"module": "ask"});
    fixture.config["resources"]["modules"] = json!([ask_module("true")]);
    fixture.start();
    handshake(&fixture, "customer.test").await.unwrap();
}

#[tokio::test]
async fn modules_that_the_settings_refer_to_cannot_be_deleted() {
    let mut fixture = with_module("true").await;
    fixture.acme_config()["dns_hook"] = json!({"module": "dns"});
    let dns = json!({"name": "dns", "source": "export function present() {} export function cleanup() {}"});
    fixture.config["resources"]["modules"] = json!([ask_module("true"), dns]);
    fixture.start();
    for (module, setting) in [("ask", "on_demand"), ("dns", "dns_hook")] {
        let path = format!("module/default/{module}");
        let reply = fixture.process().call_api("DELETE", &path, None).await;
        assert_eq!(reply.status, 409, "{}", reply.text());
        assert_eq!(
            reply.json()["referrers"][0]["key"],
            format!("proxy.tls.acme.{setting}")
        );
    }
}

#[tokio::test]
async fn asks_module_once_per_uncovered_name() {
    let mut fixture = with_module("name.startsWith('yes')").await;
    let listed = json!({"name": "listed", "patterns": ["listed.test"]});
    let excluded = json!({"name": "excluded", "patterns": ["*.inside.test"], "acme": false});
    fixture.config["resources"]["domains"]
        .as_array_mut()
        .unwrap()
        .extend([listed, excluded]);
    fixture.start();
    fixture.wait_for_certificate("listed.test").await;

    // An IP address, an invalid host name, a name with `acme: false`, and a name that is denied.
    for name in [
        "127.0.0.1",
        "under_score.test",
        "yes.inside.test",
        "no.test",
    ] {
        assert!(handshake(&fixture, name).await.is_err(), "{name}");
    }
    for _ in 0..3 {
        handshake(&fixture, "yes.test").await.unwrap();
    }

    // The module was asked only about `no.test` and `yes.test`.
    fixture.process().wait_for_line("asked <yes.test>");
    assert_eq!(fixture.process().output().matches("asked <").count(), 2);
    assert_eq!(fixture.pebble.ordered_names(), ["listed.test", "yes.test"]);
}

#[tokio::test]
async fn status_reports_failing_module_until_it_decides_again() {
    let mut fixture = with_module("name.startsWith('broken') && missing.field").await;
    fixture.start();
    let is_reported = async || {
        let status = fixture.admin("GET", "status", None).await;
        status.text().contains("on_demand_failing")
    };
    for failures in 1..=5 {
        assert!(!is_reported().await);
        assert!(
            handshake(&fixture, &format!("broken{failures}.test"))
                .await
                .is_err()
        );
    }
    assert!(is_reported().await);
    assert!(handshake(&fixture, "denied.test").await.is_err());
    assert!(!is_reported().await);
}

#[tokio::test]
async fn logs_why_module_did_not_allow_name() {
    for (module_name, return_value, message) in [
        (
            "ask",
            "new Response('', {status: 403})",
            "must return `true` or `false`",
        ),
        ("ask", "missing.field", "missing is not defined"),
        ("other", "true", "does not exist"),
    ] {
        let mut fixture = with_module(return_value).await;
        fixture.acme_config()["on_demand"]["module"] = module_name.into();
        fixture.start();
        assert!(
            handshake(&fixture, "customer.test").await.is_err(),
            "{message}"
        );
        let line = fixture
            .process()
            .wait_for_line("cannot order a certificate on demand");
        assert!(line.contains(message), "{line}");
        assert!(fixture.pebble.ordered_names().is_empty());
    }
}

#[tokio::test]
async fn enforces_names_per_hour_across_restart() {
    let mut fixture = with_module("true").await;
    fixture.acme_config()["on_demand"]["names_per_hour"] = 3.into();
    fixture.start();
    let names: Vec<_> = (0..100).map(|n| format!("n{n}.test")).collect();
    let results = join_all(names.iter().map(|name| handshake(&fixture, name))).await;
    let successes = results.iter().filter(|result| result.is_ok());
    assert_eq!(successes.count(), 3);

    fixture.restart();
    assert!(handshake(&fixture, "late.test").await.is_err());
    fixture.process().wait_for_line("names_per_hour");
    assert_eq!(fixture.pebble.ordered_names().len(), 3);

    // The metrics count the one handshake that was limited since the restart.
    let metrics = get(fixture.process().admin_addr(), "/metrics").await.text();
    assert!(
        metrics.contains("dgate_certificate_demands_total{result=\"limited\"} 1\n"),
        "{metrics}"
    );
}

#[tokio::test]
async fn continues_order_after_handshake_timeout() {
    let mut fixture = with_collection(&["customer.test"]).await;
    fixture.acme_config()["on_demand"]["timeout"] = "1s".into();
    // The CA asks for 3 s between polls, so the order outlasts the timeout.
    fixture.pebble.set_retry_after(3);
    fixture.start();
    assert!(handshake(&fixture, "customer.test").await.is_err());
    let has_certificate = async || fixture.process().output().contains("got a certificate");
    poll_until(DEADLINE, "the certificate", has_certificate).await;
    assert_eq!(fixture.pebble.ordered_names(), ["customer.test"]);
}

#[tokio::test]
async fn failed_order_is_neither_retried_by_handshakes_nor_reported_as_problem() {
    let mut fixture = with_collection(&["customer.test"]).await;
    fixture.pebble.break_lookups("customer.test").await;
    fixture.start();
    for _ in 0..10 {
        assert!(handshake(&fixture, "customer.test").await.is_err());
    }
    fixture.wait_for_failure("customer.test").await;

    // One order for each of the two types of challenge.
    assert_eq!(fixture.pebble.ordered_names().len(), 2);

    // A failed on-demand order is not a problem of the gateway.
    let status = dgate(fixture.process(), &["status"]).stdout;
    assert!(!status.contains("cannot be ordered"), "{status}");
}

#[tokio::test]
async fn renews_until_name_is_disallowed() {
    // The certificate is valid for 10 seconds, so its renewal is due during the test.
    let settings = json!({"certificateValidityPeriod": 10});
    let mut fixture = AcmeFixture::with_pebble_settings(json!(["*"]), settings).await;
    fixture.acme_config()["on_demand"] = json!({"collection": "domains"});
    fixture.config["resources"]["collections"] = json!([{"name": "domains"}]);
    fixture.start();
    let document = "document/default/domains/customer.test";
    fixture.put(document, json!({"data": {}})).await;
    handshake(&fixture, "customer.test").await.unwrap();
    let is_renewed = async || {
        fixture
            .process()
            .output()
            .matches("got a certificate")
            .count()
            >= 2
    };
    poll_until(DEADLINE, "the renewal", is_renewed).await;

    assert_unlisted_name_loses_certificate(&fixture, document).await;
}

/// Without its document, the name loses its certificate and is not ordered again.
async fn assert_unlisted_name_loses_certificate(fixture: &AcmeFixture, document: &str) {
    fixture.admin("DELETE", document, None).await;
    let orders = fixture.pebble.ordered_names();
    wait_for_status(fixture, "certificate/customer.test", 404).await;
    assert!(handshake(fixture, "customer.test").await.is_err());
    assert_eq!(fixture.pebble.ordered_names(), orders);
}

#[tokio::test]
async fn keeps_certificate_when_module_fails() {
    let mut fixture = with_module("true").await;
    fixture.start();
    let first = handshake(&fixture, "customer.test").await.unwrap().shown;

    // The module now throws, so the renewal fails.
    fixture
        .put("module/default/ask", ask_module("missing.field"))
        .await;
    fixture.renew("customer.test").await;
    let status = fixture.wait_for_failure("customer.test").await;
    assert!(
        status["error"].as_str().unwrap().contains("cannot ask"),
        "{status}"
    );

    fixture.restart();
    assert_eq!(
        handshake(&fixture, "customer.test").await.unwrap().shown,
        first
    );
    assert_eq!(fixture.pebble.ordered_names().len(), 1);
}

#[tokio::test]
async fn replaces_expired_certificate_during_handshake() {
    let mut fixture = with_collection(&["customer.test"]).await;
    fixture.start();
    let expired = Authority::new("old").expired("customer.test");
    fixture
        .store_certificate("customer.test", &expired, &fixture.pebble.directory)
        .await;
    // The client trusts only the CA, so it would reject the stored certificate.
    handshake(&fixture, "customer.test").await.unwrap();
}

#[tokio::test]
async fn orders_wildcard_hosts_on_demand_without_dns_hook() {
    let mut fixture = with_collection(&["a.shop.test"]).await;
    fixture.config["resources"]["domains"][0]["patterns"] = json!(["*.shop.test", "www.shop.test"]);
    fixture.start();
    fixture.wait_for_certificate("www.shop.test").await;
    handshake(&fixture, "a.shop.test").await.unwrap();
    assert_eq!(
        fixture.admin_status("GET", "certificate/*.shop.test").await,
        404
    );
}

#[tokio::test]
async fn serves_restored_certificate_while_ca_is_down() {
    let mut fixture = with_collection(&["customer.test"]).await;
    fixture.start();
    let first = handshake(&fixture, "customer.test").await.unwrap().shown;
    fixture.pebble.simulate_outage();
    fixture.migrate_via_backup();
    wait_for_status(&fixture, "certificate/customer.test", 200).await;
    assert_eq!(
        handshake(&fixture, "customer.test").await.unwrap().shown,
        first
    );
}

#[tokio::test]
async fn follower_gets_certificate_from_leader() {
    let mut fixture = with_collection(&["customer.test"]).await;
    let leader = fixture.start_as_follower();
    wait_for_status(&fixture, "document/default/domains/customer.test", 200).await;
    let first = handshake(&fixture, "customer.test").await.unwrap().shown;
    leader.process.wait_for_line("got a certificate");
    let root = &fixture.pebble.root;
    let on_leader =
        super::wait_for_certificate(leader.https_addr, root, "customer.test", None).await;
    assert_eq!(on_leader, first);
    assert_eq!(
        fixture.pebble.ordered_names(),
        ["customer.test"],
        "{}",
        leader.process.output()
    );
}

#[tokio::test]
async fn ignores_rollout_candidate_until_promoted() {
    let mut fixture = with_module("false").await;
    fixture.start();

    // The candidate allows every name and adds a host, but neither causes an order yet.
    let route = json!({"name": "new", "hosts": ["route.test"], "service": "svc"});
    let changes = json!({"modules": [ask_module("true")], "routes": [route]});
    let rollout = json!({"changes": changes, "steps": ["99%"], "sticky": "none"});
    let started = fixture.admin("POST", "rollout", Some(rollout)).await;
    assert!(started.status < 300, "{}", started.text());
    assert!(handshake(&fixture, "early.test").await.is_err());
    assert!(fixture.pebble.ordered_names().is_empty());

    // After the promotion, both changes take effect.
    let promote = format!("rollout/{}/promote", started.json()["id"]);
    assert_eq!(fixture.admin("POST", &promote, None).await.status, 200);
    handshake(&fixture, "late.test").await.unwrap();
    fixture.wait_for_certificate("route.test").await;
}

#[tokio::test]
async fn limits_team_orders_to_its_hosts() {
    let mut fixture = AcmeFixture::new(json!(["*.bank.test"])).await;
    let key = "the-key-of-the-team-0123456789abcdef";
    let team =
        json!({"name": "team", "key": key, "namespaces": ["team"], "hosts": ["*.team.test"]});
    fixture.config["admin"]["auth"] = json!({"type": "key", "keys": [team]});
    fixture.acme_config()["on_demand"] = json!({"collection": "team/domains"});
    fixture.config["resources"]["namespaces"] = json!([{"name": "team"}]);
    fixture.start();

    // The team declares its own hosts, and hosts that are not its own.
    let bundle = bundle_with_foreign_hosts();
    let bearer = format!("Bearer {key}");
    let headers = [("Authorization", &*bearer)];
    let admin = fixture.process().admin_addr();
    let applied = call(admin, "POST", "/api/v1/apply", &headers, Some(bundle)).await;
    assert_eq!(applied.status, 200, "{}", applied.text());

    // Only its own hosts get certificates.
    fixture.wait_for_certificate("b.team.test").await;
    handshake(&fixture, "a.team.test").await.unwrap();
    for name in ["a.bank.test", "free.test"] {
        assert!(handshake(&fixture, name).await.is_err(), "{name}");
    }
    assert_eq!(
        fixture.pebble.ordered_names(),
        ["a.team.test", "b.team.test"]
    );

    // The team can list only these two certificates.
    let list = call(admin, "GET", "/api/v1/certificate", &headers, None)
        .await
        .json();
    assert_eq!(list["items"].as_array().unwrap().len(), 2, "{list}");
}

/// The team's on-demand names and route hosts. Only those under `team.test` belong to the team.
fn bundle_with_foreign_hosts() -> Value {
    let names = ["a.team.test", "a.bank.test", "free.test"];
    let documents =
        names.map(|id| json!({"namespace": "team", "collection": "domains", "id": id, "data": {}}));
    let hosts = ["b.team.test", "b.bank.test", "other.test"];
    json!({
        "domains": [{"namespace": "team", "name": "all", "patterns": ["*.team.test"]}],
        "routes": [{"namespace": "team", "name": "r", "hosts": hosts, "plugins": [{"name": "mock"}]}],
        "collections": [{"namespace": "team", "name": "domains"}],
        "documents": documents,
    })
}
