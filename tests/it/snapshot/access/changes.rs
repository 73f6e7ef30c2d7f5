//! Tests of the access warnings that a change to any kind of resource can produce.

use super::*;

/// The warnings for the step from one configuration to another. Their examples work, and a repetition has none.
pub(super) async fn step(world: &World, before: Value, after: Value) -> Vec<String> {
    world.set(before).await;
    let told = world.set(after.clone()).await;
    for warning in told.iter().filter(|warning| warning["url"].is_string()) {
        assert_eq!(world.follow(warning).await.status, 200, "{warning}");
    }
    assert!(world.set(after).await.is_empty());
    brief(&told)
}

#[tokio::test]
async fn a_route_that_gives_up_requests_is_announced() {
    let world = World::new();
    let none = || json!({});
    let mut two_hosts = admin();
    two_hosts["hosts"] = json!(["a.test", "b.test"]);
    let cases = [
        (
            vec![site(), admin()],
            vec![site()],
            "opened site around admin",
        ),
        (
            vec![admin()],
            vec![open("admin", "/admin/**", none())],
            "opened admin around admin",
        ),
        (
            vec![admin()],
            vec![open("staff", "/admin/**", none())],
            "opened staff around admin",
        ),
        (
            vec![admin()],
            vec![admin(), open("help", "/admin/help", none())],
            "opened help around admin",
        ),
        (
            vec![site(), admin()],
            vec![site(), closed("admin", "/admin/users/**", none())],
            "opened site around admin",
        ),
        (
            vec![site(), admin()],
            vec![
                site(),
                closed("admin", "/admin/**", json!({"methods": ["GET"]})),
            ],
            "opened site around admin",
        ),
        (
            vec![site(), two_hosts],
            vec![
                site(),
                closed("admin", "/admin/**", json!({"hosts": ["a.test"]})),
            ],
            "opened site around admin",
        ),
        (
            vec![site(), admin()],
            vec![site(), closed("admin", "/admin", none())],
            "side_door site around admin",
        ),
    ];
    for (before, after, expected) in cases {
        let told = step(&world, json!({"routes": before}), json!({"routes": after})).await;
        assert_eq!(told, [expected], "{after:?}");
    }
}

#[tokio::test]
async fn a_route_without_a_sample_that_loses_its_login_has_no_example() {
    let world = World::new();
    let fields = || json!({"headers": {"x-beta": r"/^[\x{100}-\x{200}]$/"}});
    world
        .set_routes(json!([closed("beta", "/**", fields())]))
        .await;
    let told = world
        .set_routes(json!([open("beta", "/**", fields())]))
        .await;
    assert_eq!(brief(&told), ["opened beta around beta"]);
    assert_eq!(told[0].get("url"), Some(&Value::Null));
}

#[tokio::test]
async fn a_deleted_route_uncovers_the_side_door_between_two_others() {
    let world = World::new();
    let wiki = open("wiki", "/**", json!({"hosts": ["wiki.test"]}));
    let cover = closed("cover", "/admin/**", json!({"hosts": ["wiki.test"]}));
    let before = json!({"routes": [admin(), wiki, cover]});
    let told = step(&world, before, json!({"routes": [admin(), wiki]})).await;
    assert_eq!(
        told,
        ["opened wiki around cover", "side_door wiki around admin"]
    );
}

