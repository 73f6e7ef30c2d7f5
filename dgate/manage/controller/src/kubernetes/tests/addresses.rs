//! Tests Gateway address assignment, with and without `--gateway-ports`.

use super::fixture::{ADDRESS, Fixture, key};
use crate::kubernetes::gateway_services::{Planner, ServiceChange};
use crate::kubernetes::settings::ListenerKind;
use serde_json::{Value, json};

const HTTP: &str = "listeners: [{name: http, port: 80, protocol: HTTP}]";
const INTERNAL: &str = "infrastructure: {annotations: {scheme: internal}}";

/// Creates a fixture with three spare listeners. Only the first is actually bound, and it receives
/// the test's requests.
async fn with_spare_listeners() -> Fixture {
    let mut fixture = Fixture::new().await;
    let first = fixture.listener(80).port();
    let spare = first..=first + 2;
    fixture.settings.listeners = Some(
        spare
            .clone()
            .map(|port| (port, ListenerKind::Http))
            .collect(),
    );
    fixture.settings.spare_ports = Some(spare);
    fixture.settings.release_service = Some(key("Service system/dgate"));
    let release = json!({
        "metadata": {"annotations": {"scheme": "public", "idle": "60", "metallb.io/loadBalancerIPs": ADDRESS}},
        "spec": {"type": "LoadBalancer", "selector": {"app": "dgate"}, "loadBalancerIP": ADDRESS, "loadBalancerSourceRanges": ["10.0.0.0/8"]},
    });
    fixture.put_object("Service system/dgate", release);
    fixture.attach("a", "name: edge");
    fixture
}

fn put_service(fixture: &mut Fixture, mut service: Value, address: &str) {
    service["status"] = json!({"loadBalancer": {"ingress": [{"ip": address}]}});
    let name = format!(
        "Service system/{}",
        service["metadata"]["name"].as_str().unwrap()
    );
    fixture.put_object(&name, service);
}

/// Simulates the API server and load balancer for one planning round. Returns the Services that
/// were written.
async fn write_services(fixture: &mut Fixture, planner: &mut Planner) -> Vec<Value> {
    fixture.sync().await;
    let mut written = Vec::new();
    for (key, change) in planner.changes(&fixture.store, &fixture.translator) {
        match change {
            ServiceChange::Apply(service) => {
                put_service(fixture, service.clone(), "10.0.0.1");
                written.push(service);
            }
            ServiceChange::Delete => fixture.store.remove(&key),
        }
    }
    fixture.sync().await;
    written
}

#[tokio::test]
async fn a_gateway_that_may_be_internal_is_not_served_on_the_shared_address() {
    let mut fixture = Fixture::new().await;
    fixture.settings.addresses = vec![ADDRESS.to_owned()];
    fixture.attach("a", "name: edge");
    for (fields, outcome, conditions) in [
        (
            "addresses: [{value: 192.0.2.1}]",
            "a",
            "Accepted Programmed",
        ),
        (
            "addresses: [{type: IPAddress}], infrastructure: {}",
            "a",
            "Accepted Programmed",
        ),
        (
            "addresses: [{value: 192.0.2.1}, {value: 10.0.0.1}]",
            "404",
            "Accepted Programmed:AddressNotUsable",
        ),
        (
            "addresses: [{type: Hostname, value: a.test}]",
            "404",
            "Accepted:UnsupportedAddress Programmed:Invalid",
        ),
        (INTERNAL, "404", "Accepted:Invalid Programmed:Invalid"),
        (
            "infrastructure: {labels: {a: b}}",
            "404",
            "Accepted:Invalid Programmed:Invalid",
        ),
        (
            "infrastructure: {parametersRef: {name: a}}",
            "404",
            "Accepted:InvalidParameters Programmed:Invalid",
        ),
    ] {
        fixture.put_gateway("edge", &format!("{HTTP}, {fields}"));
        fixture.expect(&[("/", outcome)]).await;
        assert_eq!(
            fixture.conditions("Gateway edge", ""),
            format!("{conditions} ResolvedRefs")
        );
        assert_eq!(
            fixture.status("Gateway edge", Value::Null)["addresses"].is_null(),
            outcome == "404"
        );
    }
}

