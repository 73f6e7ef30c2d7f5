//! Tests of ACME in a cluster: one node orders a certificate, and all nodes serve it.

use super::{AcmeFixture, wait_for_certificate};
use dgate_tests::process::{Process, ReservedPort};
use serde_json::json;

#[tokio::test]
async fn a_follower_answers_the_challenge_and_a_late_node_gets_the_certificate() {
    let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
    let ports = [(); 5].map(|()| ReservedPort::any());
    let [leader_port, follower_port, late_port, leader_tls, late_tls] =
        ports.each_ref().map(ReservedPort::addr);
    let resources = fixture.config["resources"].take();
    let secret = "a secret of the test cluster";
    let other = |id: u64, tls, cluster| {
        let mut config = fixture.config.clone();
        config["node"] = json!({"id": id});
        config["cluster"] = cluster;
        config["proxy"]["listen"] = "127.0.0.1:0".into();
        config["proxy"]["tls"]["listen"] = json!(tls);
        config
    };
    let joining = |address| json!({"listen": address, "secret": secret, "seeds": [leader_port]});
    let _leader = Process::start(other(
        1,
        leader_tls,
        json!({"listen": leader_port, "secret": secret, "bootstrap": true}),
    ));
    let late = other(3, late_tls, joining(late_port));
    // The authority reaches only this node.
    fixture.config["node"] = json!({"id": 2});
    fixture.config["cluster"] = joining(follower_port);
    fixture.config["resources"] = resources;
    fixture.start();
    let certificate = fixture.wait_for_certificate("shop.test").await;
    let _late = Process::start(late);
    for address in [leader_tls, late_tls] {
        assert_eq!(
            wait_for_certificate(address, &fixture.pebble.root, "shop.test", None).await,
            certificate
        );
    }
    assert_eq!(fixture.pebble.seen("/sign-me-up").len(), 1);
    fixture.renew("shop.test").await;
    wait_for_certificate(
        late_tls,
        &fixture.pebble.root,
        "shop.test",
        Some(&certificate),
    )
    .await;
    assert_eq!(fixture.pebble.seen("/finalize-order").len(), 2);
}