#[tokio::test]
async fn other_resources_open_routes_too() {
    let world = World::new();
    let url = world.upstream.url();
    let routes = [site()];
    let for_staff = [open(
        "site",
        "/**",
        json!({"plugins": [optional_login(), staff_only()]}),
    )];
    let domain = |name: &str, mtls: Value| {
        let mut domain = json!({"name": name, "patterns": [format!("{name}.test")]});
        if !mtls.is_null() {
            domain["mtls"] = mtls;
        }
        domain
    };
    let partners = domain("partners", mtls());
    let cases = [
        (
            json!({"services": [{"name": "app", "urls": [url], "plugins": ["key-auth"]}], "routes": routes}),
            json!({"routes": routes}),
        ),
        (
            json!({"namespaces": [{"name": "default", "plugins": [office_only()]}], "routes": routes}),
            json!({"routes": routes}),
        ),
        (
            json!({"routes": for_staff}),
            json!({"routes": for_staff, "consumers": [{"name": "guest", "groups": ["staff"]}]}),
        ),
        (
            json!({"domains": [partners], "routes": routes}),
            json!({"routes": routes}),
        ),
        (
            json!({"domains": [partners], "routes": routes}),
            json!({"domains": [partners, domain("www", Value::Null)], "routes": routes}),
        ),
    ];
    for (before, after) in cases {
        let told = step(&world, before.clone(), after).await;
        assert_eq!(told, ["opened site around site"], "{before}");
    }
}

#[tokio::test]
async fn a_new_address_of_a_service_can_create_a_side_door() {
    let world = World::new();
    let bundle = |blog: String| {
        json!({
            "services": [{"name": "app", "urls": [world.upstream.url()]}, {"name": "blog", "urls": [blog]}],
            "routes": [admin(), open("blog", "/blog/**", json!({"service": "blog", "strip_path": true}))],
        })
    };
    let told = step(
        &world,
        bundle("http://127.0.0.1:1".into()),
        bundle(world.upstream.url()),
    )
    .await;
    assert_eq!(told, ["side_door blog around admin"]);
}

#[tokio::test]
async fn a_host_that_moves_to_another_namespace_is_announced() {
    let world = World::new();
    let url = world.upstream.url();
    let after = json!({
        "namespaces": [{"name": "default"}, {"name": "shop"}],
        "services": [{"name": "app", "urls": [url]}, {"namespace": "shop", "name": "app", "urls": [url]}],
        "routes": [site(), closed("cart", "/**", json!({"namespace": "shop"}))],
    });
    let mut before = after.clone();
    before["domains"] = json!([{"namespace": "shop", "name": "shop", "patterns": ["shop.test"]}]);
    assert_eq!(
        step(&world, before, after).await,
        ["opened site around shop/cart"]
    );
}

#[tokio::test]
async fn a_known_side_door_is_not_repeated() {
    let world = World::new();
    let api = closed("api", "/api", json!({}));
    let before = json!({"routes": [site(), api]});
    let after = json!({"routes": [open("site", "/**", json!({"tags": ["web"]})), api]});
    assert!(step(&world, before, after).await.is_empty());
    assert_eq!(brief(&world.side_doors()), ["side_door site around api"]);
}

#[tokio::test]
async fn one_warning_counts_the_openings_after_the_first_hundred() {
    let world = World::new();
    let closed_routes = (0..130).map(|n| closed(&format!("r{n}"), &format!("/r{n}"), json!({})));
    let routes: Vec<_> = closed_routes.chain([site()]).collect();
    let reply = world.try_set(json!({"routes": routes})).await;
    assert_eq!(openings(&reply).len(), 100);
    assert!(reply.text().contains("not listed (30 more)"));
    assert_eq!(world.side_doors().len(), 130);
}

#[tokio::test]
async fn a_block_protects_the_route_behind_it() {
    let world = World::new();
    let block = |path: &str| {
        let plugins = [plugin("mock", json!({"status": 403}))];
        open("block", path, json!({"service": null, "plugins": plugins}))
    };
    let blocked = json!({"routes": [site(), block("/admin/**")]});
    let for_a_host = open("site", "/**", json!({"hosts": ["a.test"]}));
    for after in [vec![site()], vec![for_a_host, block("/admin/**")]] {
        let told = step(&world, blocked.clone(), json!({"routes": after})).await;
        assert_eq!(told, ["opened site around block"]);
    }

    let added = json!({"routes": [block("/**"), open("docs", "/docs/**", json!({}))]});
    assert!(
        step(&world, json!({"routes": [block("/**")]}), added)
            .await
            .is_empty()
    );
}

