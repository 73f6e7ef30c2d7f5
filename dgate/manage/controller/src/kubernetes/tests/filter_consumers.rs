//! Tests the consumers of Filters, and their isolation between Kubernetes namespaces.

use super::filters::{USE, fixture_with_filter};
use super::fixture::{Fixture, key};
use super::routes::{list, prefix, rule};
use crate::apply::Applier;
use crate::kubernetes::translate::Translator;
use crate::testing::admin_at;
use dgate_tests::upstream::TestUpstream;
use serde_json::json;

const ANN: &str = "{name: ann, credentials: [{key: '${secret:ann/key}'}]}";
const BOB: &str = "{name: bob, credentials: [{key: '${secret:bob/key}'}]}";

fn put_consumers(fixture: &mut Fixture, filter: &str, consumers: &[&str]) {
    let spec = format!(
        "{{plugins: [key-auth], consumers: [{}]}}",
        consumers.join(", ")
    );
    fixture.put(filter, &spec);
}

/// Adds a Filter with `key-auth` and the consumer `partner` to the Gateway, which is in `shop`.
fn protect_gateway(fixture: &mut Fixture, fields: &str) {
    let spec = format!(
        "{{targetRefs: [{{kind: Gateway, name: edge}}], plugins: [key-auth],
          consumers: [{{name: partner, credentials: [{{key: partner-key}}]}}], {fields}}}"
    );
    fixture.put("Filter gate", &spec);
}

async fn assert_consumer(fixture: &Fixture, request: &str, expected: &str) {
    let names = fixture.gateway.forwarded(request, "x-consumer-username");
    assert_eq!(names.await, [expected]);
}

async fn two_teams() -> Fixture {
    let mut fixture = fixture_with_filter().await;
    fixture.service("blog/posts");
    fixture.route("blog/web", &list(&[rule("posts", &prefix("/blog"), USE)]));
    put_consumers(&mut fixture, "Filter mine", &[ANN]);
    put_consumers(&mut fixture, "Filter blog/mine", &[ANN]);
    fixture.secret("ann", &[("key", "shop-key\n")]);
    fixture
}

#[tokio::test]
async fn a_key_is_valid_only_in_its_namespace() {
    let mut fixture = two_teams().await;
    fixture.secret("blog/ann", &[("key", "blog-key")]);
    let operators = "routes: [{name: own, paths: [/own], plugins: [key-auth, mock]}]";
    fixture.gateway.apply_manually(operators).await;
    fixture
        .expect(&[
            ("/mine | apikey: shop-key", "b"),
            ("/mine | apikey: blog-key", "401"),
            ("/blog | apikey: blog-key", "blog/posts"),
            ("/blog | apikey: shop-key", "401"),
            ("/own | apikey: shop-key", "401"),
        ])
        .await;
    let request = "/mine | apikey: shop-key";
    let names = fixture.gateway.forwarded(request, "x-consumer-username");
    assert_eq!(names.await, ["shop.ann"]);
    assert!(!fixture.applier.to_yaml().contains("shop-key"));

    // A namespace without routes must not get a consumer that is valid everywhere.
    fixture.delete("HTTPRoute blog/web");
    fixture.expect(&[("/mine | apikey: blog-key", "401")]).await;
    fixture.route("more", &list(&[rule("c", &prefix("/more"), USE)]));
    fixture.expect(&[("/more | apikey: shop-key", "c")]).await;
}

#[tokio::test]
async fn a_key_must_be_unique_only_in_its_namespace() {
    let mut fixture = two_teams().await;
    fixture.secret("blog/ann", &[("key", "shop-key")]);
    let copy = "{consumers: [{name: eve, credentials: [{key: shop-key}]}]}";
    fixture.put("Filter younger", copy);
    fixture.sync().await;
    assert_consumer(&fixture, "/mine | apikey: shop-key", "shop.ann").await;
    assert_consumer(&fixture, "/blog | apikey: shop-key", "blog.ann").await;
    assert_eq!(fixture.warnings("Filter mine"), "");
    assert_eq!(fixture.warnings("Filter blog/mine"), "");
    fixture.assert_warning("Filter younger", "is taken in this namespace");
}

