//! Tests random combinations of modules and plugins on all four levels (global, namespace, service
//! and route), in random order. Each combination includes authentication.
//!
//! A combination without a warning must serve members their own pages, and unauthenticated clients
//! none. `DGATE_TEST_SEEDS` sets the number of seeds.

use dgate_tests::fixtures::plugin;
use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::tables::send;
use dgate_tests::upstream::{RecordedRequest, TestUpstream};
use fastrand::Rng;
use futures_util::future::join_all;
use serde_json::{Value, json};

/// Each seed has its own gateway, because global plugins are part of the configuration file.
const SEEDS: u64 = 8;
const SETS_PER_SEED: u64 = 8;

/// The users who have valid credentials.
const MEMBERS: [&str; 2] = ["ann", "bob"];
/// See [`protected_upstream`]. Some modules respond to `/own` themselves.
const PATHS: [&str; 4] = ["/plain", "/fresh", "/public", "/own"];

/// Modules that reject a request without a token. [`module_source`] has their code.
const AUTH_MODULES: [&str; 4] = ["modifier", "personal", "handler", "worker"];
const OTHER_MODULES: [&str; 4] = ["stamp", "pass", "page", "rewrite"];

/// Returns the member that authentication has identified in a forwarded request.
fn member(req: &RecordedRequest) -> Option<&str> {
    let named = req.header("x-consumer-username").or(req.header("x-user"));
    named.or_else(|| req.header("x-token")?.strip_prefix("token-of-"))
}

/// `/fresh` is a personal page with a lifetime, `/public` is a page for all members, and `/auth`
/// is the service for `forward-auth`. Other paths are personal pages without a lifetime.
fn protected_upstream() -> TestUpstream {
    TestUpstream::with(|req: RecordedRequest| {
        let response = http::Response::builder().header("content-type", "text/html");
        let page = format!("page of {}", member(&req).unwrap_or("nobody"));
        let response = match req.path() {
            "/auth" if member(&req).is_none() => response.status(401).body(String::new()),
            "/fresh" => response.header("cache-control", "max-age=600").body(page),
            "/public" => response
                .header("cache-control", "public, max-age=600")
                .body("page of all".to_owned()),
            _ => response.body(page),
        };
        std::future::ready(response.unwrap())
    })
}

/// The source of one of [`AUTH_MODULES`] or [`OTHER_MODULES`].
fn module_source(module: &str) -> String {
    let user = "const user = ctx.request.headers.get('x-token')?.split('token-of-')[1];";
    let require_user = format!("{user} if (!user) return new Response('no', {{ status: 401 }});");
    let own_page =
        "if (user && ctx.url.pathname === '/own') return new Response('page of ' + user);";
    match module {
        "modifier" => format!(
            "export function requestModifier(ctx) {{ {require_user} ctx.request.headers.set('x-user', user) }}"
        ),
        "personal" => {
            format!("export function requestModifier(ctx) {{ {require_user} ctx.setPersonal() }}")
        }
        "handler" => {
            format!("export function requestHandler(ctx) {{ {require_user} return ctx.next() }}")
        }
        "worker" => format!(
            "export default {{ fetch(request, env, ctx) {{ {require_user} {own_page} return fetch(request) }} }}"
        ),
        "page" => {
            format!("export function requestHandler(ctx) {{ {user} {own_page} return ctx.next() }}")
        }
        "stamp" => {
            "export function requestModifier(ctx) { ctx.request.headers.set('x-stamp', '1') }"
                .to_owned()
        }
        "pass" => "export default { fetch: (request) => fetch(request) }".to_owned(),
        _ => "export const responseModifier = (ctx) => new HTMLRewriter().transform(ctx.response)"
            .to_owned(),
    }
}

fn random_cache(rng: &mut Rng, has_consumers: bool) -> Value {
    let mut configs = vec![
        json!({}),
        json!({"ttl": "1h"}),
        json!({"ttl": "1h", "ttl_by_status": {"401": "1h"}}),
        json!({"ttl": "1h", "force_ttl": true}),
    ];
    if has_consumers {
        configs.push(json!({"ttl": "1h", "per_consumer": true}));
        configs.push(json!({"ttl": "1h", "per_consumer": true, "force_ttl": true}));
    }
    plugin("cache", rng.choice(configs).unwrap())
}

