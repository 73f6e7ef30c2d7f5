//! Wildcards, with a program and with a module as the hook.

use super::World;
use dgate_tests::client::{DEADLINE, get, poll_until};
use dgate_tests::gateway::call;
use dgate_tests::process::Place;
use serde_json::json;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

fn program(world: &mut World, body: &str) -> Place {
    let place = Place::new().file(
        "hook",
        &format!("#!/bin/sh\nPATH=/usr/bin:/bin\necho \"$*\" >>\"$0.calls\"\n{body}\n"),
    );
    let path = place.path().join("hook");
    fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
    world.acme()["dns_hook"] = json!(path);
    place
}

#[tokio::test]
async fn a_wildcard_covers_its_hosts_but_not_the_bare_name() {
    let mut world = World::new(json!(["shop.test", "*.shop.test", "www.shop.test"])).await;
    let api = world.pebble.names;
    // The process in the background keeps the pipes open.
    let body = format!(
        r#"sleep 20 & [ $1 = cleanup ] || curl -s -d "{{\"host\":\"$2\",\"value\":\"$3\"}}" http://{api}/set-txt"#
    );
    let hook = program(&mut world, &body);
    world.start();
    assert_eq!(
        world.served("www.shop.test").await,
        world.served("any.shop.test").await
    );
    world.served("shop.test").await;
    assert_eq!(world.pebble.ordered(), ["*.shop.test", "shop.test"]);
    let calls = fs::read_to_string(hook.path().join("hook.calls")).unwrap();
    let (present, cleanup) = calls.trim().split_once('\n').unwrap();
    assert!(
        present.starts_with("present _acme-challenge.shop.test. "),
        "{calls}"
    );
    assert_eq!(cleanup, present.replacen("present", "cleanup", 1));
}

#[tokio::test]
async fn the_status_says_what_is_wrong_with_the_hook() {
    let mut world = World::new(json!(["*.shop.test", "www.shop.test"])).await;
    world.start();
    assert_eq!(
        world.failure("*.shop.test").await["error"],
        "a wildcard needs `proxy.tls.acme.dns_hook`"
    );
    assert_eq!(
        world
            .admin("POST", "certificate/*.shop.test/renew", None)
            .await
            .status,
        409
    );
    let own = world.served("www.shop.test").await;

    let _hook = program(
        &mut world,
        "head -c 1000000 /dev/zero | tr '\\0' x >&2; echo ' the zone is locked' >&2; exit 3",
    );
    world.start();
    let status = world.failure("*.shop.test").await;
    let error = status["error"].as_str().unwrap();
    assert!(
        error.ends_with("x the zone is locked (exit status: 3)"),
        "{error}"
    );
    assert_eq!(world.served("www.shop.test").await, own);
}

#[tokio::test]
async fn a_host_gets_its_own_certificate_while_its_wildcard_fails() {
    let mut world = World::new(json!(["*.shop.test", "www.shop.test"])).await;
    let _hook = program(&mut world, "exit 1");
    world.start();
    world.served("www.shop.test").await;
    let metrics = get(world.process().admin_addr(), "/metrics").await;
    assert!(
        metrics.text().contains("name=\"*.shop.test\"} 0\n"),
        "{}",
        metrics.text()
    );
}

