//! Certificates that are ordered at the first handshake for their name.

use super::pebble::problem;
use super::{AcmeFixture, dgate};
use crate::server::tls::client::{Authority, Client};
use dgate_tests::client::{DEADLINE, get, poll_until};
use dgate_tests::gateway::call;
use dgate_tests::process::ReservedPort;
use futures_util::future::join_all;
use serde_json::{Value, json};

/// A fixture whose `domains` collection contains these names.
async fn with_collection(names: &[&str]) -> AcmeFixture {
    let mut fixture = AcmeFixture::new(json!(["*"])).await;
    fixture.acme()["on_demand"] = json!({"collection": "domains"});
    let documents = names
        .iter()
        .map(|name| json!({"collection": "domains", "id": name, "data": {}}));
    fixture.config["resources"]["collections"] = json!([{"name": "domains"}]);
    fixture.config["resources"]["documents"] = documents.collect();
    fixture
}

/// A fixture with a module that logs each name and returns this expression.
async fn with_module(response: &str) -> AcmeFixture {
    let mut fixture = AcmeFixture::new(json!(["*"])).await;
    fixture.acme()["on_demand"] = json!({"module": "default/ask"});
    fixture.config["resources"]["modules"] = json!([module(response)]);
    fixture
}

fn module(response: &str) -> Value {
    let source = format!(
        "export async function allowCertificate(name) {{ console.log(`asked <${{name}}>`); return {response} }}"
    );
    json!({"name": "ask", "source": source})
}

async fn visit(fixture: &AcmeFixture, name: &str) -> std::io::Result<Client> {
    fixture.handshake(&fixture.pebble.root, name).await
}

async fn wait_for_status(fixture: &AcmeFixture, path: &str, status: u16) {
    poll_until(DEADLINE, path, async || {
        fixture.admin("GET", path, None).await.status == status
    })
    .await;
}

#[tokio::test]
async fn the_first_handshakes_wait_for_one_order_and_other_names_get_none() {
    let mut fixture = with_collection(&["customer.test", "idle.test"]).await;
    fixture.start();
    for client in join_all((0..20).map(|_| visit(&fixture, "Customer.Test"))).await {
        assert_eq!(client.unwrap().get("customer.test").await.unwrap().0, 200);
    }
    assert!(visit(&fixture, "new.test").await.is_err());
    assert_eq!(fixture.pebble.ordered(), ["customer.test"]);
    fixture
        .put("document/default/domains/new.test", json!({"data": {}}))
        .await;
    visit(&fixture, "new.test").await.unwrap();
    let table = dgate(fixture.process(), &["certificate", "list"]).stdout;
    assert!(
        table.contains("customer.test") && !table.contains("idle.test"),
        "{table}"
    );
    assert!(
        !fixture
            .process()
            .output()
            .contains("gets no automatic certificate")
    );
}

#[tokio::test]
async fn port_443_alone_is_enough() {
    let mut fixture = AcmeFixture::with(json!(["*"]), false, json!({})).await;
    fixture.acme()["on_demand"] = json!({"module": "ask"});
    fixture.config["resources"]["modules"] = json!([module("true")]);
    fixture.start();
    visit(&fixture, "customer.test").await.unwrap();
}

#[tokio::test]
async fn a_module_is_asked_once_and_only_about_names_without_a_certificate() {
    let mut fixture = with_module("name.startsWith('yes')").await;
    let listed = json!({"name": "listed", "patterns": ["listed.test"]});
    let excluded = json!({"name": "excluded", "patterns": ["*.inside.test"], "acme": false});
    fixture.config["resources"]["domains"]
        .as_array_mut()
        .unwrap()
        .extend([listed, excluded]);
    fixture.start();
    fixture.wait_for_certificate("listed.test").await;
    for name in [
        "127.0.0.1",
        "under_score.test",
        "yes.inside.test",
        "no.test",
    ] {
        assert!(visit(&fixture, name).await.is_err(), "{name}");
    }
    for _ in 0..3 {
        visit(&fixture, "yes.test").await.unwrap();
    }
    fixture.process().wait_for_line("asked <yes.test>");
    assert_eq!(fixture.process().output().matches("asked <").count(), 2);
    assert_eq!(fixture.pebble.ordered(), ["listed.test", "yes.test"]);
}

#[tokio::test]
async fn only_true_allows_and_the_log_names_the_mistake() {
    for (source, answer, message) in [
        (
            "ask",
            "new Response('', {status: 403})",
            "must return `true` or `false`",
        ),
        ("ask", "missing.field", "missing is not defined"),
        ("other", "true", "does not exist"),
    ] {
        let mut fixture = with_module(answer).await;
        fixture.acme()["on_demand"]["module"] = source.into();
        fixture.start();
        assert!(visit(&fixture, "customer.test").await.is_err());
        let line = fixture
            .process()
            .wait_for_line("cannot order a certificate on demand");
        assert!(line.contains(message), "{line}");
        assert!(fixture.pebble.ordered().is_empty());
    }
}

