//! Tests of the access level that the audit reports for a route, such as `everyone`, `login` or
//! `address`, and of the checks that it lists.

use super::*;
use dgate::plugin::{GroupRule, Login};
use dgate::{BoxError, Error, ErrorKind, Exchange, Flow, Plugin, Request, Setup, plugin};

#[tokio::test]
async fn derives_access_level_from_plugins_clients_and_modules() {
    let fixture = AccessFixture::new();
    let block = plugin("mock", json!({"status": 403}));
    let unreachable = "http://127.0.0.1:1/check";
    let fail_open = plugin(
        "forward-auth",
        json!({"address": unreachable, "fail_open": true}),
    );
    let allows_all_of_ipv4 = plugin(
        "ip-restriction",
        json!({"allow": ["0.0.0.0/1", "128.0.0.0/1"]}),
    );
    let supplies_key = plugin(
        "request-transform",
        json!({"add": {"headers": {"apikey": "the-key-of-ann-0123456789"}}}),
    );

    // The route's fields, its level, and whether an anonymous request reaches the upstream.
    let cases = [
        (json!({}), "everyone", true),
        (json!({"plugins": ["key-auth"]}), "login", false),
        // With several checks, the strongest one determines the level.
        (
            json!({"plugins": [office_only(), "basic-auth"]}),
            "login",
            false,
        ),
        (json!({"plugins": ["key-auth", block]}), "nobody", false),
        // Without authentication, no request belongs to a group.
        (json!({"plugins": [staff_only()]}), "nobody", false),
        (json!({"plugins": [office_only()]}), "address", false),
        (json!({"clients": [OFFICE]}), "address", false),
        // Neither an allowlist of all addresses nor a denylist counts as protection.
        (json!({"clients": ["0.0.0.0/0"]}), "everyone", true),
        (json!({"plugins": [allows_all_of_ipv4]}), "everyone", true),
        (
            json!({"plugins": [plugin("ip-restriction", json!({"deny": [OFFICE]}))]}),
            "everyone",
            true,
        ),
        // Optional authentication protects only if `acl` rejects the anonymous consumer.
        (json!({"plugins": [optional_auth()]}), "everyone", true),
        (
            json!({"plugins": [optional_auth(), staff_only()]}),
            "login",
            false,
        ),
        (
            json!({"plugins": [staff_only(), optional_auth()]}),
            "login",
            false,
        ),
        // The route adds a valid key to every request.
        (
            json!({"plugins": [supplies_key, "key-auth", staff_only()]}),
            "everyone",
            true,
        ),
        (
            json!({"plugins": [plugin("forward-auth", json!({"address": unreachable}))]}),
            "login",
            false,
        ),
        // `code` means that a plugin or module might reject the request.
        (json!({"plugins": [fail_open]}), "code", true),
        (json!({"modules": ["request-hook"]}), "code", true),
        (json!({"modules": ["response-hook"]}), "everyone", true),
        // A redirect is public, although it forwards nothing.
        (
            json!({"plugins": [plugin("redirect", json!({"location": "/b"}))]}),
            "everyone",
            false,
        ),
    ];
    let modules = json!([
        {"name": "request-hook", "source": "export function requestModifier() {}"},
        {"name": "response-hook", "source": "export function responseModifier() {}"},
    ]);
    for (fields, access, reaches_upstream) in cases {
        let routes = [public_route("tested", "/**", fields.clone())];
        fixture
            .set(json!({"routes": routes, "modules": modules}))
            .await;
        assert_eq!(fixture.access_level("tested"), access, "{fields}");
        assert_eq!(
            fixture.reaches_upstream("GET", "a.test", "/").await,
            reaches_upstream,
            "{fields}"
        );
    }
}