#[tokio::test]
async fn consumers_of_a_gateways_filter_are_valid_wherever_it_applies() {
    let mut fixture = two_teams().await;
    fixture.secret("blog/ann", &[("key", "blog-key")]);
    protect_gateway(&mut fixture, "onlyOwnConsumers: false");
    fixture
        .expect(&[
            ("/blog | apikey: partner-key", "blog/posts"),
            ("/blog | apikey: blog-key", "blog/posts"),
            ("/blog | apikey: shop-key", "401"),
            ("/mine | apikey: partner-key", "b"),
        ])
        .await;
    fixture.secret("blog/ann", &[("key", "partner-key")]);
    fixture.sync().await;
    assert_consumer(&fixture, "/blog | apikey: partner-key", "shop.partner").await;
    assert_eq!(fixture.warnings("Filter blog/mine"), "");
}

#[tokio::test]
async fn a_gateways_filter_accepts_only_its_own_consumers() {
    let mut fixture = two_teams().await;
    let operators = "consumers: [{name: zoe, credentials: [{key: zoe-key}]}]";
    fixture.gateway.apply_manually(operators).await;
    fixture.secret("blog/ann", &[("key", "blog-key")]);
    protect_gateway(&mut fixture, "");
    fixture
        .expect(&[
            ("/blog | apikey: partner-key", "blog/posts"),
            ("/blog | apikey: blog-key", "401"),
            ("/blog | apikey: zoe-key", "401"),
            ("/mine | apikey: shop-key", "401"),
        ])
        .await;

    // The team's own plugin still accepts the team's consumers.
    fixture.put(
        "Filter blog/mine",
        "{plugins: [{name: key-auth, config: {key_names: [team]}}], consumers: [{name: ann, credentials: [{key: k}]}]}",
    );
    let both = "/blog | apikey: partner-key | team: k";
    fixture.expect(&[(both, "blog/posts")]).await;

    fixture.put("Filter unused", "{onlyOwnConsumers: true}");
    fixture.sync().await;
    fixture.assert_warning("Filter unused", "applies only to this Filter's plugins");
}

#[tokio::test]
async fn a_team_cannot_issue_keys_if_the_gateways_owner_manages_consumers() {
    let target = "targetRefs: [{kind: Gateway, name: edge}]";
    let acl = "{name: acl, config: {allow: [partners]}}";
    for (gate, other, expected) in [
        ("plugins: [key-auth]", "", "blog/posts"),
        ("plugins: [key-auth], consumers: []", "", "401"),
        ("plugins: [key-auth]", "consumers: [{name: acme}]", "401"),
        ("plugins: [key-auth]", "consumers: []", "401"),
        (format!("plugins: [key-auth, {acl}]").as_str(), "", "401"),
        (
            "plugins: [key-auth]",
            format!("plugins: [{acl}]").as_str(),
            "401",
        ),
        (
            format!("plugins: [key-auth, {acl}], onlyOwnConsumers: false").as_str(),
            "",
            "blog/posts",
        ),
    ] {
        let mut fixture = two_teams().await;
        let own = "{name: eve, groups: [partners], credentials: [{key: own}]}";
        put_consumers(&mut fixture, "Filter blog/mine", &[own]);
        fixture.put("Filter gate", &format!("{{{target}, {gate}}}"));
        fixture.put("Filter other", &format!("{{{target}, {other}}}"));
        fixture.expect(&[("/blog | apikey: own", expected)]).await;
    }
}

#[tokio::test]
async fn a_filter_cannot_reach_the_consumers_of_another_namespace() {
    let mut fixture = two_teams().await;
    protect_gateway(&mut fixture, "");
    fixture.sync().await;
    for config in [
        "{anonymous: shop.ann}",
        "{anonymous: shop.partner}",
        "{consumer_scopes: [default]}",
    ] {
        let spec = format!("{{plugins: [{{name: key-auth, config: {config}}}]}}");
        fixture.put("Filter blog/mine", &spec);
        let request = "/blog | apikey: partner-key";
        fixture.expect(&[(request, "500")]).await;
    }
}

