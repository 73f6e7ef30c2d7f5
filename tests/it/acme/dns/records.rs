//! How the providers find the zone, and add and remove a value.

use super::apis::aws_error;
use super::{CHALLENGE, DnsFixture, PROVIDERS};
use crate::acme::wait_for_certificate;
use dgate_tests::client::{DEADLINE, poll_until};
use dgate_tests::process::{Process, ReservedPort};
use futures_util::future::join_all;
use serde_json::json;

#[tokio::test]
async fn each_provider_adds_its_record_to_the_longest_zone_and_removes_it() {
    join_all(PROVIDERS.map(async |provider| {
        let mut hosted = DnsFixture::at(provider).await;
        hosted.world.config["resources"]["domains"][0]["patterns"] = json!(["*.eu.dev.shop.test"]);
        hosted.account().zones.push("dev.shop.test");
        // The name server of Pebble knows no zones.
        hosted.hook()["resolvers"] = json!(hosted.world.pebble.name_server());
        hosted.world.start();
        hosted
            .world
            .wait_for_certificate("a.eu.dev.shop.test")
            .await;
        poll_until(DEADLINE, provider, async || {
            hosted.account().records.is_empty()
        })
        .await;
        let added = (
            "dev.shop.test".to_owned(),
            "_acme-challenge.eu.dev.shop.test".to_owned(),
        );
        assert_eq!(hosted.account().added, [added], "{provider}");
        let log = hosted.world.process().output();
        assert!(
            !log.contains("dgate::acme::dns") && !log.contains("cannot remove"),
            "{log}"
        );
    }))
    .await;
}

#[tokio::test]
async fn other_values_stay_also_if_they_fill_pages_and_datagrams() {
    join_all(PROVIDERS.map(async |provider| {
        let mut hosted = DnsFixture::at(provider).await;
        for number in 0..45 {
            hosted
                .account()
                .insert(CHALLENGE, &format!("value {number} of another client"));
        }
        hosted.obtain().await;
    }))
    .await;
}

#[tokio::test]
async fn a_rate_limit_and_a_lost_response_add_the_value_once() {
    join_all(PROVIDERS.map(async |provider| {
        let mut hosted = DnsFixture::at(provider).await;
        let refusal = match provider {
            "route53" => aws_error(400, "Throttling", "Rate exceeded"),
            "hetzner" => (
                423,
                json!({"error": {"code": "locked", "message": "locked"}}).to_string(),
            ),
            _ => (429, String::new()),
        };
        hosted.account().rejections.push_back(refusal);
        hosted.account().loses_response = true;
        hosted.obtain().await;
        assert_eq!(hosted.account().added.len(), 1, "{provider}");
        assert_eq!(hosted.world.pebble.ordered().len(), 1, "{provider}");
    }))
    .await;
}

#[tokio::test]
async fn route53_keeps_a_value_that_another_client_adds_at_the_same_time() {
    let mut hosted = DnsFixture::at("route53").await;
    hosted.account().insert(CHALLENGE, "old");
    hosted.account().concurrent_write = Some((CHALLENGE, "new"));
    hosted.world.start();
    hosted.world.wait_for_certificate("a.shop.test").await;
    poll_until(DEADLINE, "the cleanup", async || {
        hosted.account().values(CHALLENGE) == ["old", "new"]
    })
    .await;
}

#[tokio::test]
async fn route53_needs_the_id_of_a_zone_that_exists_twice() {
    let mut hosted = DnsFixture::at("route53").await;
    hosted.account().zones.push("shop.test");
    hosted.world.start();
    assert!(
        hosted
            .error()
            .await
            .ends_with("several public zones shop.test: set AWS_HOSTED_ZONE_ID")
    );
    hosted.hook()["env"]["AWS_HOSTED_ZONE_ID"] = "/hostedzone/2".into();
    hosted.obtain().await;
}

#[tokio::test]
async fn a_refused_change_is_not_repeated() {
    let mut hosted = DnsFixture::at("route53").await;
    let denied = aws_error(
        403,
        "AccessDenied",
        "not authorized to perform: route53:ChangeResourceRecordSets",
    );
    hosted.account().rejections.push_back(denied);
    hosted.world.start();
    assert!(hosted.error().await.contains("not authorized to perform"));
    let requests = hosted.api.requests();
    assert_eq!(
        requests.iter().filter(|req| req.method == "POST").count(),
        1
    );
}

#[tokio::test]
async fn the_status_names_a_missing_zone() {
    join_all(PROVIDERS.map(async |provider| {
        let mut hosted = DnsFixture::at(provider).await;
        hosted.account().zones.pop();
        hosted.world.start();
        let error = hosted.error().await;
        let expected =
            format!("{provider}: the account has no public zone for {CHALLENGE}: add the zone");
        assert!(error.contains(&expected), "{error}");
    }))
    .await;
}

#[tokio::test]
async fn a_reload_during_the_wait_removes_the_record() {
    let mut hosted = DnsFixture::at("cloudflare").await;
    hosted.resolver.zone().lag = usize::MAX;
    hosted.world.start();
    poll_until(DEADLINE, "the record", async || {
        hosted.account().records.len() == 1
    })
    .await;
    hosted.hook()["resolvers"] = json!(hosted.world.pebble.name_server());
    hosted.world.process().reload(hosted.world.config.clone());
    hosted.world.wait_for_certificate("a.shop.test").await;
    poll_until(DEADLINE, "the cleanup", async || {
        hosted.account().records.is_empty()
    })
    .await;
}

#[tokio::test]
async fn one_node_of_a_cluster_sets_the_record() {
    let mut hosted = DnsFixture::at("digitalocean").await;
    let ports = [(); 3].map(|()| ReservedPort::any());
    let [leader_port, follower_port, follower_tls] = ports.each_ref().map(ReservedPort::addr);
    let secret = "a secret of the test cluster";
    let mut follower = hosted.world.config.clone();
    follower["node"] = json!({"id": 2});
    follower["cluster"] =
        json!({"listen": follower_port, "secret": secret, "seeds": [leader_port]});
    follower["proxy"]["listen"] = "127.0.0.1:0".into();
    follower["proxy"]["tls"]["listen"] = json!(follower_tls);
    hosted.world.config["node"] = json!({"id": 1});
    hosted.world.config["cluster"] =
        json!({"listen": leader_port, "secret": secret, "bootstrap": true});
    hosted.world.start();
    let _follower = Process::start(follower);
    let certificate =
        wait_for_certificate(follower_tls, &hosted.world.pebble.root, "a.shop.test", None).await;
    assert_eq!(
        hosted.world.wait_for_certificate("a.shop.test").await,
        certificate
    );
    assert_eq!(hosted.account().added.len(), 1);
}