#[tokio::test]
async fn a_flood_of_names_stays_within_the_limit_also_after_a_restart() {
    let mut fixture = with_module("true").await;
    fixture.acme()["on_demand"]["names_per_hour"] = 3.into();
    fixture.start();
    let names: Vec<_> = (0..100).map(|n| format!("n{n}.test")).collect();
    let results = join_all(names.iter().map(|name| visit(&fixture, name))).await;
    assert_eq!(results.iter().flatten().count(), 3);
    fixture.start();
    assert!(visit(&fixture, "late.test").await.is_err());
    fixture.process().wait_for_line("names_per_hour");
    assert_eq!(fixture.pebble.ordered().len(), 3);
    let metrics = get(fixture.process().admin_addr(), "/metrics").await.text();
    assert!(
        metrics.contains("dgate_certificate_demands_total{result=\"limited\"} 1\n"),
        "{metrics}"
    );
}

#[tokio::test]
async fn the_order_continues_after_the_handshake_has_given_up() {
    let mut fixture = with_collection(&["customer.test"]).await;
    fixture.acme()["on_demand"]["timeout"] = "1s".into();
    fixture.pebble.set_retry_after(3);
    fixture.start();
    assert!(visit(&fixture, "customer.test").await.is_err());
    let has_certificate = async || fixture.process().output().contains("got a certificate");
    poll_until(DEADLINE, "the certificate", has_certificate).await;
    assert_eq!(fixture.pebble.ordered(), ["customer.test"]);
}

#[tokio::test]
async fn handshakes_do_not_repeat_a_failed_order_and_it_raises_no_alarm() {
    let mut fixture = with_collection(&["customer.test"]).await;
    let host = json!({"host": "customer.test"});
    call(
        fixture.pebble.names,
        "POST",
        "/set-servfail",
        &[],
        Some(host),
    )
    .await;
    fixture.start();
    for _ in 0..10 {
        assert!(visit(&fixture, "customer.test").await.is_err());
    }
    fixture.failure("customer.test").await;
    assert_eq!(fixture.pebble.ordered().len(), 2);
    let status = dgate(fixture.process(), &["status"]).stdout;
    assert!(!status.contains("cannot be ordered"), "{status}");
}

#[tokio::test]
async fn a_name_renews_itself_until_it_is_no_longer_allowed() {
    let mut fixture =
        AcmeFixture::with(json!(["*"]), true, json!({"certificateValidityPeriod": 10})).await;
    fixture.acme()["on_demand"] = json!({"collection": "domains"});
    fixture.config["resources"]["collections"] = json!([{"name": "domains"}]);
    fixture.start();
    let document = "document/default/domains/customer.test";
    fixture.put(document, json!({"data": {}})).await;
    visit(&fixture, "customer.test").await.unwrap();
    let is_renewed = async || {
        fixture
            .process()
            .output()
            .matches("got a certificate")
            .count()
            >= 2
    };
    poll_until(DEADLINE, "the renewal", is_renewed).await;
    fixture.admin("DELETE", document, None).await;
    let orders = fixture.pebble.ordered();
    wait_for_status(&fixture, "certificate/customer.test", 404).await;
    assert!(visit(&fixture, "customer.test").await.is_err());
    assert_eq!(fixture.pebble.ordered(), orders);
}

#[tokio::test]
async fn a_broken_module_stops_renewals_but_no_certificate() {
    let mut fixture = with_module("true").await;
    fixture.start();
    let first = visit(&fixture, "customer.test").await.unwrap().shown;
    fixture
        .put("module/default/ask", module("missing.field"))
        .await;
    fixture.renew("customer.test").await;
    let status = fixture.failure("customer.test").await;
    assert!(
        status["error"].as_str().unwrap().contains("cannot ask"),
        "{status}"
    );
    fixture.start();
    assert_eq!(visit(&fixture, "customer.test").await.unwrap().shown, first);
    assert_eq!(fixture.pebble.ordered().len(), 1);
}

#[tokio::test]
async fn the_first_client_after_a_long_pause_gets_no_expired_certificate() {
    let mut fixture = with_collection(&["customer.test"]).await;
    fixture.start();
    let expired = Authority::new("old").expired("customer.test");
    fixture
        .store_certificate("customer.test", &expired, &fixture.pebble.directory)
        .await;
    visit(&fixture, "customer.test").await.unwrap();
}

