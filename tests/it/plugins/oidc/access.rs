//! Tests of OIDC authorization by a session's identity, authentication strength and groups.
//! The `acr` claim states the strength of a login, such as `mfa`.

use super::sessions::wait_for_refresh;
use super::{Shop, add_route, oidc, oidc_proxy};
use serde_json::{Value, json};

#[tokio::test]
async fn requires_new_login_for_route_with_stricter_acr() {
    let shop = Shop::start(json!({}));
    let requires_mfa = oidc(&shop.provider, json!({"parameters": {"acr_values": "mfa"}}));
    shop.apply(json!({}), |bundle| {
        add_route(bundle, "admin", json!([requires_mfa]))
    })
    .await;

    // The first login has no `acr`, so its session is too weak for `/admin`.
    let mut browser = shop.browser();
    assert_eq!(
        browser.log_in(&shop.provider, "/oidc/login").await.status,
        302
    );
    assert_eq!(browser.fetch("/admin").await.status, 401);

    // The stronger session is valid on both routes.
    shop.provider.behaviour().claims = json!({"acr": "mfa"});
    assert_eq!(browser.log_in(&shop.provider, "/admin").await.status, 302);
    assert_eq!(browser.fetch("/admin").await.status, 200);
    assert_eq!(browser.fetch("/").await.status, 200);
}

#[tokio::test]
async fn verifies_id_token_against_acr_or_age_parameters() {
    let now = jsonwebtoken::get_current_timestamp();
    let requires_gold =
        json!({"id_token": {"acr": {"essential": true, "values": ["gold"]}}}).to_string();
    let shop = Shop::start(json!({}));
    // Each row has the plugin's `parameters`, the ID token's claims, and the status of the login.
    // An accepted login redirects to the page with 302.
    for (parameters, claims, status) in [
        (
            json!({"acr_values": "mfa hardware"}),
            json!({"acr": "hardware"}),
            302,
        ),
        (
            json!({"acr_values": "mfa hardware"}),
            json!({"acr": "password"}),
            401,
        ),
        (json!({"acr_values": "mfa"}), json!({}), 401),
        (
            json!({"claims": requires_gold}),
            json!({"acr": "gold"}),
            302,
        ),
        (
            json!({"claims": requires_gold}),
            json!({"acr": "silver"}),
            401,
        ),
        (
            json!({"max_age": "900"}),
            json!({"auth_time": now - 60}),
            302,
        ),
        (
            json!({"max_age": "900"}),
            json!({"auth_time": now - 3600}),
            401,
        ),
        // `max_age` obliges the provider to send `auth_time`.
        (json!({"max_age": "900"}), json!({}), 401),
        (
            json!({"prompt": "login"}),
            json!({"auth_time": now - 3600}),
            401,
        ),
        // `prompt=login` does not, so `auth_time` is only checked if it is present.
        (json!({"prompt": "login"}), json!({}), 302),
        // Without parameters, a weak and old login is accepted.
        (json!({}), json!({"acr": "0", "auth_time": 1}), 302),
    ] {
        shop.apply(json!({"parameters": parameters}), |_| {}).await;
        shop.provider.behaviour().claims = claims.clone();
        let reply = shop.browser().log_in(&shop.provider, "/").await;
        assert_eq!(reply.status, status, "{parameters} {claims}");
    }
}

#[tokio::test]
async fn accepts_several_audiences_when_client_is_authorized_party() {
    let shop = Shop::start(json!({}));
    shop.provider.behaviour().claims = json!({"aud": ["shop", "project"], "azp": "shop"});
    let reply = shop.browser().log_in(&shop.provider, "/").await;
    assert_eq!(reply.status, 302);
}

#[tokio::test]
async fn requires_iss_when_provider_announces_it() {
    let shop = Shop::start(json!({}));
    shop.provider.behaviour().discovery =
        json!({"authorization_response_iss_parameter_supported": true});
    for (iss_parameter, status) in [
        (String::new(), 401),
        (format!("&iss={}", shop.provider.url()), 302),
    ] {
        let mut browser = shop.browser();
        let callback = shop.provider.authorize(&browser.open("/").await);
        assert_eq!(
            browser.open(&(callback + &iss_parameter)).await.status,
            status
        );
    }
}