#[tokio::test]
async fn the_end_of_a_maintenance_page_is_not_announced() {
    let plugins = [plugin("mock", json!({"status": 503}))];
    let page = open(
        "page",
        "/**",
        json!({"service": null, "priority": 1, "plugins": plugins}),
    );
    let before = json!({"routes": [site(), page]});
    let told = step(&World::new(), before, json!({"routes": [site()]})).await;
    assert!(told.is_empty(), "{told:?}");
}

#[tokio::test]
async fn requests_at_the_edges_of_a_route_are_announced() {
    let world = World::new();
    let file = |fields| closed("admin", "/a.json", fields);
    let levels = json!({"paths": ["/admin", "/admin/{a}", "/admin/{a}/{b}"], "methods": ["GET", "POST", "PUT", "PATCH", "DELETE"]});
    let cases = [
        (admin(), closed("admin", "/", levels)),
        (file(json!({"trailing_slash": "ignore"})), file(json!({}))),
    ];
    for (before, after) in cases {
        let told = step(
            &world,
            json!({"routes": [site(), before]}),
            json!({"routes": [site(), after]}),
        )
        .await;
        assert_eq!(told, ["opened site around admin"], "{after}");
    }
}

#[tokio::test]
async fn a_deleted_regular_expression_uncovers_a_side_door() {
    let world = World::new();
    let api = closed("api", "/api", json!({}));
    let before = json!({"routes": [site(), api, closed("below", "~^/api/.*", json!({}))]});
    let told = step(&world, before, json!({"routes": [site(), api]})).await;
    assert_eq!(
        told,
        ["opened site around below", "side_door site around api"]
    );
}

#[tokio::test]
async fn a_wildcard_domain_takes_the_hosts_of_its_routes_along() {
    let world = World::new();
    let url = world.upstream.url();
    let after = json!({
        "namespaces": [{"name": "default"}, {"name": "shop"}],
        "services": [{"name": "app", "urls": [url]}, {"namespace": "shop", "name": "app", "urls": [url]}],
        "routes": [site(), closed("cart", "/**", json!({"namespace": "shop", "hosts": ["eu.shop.test"]}))],
    });
    let mut before = after.clone();
    before["domains"] = json!([{"namespace": "shop", "name": "shop", "patterns": ["*.shop.test"]}]);
    assert_eq!(
        step(&world, before, after).await,
        ["opened site around shop/cart"]
    );
}

#[tokio::test]
async fn a_route_that_rewrites_is_found_from_either_side() {
    let world = World::new();
    let on = |host: &str, path: &str| json!({"hosts": [host], "upstream_path": path});
    let pairs = [
        (
            admin(),
            open(
                "way",
                "/v1/**",
                json!({"strip_path": true, "hosts": ["a.test"]}),
            ),
        ),
        (
            closed("admin", "/p/{*rest}", on("a.test", "/v2/admin/{rest}")),
            open("way", "/v2/**", json!({})),
        ),
        (
            closed("admin", "/p/{*rest}", on("A.test", "/v2/admin/{rest}")),
            open("way", "/q/{*rest}", on("a.test", "/v2/{rest}")),
        ),
        (
            closed("admin", "/p/**", on("*.test", "/v2{request.path}")),
            open("way", "/v2/p/**", json!({"hosts": ["a.test"]})),
        ),
    ];
    for (protected, way) in pairs {
        for first in [&protected, &way] {
            world.set(json!({})).await;
            let told = step(
                &world,
                json!({"routes": [first]}),
                json!({"routes": [protected, way]}),
            )
            .await;
            assert_eq!(told, ["side_door way around admin"], "{first}");
            assert_eq!(brief(&world.side_doors()), told);
        }
    }
}