#[tokio::test]
async fn lists_checks_in_execution_order() {
    let fixture = AccessFixture::with(
        json!({"proxy": {"plugins": ["request-id", office_only()]}}),
        |builder| builder,
    );
    let by_secret = plugin("acl", json!({"allow": ["${secret:group}"]}));
    let route = public_route(
        "tested",
        "/**",
        json!({"clients": ["10.1.0.0/16"], "plugins": [by_secret]}),
    );
    let namespace = json!({"name": "default", "plugins": ["key-auth"]});
    let secret = json!({"name": "group", "data": "the-secret-group"});
    fixture
        .set(json!({"routes": [route], "namespaces": [namespace], "secrets": [secret]}))
        .await;

    // `request-id` is not a check, and the group is hidden because it comes from a secret.
    let expected = json!([
        {"name": "clients", "origin": "route", "allow": ["10.1.0.0/16"]},
        {"name": "ip-restriction", "origin": "global", "allow": [OFFICE]},
        {"name": "key-auth", "origin": "namespace"},
        {"name": "acl", "origin": "route", "allow": ["<hidden>"]},
    ]);
    assert_eq!(fixture.report_row("tested")["checks"], expected);
}

#[tokio::test]
async fn counts_certificate_only_if_every_host_requires_it() {
    let fixture = AccessFixture::new();

    // The route's hosts and its level. `*.partners.test` requires a client certificate, except for
    // `www.partners.test`, which has a domain of its own.
    let cases = [
        (json!(["a.partners.test"]), "certificate"),
        (json!(["*.eu.partners.test"]), "certificate"),
        (json!(["*.partners.test"]), "everyone"),
        (json!(["a.partners.test", "www.partners.test"]), "everyone"),
        (json!(["a.partners.test", "elsewhere.test"]), "everyone"),
        (json!(["/^a/"]), "everyone"),
        (json!([]), "everyone"),
    ];
    let partners = json!({"name": "partners", "patterns": ["*.partners.test"], "mtls": mtls()});
    let www = json!({"name": "www", "patterns": ["www.partners.test"]});
    for (hosts, access) in cases {
        let routes = [public_route("tested", "/**", json!({"hosts": hosts}))];
        fixture
            .set(json!({"routes": routes, "domains": [partners, www]}))
            .await;
        assert_eq!(fixture.access_level("tested"), access, "{hosts}");
    }

    // The last route has no hosts, and a client without a certificate does reach it through `www`.
    assert!(
        fixture
            .reaches_upstream("GET", "www.partners.test", "/")
            .await
    );
}

/// A route without hosts serves the domains of its namespace. Unlike in the previous test, there
/// is no `www` domain that admits clients without a certificate.
#[tokio::test]
async fn counts_certificate_for_route_without_hosts_if_all_domains_require_it() {
    let fixture = AccessFixture::new();
    let partners = json!({"name": "partners", "patterns": ["*.partners.test"], "mtls": mtls()});
    fixture
        .set(json!({"routes": [site()], "domains": [partners]}))
        .await;
    assert_eq!(fixture.access_level("site"), "certificate");

    // A host outside the domain does not reach the route.
    assert!(!fixture.reaches_upstream("GET", "elsewhere.test", "/").await);
}

/// Domains on this port: `*.p.test` requires a client certificate, except for `www.p.test`.
fn certificate_domains(port: u16) -> Value {
    let mut optional = mtls();
    optional["required"] = false.into();
    json!([
        {"name": "partners", "patterns": ["*.p.test"], "ports": [port], "mtls": mtls()},
        {"name": "www", "patterns": ["www.p.test"], "ports": [port], "mtls": optional},
    ])
}

/// The route `tested`, for a host of [`certificate_domains`] that requires a certificate.
fn partner_route(ports: &[u16]) -> Value {
    public_route(
        "tested",
        "/**",
        json!({"hosts": ["a.p.test"], "ports": ports}),
    )
}

#[tokio::test]
async fn counts_certificate_on_port_only_if_every_host_requires_it() {
    let fixture = AccessFixture::new();
    let port = fixture.gateway.addr().port();
    let domains = certificate_domains(port);

    // The route's host pattern, a host that it matches, and the route's level.
    for (pattern, host, access) in [
        ("a.p.test", "a.p.test", "certificate"),
        ("*.eu.p.test", "a.eu.p.test", "certificate"),
        ("www.p.test", "www.p.test", "everyone"),
        ("*.p.test", "www.p.test", "everyone"),
        ("*.test", "a.test", "everyone"),
        ("/^a/", "a.test", "everyone"),
    ] {
        let routes = [public_route(
            "tested",
            "/**",
            json!({"hosts": [pattern], "ports": [port]}),
        )];
        fixture
            .set(json!({"routes": routes, "domains": domains}))
            .await;
        assert_eq!(fixture.access_level("tested"), access, "{pattern}");

        // A request without a certificate passes exactly where the audit says `everyone`.
        let reaches_upstream = fixture.reaches_upstream("GET", host, "/").await;
        assert_eq!(reaches_upstream, access == "everyone", "{pattern}");
    }
}

