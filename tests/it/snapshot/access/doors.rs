//! Tests of each kind of authentication bypass, and of intentional setups that resemble one.

use super::*;

/// Asserts that a change and the access report show exactly one bypass, and that its example request works. Returns its message.
pub(super) async fn only_door(world: &World, bundle: Value, expected: &str) -> String {
    world.set(json!({})).await;
    let told = world.set(bundle.clone()).await;
    assert_eq!(brief(&told), [format!("side_door {expected}")], "{bundle}");
    assert_eq!(told, world.side_doors());
    assert_eq!(world.follow(&told[0]).await.status, 200, "{}", told[0]);
    told[0]["detail"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn each_kind_has_an_example_and_a_remedy() {
    let world = World::new();
    let none = || json!({});
    let stripped = || json!({"strip_path": true});
    let cases = [
        (
            admin(),
            open("way", "/**", json!({"hosts": ["wiki.test"]})),
            "its host outranks",
        ),
        (
            admin(),
            open(
                "way",
                "/**",
                json!({"hosts": ["*.test"], "methods": ["PURGE"]}),
            ),
            "`PURGE http://any-name.test/admin",
        ),
        (
            admin(),
            open("way", "/admin/**", json!({"priority": 1})),
            "its priority outranks",
        ),
        (
            admin(),
            open("way", "/{tenant}/users", json!({"priority": 1})),
            "/admin/users`",
        ),
        (
            closed("admin", "/**", json!({"hosts": ["a.test"], "priority": -1})),
            open("way", "/**", none()),
            "authentication on the service",
        ),
        (
            open("admin", "/admin/**", json!({"clients": [OFFICE]})),
            open("way", "/**", none()),
            "`ip-restriction`",
        ),
        (
            closed("admin", "/api", none()),
            open("way", "/**", none()),
            "to `/api/**`",
        ),
        (
            closed("admin", "/api/", none()),
            open("way", "/{*rest}", none()),
            "to `/api/**`",
        ),
        (
            closed("admin", "/api/*", none()),
            open("way", "/api/**", none()),
            "to `/api/**`",
        ),
        (
            closed("admin", "/{team}/settings", none()),
            open("way", "/**", none()),
            "to `/{team}/settings/**`",
        ),
        (
            admin(),
            open("way", "/v1/**", stripped()),
            "`GET http://localhost/v1/admin/x`",
        ),
        (
            closed("admin", "/**", none()),
            open("way", "/public/**", stripped()),
            "every other path",
        ),
        (
            closed("admin", "/panel/**", stripped()),
            open("way", "/**", none()),
            "every other path",
        ),
        (
            closed("admin", "/a/**", stripped()),
            open("way", "/b/**", stripped()),
            "/b/x`",
        ),
        (
            admin(),
            open("way", "/old/{*rest}", json!({"upstream_path": "/{rest}"})),
            "/old/admin/x`",
        ),
        (
            closed("admin", "/users/{id}", none()),
            open("way", "/u/{n}", json!({"upstream_path": "/users/{n}"})),
            "/u/x`",
        ),
        (
            closed(
                "admin",
                "/p/**",
                json!({"upstream_path": "/v2{request.path}"}),
            ),
            open("way", "/v2/**", none()),
            "/v2/p/x`",
        ),
    ];
    let joint_hosts = (
        closed("admin", "/admin/**", json!({"hosts": ["api.*"]})),
        open("way", "/**", json!({"hosts": ["*.test"], "priority": 1})),
        "http://api.any-name.test/",
    );
    for (protected, way, text) in cases.into_iter().chain([joint_hosts]) {
        let detail = only_door(
            &world,
            json!({"routes": [protected, way]}),
            "way around admin",
        )
        .await;
        assert!(
            detail.contains(text) && detail.contains("`opens:admin`"),
            "{detail}"
        );
    }
}

#[tokio::test]
async fn deliberate_setups_are_quiet() {
    let world = World::new();
    let none = || json!({});
    let everything = || closed("all", "/**", none());
    let gate = json!({"modules": ["gate"]});
    let moved =
        json!({"plugins": [plugin("redirect", json!({"location": "/b"}))], "hosts": ["old.test"]});
    let split = plugin(
        "traffic-split",
        json!({"rules": [{"backends": [{"service": "other"}]}]}),
    );
    let mut public_part = open("docs", "/**", json!({"hosts": ["a.test"]}));
    public_part["paths"] = json!(["/", "/admin/help/**"]);
    let cases = [
        [
            everything(),
            open("health", "/health", json!({"priority": 5})),
        ],
        [
            everything(),
            open("hooks", "/webhooks/**", json!({"hosts": ["a.test"]})),
        ],
        [
            everything(),
            open("health", "/health", json!({"upstream_path": "/healthz"})),
        ],
        [
            everything(),
            open("read", "/**", json!({"methods": ["GET"], "priority": 1})),
        ],
        [
            everything(),
            open("inside", "/**", json!({"ports": [8081]})),
        ],
        [
            everything(),
            open("www", "/**", json!({"hosts": ["www.test"]})),
        ],
        [site(), admin()],
        [
            site(),
            closed("order", "/orders", json!({"methods": ["POST"]})),
        ],
        [site(), closed("login", "/report.pdf", none())],
        [site(), closed("one", "/users/{id}", none())],
        [site(), open("office", "/**", json!({"clients": [OFFICE]}))],
        [
            closed("index", "/files", none()),
            open("files", "/files/**", none()),
        ],
        [
            closed("write", "/api/**", json!({"strip_path": true})),
            open(
                "read",
                "/api/**",
                json!({"strip_path": true, "methods": ["GET"]}),
            ),
        ],
        [
            closed("api", "/api", json!({"hosts": ["a.test"]})),
            open("b", "/**", json!({"hosts": ["b.test"], "strip_path": true})),
        ],
        [
            closed("api", "/api", none()),
            open("elsewhere", "/**", json!({"service": "other"})),
        ],
        [closed("api", "/api", none()), open("guarded", "/**", gate)],
        [admin(), open("old", "/**", moved)],
        [admin(), public_part],
        [
            closed("api", "/api", none()),
            open("split", "/**", json!({"plugins": [split]})),
        ],
        [
            admin(),
            open(
                "wiki",
                "/**",
                json!({"hosts": ["wiki.test"], "tags": ["opens:admin"]}),
            ),
        ],
        [
            admin(),
            open(
                "wiki",
                "/**",
                json!({"hosts": ["wiki.test"], "tags": ["opens:*"]}),
            ),
        ],
    ];
    let other = format!("{}/other", world.upstream.url());
    let services = json!([{"name": "app", "urls": [world.upstream.url()]}, {"name": "other", "urls": [other]}]);
    let modules = json!([{"name": "gate", "source": "export function requestModifier() {}"}]);
    for routes in cases {
        world.set(json!({})).await;
        let told = world
            .set(json!({"routes": routes, "services": services, "modules": modules}))
            .await;
        assert_eq!((told, world.side_doors()), (vec![], vec![]), "{routes:?}");
    }
}

#[tokio::test]
async fn destinations_are_compared_by_what_they_reach() {
    let world = World::new();
    let port = world.upstream.addr().port();
    let services = json!([
        {"name": "app", "urls": [world.upstream.url()]},
        {"name": "alias", "urls": [format!("http://LOCALHOST:{port}/")]},
    ]);
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("api")).unwrap();
    std::fs::write(folder.path().join("api/x"), "private").unwrap();
    let files = |end: &str| {
        plugin(
            "files",
            json!({"root": format!("{}{end}", folder.path().display())}),
        )
    };
    let split = plugin(
        "traffic-split",
        json!({"rules": [{"backends": [{"service": "app"}]}]}),
    );
    let modules = json!([
        {"name": "shop", "source": "export function requestHandler() { return 'shop' }"},
        {"name": "log", "source": "export function requestModifier() {}"},
    ]);
    let cases = [
        (json!({}), json!({"service": "alias"})),
        (json!({}), json!({"service": null, "plugins": [split]})),
        (json!({"modules": ["log"]}), json!({"modules": ["log"]})),
        (
            json!({"service": null, "modules": ["shop"]}),
            json!({"service": null, "modules": ["shop"]}),
        ),
        (
            json!({"service": null, "plugins": ["key-auth", files("")]}),
            json!({"service": null, "plugins": [files("/api/..")]}),
        ),
    ];
    for (mut protected, way) in cases {
        if protected["plugins"].is_null() {
            protected["plugins"] = json!(["key-auth"]);
        }
        let routes = [open("api", "/api", protected), open("way", "/**", way)];
        let bundle = json!({"routes": routes, "services": services, "modules": modules});
        only_door(&world, bundle, "way around api").await;
    }
}

#[tokio::test]
async fn the_example_has_a_host_of_the_namespace() {
    let world = World::new();
    let in_shop = || json!({"namespace": "shop"});
    let mut bundle = json!({
        "namespaces": [{"name": "default"}, {"name": "shop"}],
        "services": [{"namespace": "shop", "name": "app", "urls": [world.upstream.url()]}],
        "routes": [closed("api", "/api", in_shop()), open("site", "/**", in_shop())],
    });
    assert!(world.set(bundle.clone()).await.is_empty());

    bundle["domains"] = json!([{"namespace": "shop", "name": "shop", "patterns": ["*.shop.test"]}]);
    let told = world.set(bundle).await;
    assert_eq!(brief(&told), ["side_door shop/site around api"]);
    assert_eq!(told[0]["url"], "http://any-name.shop.test/api/x");
    assert_eq!(world.follow(&told[0]).await.status, 200);
}

#[tokio::test]
async fn assets_have_side_doors_at_their_addresses_and_rules() {
    let world = World::new();
    let pages = || json!({"service": null, "modules": ["pages"]});
    let bundle = |protected: Option<&str>, fields: Value| {
        let mut assets = assets(&["/index.html", "/report.html", "/private/a.txt"]);
        assets
            .as_object_mut()
            .unwrap()
            .extend(fields.as_object().unwrap().clone());
        let source = "export default { fetch: () => new Response('', { status: 401 }) }";
        let mut routes = vec![open("site", "/**", pages())];
        routes.extend(protected.map(|path| closed("secret", path, pages())));
        json!({"modules": [{"name": "pages", "source": source, "assets": assets}], "routes": routes})
    };
    let rule = "/open/* /private/:splat 200";

    let detail = only_door(
        &world,
        bundle(Some("/report.html"), json!({})),
        "site around secret",
    )
    .await;
    assert!(detail.contains("add `/report` to the paths"), "{detail}");

    world.set(bundle(Some("/report"), json!({}))).await;
    assert!(world.side_doors().is_empty());

    let rewritten = bundle(Some("/private/**"), json!({"redirects": rule}));
    let detail = only_door(&world, rewritten, "site around secret").await;
    assert!(
        detail.contains("/open/a.txt") && detail.contains(rule),
        "{detail}"
    );

    let skipping = bundle(
        None,
        json!({"redirects": rule, "run_worker_first": ["/private/*"]}),
    );
    let detail = only_door(&world, skipping, "site around pages").await;
    assert!(
        detail.contains("add `/open/a.txt` to `run_worker_first`"),
        "{detail}"
    );

    world
        .set(bundle(
            Some("/private/**"),
            json!({"run_worker_first": ["/private/*"]}),
        ))
        .await;
    assert!(world.side_doors().is_empty());
}

#[tokio::test]
async fn a_stream_leads_around_plugins_and_routes() {
    let world = World::new();
    let tcp = format!("tcp://{}", world.upstream.addr());
    let mut bundle = json!({
        "namespaces": [{"name": "default"}, {"name": "db", "plugins": [office_only()]}],
        "services": [{"name": "app", "urls": [world.upstream.url()]}, {"namespace": "db", "name": "db", "urls": [tcp]}],
        "streams": [{"namespace": "db", "name": "db", "ports": [5432], "service": "db"}],
    });
    let told = world.set(bundle.clone()).await;
    assert_eq!(brief(&told), ["side_door db/db around ip-restriction"]);
    assert_eq!(told[0]["url"], "tcp://localhost:5432");

    bundle["routes"] = json!([admin()]);
    let told = world.set(bundle.clone()).await;
    assert_eq!(brief(&told), ["side_door db/db around default/admin"]);
    let snapshot = world.gateway.gateway().control().snapshot().load_full();
    let of_team = snapshot.access_of(&Key::new(Kind::Stream, "db", "db"), &|name| name == "db");
    assert_eq!(of_team.unwrap().warnings.len(), 1);

    bundle["streams"][0]["clients"] = json!([OFFICE]);
    assert!(world.set(bundle.clone()).await.is_empty());
    assert_eq!(
        (world.access("db"), world.side_doors()),
        ("address".to_owned(), vec![])
    );

    bundle["streams"][0]["clients"] = json!(["::/0"]);
    bundle["streams"][0]["tags"] = json!(["opens:ip-restriction", "opens:default/admin"]);
    assert_eq!(
        brief(&world.set(bundle.clone()).await),
        ["opened db/db around db"]
    );

    bundle["streams"][0]["tags"] = json!(["source:TCPRoute/shop/db"]);
    world.set(bundle).await;
    let detail = world.side_doors()[0]["detail"].to_string();
    assert!(detail.contains("TCPRoute `shop/db`"), "{detail}");
    assert!(
        !detail.contains("`clients`") && !detail.contains("opens:"),
        "{detail}"
    );
}

#[tokio::test]
async fn finds_the_one_host_of_a_port_that_needs_no_certificate() {
    let world = World::new();
    let port = world.gateway.addr().port();
    let mut optional = mtls();
    optional["required"] = false.into();
    let bundle = json!({
        "domains": [
            {"name": "partners", "patterns": ["*.p.test"], "ports": [port], "mtls": mtls()},
            {"name": "www", "patterns": ["www.p.test"], "ports": [port], "mtls": optional},
        ],
        "routes": [
            closed("admin", "/admin/**", json!({"hosts": ["*.p.test"], "ports": [port]})),
            open("way", "/**", json!({"hosts": ["*.p.test"], "ports": [port], "priority": 1})),
        ],
    });
    let detail = only_door(&world, bundle, "way around admin").await;
    assert!(detail.contains("www.p.test"), "{detail}");
}