#[tokio::test]
async fn the_hook_proves_a_name_that_the_authority_cannot_reach() {
    let mut world = World::new(json!(["nas.test"])).await;
    let api = world.pebble.names;
    let elsewhere = json!({"host": "nas.test", "addresses": ["127.0.0.2"]});
    call(api, "POST", "/add-a", &[], Some(elsewhere)).await;
    let body = format!(r#"curl -s -d "{{\"host\":\"$2\",\"value\":\"$3\"}}" http://{api}/set-txt"#);
    let _hook = program(&mut world, &body);
    world.start();
    world.served("nas.test").await;
    assert_eq!(world.pebble.ordered().len(), 2);
}

#[tokio::test]
async fn a_cancelled_order_ends_its_hook_and_removes_its_record() {
    let mut world = World::new(json!(["*.shop.test"])).await;
    let hook = program(
        &mut world,
        r#"[ $1 = cleanup ] || { sleep 60 & echo $! >"$0.pid"; wait; }"#,
    );
    world.start();
    let read = |name: &str| fs::read_to_string(hook.path().join(name)).unwrap_or_default();
    poll_until(DEADLINE, "the hook", async || {
        read("hook.pid").ends_with('\n')
    })
    .await;
    let status = format!("/proc/{}/status", read("hook.pid").trim());
    world.config["proxy"]["tls"]["acme"]["email"] = "ops@shop.test".into();
    fs::write(
        world.process().place().path().join("dgate.yaml"),
        world.config.to_string(),
    )
    .unwrap();
    world.process().signal("HUP");
    poll_until(DEADLINE, "the cleanup", async || {
        let runs = fs::read_to_string(&status).is_ok_and(|text| !text.contains("zombie"));
        !runs && read("hook.calls").contains("cleanup")
    })
    .await;
}

#[tokio::test]
async fn a_corrected_module_is_tried_at_once() {
    let mut world = World::new(json!(["*.shop.test"])).await;
    let api = world.pebble.names;
    world.acme()["dns_hook"] = json!({"module": "default/dns"});
    let source = "export default { present() { throw new Error('the zone is locked') } }";
    world.config["resources"]["modules"] =
        json!([{"name": "dns", "source": source, "permissions": {"net": [api]}}]);
    world.start();
    assert!(
        world.failure("*.shop.test").await["error"]
            .as_str()
            .unwrap()
            .contains("the zone is locked")
    );
    world
        .process()
        .wait_for_line("exports no function `cleanup`");
    let source = format!(
        "export const present = (host, value) => fetch('http://{api}/set-txt', {{method: 'POST', body: JSON.stringify({{host, value}})}});
         export function cleanup(name) {{ console.log('removed ' + name) }}"
    );
    assert_eq!(
        world
            .admin(
                "PATCH",
                "module/default/dns",
                Some(json!({"source": source}))
            )
            .await
            .status,
        200
    );
    world.served("a.shop.test").await;
    world
        .process()
        .wait_for_line("removed _acme-challenge.shop.test.");
}

#[tokio::test]
async fn a_hook_that_fails_once_is_called_again_soon_without_the_other_challenges() {
    let mut world = World::new(json!(["nas.test", "*.shop.test"])).await;
    let api = world.pebble.names;
    let elsewhere = json!({"host": "nas.test", "addresses": ["127.0.0.2"]});
    call(api, "POST", "/add-a", &[], Some(elsewhere)).await;
    let body = format!(
        r#"mkdir "$0.$2" && exit 1; curl -s -d "{{\"host\":\"$2\",\"value\":\"$3\"}}" http://{api}/set-txt"#
    );
    let _hook = program(&mut world, &body);
    world.start();
    world.served("nas.test").await;
    world.served("a.shop.test").await;
    // Each port once, and one record for each name.
    assert_eq!(world.pebble.seen("/chalZ").len(), 4);
}

#[tokio::test]
async fn the_value_of_the_previous_proof_does_not_end_an_attempt() {
    let mut world = World::new(json!(["*.shop.test"])).await;
    let api = world.pebble.names;
    // The authority keeps seeing the first value.
    let body = format!(
        r#"mkdir "$0.once" || exit 0; curl -s -d "{{\"host\":\"$2\",\"value\":\"$3\"}}" http://{api}/set-txt"#
    );
    let _hook = program(&mut world, &body);
    world.start();
    world.served("a.shop.test").await;
    world.start();
    world.renew("*.shop.test").await;
    poll_until(DEADLINE, "the pause", async || {
        world
            .process()
            .output()
            .contains("may have cached the previous value")
    })
    .await;
    let status = world.admin("GET", "certificate/*.shop.test", None).await;
    assert!(status.json()["error"].is_null(), "{}", status.text());
}