#[tokio::test]
async fn a_consumer_that_cannot_be_deleted_loses_its_credentials() {
    let mut fixture = fixture_with_filter().await;
    let declared = "{consumers: [{name: ann, credentials: [{key: k}]}]}";
    fixture.put("Filter clients", declared);
    fixture.sync().await;
    fixture.put(
        "Filter mine",
        "{plugins: [{name: key-auth, config: {anonymous: shop.ann}}]}",
    );
    fixture.expect(&[("/mine | apikey: k", "b")]).await;
    fixture.delete("Filter clients");
    fixture.expect(&[("/mine | apikey: k", "401")]).await;
    assert!(fixture.applier.failed_revocations().is_empty());
    fixture.put("Filter clients", declared);
    fixture.expect(&[("/mine | apikey: k", "b")]).await;
}

/// An Admin API that refuses to delete or write a consumer.
fn refusing_admin_api() -> TestUpstream {
    TestUpstream::with(|request| {
        let body = json!({"items": [], "revision": 1000, "version": "4.0.0"});
        let mut response = http::Response::new(body.to_string());
        let headers = response.headers_mut();
        headers.insert("x-dgate-revision", 1000.into());
        if request.method == http::Method::POST {
            let errors = ["/x-delete/0", "/consumers/0"]
                .map(|pointer| json!({"pointer": pointer, "detail": "refused"}));
            *response.status_mut() = http::StatusCode::CONFLICT;
            *response.body_mut() = json!({"detail": "refused", "errors": errors}).to_string();
        }
        std::future::ready(response)
    })
}

#[tokio::test]
async fn a_filter_is_not_accepted_until_its_removed_consumer_is_revoked() {
    let mut fixture = fixture_with_filter().await;
    put_consumers(&mut fixture, "Filter mine", &[ANN]);
    fixture.secret("ann", &[("key", "k")]);
    fixture.sync().await;

    let refusing = refusing_admin_api();
    fixture.applier.admin = admin_at(refusing.addr(), "kubernetes");
    put_consumers(&mut fixture, "Filter mine", &[]);
    fixture.expect(&[("/mine | apikey: k", "b")]).await;
    let conditions = fixture.conditions("Filter mine", "");
    assert_eq!(conditions, "Accepted:Invalid Stalled");
    fixture.assert_warning("Filter mine", "`shop.ann` are still valid");

    fixture.applier.admin = fixture.gateway.admin("kubernetes");
    fixture.applier.request_resync();
    fixture.expect(&[("/mine | apikey: k", "401")]).await;
    assert_eq!(fixture.conditions("Filter mine", ""), "Accepted Programmed");
}

#[tokio::test]
async fn errors_of_a_gateways_filter_stay_in_its_namespace() {
    let mut fixture = two_teams().await;
    for fields in [
        "modules: [{source: 'throw new Error(`private`)'}]",
        "plugins: [{name: key-auth, config: {private: 1}}]",
        "plugins: [{name: key-auth, config: {anonymous: '${secret:private/key}'}}]",
        "plugins: [{name: compress, config: {private: 1}}]",
        "backend: {private: {}}",
    ] {
        let spec = format!("{{targetRefs: [{{kind: Gateway, name: edge}}], {fields}}}");
        fixture.put("Filter gate", &spec);
        fixture.sync().await;
        fixture.assert_warning("Filter gate", "private");
        let warnings = fixture.warnings("HTTPRoute blog/web");
        let status = fixture.status("HTTPRoute blog/web", serde_json::Value::Null);
        assert!(!warnings.is_empty(), "{fields}");
        assert!(!warnings.contains("private"), "{warnings}");
        assert!(!status.to_string().contains("private"), "{status}");
    }
}