/// A shop whose path `/staff` denies a group. All other paths have no `acl`.
async fn shop_denying_group(group: &str, config: Value) -> Shop {
    let shop = Shop::start(json!({}));
    let plugins =
        json!([oidc(&shop.provider, config.clone()), {"name": "acl", "config": {"deny": [group]}}]);
    let mut bundle = oidc_proxy(shop.upstream.url(), &shop.provider, config);
    add_route(&mut bundle, "staff", plugins);
    // New input cannot deny a group that ends with a space.
    shop.gateway.restore(bundle).await;
    shop
}

#[tokio::test]
async fn denies_group_from_any_claim_format() {
    // Each row has the denied group, the `groups` claim, and the group header that the upstream
    // receives on a route without the `acl`.
    for (denied, claim, header) in [
        (
            "CN=Guests,DC=example",
            json!(["a", "CN=Guests,DC=example"]),
            "a,CN=Guests%2CDC=example",
        ),
        ("4711", json!([4711]), "4711"),
        ("guest", json!({"guest": {"1": "example.com"}}), "guest"),
        ("guest ", json!(["guest "]), "guest%20"),
    ] {
        let shop = shop_denying_group(denied, json!({})).await;
        shop.provider.behaviour().claims = json!({"groups": claim});
        let mut browser = shop.logged_in().await;
        assert_eq!(browser.fetch("/staff").await.status, 403, "{claim}");
        assert_eq!(browser.fetch("/").await.status, 200);
        assert_eq!(
            shop.last_forwarded().header("x-consumer-groups"),
            Some(header)
        );
    }
}

#[tokio::test]
async fn rejects_user_when_provider_omits_groups() {
    // Both claims announce groups that the token does not contain. That matters only where the
    // plugin reads `groups`: the omitted groups might include the denied one.
    for claims in [
        json!({"_claim_names": {"groups": "src1"}}),
        json!({"hasgroups": true}),
    ] {
        for (groups_claim, status) in [("groups", 403), ("roles", 200)] {
            let shop = shop_denying_group("guests", json!({"groups_claim": groups_claim})).await;
            shop.provider.behaviour().claims = claims.clone();
            let reply = shop.logged_in().await.fetch("/staff").await;
            assert_eq!(reply.status, status, "{claims} {groups_claim}");
            let suggests_roles = reply.text().contains("groups_claim: roles");
            let is_rejected = status == 403;
            assert_eq!(suggests_roles, is_rejected, "{claims} {groups_claim}");
        }
    }
}

#[tokio::test]
async fn deny_list_rejects_user_when_userinfo_is_unavailable() {
    let shop = shop_denying_group("guests", json!({"bearer_audiences": ["shop"]})).await;
    // The ID token has no groups, so they are unknown unless the userinfo request succeeds.
    for (userinfo_status, status) in [(200, 200), (403, 403)] {
        shop.provider.behaviour().userinfo = json!({"sub": "ann-7"}).to_string();
        shop.provider.behaviour().userinfo_status = Some(userinfo_status);
        let mut browser = shop.logged_in().await;
        assert_eq!(browser.fetch("/staff").await.status, status);
        assert_eq!(browser.fetch("/").await.status, 200);
    }
}

#[tokio::test]
async fn deny_list_rejects_bearer_token_without_groups_claim() {
    let shop = shop_denying_group("guests", json!({"bearer_audiences": ["shop"]})).await;
    // Without the claim, the user might be in the denied group. An empty list rules that out.
    for (claims, status) in [(json!({}), 403), (json!({"groups": []}), 200)] {
        let header = format!("Authorization: Bearer {}\r\n", shop.provider.sign(claims));
        assert_eq!(
            shop.browser().send("GET", "/staff", &header).await.status,
            status
        );
    }
}

