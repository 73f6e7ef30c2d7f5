//! Changes one route at a time in random configurations, and compares the access audit with real
//! requests. `ACCESS_SEEDS=100` runs more seeds.

use super::*;
use fastrand::Rng;
use std::collections::{BTreeMap, BTreeSet};

const SEEDS: u64 = 2;
const STEPS: usize = 70;
/// The routes that a step can add, replace or delete.
const ROUTE_NAMES: [&str; 6] = ["r0", "r1", "r2", "r3", "r4", "r5"];
/// The routes' path patterns. Here and in other lists, repeating an entry makes it more likely.
const PATTERNS: [&str; 13] = [
    "/**",
    "/**",
    "/a",
    "/a/*",
    "/a/**",
    "/a/b/**",
    "/a/{id}",
    "/b/**",
    "/*/b",
    "/b/{*rest}",
    "~/b$",
    "~^/a/(b|x)",
    "/{id:[ab]}/b",
];
/// The paths that are requested after each step.
const REQUEST_PATHS: [&str; 5] = ["/", "/a", "/a/b", "/a/x/y", "/b/a"];
const PROTECTED_LEVELS: [&str; 4] = ["nobody", "login", "certificate", "address"];

pub(super) fn pick<T: Clone>(rng: &mut Rng, all: &[T]) -> T {
    all[rng.usize(..all.len())].clone()
}

/// A route with random conditions and access checks, which sends its name in `X-Route`.
fn random_route(rng: &mut Rng, name: &str) -> Value {
    let access_checks = [
        vec![],
        vec![],
        vec![],
        vec![json!("key-auth")],
        vec![json!("basic-auth")],
        vec![optional_auth()],
        vec![optional_auth(), staff_only()],
        vec![office_only()],
        vec![plugin("mock", json!({"status": 403}))],
    ];
    let mut plugins = pick(rng, &access_checks);
    plugins.insert(
        0,
        plugin(
            "request-transform",
            json!({"add": {"headers": {"x-route": name}}}),
        ),
    );
    let mut fields = json!({
        "plugins": plugins,
        "hosts": pick(rng, &[vec![], vec![], vec!["one.test"], vec!["*.test"]]),
        "methods": pick(rng, &[vec![], vec![], vec![], vec!["GET"], vec!["POST"]]),
        "clients": pick(rng, &[vec![], vec![], vec![], vec![], vec![OFFICE]]),
        "priority": pick(rng, &[0, 0, 0, 1, -1]),
        "strip_path": rng.u8(..6) == 0,
        "query": (rng.u8(..6) == 0).then(|| json!({"beta": "/^[12]$/"})),
    });
    let path = pick(rng, &PATTERNS);
    if path.starts_with('~') {
        fields["strip_path"] = Value::Null;
    }
    public_route(name, path, fields)
}

impl AccessFixture {
    /// The route that forwarded the upstream's last request.
    fn last_route(&self) -> String {
        let requests = self.upstream.requests();
        requests
            .last()
            .unwrap()
            .header("x-route")
            .unwrap()
            .to_owned()
    }

    /// Sends unauthenticated requests, and maps each `[method, host, path]` to the route that
    /// forwarded it, if any.
    async fn send_anonymous_requests(&self) -> BTreeMap<[&'static str; 3], Option<String>> {
        let mut results = BTreeMap::new();
        for method in ["GET", "POST"] {
            for host in ["one.test", "two.test"] {
                for path in REQUEST_PATHS {
                    let is_forwarded = self.reaches_upstream(method, host, path).await;
                    results.insert(
                        [method, host, path],
                        is_forwarded.then(|| self.last_route()),
                    );
                }
            }
        }
        results
    }
}

/// Asserts that no route that the audit reports as protected forwards an unauthenticated request.
/// Returns the number of requests that were not forwarded.
async fn assert_protected_routes_forward_nothing(fixture: &AccessFixture, context: &str) -> usize {
    let mut rejected_count = 0;
    for (request, route) in fixture.send_anonymous_requests().await {
        match route {
            Some(route) => assert!(
                !PROTECTED_LEVELS.contains(&&*fixture.access_level(&route)),
                "{request:?}, {context}"
            ),
            None => rejected_count += 1,
        }
    }
    rejected_count
}