#[tokio::test]
async fn an_unreadable_secret_does_not_hide_a_failed_revocation() {
    let by_consumer = format!("{{plugins: [key-auth], consumers: [{BOB}]}}");
    let by_plugin = "{plugins: [{name: ip-restriction, config: {allow: ['${secret:bob/key}']}}]}";
    for spec in [by_consumer.as_str(), by_plugin] {
        let mut fixture = Fixture::new().await;
        fixture.put("Filter mine", &format!("{{consumers: [{ANN}]}}"));
        fixture.secret("ann", &[("key", "k")]);
        fixture.sync().await;
        let accepted = fixture.status("Filter mine", json!({}));

        let refusing = refusing_admin_api();
        fixture.applier.admin = admin_at(refusing.addr(), "kubernetes");
        fixture.store.set_unavailable([key("Secret bob")].into());
        fixture.put("Filter mine", spec);
        fixture.sync().await;
        let failed = fixture.status("Filter mine", accepted);
        assert!(failed.to_string().contains("still valid"), "{failed}");

        fixture.applier.admin = fixture.gateway.admin("kubernetes");
        fixture.applier.request_resync();
        fixture.sync().await;
        let revoked = fixture.status("Filter mine", failed);
        assert!(!revoked.to_string().contains("still valid"), "{revoked}");
    }
}

#[tokio::test]
async fn a_key_that_an_operator_uses_stays_with_the_operators_consumer() {
    let mut fixture = fixture_with_filter().await;
    let operators = "consumers: [{name: zoe, credentials: [{key: taken}]}]";
    fixture.gateway.apply_manually(operators).await;
    put_consumers(&mut fixture, "Filter mine", &[ANN, BOB]);
    fixture.secret("ann", &[("key", "taken")]);
    fixture.secret("bob", &[("key", "free")]);
    fixture.expect(&[("/mine | apikey: free", "b")]).await;
    let request = "/mine | apikey: taken";
    let names = fixture.gateway.forwarded(request, "x-consumer-username");
    assert_eq!(names.await, ["zoe"]);
    assert_eq!(fixture.warnings("Filter mine"), "");
}

#[tokio::test]
async fn changing_or_deleting_a_secret_revokes_only_its_key() {
    let mut fixture = fixture_with_filter().await;
    let invalid = "{name: Eve!, credentials: [{key: eve}]}";
    put_consumers(&mut fixture, "Filter mine", &[invalid, ANN, BOB]);
    fixture.secret("ann", &[("key", "old")]);
    fixture.secret("bob", &[("key", "bob")]);
    fixture.expect(&[("/mine | apikey: old", "b")]).await;
    fixture.assert_warning("Filter mine", "spec.consumers[0] is ignored");
    fixture.secret("ann", &[("key", "new")]);
    fixture
        .expect(&[("/mine | apikey: old", "401"), ("/mine | apikey: new", "b")])
        .await;
    fixture.delete("Secret ann");
    fixture
        .expect(&[("/mine | apikey: new", "401"), ("/mine | apikey: bob", "b")])
        .await;
    fixture.assert_warning("Filter mine", "Secret shop/ann does not exist");
}

#[tokio::test]
async fn a_restarted_controller_keeps_keys_whose_secret_cannot_be_read() {
    let mut fixture = fixture_with_filter().await;
    put_consumers(&mut fixture, "Filter mine", &[BOB, ANN]);
    fixture.secret("ann", &[("key", "kept")]);
    fixture.secret("bob", &[("key", "old")]);
    fixture.sync().await;
    fixture.translator = Translator::default();
    fixture.applier = Applier::new(fixture.gateway.admin("kubernetes"));
    fixture.delete("Secret ann");
    fixture.store.set_unavailable([key("Secret ann")].into());
    fixture.expect(&[("/mine | apikey: kept", "b")]).await;

    // That does not keep the old keys of other consumers valid.
    for new in ["second", "third"] {
        fixture.secret("bob", &[("key", new)]);
        fixture
            .expect(&[
                ("/mine | apikey: kept", "b"),
                ("/mine | apikey: old", "401"),
                (&format!("/mine | apikey: {new}"), "b"),
            ])
            .await;
    }
}

