//! Tests of which DNS challenges are serialized, and of the effect of a DNS provider outage.

use super::DnsFixture;
use crate::acme::pebble::problem;
use dgate_tests::client::{DEADLINE, poll_until};
use serde_json::json;
use std::time::{Duration, Instant};

async fn with_two_zones() -> DnsFixture {
    let mut hosted = DnsFixture::at("cloudflare").await;
    hosted.world.config["resources"]["domains"][0]["patterns"] =
        json!(["*.shop.test", "*.other.test"]);
    hosted
}

#[tokio::test]
async fn a_second_proof_under_one_name_waits_for_the_ttl_of_the_first() {
    let mut hosted = with_two_zones().await;
    hosted
        .alias("_acme-challenge.other.test", super::CHALLENGE)
        .await;
    hosted.resolver.zone().ttl = 2;
    let mut cached_until = Instant::now();
    hosted.world.pebble.before(move |path, _| {
        if !path.starts_with("/chalZ") {
            return None;
        }
        if Instant::now() < cached_until {
            return Some(problem(403, "unauthorized", "incorrect TXT record"));
        }
        cached_until = Instant::now() + Duration::from_secs(2);
        None
    });
    hosted.world.start();
    hosted.world.wait_for_certificate("a.shop.test").await;
    hosted.world.wait_for_certificate("a.other.test").await;
    assert_eq!(hosted.world.pebble.ordered().len(), 2);
}

#[tokio::test]
async fn proofs_under_different_names_do_not_wait_for_each_other() {
    let mut hosted = with_two_zones().await;
    hosted.resolver.zone().lag = usize::MAX;
    hosted.world.start();
    poll_until(DEADLINE, "two records", async || {
        hosted.account().records.len() == 2
    })
    .await;
}

#[tokio::test]
async fn an_outage_that_outlasts_a_call_delays_the_order_only_briefly() {
    let mut hosted = DnsFixture::at("cloudflare").await;
    hosted
        .account()
        .rejections
        .extend(vec![(503, String::new()); 4]);
    hosted.obtain().await;
    hosted
        .world
        .process()
        .wait_for_line("cloudflare: the API responds with 503");
}

#[tokio::test]
async fn a_long_retry_after_postpones_the_order() {
    for value in ["1800", "Fri, 01 Jan 2100 00:00:00 GMT"] {
        let mut hosted = DnsFixture::at("cloudflare").await;
        hosted.account().retry_after = Some(value);
        hosted.account().rejections.push_back((429, String::new()));
        hosted.world.start();
        let error = hosted.error().await;
        assert!(
            error.contains("cloudflare: the API responds with 429"),
            "{value}: {error}"
        );
        assert!(hosted.account().added.is_empty(), "{value}");
    }
}
