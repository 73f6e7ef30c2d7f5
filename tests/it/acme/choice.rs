//! Tests of certificate selection when several certificates match.

use super::pebble::{Pebble, problem};
use super::{World, served};
use crate::server::tls::client::{Authority, Issued};
use dgate_tests::process::Place;
use serde_json::{Value, json};

fn domain(name: &str, pattern: &str, issued: &Issued) -> Value {
    json!({"name": name, "patterns": [pattern], "cert": issued.cert, "key": issued.key})
}

fn stop_authority(pebble: &Pebble) {
    pebble.before(|_, _| Some(problem(503, "serverInternal", "maintenance")));
}

#[tokio::test]
async fn expired_certificates_give_way_to_a_valid_default_or_wildcard() {
    let mut world = World::new(json!(["shop.test"])).await;
    stop_authority(&world.pebble);
    let own = Authority::new("own");
    let default = own.issue(&["shop.test", "old.test"]);
    let wildcard = own.issue(&["*.all.test"]);
    let files = Place::new()
        .file("cert", &default.cert)
        .file("key", &default.key);
    world.config["proxy"]["tls"]["cert_file"] = json!(files.path().join("cert"));
    world.config["proxy"]["tls"]["key_file"] = json!(files.path().join("key"));
    world.config["resources"]["domains"]
        .as_array_mut()
        .unwrap()
        .extend([
            domain("old", "old.test", &own.expired("old.test")),
            domain("all", "*.all.test", &wildcard),
            domain("one", "one.all.test", &own.expired("one.all.test")),
        ]);
    world.start();
    world
        .plant(
            "shop.test",
            &own.expired("shop.test"),
            &world.pebble.directory,
        )
        .await;
    world.start();
    for (name, expected) in [
        ("shop.test", &default),
        ("old.test", &default),
        ("one.all.test", &wildcard),
    ] {
        let client = world.handshake(&own.pem(), name).await.expect(name);
        assert_eq!(client.shown, expected.der, "{name}");
    }
}

#[tokio::test]
async fn an_expired_cert_of_a_domain_gives_way_to_the_automatic_one() {
    let mut world = World::new(json!(["shop.test"])).await;
    world.start();
    let automatic = world.served("shop.test").await;
    let expired = Authority::new("own").expired("shop.test");
    world
        .put("domain/default/shop", domain("shop", "shop.test", &expired))
        .await;
    world.start();
    assert_eq!(world.served("shop.test").await, automatic);
}

#[tokio::test]
async fn the_return_from_a_trial_needs_no_order() {
    let mut world = World::new(json!(["shop.test"])).await;
    world.start();
    let first = world.served("shop.test").await;
    let real = world.acme().clone();
    let [http, tls] = [0, 1].map(|at| world.ports[at].addr());
    let trial = Pebble::start(http.port(), tls.port(), json!({})).await;
    let on_trial = json!({"directory": trial.directory, "ca_cert_file": trial.ca_file});
    for _ in 0..2 {
        *world.acme() = on_trial.clone();
        world.start();
        served(tls, &trial.root, "shop.test", None).await;
        *world.acme() = real.clone();
        world.start();
        assert_eq!(world.served("shop.test").await, first);
    }
    assert_eq!(world.pebble.ordered().len(), 1);
    assert_eq!(trial.ordered().len(), 1);
    world.renew("shop.test").await;
    world.replaced("shop.test", &first).await;
}

#[tokio::test]
async fn a_removed_cert_serves_until_the_order_is_done() {
    let mut world = World::new(json!([])).await;
    stop_authority(&world.pebble);
    let own = Authority::new("own");
    world.config["resources"]["domains"] =
        json!([domain("file", "file.test", &own.issue(&["file.test"]))]);
    world.start();
    let by_api = domain("api", "api.test", &own.issue(&["api.test"]));
    world.put("domain/default/api", by_api).await;
    world.admin("GET", "certificate", None).await;
    world
        .put("domain/default/api", json!({"patterns": ["api.test"]}))
        .await;
    world.handshake(&own.pem(), "api.test").await.unwrap();
    world.failure("api.test").await;
    world.handshake(&own.pem(), "api.test").await.unwrap();

    world.config["resources"]["domains"] = json!([{"name": "file", "patterns": ["file.test"]}]);
    world.start();
    for name in ["api.test", "file.test"] {
        world.handshake(&own.pem(), name).await.expect(name);
    }
    world.pebble.before(|_, _| None);
    for name in ["api.test", "file.test"] {
        world.renew(name).await;
        world.served(name).await;
    }
}

#[tokio::test]
async fn a_host_and_its_wildcard_stand_in_when_one_replaces_the_other() {
    for (old, new) in [
        ("*.shop.test", "a.shop.test"),
        ("a.shop.test", "*.shop.test"),
    ] {
        let mut world = World::new(json!([new])).await;
        stop_authority(&world.pebble);
        let own = Authority::new("own");
        world.start();
        world
            .plant(old, &own.issue(&[old]), &world.pebble.directory)
            .await;
        world.start();
        world.handshake(&own.pem(), "a.shop.test").await.expect(new);
        assert!(world.handshake(&own.pem(), "b.shop.test").await.is_err());
        if new == "a.shop.test" {
            world.pebble.before(|_, _| None);
            world.renew(new).await;
            world.served(new).await;
        }
    }
}

#[tokio::test]
async fn the_cert_of_a_removed_domain_serves_the_domain_that_replaces_it() {
    let mut world = World::new(json!([])).await;
    stop_authority(&world.pebble);
    let own = Authority::new("own");
    let wildcard = own.issue(&["*.shop.test"]);
    world.config["resources"]["domains"] = json!([domain("all", "*.shop.test", &wildcard)]);
    world.start();
    world.config["resources"]["domains"] = json!([{"name": "a", "patterns": ["a.shop.test"]}]);
    world.process().reload(world.config.clone());
    world.failure("a.shop.test").await;
    world.handshake(&own.pem(), "a.shop.test").await.unwrap();
    world.start();
    world.handshake(&own.pem(), "a.shop.test").await.unwrap();
}