#[tokio::test]
async fn requires_acr_in_bearer_token() {
    let shop =
        Shop::start(json!({"bearer_audiences": ["shop"], "parameters": {"acr_values": "mfa"}}));
    for (acr, status) in [("mfa", 200), ("password", 401)] {
        let header = format!(
            "Authorization: Bearer {}\r\n",
            shop.provider.sign(json!({"acr": acr}))
        );
        assert_eq!(
            shop.browser().send("GET", "/", &header).await.status,
            status
        );
    }
}

#[tokio::test]
async fn rejects_refresh_that_lowers_acr() {
    let shop =
        Shop::start(json!({"bearer_audiences": ["shop"], "parameters": {"acr_values": "mfa"}}));
    shop.provider.behaviour().tokens = json!({"expires_in": 1});
    shop.provider.behaviour().claims = json!({"acr": "mfa"});
    let mut browser = shop.logged_in().await;
    // Unlike the ID token of a login, a refreshed one may omit `acr`. It must not weaken it.
    for (claims, status) in [(json!({}), 200), (json!({"acr": "password"}), 401)] {
        shop.provider.behaviour().claims = claims;
        assert_eq!(wait_for_refresh(&shop, &mut browser).await.status, status);
    }
}

#[tokio::test]
async fn reads_groups_from_signed_userinfo() {
    let shop = shop_denying_group("guests", json!({})).await;
    shop.provider.behaviour().userinfo = shop.provider.sign(json!({"groups": ["guests"]}));
    assert_eq!(shop.logged_in().await.fetch("/staff").await.status, 403);
}

#[tokio::test]
async fn updates_groups_from_access_token_on_refresh() {
    let shop = Shop::start(json!({"groups_claim": "realm_access.roles"}));
    let issue_token_with_roles = |roles: Value| {
        let token = shop
            .provider
            .sign(json!({"aud": "account", "realm_access": {"roles": roles}, "roles": ["other"]}));
        shop.provider.behaviour().tokens = json!({"access_token": token, "expires_in": 1});
    };
    issue_token_with_roles(json!(["admin", "user"]));
    let mut browser = shop.logged_in().await;
    browser.fetch("/").await;
    assert_eq!(
        shop.last_forwarded().header("x-consumer-groups"),
        Some("admin,user")
    );

    issue_token_with_roles(json!(["user"]));
    wait_for_refresh(&shop, &mut browser).await;
    assert_eq!(
        shop.last_forwarded().header("x-consumer-groups"),
        Some("user")
    );
}

#[tokio::test]
async fn rejects_session_without_groups_on_new_route() {
    let shop = Shop::start(json!({}));
    let token = shop.provider.sign(json!({"roles": ["guests"]}));
    shop.provider.behaviour().tokens = json!({"access_token": token});
    let mut browser = shop.logged_in().await;
    let plugins = json!([oidc(&shop.provider, json!({"groups_claim": "roles"})), {"name": "acl", "config": {"deny": ["guests"]}}]);
    shop.apply(json!({}), |bundle| add_route(bundle, "staff", plugins))
        .await;

    // The session predates the route that reads `roles`. A new login reveals the denied group.
    assert_eq!(browser.fetch("/staff").await.status, 401);
    browser.log_in(&shop.provider, "/staff").await;
    assert_eq!(browser.fetch("/staff").await.status, 403);
    assert_eq!(browser.fetch("/").await.status, 200);
}

#[tokio::test]
async fn requires_google_organization_account_for_domain_wildcard() {
    let shop = Shop::start(json!({}));
    let emails = ["*@example.com", "*@gmail.com", "bob@other.test"];
    let google = json!({"issuer": "https://accounts.google.com", "internal_url": shop.provider.url(), "emails": emails});
    shop.apply(google, |_| {}).await;
    // The address is `ann@example.com` by default. Personal accounts lack the `hd` claim, which
    // matters neither for a listed address nor for Gmail.
    for (claims, status) in [
        (json!({"hd": "example.com"}), 200),
        (json!({}), 403),
        (json!({"email": "bob@other.test"}), 200),
        (json!({"email": "cid@gmail.com"}), 200),
    ] {
        shop.provider.behaviour().claims = claims.clone();
        assert_eq!(
            shop.logged_in().await.fetch("/").await.status,
            status,
            "{claims}"
        );
    }
}