/// Asserts that each warning's example request is forwarded by the route that the warning names.
async fn assert_examples_pass_named_route(
    fixture: &AccessFixture,
    warnings: &[Value],
    context: &str,
) {
    for warning in warnings.iter().filter(|warning| warning["url"].is_string()) {
        let status = fixture.send_example(warning).await.status;
        assert_eq!(status, 200, "{warning}, {context}");
        let route = format!("default/{}", fixture.last_route());
        assert_eq!(warning["key"], route, "{context}");
    }
}

/// Compares the warnings of a change with the bypasses that it added to the full report.
fn assert_change_warns_about_added_bypasses(warnings: &[Value], added: &[String], context: &str) {
    let mut warned = summarize(warnings);
    warned.retain(|line| line.starts_with("side_door"));
    assert_eq!(warned, added, "{context}");
}

async fn assert_audit_matches_requests(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let fixture = AccessFixture::new();
    let mut routes = BTreeMap::new();
    let mut known_bypasses = BTreeSet::new();
    let mut bypass_count = 0;
    let mut rejected_count = 0;
    for _ in 0..STEPS {
        // Delete one route (1 step in 4), or add or replace it.
        let mut next_routes = routes.clone();
        let name = pick(&mut rng, &ROUTE_NAMES);
        if rng.u8(..4) == 0 {
            next_routes.remove(name);
        } else {
            next_routes.insert(name, random_route(&mut rng, name));
        }
        let bundle = json!({"routes": next_routes.values().collect::<Vec<_>>()});
        let reply = fixture.try_set(bundle.clone()).await;
        // The random route may conflict with another one.
        if reply.text().contains("at the same priority") {
            continue;
        }
        let context = format!(
            "seed {seed}, after a change of {name} from {:?}: {bundle}",
            routes.get(name)
        );
        routes = next_routes;

        rejected_count += assert_protected_routes_forward_nothing(&fixture, &context).await;

        let warnings = access_warnings(&reply);
        let bypasses = fixture.bypasses();
        assert_examples_pass_named_route(&fixture, &warnings, &context).await;
        assert_examples_pass_named_route(&fixture, &bypasses, &context).await;

        let current_bypasses = BTreeSet::from_iter(summarize(&bypasses));
        let added: Vec<String> = Vec::from_iter(&current_bypasses - &known_bypasses);
        assert_change_warns_about_added_bypasses(&warnings, &added, &context);
        bypass_count += added.len();
        known_bypasses = current_bypasses;
    }
    assert!(
        bypass_count > 0 && rejected_count > 0,
        "seed {seed} has tested nothing"
    );
}

#[tokio::test]
async fn random_audits_match_real_requests() {
    let seeds = std::env::var("ACCESS_SEEDS").map_or(SEEDS, |count| count.parse().unwrap());
    for seed in 0..seeds {
        assert_audit_matches_requests(seed).await;
    }
}

/// A client can repeat a header, so routes for different tenants can still bypass each other.
#[tokio::test]
async fn routes_for_tenants_have_the_bypasses_of_each_pair_alone() {
    let mut rng = Rng::with_seed(1);
    let mut public = Vec::new();
    let mut protected = Vec::new();
    for tenant in 0..5 {
        for (routes, prefix) in [(&mut public, "public"), (&mut protected, "protected")] {
            let name = format!("{prefix}-{tenant}");
            let fields = json!({"headers": {"x-tenant": name}, "priority": rng.i32(0..2)});
            let path = pick(&mut rng, &["/**", "/**", "/a/**"]);
            routes.push(public_route(&name, path, fields));
        }
    }
    for route in &mut protected {
        route["plugins"] = json!(["key-auth"]);
    }
    // At least one pair has a bypass.
    public[0]["paths"] = json!(["/**"]);
    public[0]["priority"] = 1.into();
    protected[0]["priority"] = 0.into();

    let fixture = AccessFixture::new();
    let mut expected = Vec::new();
    for one in &public {
        for other in &protected {
            fixture.set_routes(json!([one, other])).await;
            expected.extend(summarize(&fixture.bypasses()));
        }
    }
    expected.sort();
    assert!(expected.contains(&"side_door public-0 around protected-0".to_owned()));
    public.extend(protected);
    fixture.set_routes(json!(public)).await;
    assert_eq!(summarize(&fixture.bypasses()), expected);
}
