//! Tests that the statuses of Filters and their Gateways say what is enforced.

use super::fixture::Fixture;
use serde_json::{Value, json};

const GATEWAY: &str = "{kind: Gateway, name: edge}";
const NOT_SERVED: &str = "Accepted:TargetNotFound Reconciling";

fn put_filter(fixture: &mut Fixture, targets: &str, plugin: &str) {
    fixture.put(
        "Filter mine",
        &format!("{{targetRefs: [{targets}], plugins: [{plugin}]}}"),
    );
}

async fn with_foreign_gateway() -> Fixture {
    let mut fixture = Fixture::new().await;
    fixture.put("GatewayClass other", "{controllerName: example.com/other}");
    fixture.put("Gateway foreign", "{gatewayClassName: other}");
    fixture.attach("a", "name: foreign");
    fixture.attach("b", "name: foreign}, {name: edge");
    fixture.attach("c", "name: edge, sectionName: missing");
    fixture
}

#[tokio::test]
async fn a_filter_is_accepted_only_if_one_of_its_targets_is_served() {
    let mut fixture = with_foreign_gateway().await;
    for (targets, expected) in [
        ("{kind: Gateway, name: foreign}", NOT_SERVED),
        ("{kind: HTTPRoute, name: a}", NOT_SERVED),
        ("{kind: HTTPRoute, name: c}", NOT_SERVED),
        (
            "{kind: HTTPRoute, name: b}",
            "Accepted Programmed:PartiallyProgrammed",
        ),
        (
            "{kind: HTTPRoute, name: gone}, {kind: Gateway, name: edge}",
            "Accepted Programmed:PartiallyProgrammed",
        ),
        (GATEWAY, "Accepted Programmed"),
    ] {
        put_filter(&mut fixture, targets, "key-auth");
        fixture.sync().await;
        assert_eq!(fixture.conditions("Filter mine", ""), expected, "{targets}");
    }
}

#[tokio::test]
async fn only_the_verdict_of_another_installation_is_preserved() {
    let mut fixture = Fixture::new().await;
    put_filter(&mut fixture, GATEWAY, "key-auth");
    fixture.sync().await;
    let accepted = fixture.status("Filter mine", Value::Null);
    fixture.settings.classes = vec!["second".to_owned()];
    fixture.sync().await;
    assert_eq!(fixture.status("Filter mine", accepted.clone()), accepted);

    fixture.put("GatewayClass dgate", "{controllerName: example.com/other}");
    fixture.sync().await;
    assert_eq!(
        fixture.status("Filter mine", accepted)["conditions"][0]["status"],
        "False"
    );
}

#[tokio::test]
async fn a_revoked_secret_leaves_the_filter_accepted() {
    let mut fixture = Fixture::new().await;
    fixture.put("Filter mine", "{plugins: [key-auth], consumers: [{name: ann, credentials: [{key: '${secret:ann/key}'}]}]}");
    fixture.sync().await;
    assert_eq!(
        fixture.conditions("Filter mine", ""),
        "Accepted Programmed:PartiallyProgrammed"
    );
}

#[tokio::test]
async fn a_gateway_is_unhealthy_while_its_filter_closes_its_routes() {
    let mut fixture = Fixture::new().await;
    for plugin in [
        "{name: key-auth, config: {keynames: [x]}}",
        "module/missing",
    ] {
        put_filter(&mut fixture, GATEWAY, plugin);
        fixture.sync().await;
        assert_eq!(
            fixture.conditions("Gateway edge", ""),
            "Accepted Programmed:Invalid ResolvedRefs:ListenersNotResolved"
        );
        assert_eq!(
            fixture.conditions("Gateway edge", "/listeners/0"),
            "Accepted Programmed:Invalid ResolvedRefs:InvalidFilter"
        );
        assert_eq!(
            fixture.conditions("Filter mine", ""),
            "Accepted:Invalid Stalled"
        );
    }
    let stalled = fixture.status("Filter mine", Value::Null);
    assert_eq!(stalled["observedGeneration"], 1);
    put_filter(&mut fixture, GATEWAY, "key-auth");
    fixture.sync().await;
    assert!(
        !fixture
            .status("Filter mine", stalled)
            .to_string()
            .contains("Stalled")
    );

    // A Filter that restricts nothing is skipped.
    put_filter(&mut fixture, GATEWAY, "{name: compress, config: {levl: 1}}");
    fixture.sync().await;
    assert_eq!(
        fixture.conditions("Gateway edge", ""),
        "Accepted Programmed ResolvedRefs"
    );
}

#[tokio::test]
async fn conditions_of_other_controllers_stay_in_their_place() {
    let mut fixture = Fixture::new().await;
    fixture.attach("a", "name: edge");
    put_filter(&mut fixture, GATEWAY, "key-auth");
    fixture.sync().await;
    for (name, entry) in [
        ("GatewayClass dgate", ""),
        ("Gateway edge", ""),
        ("Gateway edge", "/listeners/0"),
        ("HTTPRoute a", "/parents/0"),
        ("Filter mine", ""),
        ("Filter mine", "/ancestors/0"),
    ] {
        let mut status = fixture.status(name, Value::Null);
        let conditions = status.pointer_mut(&format!("{entry}/conditions")).unwrap();
        let foreign = json!({"type": "example.com/DNSReady", "status": "True"});
        conditions.as_array_mut().unwrap().insert(0, foreign);
        assert_eq!(
            fixture.status(name, status.clone()),
            status,
            "{name} {entry}"
        );
    }
}

#[tokio::test]
async fn a_listeners_redirect_replaces_the_guards_of_its_routes() {
    let mut fixture = Fixture::new().await;
    fixture.attach("a", "name: edge");
    let redirect = "{name: redirect, config: {location: 'https://example.com/', status: 308}}";
    let route = "{kind: HTTPRoute, name: a}";
    fixture.put(
        "Filter keys",
        &format!("{{targetRefs: [{route}], plugins: [key-auth]}}"),
    );
    put_filter(&mut fixture, GATEWAY, redirect);
    fixture.expect(&[("/a", "308")]).await;

    put_filter(&mut fixture, GATEWAY, &format!("{redirect}, key-auth"));
    fixture.expect(&[("/a", "500")]).await;
    fixture.assert_warning("Filter mine", "it never runs");

    fixture.delete("Filter mine");
    fixture.expect(&[("/a", "401")]).await;
}

#[tokio::test]
async fn another_filter_can_measure_the_usage_for_a_budget() {
    let mut fixture = Fixture::new().await;
    fixture.attach("a", "name: edge");
    let budget = "{name: rate-limit, config: {count: tokens, limit: 1000, window: 1h}}";
    put_filter(&mut fixture, GATEWAY, budget);
    fixture.expect(&[("/a", "500")]).await;

    fixture.put(
        "Filter usage",
        "{targetRefs: [{kind: HTTPRoute, name: a}], plugins: [token-usage]}",
    );
    fixture.expect(&[("/a", "a")]).await;
    assert_eq!(fixture.conditions("Filter mine", ""), "Accepted Programmed");
}