#[tokio::test]
async fn a_wildcard_without_a_hook_gets_its_hosts_on_demand() {
    let mut fixture = with_collection(&["a.shop.test"]).await;
    fixture.config["resources"]["domains"][0]["patterns"] = json!(["*.shop.test", "www.shop.test"]);
    fixture.start();
    fixture.wait_for_certificate("www.shop.test").await;
    visit(&fixture, "a.shop.test").await.unwrap();
    assert_eq!(
        fixture
            .admin("GET", "certificate/*.shop.test", None)
            .await
            .status,
        404
    );
}

#[tokio::test]
async fn a_restored_gateway_serves_without_the_authority() {
    let mut fixture = with_collection(&["customer.test"]).await;
    fixture.start();
    let first = visit(&fixture, "customer.test").await.unwrap().shown;
    fixture
        .pebble
        .before(|_, _| Some(problem(503, "serverInternal", "maintenance")));
    fixture.move_by_backup();
    wait_for_status(&fixture, "certificate/customer.test", 200).await;
    assert_eq!(visit(&fixture, "customer.test").await.unwrap().shown, first);
}

#[tokio::test]
async fn a_handshake_at_a_follower_gets_its_certificate_from_the_leader() {
    let mut fixture = with_collection(&["customer.test"]).await;
    let ports = [(); 3].map(|()| ReservedPort::any());
    let leader = fixture.start_as_follower(ports.each_ref().map(ReservedPort::addr));
    wait_for_status(&fixture, "document/default/domains/customer.test", 200).await;
    let first = visit(&fixture, "customer.test").await.unwrap().shown;
    leader.wait_for_line("got a certificate");
    assert_eq!(
        super::wait_for_certificate(ports[2].addr(), &fixture.pebble.root, "customer.test", None)
            .await,
        first
    );
    assert_eq!(
        fixture.pebble.ordered(),
        ["customer.test"],
        "{}",
        leader.output()
    );
}

#[tokio::test]
async fn the_candidate_of_a_rollout_allows_nothing_before_it_is_live() {
    let mut fixture = with_module("false").await;
    fixture.start();
    let route = json!({"name": "new", "hosts": ["route.test"], "service": "svc"});
    let changes = json!({"modules": [module("true")], "routes": [route]});
    let rollout = json!({"changes": changes, "steps": ["99%"], "sticky": "none"});
    let started = fixture.admin("POST", "rollout", Some(rollout)).await;
    assert!(started.status < 300, "{}", started.text());
    assert!(visit(&fixture, "early.test").await.is_err());
    assert!(fixture.pebble.ordered().is_empty());
    let promote = format!("rollout/{}/promote", started.json()["id"]);
    assert_eq!(fixture.admin("POST", &promote, None).await.status, 200);
    visit(&fixture, "late.test").await.unwrap();
    fixture.wait_for_certificate("route.test").await;
}

#[tokio::test]
async fn a_team_gets_orders_only_for_the_hosts_of_its_namespace() {
    let mut fixture = AcmeFixture::new(json!(["*.bank.test"])).await;
    let key = "the-key-of-the-team-0123456789abcdef";
    let team =
        json!({"name": "team", "key": key, "namespaces": ["team"], "hosts": ["*.team.test"]});
    fixture.config["admin"]["auth"] = json!({"type": "key", "keys": [team]});
    fixture.acme()["on_demand"] = json!({"collection": "team/domains"});
    fixture.config["resources"]["namespaces"] = json!([{"name": "team"}]);
    fixture.start();
    let names = ["a.team.test", "a.bank.test", "free.test"];
    let documents =
        names.map(|id| json!({"namespace": "team", "collection": "domains", "id": id, "data": {}}));
    let hosts = ["b.team.test", "b.bank.test", "other.test"];
    let bundle = json!({
        "domains": [{"namespace": "team", "name": "all", "patterns": ["*.team.test"]}],
        "routes": [{"namespace": "team", "name": "r", "hosts": hosts, "plugins": [{"name": "mock"}]}],
        "collections": [{"namespace": "team", "name": "domains"}],
        "documents": documents,
    });
    let bearer = format!("Bearer {key}");
    let headers = [("Authorization", &*bearer)];
    let admin = fixture.process().admin_addr();
    let applied = call(admin, "POST", "/api/v1/apply", &headers, Some(bundle)).await;
    assert_eq!(applied.status, 200, "{}", applied.text());
    fixture.wait_for_certificate("b.team.test").await;
    visit(&fixture, "a.team.test").await.unwrap();
    for name in ["a.bank.test", "free.test"] {
        assert!(visit(&fixture, name).await.is_err(), "{name}");
    }
    assert_eq!(fixture.pebble.ordered(), ["a.team.test", "b.team.test"]);
    let list = call(admin, "GET", "/api/v1/certificate", &headers, None)
        .await
        .json();
    assert_eq!(list["items"].as_array().unwrap().len(), 2, "{list}");
}
