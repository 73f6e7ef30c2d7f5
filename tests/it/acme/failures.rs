//! Tests with CAs that reject requests, apply rate limits, lose state or respond slowly.

use super::pebble::problem;
use super::{World, dgate};
use dgate_tests::client::get;
use dgate_tests::gateway::call;
use http::Response;
use serde_json::json;

#[tokio::test]
async fn a_broken_name_waits_until_it_is_changed_and_delays_no_other() {
    let mut world = World::new(json!(["old.test", "shop.test"])).await;
    let name = || Some(json!({"host": "old.test"}));
    call(world.pebble.names, "POST", "/set-servfail", &[], name()).await;
    world.start();
    world.served("shop.test").await;
    let status = world.failure("old.test").await;
    let error = status["error"].as_str().unwrap();
    assert!(
        error.contains("HTTP-01: the authority reports") && error.contains("TLS-ALPN-01: "),
        "{error}"
    );
    let table = dgate(world.process(), &["certificate", "list"]).stdout;
    assert!(
        table.contains("failed") && table.contains("old.test: HTTP-01"),
        "{table}"
    );
    let overview = dgate(world.process(), &["status"]).stdout;
    assert!(
        overview.starts_with("1 problem: 1 certificate cannot be ordered\n")
            && overview.contains("old.test: HTTP-01"),
        "{overview}"
    );

    world.start();
    assert_eq!(
        world.failure("old.test").await["next_try"],
        status["next_try"]
    );
    call(world.pebble.names, "POST", "/clear-servfail", &[], name()).await;
    assert_eq!(
        world
            .admin(
                "PATCH",
                "domain/default/shop",
                Some(json!({"tags": ["repaired"]}))
            )
            .await
            .status,
        200
    );
    world.served("old.test").await;
    assert_eq!(
        world.pebble.ordered(),
        ["old.test", "old.test", "old.test", "shop.test"]
    );
}

#[tokio::test]
async fn a_limit_in_the_middle_of_an_order_holds_until_a_request() {
    let mut world = World::new(json!(["shop.test"])).await;
    world.pebble.before(|path, _| {
        let mut response = problem(429, "rateLimited", "too many certificates");
        response.headers_mut().insert("retry-after", 86_400.into());
        path.starts_with("/finalize-order").then_some(response)
    });
    world.start();
    let status = world.failure("shop.test").await;
    assert_eq!(
        status["error"],
        "the authority reports rateLimited: too many certificates"
    );
    world.pebble.before(|_, _| None);
    world.config["resources"]["domains"][0]["patterns"] = json!(["shop.test", "new.test"]);
    world.start();
    world.served("new.test").await;
    assert_eq!(
        world.failure("shop.test").await["next_try"],
        status["next_try"]
    );
    world.renew("shop.test").await;
    world.served("shop.test").await;
    assert_eq!(
        world.pebble.ordered(),
        ["new.test", "shop.test", "shop.test"]
    );
}

#[tokio::test]
async fn traffic_continues_during_an_outage_and_the_order_follows_by_itself() {
    let mut world = World::new(json!(["shop.test"])).await;
    world.pebble.before(|_, _| {
        Response::builder()
            .status(502)
            .body("<h1>Bad Gateway</h1>".to_owned())
            .ok()
    });
    world.start();
    assert!(
        world.failure("shop.test").await["error"]
            .as_str()
            .unwrap()
            .contains("502 Bad Gateway")
    );
    assert_eq!(get(world.process().addr(), "/").await.status, 200);
    world.pebble.before(|_, _| None);
    world.served("shop.test").await;
}

#[tokio::test]
async fn one_order_survives_slow_signing_lost_responses_and_unknown_challenges() {
    let mut world = World::new(json!(["shop.test"])).await;
    let mut failing = vec!["/my-order", "/certZ", "/finalize-order"];
    let mut slow = 3;
    world.pebble.before(move |path, _| {
        let start = failing.remove(failing.iter().position(|start| path.starts_with(start))?);
        // This response has no new nonce either.
        Some(if start == "/finalize-order" {
            problem(400, "badNonce", "used")
        } else {
            problem(500, "serverInternal", "lost")
        })
    });
    world.pebble.after(move |_, json| {
        if let Some(challenges) = json.get_mut("challenges").and_then(|all| all.as_array_mut()) {
            challenges.insert(0, json!({"type": "dns-persist-01", "url": "https://127.0.0.1/none", "status": "pending"}));
        } else if json["certificate"].is_string() && slow > 0 {
            slow -= 1;
            json["status"] = "processing".into();
        }
    });
    world.start();
    world.served("shop.test").await;
    assert_eq!(world.pebble.ordered(), ["shop.test"]);
}

#[tokio::test]
async fn an_outage_at_the_signing_continues_the_same_order() {
    let mut world = World::new(json!(["shop.test"])).await;
    let mut failing = vec!["/finalize-order", "/my-order"];
    world.pebble.before(move |path, _| {
        failing.remove(failing.iter().position(|start| path.starts_with(start))?);
        let mut response = problem(503, "serverInternal", "busy");
        response.headers_mut().insert("retry-after", 1.into());
        Some(response)
    });
    // The authority signs, and its response is lost.
    world.pebble.after(|path, json| {
        if path.starts_with("/finalize-order") {
            *json = json!("garbled");
        }
    });
    world.start();
    world.served("shop.test").await;
    assert_eq!(world.pebble.ordered(), ["shop.test"]);
}

#[tokio::test]
async fn a_requested_renewal_is_repeated_after_an_outage() {
    let mut world = World::new(json!(["shop.test"])).await;
    world.start();
    let first = world.served("shop.test").await;
    world
        .pebble
        .before(|_, _| Some(problem(500, "serverInternal", "down")));
    world.renew("shop.test").await;
    world.failure("shop.test").await;
    world.pebble.before(|_, _| None);
    world.replaced("shop.test", &first).await;
}

#[tokio::test]
async fn a_limit_holds_only_the_names_that_have_met_it() {
    let names: Vec<_> = (0..8).map(|n| format!("n{n}.big.test")).collect();
    let mut world = World::new(json!(names)).await;
    world.pebble.before(|_, payload| {
        let name = payload["identifiers"][0]["value"].as_str()?;
        name.ends_with(".big.test")
            .then(|| problem(429, "rateLimited", "too many for big.test"))
    });
    world.start();
    for name in &names {
        world.failure(name).await;
    }
    let small = json!({"patterns": ["small.test"]});
    assert_eq!(
        world
            .admin("PUT", "domain/default/small", Some(small))
            .await
            .status,
        201
    );
    world.served("small.test").await;
    assert_eq!(world.pebble.ordered().len(), 9);
}

#[tokio::test]
async fn an_account_that_the_authority_has_lost_is_replaced() {
    let mut world = World::new(json!(["shop.test"])).await;
    world.start();
    let first = world.served("shop.test").await;
    let mut is_lost = true;
    world.pebble.before(move |path, _| {
        is_lost &= path != "/sign-me-up";
        (is_lost && path == "/order-plz").then(|| problem(400, "accountDoesNotExist", "not found"))
    });
    world.renew("shop.test").await;
    world.replaced("shop.test", &first).await;
    assert_eq!(world.pebble.seen("/sign-me-up").len(), 2);
}
