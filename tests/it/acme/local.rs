//! Tests of the local certificate authority.

use super::{World, dgate, served};
use crate::server::tls::client::Authority;
use dgate_tests::process::Reserved;
use serde_json::{Value, json};

fn root(world: &World) -> String {
    dgate(world.process(), &["certificate", "root"]).stdout
}

async fn issuer(world: &World, name: &str) -> Value {
    let status = world
        .admin("GET", &format!("certificate/{name}"), None)
        .await;
    status.json()["issuer"].take()
}

#[tokio::test]
async fn one_root_covers_all_local_names_and_outlasts_restarts_and_renewals() {
    let mut world = World::new(json!(["localhost", "a.localhost", "*.dev.localhost"])).await;
    world.start();
    let root = root(&world);
    assert!(!root.contains("PRIVATE"));
    world.start();
    world
        .put("domain/default/later", json!({"patterns": ["b.localhost"]}))
        .await;
    let tls = world.ports[1].addr();
    for name in [
        "localhost",
        "127.0.0.1",
        "a.localhost",
        "b.localhost",
        "x.dev.localhost",
    ] {
        served(tls, &root, name, None).await;
    }
    let printed = dgate(world.process(), &["certificate", "show", "localhost"]).stdout;
    let first = served(tls, &printed, "localhost", None).await;
    world.renew("localhost").await;
    served(tls, &root, "localhost", Some(&first)).await;
    assert!(world.pebble.seen("/").is_empty());
}

#[tokio::test]
async fn a_restore_brings_the_root_and_names_of_the_new_gateway_follow_it() {
    let mut world = World::new(json!(["a.localhost"])).await;
    world.start();
    let first = root(&world);
    let first_issuer = issuer(&world, "a.localhost").await;
    let new = json!({"name": "new", "patterns": ["new.localhost"]});
    world.config["resources"]["domains"]
        .as_array_mut()
        .unwrap()
        .push(new);
    world.move_by_backup();
    assert_eq!(root(&world), first);
    for name in ["a.localhost", "new.localhost"] {
        served(world.ports[1].addr(), &first, name, None).await;
    }
    // The root of another gateway has another subject, so a trust store can have both.
    world.config["storage"]["path"] = "third".into();
    world.start();
    assert_ne!(issuer(&world, "a.localhost").await, first_issuer);
}

#[tokio::test]
async fn all_nodes_have_one_root() {
    let mut world = World::new(json!(["a.localhost", "b.localhost", "c.localhost"])).await;
    let ports = [(); 3].map(|()| Reserved::any());
    let leader = world.start_as_follower(ports.each_ref().map(Reserved::addr));
    leader.wait_for_line("made a local certificate");
    let root = dgate(&leader, &["certificate", "root"]).stdout;
    for address in [ports[2].addr(), world.ports[1].addr()] {
        for name in ["a.localhost", "b.localhost", "c.localhost"] {
            served(address, &root, name, None).await;
        }
    }
    assert_eq!(self::root(&world), root);
}

#[tokio::test]
async fn a_certificate_from_before_the_root_stays_until_it_is_renewed() {
    let mut world = World::new(json!(["shop.test"])).await;
    world.start();
    let missing = world.admin("GET", "local-root", None).await;
    assert_eq!(missing.status, 404);
    let earlier = Authority::new("an earlier release");
    let issued = earlier.issue(&["localhost"]);
    world.plant("localhost", &issued, "local").await;
    world
        .put(
            "domain/default/local",
            json!({"patterns": ["localhost", "a.localhost"]}),
        )
        .await;
    world.start();
    let client = world.handshake(&earlier.pem(), "localhost").await.unwrap();
    assert_eq!(client.shown, issued.der);
    world.renew("localhost").await;
    served(world.ports[1].addr(), &root(&world), "localhost", None).await;
}