#[tokio::test]
async fn an_unreadable_secret_does_not_keep_another_key_of_its_consumer_valid() {
    for is_deleted in [false, true] {
        let mut fixture = fixture_with_filter().await;
        let ann =
            "{name: ann, credentials: [{key: '${secret:one/key}'}, {key: '${secret:two/key}'}]}";
        put_consumers(&mut fixture, "Filter mine", &[ann]);
        fixture.secret("one", &[("key", "unreadable")]);
        fixture.secret("two", &[("key", "leaked")]);
        fixture.expect(&[("/mine | apikey: leaked", "b")]).await;
        fixture.translator = Translator::default();
        fixture.applier = Applier::new(fixture.gateway.admin("kubernetes"));
        fixture.delete("Secret one");
        fixture.store.set_unavailable([key("Secret one")].into());
        if is_deleted {
            fixture.delete("Secret two");
        } else {
            fixture.secret("two", &[("key", "new")]);
        }
        fixture.expect(&[("/mine | apikey: leaked", "401")]).await;
    }
}

#[tokio::test]
async fn messages_do_not_reveal_the_consumers_of_another_namespace() {
    let mut fixture = two_teams().await;
    let spec = "{plugins: [{name: key-auth, config: {anonymous: shop.bob}}]}";
    fixture.put("Filter blog/mine", spec);
    fixture.expect(&[("/blog", "500")]).await;
    let objects = ["HTTPRoute blog/web", "Filter blog/mine"];
    let before = objects.map(|name| fixture.warnings(name));
    put_consumers(&mut fixture, "Filter mine", &[ANN, BOB]);
    fixture.applier.request_resync();
    fixture.expect(&[("/blog", "500")]).await;
    assert_eq!(objects.map(|name| fixture.warnings(name)), before);
}

#[tokio::test]
async fn a_gateways_anonymous_consumer_applies_only_where_it_is_valid() {
    let mut fixture = two_teams().await;
    fixture.secret("blog/ann", &[("key", "blog-key")]);
    fixture.route("open", &list(&[rule("c", &prefix("/open"), "")]));
    fixture.route("blog/open", &list(&[rule("posts", &prefix("/posts"), "")]));
    let target = "targetRefs: [{kind: Gateway, name: edge}]";
    let guests = "consumers: [{name: guest}]";
    fixture.put("Filter guests", &format!("{{{guests}}}"));
    fixture.sync().await;
    let plugins = "plugins: [{name: key-auth, config: {anonymous: shop.guest}}]";
    fixture.put("Filter gate", &format!("{{{target}, {plugins}}}"));
    fixture
        .expect(&[
            ("/open", "c"),
            ("/posts", "401"),
            ("/posts | apikey: blog-key", "blog/posts"),
        ])
        .await;
    fixture.put("Filter guests", &format!("{{{target}, {guests}}}"));
    fixture.expect(&[("/posts", "blog/posts")]).await;
}

#[tokio::test]
async fn anonymous_names_a_consumer_of_the_filter() {
    let mut fixture = fixture_with_filter().await;
    fixture.put(
        "Filter mine",
        "{plugins: [{name: key-auth, config: {anonymous: guest}}], consumers: [{name: guest}]}",
    );
    fixture.sync().await;
    let names = fixture.gateway.forwarded("/mine", "x-consumer-username");
    assert_eq!(names.await, ["shop.guest"]);
    assert_eq!(fixture.conditions("Filter mine", ""), "Accepted Programmed");
}

#[tokio::test]
async fn rotating_a_key_causes_no_warning() {
    let mut fixture = fixture_with_filter().await;
    put_consumers(&mut fixture, "Filter mine", &[ANN]);
    fixture.secret("ann", &[("key", "old")]);
    fixture.expect(&[("/mine | apikey: old", "b")]).await;
    fixture.secret("ann", &[("key", "new")]);
    fixture.expect(&[("/mine | apikey: new", "b")]).await;
    assert_eq!(fixture.warnings("Filter mine"), "");
}