/// Up to two plugins for one level, plus a cache in 2 of 5 cases. None of them authenticates.
fn random_plugins(rng: &mut Rng, has_consumers: bool, is_global: bool) -> Vec<Value> {
    let mut plugins = vec![
        json!("compress"),
        json!("request-id"),
        plugin("cors", json!({"allow_origins": ["https://a.test"]})),
        plugin("rate-limit", json!({"limit": 10000, "window": "1m"})),
        plugin("request-timeout", json!({"timeout": "20s"})),
        plugin(
            "request-transform",
            json!({"remove": {"headers": ["apikey"]}, "add": {"headers": {"apikey": "the-key-of-a-provider"}}}),
        ),
        plugin(
            "response-transform",
            json!({"add": {"headers": {"x-new": "1"}}}),
        ),
    ];
    if has_consumers {
        plugins.push(plugin("acl", json!({"allow": ["members"]})));
        plugins.push(plugin(
            "concurrency-limit",
            json!({"max_inflight": 100, "by": "consumer"}),
        ));
    }
    if !is_global {
        plugins.push(plugin("mirror", json!({"service": "other"})));
        plugins.push(plugin(
            "traffic-split",
            json!({"rules": [{"backends": [{"service": "other"}]}]}),
        ));
    }
    rng.shuffle(&mut plugins);
    plugins.truncate(rng.usize(..3));
    if rng.u8(..5) < 2 {
        let cache = random_cache(rng, has_consumers);
        insert_anywhere(rng, &mut plugins, cache);
    }
    plugins
}

fn insert_anywhere<T>(rng: &mut Rng, list: &mut Vec<T>, item: T) {
    list.insert(rng.usize(..=list.len()), item);
}

/// Where a seed's combinations perform authentication.
#[derive(Clone, Copy, PartialEq)]
enum AuthPlacement {
    GlobalKeyAuth,
    KeyAuth,
    ForwardAuth,
    Module,
}

impl AuthPlacement {
    fn has_consumers(self) -> bool {
        matches!(self, Self::GlobalKeyAuth | Self::KeyAuth)
    }

    fn credential_header(self, member: &str) -> String {
        if self.has_consumers() {
            return format!("apikey: the-long-key-of-{member}");
        }
        format!("X-Token: token-of-{member}")
    }
}

/// Random plugins and modules on the three levels of a namespace, with authentication.
fn random_bundle(rng: &mut Rng, placement: AuthPlacement, url: &str) -> Value {
    let is_global = false;
    let mut levels = [(); 3].map(|()| random_plugins(rng, placement.has_consumers(), is_global));
    let mut modules = OTHER_MODULES.to_vec();
    rng.shuffle(&mut modules);
    modules.truncate(rng.usize(..3));

    let level = &mut levels[rng.usize(..3)];
    match placement {
        AuthPlacement::GlobalKeyAuth => {}
        AuthPlacement::KeyAuth => insert_anywhere(rng, level, json!("key-auth")),
        AuthPlacement::ForwardAuth => {
            let config = json!({"address": format!("{url}/auth"), "timeout": "15s"});
            insert_anywhere(rng, level, plugin("forward-auth", config));
        }
        AuthPlacement::Module => {
            let module = rng.choice(AUTH_MODULES).unwrap();
            insert_anywhere(rng, &mut modules, module);
        }
    }

    let mut bundle = proxy_to(url);
    for (kind, plugins) in ["namespaces", "services", "routes"].into_iter().zip(levels) {
        bundle[kind][0]["plugins"] = plugins.into();
    }
    bundle["services"]
        .as_array_mut()
        .unwrap()
        .push(json!({"name": "other", "urls": [url]}));
    let listed = modules
        .iter()
        .map(|name| json!({"name": name, "position": "listed"}));
    bundle["routes"][0]["modules"] = listed.collect();
    bundle["modules"] = modules
        .iter()
        .map(|name| json!({"name": name, "source": module_source(name)}))
        .collect();
    let consumer = |name| json!({"name": name, "groups": ["members"], "credentials": [{"key": format!("the-long-key-of-{name}")}]});
    bundle["consumers"] = json!(MEMBERS.map(consumer));
    bundle
}

