//! Tests of the ACME client's conformance to RFC 8555, RFC 9773 and certificate profiles.

use super::AcmeFixture;
use super::pebble::{ACCOUNT, problem};
use dgate_tests::client::{DEADLINE, poll_until};
use dgate_tests::gateway::call;
use http::Response;
use serde_json::json;
use std::time::{Duration, Instant};

#[tokio::test]
async fn each_order_has_the_profile_and_an_unknown_one_lists_the_choice() {
    let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
    fixture.pebble.after(|path, json| {
        if path == "/dir" {
            json["meta"]["profiles"] = json!({"shortlived": "six days", "classic": "as always"});
        }
    });
    fixture.acme()["profile"] = "short".into();
    fixture.start();
    assert_eq!(
        fixture.failure("shop.test").await["error"],
        "the authority has no profile `short`: set `proxy.tls.acme.profile` to one of `classic`, `shortlived`"
    );
    fixture.acme()["profile"] = "shortlived".into();
    fixture.process().reload(fixture.config.clone());
    let first = fixture.wait_for_certificate("shop.test").await;
    fixture.renew("shop.test").await;
    fixture.wait_for_replacement("shop.test", &first).await;
    let orders = fixture.pebble.seen("/order-plz");
    let profiles: Vec<_> = orders.iter().map(|order| &order["profile"]).collect();
    assert_eq!(profiles, ["shortlived"; 2]);
}

#[tokio::test]
async fn an_order_is_not_polled_before_its_retry_after() {
    let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
    fixture.pebble.set_retry_after(2);
    let mut signed_at = None;
    fixture.pebble.after(move |path, json| {
        if path.starts_with("/finalize-order") {
            signed_at = Some(Instant::now() + Duration::from_secs(2));
        }
        if json["finalize"].is_string() && signed_at.is_some_and(|at| Instant::now() < at) {
            json["status"] = "processing".into();
        }
    });
    fixture.start();
    fixture.wait_for_certificate("shop.test").await;
    // One poll for validation, and one for issuance.
    assert_eq!(fixture.pebble.seen("/my-order").len(), 2);
}

#[tokio::test]
async fn an_absurd_retry_after_loses_no_order() {
    let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
    fixture.pebble.set_retry_after(u64::MAX);
    fixture.start();
    fixture.wait_for_certificate("shop.test").await;
}

#[tokio::test]
async fn an_external_account_is_bound_once_despite_a_lost_response_and_a_restart() {
    let settings = json!({"externalAccountBindingRequired": true});
    let mut fixture = AcmeFixture::with(json!(["shop.test"]), true, settings).await;
    fixture.acme()["eab"] = json!({"kid": ACCOUNT.0, "hmac_key": ACCOUNT.1});
    fixture.pebble.lose_response("/sign-me-up");
    fixture.start();
    fixture.failure("shop.test").await;
    fixture.start();
    fixture.wait_for_certificate("shop.test").await;
    let requests = fixture.pebble.seen("/sign-me-up");
    let bindings = requests
        .iter()
        .filter(|payload| payload["externalAccountBinding"].is_object());
    assert_eq!(bindings.count(), 1);
}

#[tokio::test]
async fn a_lost_response_to_a_challenge_keeps_the_order() {
    let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
    fixture.pebble.lose_response("/chalZ");
    fixture.start();
    fixture.wait_for_certificate("shop.test").await;
    assert_eq!(fixture.pebble.ordered(), ["shop.test"]);
}

#[tokio::test]
async fn each_new_certificate_is_asked_about_and_endless_advice_makes_no_loop() {
    let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
    let advice = fixture.pebble.directory.replace("/dir", "/advice");
    fixture.pebble.after(move |path, json| {
        if path == "/dir" {
            json["renewalInfo"] = advice.clone().into();
        }
    });
    fixture.pebble.before(|path, _| {
        let window = json!({"start": "2020-01-01T00:00:00Z", "end": "2020-01-02T00:00:00Z"});
        let past = json!({"suggestedWindow": window, "explanationURL": "https://ca.test/incident"});
        path.starts_with("/advice/")
            .then(|| Response::new(past.to_string()))
    });
    fixture.start();
    let has_both = async || {
        fixture
            .process()
            .output()
            .matches("https://ca.test/incident")
            .count()
            == 2
    };
    poll_until(DEADLINE, "advice on two certificates", has_both).await;
    fixture
        .put("domain/default/later", json!({"patterns": ["localhost"]}))
        .await;
    fixture.process().wait_for_line("made a local certificate");
    assert_eq!(fixture.pebble.ordered().len(), 2);
}

