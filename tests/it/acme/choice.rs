//! Tests of certificate selection when several certificates match.

use super::pebble::{Pebble, problem};
use super::{AcmeFixture, wait_for_certificate};
use crate::server::tls::client::{Authority, IssuedCert};
use dgate_tests::process::TestDir;
use serde_json::{Value, json};

fn domain(name: &str, pattern: &str, issued: &IssuedCert) -> Value {
    json!({"name": name, "patterns": [pattern], "cert": issued.cert, "key": issued.key})
}

fn stop_authority(pebble: &Pebble) {
    pebble.before(|_, _| Some(problem(503, "serverInternal", "maintenance")));
}

#[tokio::test]
async fn expired_certificates_give_way_to_a_valid_default_or_wildcard() {
    let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
    stop_authority(&fixture.pebble);
    let own = Authority::new("own");
    let default = own.issue(&["shop.test", "old.test"]);
    let wildcard = own.issue(&["*.all.test"]);
    let files = TestDir::new()
        .file("cert", &default.cert)
        .file("key", &default.key);
    fixture.config["proxy"]["tls"]["cert_file"] = json!(files.path().join("cert"));
    fixture.config["proxy"]["tls"]["key_file"] = json!(files.path().join("key"));
    fixture.config["resources"]["domains"]
        .as_array_mut()
        .unwrap()
        .extend([
            domain("old", "old.test", &own.expired("old.test")),
            domain("all", "*.all.test", &wildcard),
            domain("one", "one.all.test", &own.expired("one.all.test")),
        ]);
    fixture.start();
    fixture
        .store_certificate(
            "shop.test",
            &own.expired("shop.test"),
            &fixture.pebble.directory,
        )
        .await;
    fixture.start();
    for (name, expected) in [
        ("shop.test", &default),
        ("old.test", &default),
        ("one.all.test", &wildcard),
    ] {
        let client = fixture.handshake(&own.pem(), name).await.expect(name);
        assert_eq!(client.shown, expected.der, "{name}");
    }
}

#[tokio::test]
async fn an_expired_cert_of_a_domain_gives_way_to_the_automatic_one() {
    let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
    fixture.start();
    let automatic = fixture.wait_for_certificate("shop.test").await;
    let expired = Authority::new("own").expired("shop.test");
    fixture
        .put("domain/default/shop", domain("shop", "shop.test", &expired))
        .await;
    fixture.start();
    assert_eq!(fixture.wait_for_certificate("shop.test").await, automatic);
}

#[tokio::test]
async fn the_return_from_a_trial_needs_no_order() {
    let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
    fixture.start();
    let first = fixture.wait_for_certificate("shop.test").await;
    let real = fixture.acme().clone();
    let [http, tls] = [0, 1].map(|at| fixture.ports[at].addr());
    let trial = Pebble::start(http.port(), tls.port(), json!({})).await;
    let on_trial = json!({"directory": trial.directory, "ca_cert_file": trial.ca_file});
    for _ in 0..2 {
        *fixture.acme() = on_trial.clone();
        fixture.start();
        wait_for_certificate(tls, &trial.root, "shop.test", None).await;
        *fixture.acme() = real.clone();
        fixture.start();
        assert_eq!(fixture.wait_for_certificate("shop.test").await, first);
    }
    assert_eq!(fixture.pebble.ordered().len(), 1);
    assert_eq!(trial.ordered().len(), 1);
    fixture.renew("shop.test").await;
    fixture.wait_for_replacement("shop.test", &first).await;
}

#[tokio::test]
async fn a_removed_cert_serves_until_the_order_is_done() {
    let mut fixture = AcmeFixture::new(json!([])).await;
    stop_authority(&fixture.pebble);
    let own = Authority::new("own");
    fixture.config["resources"]["domains"] =
        json!([domain("file", "file.test", &own.issue(&["file.test"]))]);
    fixture.start();
    let by_api = domain("api", "api.test", &own.issue(&["api.test"]));
    fixture.put("domain/default/api", by_api).await;
    fixture.admin("GET", "certificate", None).await;
    fixture
        .put("domain/default/api", json!({"patterns": ["api.test"]}))
        .await;
    fixture.handshake(&own.pem(), "api.test").await.unwrap();
    fixture.failure("api.test").await;
    fixture.handshake(&own.pem(), "api.test").await.unwrap();

    fixture.config["resources"]["domains"] = json!([{"name": "file", "patterns": ["file.test"]}]);
    fixture.start();
    for name in ["api.test", "file.test"] {
        fixture.handshake(&own.pem(), name).await.expect(name);
    }
    fixture.pebble.before(|_, _| None);
    for name in ["api.test", "file.test"] {
        fixture.renew(name).await;
        fixture.wait_for_certificate(name).await;
    }
}

#[tokio::test]
async fn a_host_and_its_wildcard_stand_in_when_one_replaces_the_other() {
    for (old, new) in [
        ("*.shop.test", "a.shop.test"),
        ("a.shop.test", "*.shop.test"),
    ] {
        let mut fixture = AcmeFixture::new(json!([new])).await;
        stop_authority(&fixture.pebble);
        let own = Authority::new("own");
        fixture.start();
        fixture
            .store_certificate(old, &own.issue(&[old]), &fixture.pebble.directory)
            .await;
        fixture.start();
        fixture
            .handshake(&own.pem(), "a.shop.test")
            .await
            .expect(new);
        assert!(fixture.handshake(&own.pem(), "b.shop.test").await.is_err());
        if new == "a.shop.test" {
            fixture.pebble.before(|_, _| None);
            fixture.renew(new).await;
            fixture.wait_for_certificate(new).await;
        }
    }
}

#[tokio::test]
async fn the_cert_of_a_removed_domain_serves_the_domain_that_replaces_it() {
    let mut fixture = AcmeFixture::new(json!([])).await;
    stop_authority(&fixture.pebble);
    let own = Authority::new("own");
    let wildcard = own.issue(&["*.shop.test"]);
    fixture.config["resources"]["domains"] = json!([domain("all", "*.shop.test", &wildcard)]);
    fixture.start();
    fixture.config["resources"]["domains"] = json!([{"name": "a", "patterns": ["a.shop.test"]}]);
    fixture.process().reload(fixture.config.clone());
    fixture.failure("a.shop.test").await;
    fixture.handshake(&own.pem(), "a.shop.test").await.unwrap();
    fixture.start();
    fixture.handshake(&own.pem(), "a.shop.test").await.unwrap();
}