#[tokio::test]
async fn counts_certificate_only_if_domain_has_all_ports_of_route() {
    let fixture = AccessFixture::new();
    let port = fixture.gateway.addr().port();
    let domains = certificate_domains(port);

    // An empty list means all ports. The domains do not cover port 1.
    for (ports, access) in [
        (vec![], "everyone"),
        (vec![1, port], "everyone"),
        (vec![port], "certificate"),
    ] {
        fixture
            .set(json!({"routes": [partner_route(&ports)], "domains": domains}))
            .await;
        assert_eq!(fixture.access_level("tested"), access, "{ports:?}");
    }
}

#[tokio::test]
async fn warns_when_certificate_domain_of_port_is_removed() {
    let fixture = AccessFixture::new();
    let port = fixture.gateway.addr().port();
    let routes = json!([partner_route(&[port])]);
    fixture
        .set(json!({"routes": routes, "domains": certificate_domains(port)}))
        .await;
    // `set_routes` replaces the whole configuration, which removes the domains. A summary has the
    // form `CODE ROUTE around PROTECTED_ROUTE`, so an opened route is named twice.
    let warnings = fixture.set_routes(routes).await;
    assert_eq!(summarize(&warnings), ["opened tested around tested"]);
}

/// The routes `a` and `b`, which admit anonymous requests as the consumer `guest`. That consumer
/// may use only `guest_routes`.
fn guest_bundle(guest_routes: &[&str]) -> Value {
    let fields = json!({"plugins": [optional_auth()]});
    let routes = [
        public_route("a", "/a", fields.clone()),
        public_route("b", "/b", fields),
    ];
    json!({"routes": routes, "consumers": [{"name": "guest", "routes": guest_routes}]})
}

#[tokio::test]
async fn treats_only_anonymous_consumer_routes_as_public() {
    let fixture = AccessFixture::new();
    fixture.set(guest_bundle(&["a"])).await;
    assert_eq!(
        [fixture.access_level("a"), fixture.access_level("b")],
        ["everyone", "login"]
    );
    assert!(fixture.reaches_upstream("GET", "a.test", "/a").await);
    assert!(!fixture.reaches_upstream("GET", "a.test", "/b").await);
}

#[tokio::test]
async fn warns_when_anonymous_consumer_gets_another_route() {
    let fixture = AccessFixture::new();
    fixture.set(guest_bundle(&["a"])).await;
    let warnings = fixture.set(guest_bundle(&["a", "b"])).await;
    assert_eq!(summarize(&warnings), ["opened b around b"]);
    assert!(fixture.reaches_upstream("GET", "a.test", "/b").await);
}

/// Rejects every request. Its `declares` setting selects what it declares to the access audit.
struct DeclaringPlugin;

#[derive(serde::Deserialize, schemars::JsonSchema)]
struct DeclaringConfig {
    declares: String,
}

#[plugin]
impl Plugin for DeclaringPlugin {
    const NAME: &'static str = "declaring";
    type Config = DeclaringConfig;

    fn new(config: DeclaringConfig, setup: &Setup) -> Result<Self, BoxError> {
        match config.declares.as_str() {
            "login" => setup.authenticates(Login::new(Vec::new())),
            "addresses" => setup.checks_addresses([OFFICE.parse()?], []),
            "refusal" => setup.always_rejects(),
            "groups" => setup.checks_groups(GroupRule {
                allow: vec!["staff".to_owned()],
                deny: Vec::new(),
            }),
            _ => {}
        }
        Ok(Self)
    }

    async fn request_modifier(&self, _: &Exchange, _: Request) -> Flow<Request> {
        Err(Error::new(ErrorKind::Forbidden).into())
    }
}