#[tokio::test]
async fn the_service_is_created_and_updated_with_infrastructure_metadata() {
    let mut fixture = with_spare_listeners().await;
    let planner = &mut Planner::default();
    fixture.put_gateway("edge", &format!("{HTTP}, {INTERNAL}"));
    fixture.expect(&[("/", "404")]).await;
    let service = write_services(&mut fixture, planner).await.remove(0);
    let annotations = &service["metadata"]["annotations"];
    assert_eq!(
        [&annotations["scheme"], &annotations["idle"]],
        ["internal", "60"]
    );
    assert_eq!(service["spec"]["loadBalancerSourceRanges"][0], "10.0.0.0/8");
    assert!(!service.to_string().contains(ADDRESS));
    fixture.expect(&[("/", "a")]).await;
    assert_eq!(
        fixture.status("Gateway edge", Value::Null)["addresses"][0]["value"],
        "10.0.0.1"
    );
    // A planner in another pod reaches the same result.
    assert!(
        write_services(&mut fixture, &mut Planner::default())
            .await
            .is_empty()
    );

    // An invalid Gateway keeps its address.
    fixture.put_gateway(
        "edge",
        &format!("{HTTP}, infrastructure: {{parametersRef: {{name: a}}}}"),
    );
    fixture.expect(&[("/", "404")]).await;
    assert!(
        planner
            .changes(&fixture.store, &fixture.translator)
            .is_empty()
    );

    fixture.put_gateway("edge", HTTP);
    let changed = write_services(&mut fixture, planner).await.remove(0);
    assert_eq!(changed["metadata"]["annotations"]["scheme"], "public");
    assert_eq!(changed["spec"], service["spec"]);
}

#[tokio::test]
async fn a_gateway_is_served_only_on_its_requested_address() {
    let mut fixture = with_spare_listeners().await;
    fixture.put_gateway("edge", &format!("{HTTP}, addresses: [{{value: 10.0.0.9}}]"));
    let mut service = write_services(&mut fixture, &mut Planner::default())
        .await
        .remove(0);
    assert_eq!(service["spec"]["loadBalancerIP"], "10.0.0.9");
    fixture.expect(&[("/", "404")]).await;
    assert_eq!(
        fixture.conditions("Gateway edge", ""),
        "Accepted Programmed:AddressNotUsable ResolvedRefs"
    );
    put_service(&mut fixture, service.clone(), "10.0.0.9");
    fixture.expect(&[("/", "a")]).await;

    // Simulate two leaders assigning the same listener to different Services.
    service["metadata"]["name"] = json!("other");
    put_service(&mut fixture, service, "10.0.0.2");
    fixture.expect(&[("/", "404")]).await;
    write_services(&mut fixture, &mut Planner::default()).await;
    fixture.expect(&[("/", "a")]).await;
}

#[tokio::test]
async fn assigns_the_least_recently_used_listener_until_exhausted() {
    let mut fixture = with_spare_listeners().await;
    let planner = &mut Planner::default();
    let first = fixture.listener(80).port();
    write_services(&mut fixture, planner).await;
    fixture.delete("Gateway edge");
    write_services(&mut fixture, planner).await;
    for (name, listener, outcome) in [
        ("a", first + 1, "404"),
        ("b", first + 2, "404"),
        ("c", first, "c"),
    ] {
        fixture.put_gateway(name, HTTP);
        fixture.attach(name, &format!("name: {name}"));
        let written = write_services(&mut fixture, planner).await;
        assert_eq!(written[0]["spec"]["ports"][0]["targetPort"], listener);
        fixture.expect(&[("/", outcome)]).await;
    }
    fixture.put_gateway("late", HTTP);
    assert!(write_services(&mut fixture, planner).await.is_empty());
    assert_eq!(
        fixture.conditions("Gateway late", ""),
        "Accepted Programmed:NoResources ResolvedRefs"
    );
}

#[tokio::test]
async fn a_newly_internal_gateway_stops_serving_if_its_service_is_not_updated() {
    let mut fixture = with_spare_listeners().await;
    let planner = &mut Planner::default();
    write_services(&mut fixture, planner).await;
    fixture.put_gateway("edge", &format!("{HTTP}, {INTERNAL}"));
    fixture.sync().await;
    for (rounds, outcome) in [(5, "a"), (30, "404")] {
        for _ in 0..rounds {
            planner.changes(&fixture.store, &fixture.translator);
        }
        fixture.store.set_stalled(planner.stalled());
        fixture.expect(&[("/", outcome)]).await;
    }
    write_services(&mut fixture, planner).await;
    planner.changes(&fixture.store, &fixture.translator);
    fixture.store.set_stalled(planner.stalled());
    fixture.expect(&[("/", "a")]).await;
}

#[tokio::test]
async fn no_service_requests_an_address_that_may_be_the_shared_one() {
    let mut fixture = with_spare_listeners().await;
    fixture.put("Service system/dgate", "{type: LoadBalancer}");
    fixture.put_gateway(
        "edge",
        &format!("{HTTP}, addresses: [{{value: {ADDRESS}}}]"),
    );
    assert!(
        write_services(&mut fixture, &mut Planner::default())
            .await
            .is_empty()
    );
}
