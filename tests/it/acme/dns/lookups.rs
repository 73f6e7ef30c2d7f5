//! Tests of CNAME delegation for DNS challenges, and of waiting for DNS propagation.

use super::name_server::NameServer;
use super::{CHALLENGE, DnsFixture, PROVIDERS};
use crate::acme::pebble::problem;
use dgate_tests::process::ReservedPort;
use futures_util::future::join_all;
use serde_json::json;
use std::net::Ipv4Addr;

/// Makes the CA reject a challenge that is submitted before this server has served the record.
fn expect_wait_for(hosted: &DnsFixture, server: &NameServer) {
    let has_shown_records = server.witness();
    hosted.world.pebble.before(move |path, _| {
        let is_early = path.starts_with("/chalZ") && !has_shown_records();
        is_early.then(|| problem(400, "malformed", "too early"))
    });
}

/// An address on loopback that no other test has.
fn own_address(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, fastrand::u8(100..), fastrand::u8(..), last)
}

#[tokio::test]
async fn aliases_lead_to_the_top_of_another_zone() {
    join_all(PROVIDERS.map(async |provider| {
        let mut hosted = DnsFixture::at(provider).await;
        // The name server of Pebble follows one alias only.
        hosted.alias(CHALLENGE, "other.test").await;
        hosted.resolver.zone().aliases = vec![
            (CHALLENGE, "step.shop.test"),
            ("step.shop.test", "other.test"),
        ];
        hosted.obtain().await;
        assert_eq!(
            hosted.account().added,
            [("other.test".to_owned(), "other.test".to_owned())],
            "{provider}"
        );
    }))
    .await;
}

#[tokio::test]
async fn the_alias_of_a_wildcard_is_not_followed() {
    for target in ["balancer.cloud.test", "shop.test"] {
        let mut hosted = DnsFixture::at("cloudflare").await;
        hosted.resolver.zone().aliases.push(("*.shop.test", target));
        hosted.obtain().await;
        assert_eq!(hosted.account().added[0].1, CHALLENGE);
    }
}

#[tokio::test]
async fn an_alias_beside_that_of_a_wildcard_is_followed() {
    let mut hosted = DnsFixture::at("cloudflare").await;
    hosted.alias(CHALLENGE, "shop.other.test").await;
    hosted
        .resolver
        .zone()
        .aliases
        .push(("*.shop.test", "balancer.cloud.test"));
    hosted.obtain().await;
    assert_eq!(hosted.account().added[0].1, "shop.other.test");
}

#[tokio::test]
async fn unusable_aliases_are_errors() {
    for (target, expected) in [
        (CHALLENGE, "check them for a loop"),
        ("a/b.other.test", "is not a host name"),
    ] {
        let mut hosted = DnsFixture::at("hetzner").await;
        hosted.resolver.zone().aliases.push((CHALLENGE, target));
        hosted.world.start();
        let error = hosted.error().await;
        assert!(error.contains(expected), "{error}");
        assert!(hosted.api.requests().is_empty());
    }
}

#[tokio::test]
#[ignore = "needs root for port 53"]
async fn waits_for_the_slowest_name_server_of_the_zone_behind_the_alias() {
    let mut hosted = DnsFixture::at("cloudflare").await;
    let [fast, slow, dead] = [1, 2, 3].map(own_address);
    let _fast = NameServer::start((fast, 53).into(), &hosted.account)
        .await
        .unwrap();
    let slow_server = NameServer::start((slow, 53).into(), &hosted.account)
        .await
        .unwrap();
    slow_server.zone().lag = 2;
    hosted.alias(CHALLENGE, "shop.other.test").await;
    hosted.resolver.zone().delegation = Some(("other.test", vec![dead, fast, slow]));
    // The resolver remembers that the record was missing.
    hosted.resolver.zone().lag = usize::MAX;
    expect_wait_for(&hosted, &slow_server);
    hosted.obtain().await;
    assert_eq!(hosted.world.pebble.ordered().len(), 1);
}

#[tokio::test]
async fn waits_for_the_resolver_if_no_name_server_is_reachable() {
    let mut hosted = DnsFixture::at("cloudflare").await;
    hosted.resolver.zone().delegation = Some(("shop.test", vec![own_address(1)]));
    hosted.resolver.zone().lag = 2;
    expect_wait_for(&hosted, &hosted.resolver);
    hosted.obtain().await;
    assert_eq!(hosted.world.pebble.ordered().len(), 1);
}

#[tokio::test]
async fn a_dead_resolver_is_skipped() {
    let mut hosted = DnsFixture::at("cloudflare").await;
    let dead = ReservedPort::any();
    hosted.hook()["resolvers"] = json!([dead.addr(), hosted.resolver.addr]);
    hosted.alias(CHALLENGE, "shop.other.test").await;
    hosted.obtain().await;
}

#[tokio::test]
async fn a_network_that_hides_the_record_only_delays_the_order() {
    let dead = ReservedPort::any();
    for has_resolver in [true, false] {
        let mut hosted = DnsFixture::at("cloudflare").await;
        hosted.resolver.zone().lag = usize::MAX;
        if !has_resolver {
            hosted.hook()["resolvers"] = json!(dead.addr());
        }
        hosted.hook()["wait"] = "1s".into();
        hosted.obtain().await;
        hosted
            .world
            .process()
            .wait_for_line("the name servers do not show the record");
    }
}