#[tokio::test]
async fn classifies_application_plugin_by_declarations() {
    let fixture = AccessFixture::with(json!({}), Builder::plugin::<DeclaringPlugin>);

    // What the plugin declares, and the route's level.
    let cases = [
        ("login", "login"),
        ("addresses", "address"),
        ("refusal", "nobody"),
        // Optional authentication comes first, and its anonymous consumer is not in `staff`.
        ("groups", "login"),
        ("nothing", "code"),
    ];
    for (declares, access) in cases {
        let plugins = [
            optional_auth(),
            plugin("declaring", json!({"declares": declares})),
        ];
        fixture
            .set_routes(json!([public_route(
                "tested",
                "/**",
                json!({"plugins": plugins})
            )]))
            .await;
        assert_eq!(fixture.access_level("tested"), access, "{declares}");
    }
}

#[tokio::test]
async fn classifies_application_route_as_code() {
    let fixture = AccessFixture::with(json!({}), |builder| {
        builder.proxy("/own/**", "http://127.0.0.1:1")
    });
    let item = fixture.report_row("/own/**");
    assert_eq!(item["access"], "code");
    assert_eq!(item["paths"], json!(["/own/**"]));
    assert_eq!(item["to"], json!(["program"]));
}

/// Starts a rollout that makes the route `admin` public, and adds the protected route `new`.
/// Returns the response of the Admin API.
async fn start_opening_rollout(fixture: &AccessFixture) -> Reply {
    fixture.set_routes(json!([admin()])).await;
    let changes = json!({"routes": [public_route("admin", "/admin/**", json!({})), protected_route("new", "/new", json!({}))]});
    let rollout = json!({"changes": changes, "steps": ["50%", "hold"]});
    let reply = fixture
        .gateway
        .admin("POST", "/api/v1/rollout", Some(rollout));
    reply.await
}

#[tokio::test]
async fn warns_only_at_start_of_rollout_that_opens_route() {
    let fixture = AccessFixture::new();
    let started = start_opening_rollout(&fixture).await;
    assert_eq!(
        summarize(&access_warnings(&started)),
        ["opened admin around admin"]
    );

    let other = json!({"consumers": [{"name": "bob"}]});
    let unrelated = fixture
        .gateway
        .admin("POST", "/api/v1/apply", Some(other))
        .await;
    assert!(access_warnings(&unrelated).is_empty());
}

#[tokio::test]
async fn reports_less_protected_version_of_route_during_rollout() {
    let fixture = AccessFixture::new();
    start_opening_rollout(&fixture).await;
    assert_eq!(
        [fixture.access_level("admin"), fixture.access_level("new")],
        ["everyone", "login"]
    );

    fixture
        .gateway
        .admin("POST", "/api/v1/rollout/1/abort", None)
        .await;
    assert_eq!(fixture.access_level("admin"), "login");
}

#[tokio::test]
async fn treats_route_to_assets_as_public_and_as_possible_bypass() {
    let fixture = AccessFixture::new();
    let module = json!({"name": "pages", "source": "", "assets": assets(&["/index.html"])});
    let routes = [
        public_route("site", "/**", json!({"modules": ["pages"]})),
        protected_route("api", "/api", json!({})),
    ];
    let warnings = fixture
        .set(json!({"modules": [module], "routes": routes}))
        .await;
    assert_eq!(fixture.access_level("site"), "everyone");

    // As a public route, it can bypass the protected one.
    assert_eq!(summarize(&warnings), ["side_door site around api"]);
}

/// A transform that adds `apikey` directly makes the level `everyone`. Here the key gets there
/// through a rename, so the audit knows only that authentication may be bypassed.
#[tokio::test]
async fn classifies_auth_as_code_if_transforms_may_supply_key() {
    let fixture = AccessFixture::new();
    let transform = |config| plugin("request-transform", config);
    let add_key = transform(json!({"add": {"headers": {"x-a": "the-key-of-ann-0123456789"}}}));
    let rename = transform(json!({"rename": {"headers": {"x-a": "apikey"}}}));
    for plugins in [
        json!([add_key, rename, "key-auth"]),
        json!([add_key, rename, optional_auth(), staff_only()]),
    ] {
        let route = public_route("tested", "/**", json!({"plugins": plugins}));
        fixture.set_routes(json!([route])).await;
        let reaches_upstream = fixture.reaches_upstream("GET", "a.test", "/").await;
        assert!(reaches_upstream, "{plugins}");
        assert_eq!(fixture.access_level("tested"), "code", "{plugins}");
    }
}