/// Checks the response for a member or an unauthenticated client. Returns whether it was a cache
/// hit.
async fn visit(
    gateway: &TestGateway,
    placement: AuthPlacement,
    path: &str,
    member: Option<&str>,
    description: &str,
) -> bool {
    let Some(member) = member else {
        let reply = send(gateway, &format!("GET {path}")).await;
        assert_eq!(
            reply.status,
            401,
            "an unauthenticated client at {path}: {}\n{description}",
            reply.text()
        );
        return false;
    };
    let reply = send(
        gateway,
        &format!("GET {path}\n{}", placement.credential_header(member)),
    )
    .await;
    let owner = if path == "/public" { "all" } else { member };
    assert_eq!(
        reply.text(),
        format!("page of {owner}"),
        "{member} at {path}\n{description}"
    );
    assert_eq!(reply.status, 200, "{member} at {path}\n{description}");
    reply.header("cache-status") == Some("dgate; hit")
}

/// Both members and an unauthenticated client request each page, once concurrently and once
/// sequentially, in random order. Returns whether there was a cache hit.
async fn visit_all(
    rng: &mut Rng,
    gateway: &TestGateway,
    placement: AuthPlacement,
    description: &str,
) -> bool {
    let mut visitors = [Some(MEMBERS[0]), Some(MEMBERS[1]), None];
    let mut has_hit = false;
    for path in PATHS {
        let begins_concurrently = rng.bool();
        for is_concurrent in [begins_concurrently, !begins_concurrently] {
            rng.shuffle(&mut visitors);
            let visits =
                visitors.map(|member| visit(gateway, placement, path, member, description));
            if is_concurrent {
                has_hit |= join_all(visits).await.contains(&true);
                continue;
            }
            for visit in visits {
                has_hit |= visit.await;
            }
        }
    }
    has_hit
}

/// A cache warning only means that fewer responses are stored, so it does not excuse a wrong
/// response.
fn is_cache_warning(warning: &Value) -> bool {
    warning["detail"]
        .as_str()
        .unwrap()
        .contains("plugin `cache`")
}

#[tokio::test]
async fn random_plugin_sets_leak_no_pages() {
    let seeds = std::env::var("DGATE_TEST_SEEDS").map_or(SEEDS, |text| text.parse().unwrap());
    let placements = [
        AuthPlacement::GlobalKeyAuth,
        AuthPlacement::KeyAuth,
        AuthPlacement::Module,
        AuthPlacement::ForwardAuth,
        AuthPlacement::KeyAuth,
        AuthPlacement::Module,
    ];
    let mut without_warning = 0;
    let mut with_hits = 0;
    for (seed, placement) in (0..seeds).zip(placements.into_iter().cycle()) {
        let mut rng = Rng::with_seed(seed);
        let upstream = protected_upstream();
        let mut global = random_plugins(&mut rng, placement.has_consumers(), true);
        if placement == AuthPlacement::GlobalKeyAuth {
            insert_anywhere(&mut rng, &mut global, json!("key-auth"));
        }
        let config = json!({"proxy": {"plugins": global}});
        let gateway = TestGateway::configured(json!({}), config.clone());
        for _ in 0..SETS_PER_SEED {
            let bundle = random_bundle(&mut rng, placement, &upstream.url());
            let description = format!("seed {seed}: {config}\n{bundle}");
            let applied = gateway.apply(bundle).await;
            let warnings = applied["warnings"].as_array().cloned().unwrap_or_default();
            if !warnings.iter().all(is_cache_warning) {
                continue;
            }
            let has_hit = visit_all(&mut rng, &gateway, placement, &description).await;
            if warnings.is_empty() {
                without_warning += 1;
                with_hits += u64::from(has_hit);
            }
        }
    }

    // Guards against a test that passes only because it skips most sets or never uses the cache.
    let sets = seeds * SETS_PER_SEED;
    println!("{without_warning} of {sets} sets had no warning, and {with_hits} of those had hits");
    assert!(
        without_warning >= sets * 2 / 5,
        "too few sets were without a warning"
    );
    assert!(
        with_hits >= without_warning / 2,
        "too few sets used the cache"
    );
}