#[tokio::test]
async fn a_failed_renewal_is_repeated_before_the_expiry() {
    let settings = json!({"certificateValidityPeriod": 15 * 60});
    let mut fixture = AcmeFixture::with(json!(["shop.test"]), true, settings).await;
    fixture.start();
    fixture.wait_for_certificate("shop.test").await;
    fixture
        .pebble
        .before(|_, _| Some(problem(403, "unauthorized", "not now")));
    fixture.renew("shop.test").await;
    let status = fixture.failure("shop.test").await;
    assert!(
        status["next_try"].as_str() < status["not_after"].as_str(),
        "{status}"
    );
}

#[tokio::test]
async fn a_name_that_only_dns_proves_gets_there_at_once_and_starts_there_next_time() {
    let mut fixture = AcmeFixture::new(json!(["nas.test"])).await;
    let api = fixture.pebble.names;
    let elsewhere = json!({"host": "nas.test", "addresses": ["127.0.0.2"]});
    call(api, "POST", "/add-a", &[], Some(elsewhere)).await;
    let source = format!(
        "export const present = (host, value) => fetch('http://{api}/set-txt', {{method: 'POST', body: JSON.stringify({{host, value}})}});
         export function cleanup() {{}}"
    );
    fixture.config["resources"]["modules"] =
        json!([{"name": "dns", "source": source, "permissions": {"net": [api]}}]);
    fixture.acme()["dns_hook"] = json!({"module": "dns"});
    fixture.start();
    let first = fixture.wait_for_certificate("nas.test").await;
    assert_eq!(fixture.pebble.ordered().len(), 2);
    fixture.start();
    fixture.renew("nas.test").await;
    fixture.wait_for_replacement("nas.test", &first).await;
    assert_eq!(fixture.pebble.ordered().len(), 3);
}

#[tokio::test]
async fn new_terms_name_their_page() {
    let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
    fixture.pebble.before(|path, _| {
        let body = json!({"type": "urn:ietf:params:acme:error:userActionRequired", "instance": "https://ca.test/agree"});
        (path == "/order-plz").then(|| Response::builder().status(403).body(body.to_string()).unwrap())
    });
    fixture.start();
    let status = fixture.failure("shop.test").await;
    assert!(
        status["error"]
            .as_str()
            .unwrap()
            .contains("visit https://ca.test/agree"),
        "{status}"
    );
}

#[tokio::test]
async fn an_account_outlives_its_binding_in_the_configuration() {
    let settings = json!({"externalAccountBindingRequired": true});
    let mut fixture = AcmeFixture::with(json!(["shop.test"]), true, settings).await;
    fixture.acme()["eab"] = json!({"kid": ACCOUNT.0, "hmac_key": ACCOUNT.1});
    fixture.start();
    let first = fixture.wait_for_certificate("shop.test").await;
    fixture.acme().as_object_mut().unwrap().remove("eab");
    fixture.acme()["email"] = "ops@shop.test".into();
    fixture.start();
    fixture.renew("shop.test").await;
    let second = fixture.wait_for_replacement("shop.test", &first).await;
    assert_eq!(fixture.pebble.seen("/sign-me-up").len(), 1);

    fixture.move_by_backup();
    fixture.start();
    fixture.renew("shop.test").await;
    fixture.wait_for_replacement("shop.test", &second).await;
}

#[tokio::test]
async fn the_error_of_an_earlier_try_ends_neither_a_challenge_nor_an_order() {
    let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
    fixture.pebble.after(|path, json| {
        let error = json!({"type": "urn:ietf:params:acme:error:dns", "detail": "timeout"});
        if path.starts_with("/chalZ") {
            json["status"] = "processing".into();
            json["error"] = error;
        } else if path.starts_with("/my-order") {
            json["error"] = error;
        }
    });
    fixture.start();
    fixture.wait_for_certificate("shop.test").await;
    assert_eq!(fixture.pebble.ordered(), ["shop.test"]);
}
