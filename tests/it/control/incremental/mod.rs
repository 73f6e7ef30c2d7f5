//! Tests that incremental compilation produces the same routing, consumers, warnings and errors as
//! a full compilation, and that it reuses unaffected routes.

mod candidates;

use std::sync::Arc;
use std::time::SystemTime;

use dgate::config::Node;
use dgate::resource::{Key, Kind};
use dgate::{Body, DGate};
use dgate_ledger::{ChangeSet, Ledger, Options};
use dgate_model::config::PluginUse;
use dgate_model::problem::Problem;
use dgate_model::resource::{Spec, State};
use dgate_snapshot::{Compiler, Globals, Route, Routed, Snapshot};
use fastrand::Rng;
use serde_json::{Value, json};

use crate::control::change_set;

/// Snapshots are compared by how they handle these hosts, paths and API keys.
const HOSTS: [&str; 4] = ["a.test", "x.b.test", "other.test", "shop.test"];
const PATHS: [&str; 9] = [
    "/",
    "/a",
    "/a/",
    "/a/1",
    "/a/x-y",
    "/a/b/c",
    "/b",
    "/b/7",
    "/oidc/callback",
];
const KEYS: [&str; 4] = ["k0", "k1", "k2", "k3"];

/// A state and its incrementally compiled snapshot.
struct IncrementalBuild {
    compiler: Compiler,
    /// The ledger also accepts invalid states, because it does not compile them.
    ledger: Ledger,
    state: Arc<State>,
    snapshot: Snapshot,
}

impl IncrementalBuild {
    /// Starts with the namespaces `default` and `shop`, and the service `s0`. `plugins` are global.
    async fn new(plugins: Vec<PluginUse>) -> Self {
        let gateway = DGate::builder().build().await.unwrap();
        let registry = dgate_program::inner_gateway(&gateway)
            .control()
            .registry()
            .clone();
        let ledger = Ledger::in_memory().unwrap();
        let mut build = Self {
            compiler: Compiler::new(registry, Globals { plugins, via: None }),
            state: ledger.published(),
            ledger,
            snapshot: Snapshot::default(),
        };
        assert!(build.compile_and_compare(change_set(json!({
            "namespaces": [{"name": "default"}, {"name": "shop"}],
            "services": [{"name": "s0", "urls": ["http://127.0.0.1:1"]}],
        }))));
        build
    }

    /// Stores a change without compiling it. Returns whether the ledger has accepted it.
    fn write(&self, change: ChangeSet) -> bool {
        let index = self.ledger.last_applied() + 1;
        let now = SystemTime::now();
        let written = self
            .ledger
            .apply(index, now.into(), change, &Options::default());
        written.is_ok()
    }

    /// Compiles a change incrementally and in full, and asserts that the results are equal. Returns
    /// whether the change is valid, and undoes it otherwise.
    fn compile_and_compare(&mut self, change: ChangeSet) -> bool {
        let operations = format!("{:?}", change.ops);
        if !self.write(change) {
            return false;
        }
        let next = self.ledger.published();
        let incremental = self.compiler.compile(&next, Some(&self.snapshot));
        match (incremental, self.compiler.compile(&next, None)) {
            (Ok(incremental), Ok(full)) => {
                for (actual, expected) in behaviour(&incremental).iter().zip(behaviour(&full)) {
                    assert_eq!(*actual, expected, "after {operations}");
                }
                assert_eq!(
                    candidates::behaviour(&incremental),
                    candidates::behaviour(&full),
                    "after {operations}"
                );
                self.state = next;
                self.snapshot = incremental;
                true
            }
            (incremental, full) => {
                assert_eq!(errors(incremental), errors(full), "after {operations}");
                self.undo(&next);
                false
            }
        }
    }

    /// Returns the ledger from the `invalid` state to the last valid one.
    fn undo(&self, invalid: &State) {
        let mut undo = ChangeSet::default();
        for (key, old) in self.state.all() {
            if invalid.get(key).is_none_or(|new| new.spec != old.spec) {
                undo.ops.extend(ChangeSet::put(old.spec.clone()).ops);
            }
        }
        for (key, _) in invalid
            .all()
            .filter(|(key, _)| self.state.get(key).is_none())
        {
            undo.ops.extend(ChangeSet::delete(key.clone()).ops);
        }
        assert!(self.write(undo));
    }

    fn route(&self, host: &str, path: &str) -> Option<Arc<Route>> {
        match routed(&self.snapshot, "GET", host, path) {
            Routed::Route(route, _) => Some(route),
            _ => None,
        }
    }
}

fn put(kind: Kind, json: Value) -> ChangeSet {
    ChangeSet::put(Spec::read(kind, &Node::from_json(&json), "").unwrap())
}

fn delete(kind: Kind, name: &str) -> ChangeSet {
    ChangeSet::delete(Key::new(kind, "default", name))
}

/// Matches a request against the routes of a snapshot.
fn routed(snapshot: &Snapshot, method: &str, host: &str, path: &str) -> Routed {
    let request = http::Request::builder().method(method).uri(path);
    snapshot.route(host, &mut request.body(Body::default()).unwrap())
}

/// The sorted errors of a compilation, or none if it has succeeded.
fn errors(result: Result<Snapshot, Vec<Problem>>) -> Vec<String> {
    let problems = result.err().into_iter().flatten();
    let mut errors: Vec<_> = problems.map(|problem| format!("{problem:?}")).collect();
    errors.sort();
    errors
}

/// Describes the behaviour of a snapshot that clients and administrators can observe.
fn behaviour(snapshot: &Snapshot) -> Vec<String> {
    let mut warnings: Vec<_> = snapshot.warnings().map(|w| format!("{w:?}")).collect();
    warnings.sort();
    let mut observed = vec![warnings.join("\n")];

    observed.extend(
        ["default", "shop"].map(|namespace| describe_consumers(snapshot.consumers(namespace))),
    );
    for (host, path) in HOSTS.iter().flat_map(|host| PATHS.map(|path| (host, path))) {
        for method in ["GET", "POST"] {
            let result = match routed(snapshot, method, host, path) {
                Routed::Route(route, params) => {
                    let info = &route.info;
                    let names = (
                        &info.namespace,
                        &info.name,
                        &info.paths,
                        &info.namespace_tags,
                    );
                    let consumers = describe_consumers(info.consumers.as_ref());
                    format!("{names:?} {params:?} {:?} {consumers}", info.service_urls)
                }
                Routed::MethodNotAllowed(methods) => methods.allow_header(),
                Routed::NotFound => "404".to_owned(),
            };
            observed.push(format!("{method} {host}{path}: {result}"));
        }
    }
    observed
}

/// Describes who owns each of the [`KEYS`], and one of the passwords.
fn describe_consumers(consumers: Option<&Arc<dgate::consumer::Consumers>>) -> String {
    let owner = |key| {
        // The identity's serial number is left out, because it differs between compilations.
        let identity = consumers?.by_key(key)?.identity();
        Some(format!(
            "{} {:?} {}",
            identity.name, identity.groups, identity.metadata
        ))
    };
    let password = consumers.and_then(|all| all.any_password());
    format!(
        "{consumers:?} {:?} {:?}",
        KEYS.map(owner),
        password.map(|password| &password.username)
    )
}

/// A change of one resource. There are few names and values, so that references and conflicts are
/// frequent. Repeated values are more likely, and some are invalid on purpose, such as `GETT`.
fn random_change(random: &mut Rng) -> ChangeSet {
    let mut pick = |values: Value| {
        let values = values.as_array().unwrap();
        values[random.usize(..values.len())].clone()
    };
    let namespace = pick(json!(["default", "default", "default", "shop"]));
    let plugins = pick(json!([
        [], [], [], [], [], [],
        [{"name": "key-auth"}],
        [{"name": "key-auth", "config": {"anonymous": "c0"}}],
        [{"name": "mock", "config": {"body": "${secret:x0}"}}],
        [{"name": "mock", "config": {"body": "${secret:x0} ${secret:x1}"}}],
        [{"name": "traffic-split", "config": {"rules": [{"backends": [{"service": "s1"}]}]}}],
        [{"name": "oidc", "config": {"issuer": "https://127.0.0.1:1", "client_id": "c", "client_secret": "s"}}],
    ]));
    // These are the short names of route, service, consumer, domain, secret, namespace and module.
    let kind = pick(json!([
        "rt", "rt", "rt", "rt", "rt", "rt", "svc", "svc", "con", "con", "dom", "sec", "ns", "mod"
    ]));
    let kind = Kind::parse(kind.as_str().unwrap()).unwrap();
    let patterns = json!([
        "/**",
        "/a",
        "/a/",
        "/a/**",
        "/a/{id}",
        "/a/{other}",
        "/a/*",
        "/a/{x}-{y}",
        "/a/{n:[0-9]+}",
        "/a/{*rest}",
        "/a//b/c",
        "/a/b/c",
        "/b/:id",
        "/b",
        "/oidc/callback",
        "~^/b/(?<n>[0-9])",
        "~^/a/.",
        "/{bad",
    ]);
    let mut resource = match kind {
        Kind::Route => json!({
            "name": pick(json!(["r0", "r1", "r2", "r3", "r4", "r5", "r6", "r7"])),
            "paths": [pick(patterns.clone()), pick(patterns)],
            "hosts": pick(json!([[], [], [], ["a.test"], ["*.b.test", "a.test"], ["*.test"], ["x.*"], ["shop.test"]])),
            "methods": pick(json!([[], [], ["GET"], ["POST"], ["GETT"]])),
            "priority": pick(json!([0, 0, 0, 1, -1])),
            "trailing_slash": pick(json!(["strict", "strict", "ignore", "redirect"])),
            "service": pick(json!(["s0", "s0", "s0", "s1"])),
            "modules": pick(json!([[], [], [], [], ["m0"]])),
            "plugins": plugins,
        }),
        Kind::Service => json!({
            "name": pick(json!(["s0", "s1"])),
            "urls": [pick(json!(["http://127.0.0.1:1", "http://127.0.0.1:2"]))],
            "circuit_breaker": pick(json!([null, null, {"fallback": {"service": "s1"}}])),
            "plugins": plugins,
        }),
        Kind::Consumer => json!({
            "name": pick(json!(["c0", "c1", "c2"])),
            "groups": pick(json!([[], ["staff"], ["a - b"]])),
            "credentials": [
                {"key": pick(json!(KEYS))},
                {"basic": {"username": pick(json!(["u0", "u1", "u2", "u3", "u4"])), "password": "p"}},
            ],
        }),
        Kind::Domain => json!({"name": "d0", "patterns": [pick(json!(["shop.test", "a.test"]))]}),
        Kind::Secret => {
            json!({"name": pick(json!(["x0", "x0", "x1"])), "data": pick(json!(["one", "two\n"]))})
        }
        Kind::Module => json!({
            "name": "m0",
            "env": pick(json!([{}, {}, {"X": {"secret": "x0"}}])),
            "source": pick(json!(["export const x = 1;", "export function requestModifier() {}"])),
        }),
        // A namespace is only written, never deleted.
        _ => {
            return put(
                kind,
                json!({"name": namespace, "plugins": plugins, "tags": [pick(json!(["t", "u"]))]}),
            );
        }
    };
    resource["namespace"] = namespace;
    if resource["name"] == "s1" {
        // A service that is its own fallback could not be deleted again.
        resource["circuit_breaker"] = Value::Null;
    }
    let spec = Spec::read(kind, &Node::from_json(&resource), "").unwrap();

    // One in five changes is a deletion.
    match random.usize(..5) {
        0 => ChangeSet::delete(spec.key()),
        _ => ChangeSet::put(spec),
    }
}

#[tokio::test]
async fn random_changes_match_full_compilation() {
    let with_secret = PluginUse::new("mock", json!({"body": "${secret:x0}"}));
    let global_plugin_lists = [
        vec![],
        vec![PluginUse::new("key-auth", json!({}))],
        vec![with_secret],
    ];
    let changes = dgate_core::fuzz::sample_size(200) as usize;
    for (seed, plugins) in (1..).zip(global_plugin_lists) {
        let mut build = IncrementalBuild::new(plugins).await;
        let mut random = Rng::with_seed(seed);
        let accepted = (0..changes)
            .filter(|_| build.compile_and_compare(random_change(&mut random)))
            .count();
        // The comparison is only meaningful if there were both valid and invalid changes.
        let percent_valid = 100 * accepted / changes;
        assert!(
            (20..95).contains(&percent_valid),
            "seed {seed}: {accepted} changes were valid"
        );
    }
}

#[tokio::test]
async fn matching_route_follows_each_change() {
    let mut build = IncrementalBuild::new(Vec::new()).await;
    let route = |name: &str, path: &str, mut fields: Value| {
        fields["name"] = name.into();
        fields["paths"] = json!([path]);
        fields["service"] = "s0".into();
        put(Kind::Route, fields)
    };
    let route_at = |name, path| route(name, path, json!({}));

    // The change, whether it is valid, and the route that then matches `x.b.test/a`.
    let steps = [
        // A route releases its old path, so the same route or another one can take it.
        (route_at("one", "/a"), true, Some("one")),
        (route_at("one", "/b"), true, None),
        (route_at("one", "/a"), true, Some("one")),
        (route_at("one", "/b"), true, None),
        (route_at("two", "/a"), true, Some("two")),
        // A rejected change does not affect the next one.
        (route_at("one", "/a"), false, Some("two")),
        (delete(Kind::Route, "two"), true, None),
        (route_at("one", "/a"), true, Some("one")),
        // Raising or lowering a priority takes effect, even against a host-specific route.
        (
            route("wide", "/**", json!({"priority": 5})),
            true,
            Some("wide"),
        ),
        (
            route("host", "/**", json!({"hosts": ["*.test"]})),
            true,
            Some("wide"),
        ),
        (route_at("wide", "/**"), true, Some("host")),
        // The longer wildcard wins, although it is newer. A host is removed with its last route.
        (
            route("near", "/**", json!({"hosts": ["*.b.test"]})),
            true,
            Some("near"),
        ),
        (
            route("near", "/**", json!({"hosts": ["a.test"]})),
            true,
            Some("host"),
        ),
        (delete(Kind::Route, "host"), true, Some("one")),
        (delete(Kind::Route, "one"), true, Some("wide")),
        // A regular expression that is deleted shifts the others.
        (route_at("first", "~^/none/at/all"), true, Some("wide")),
        (route_at("second", "~^/a$"), true, Some("second")),
        (route_at("third", "~^/b"), true, Some("second")),
        (delete(Kind::Route, "first"), true, Some("second")),
        (delete(Kind::Route, "second"), true, Some("wide")),
    ];
    for (index, (change, is_valid, expected)) in steps.into_iter().enumerate() {
        assert_eq!(build.compile_and_compare(change), is_valid, "step {index}");
        let route = build.route("x.b.test", "/a");
        assert_eq!(
            route.as_ref().map(|route| &*route.info.name),
            expected,
            "step {index}"
        );
    }
}

#[tokio::test]
async fn key_owner_follows_each_change() {
    let mut build = IncrementalBuild::new(Vec::new()).await;
    let protected = json!({"name": "r", "paths": ["/a"], "service": "s0", "plugins": ["key-auth"]});
    assert!(build.compile_and_compare(put(Kind::Route, protected)));
    let consumer = |name: &str, keys: &[&str], group: &str| {
        let credentials: Vec<_> = keys.iter().map(|key| json!({"key": key})).collect();
        json!({"name": name, "credentials": credentials, "groups": [group]})
    };
    let put_consumer = |name, keys, group| put(Kind::Consumer, consumer(name, keys, group));
    let swap = json!({"consumers": [consumer("ann", &["k0"], "e"), consumer("bob", &["k1"], "e")]});

    // The change, and the name and group of the consumer that then has the key `k0`.
    let steps = [
        (put_consumer("ann", &["k0"], "a"), Some("ann a")),
        // An unchanged key leads to the changed consumer.
        (put_consumer("ann", &["k0"], "b"), Some("ann b")),
        (put_consumer("ann", &[], "b"), None),
        (put_consumer("ann", &["k0"], "b"), Some("ann b")),
        (delete(Kind::Consumer, "ann"), None),
        (put_consumer("ann", &["k0"], "c"), Some("ann c")),
        // A replaced key is invalid, and free for others.
        (put_consumer("ann", &["k1"], "c"), None),
        (put_consumer("bob", &["k0"], "d"), Some("bob d")),
        // Two consumers swap their keys in one change.
        (change_set(swap), Some("ann e")),
    ];
    for (index, (change, expected)) in steps.into_iter().enumerate() {
        assert!(build.compile_and_compare(change), "step {index}");
        let route = build.route("a.test", "/a").unwrap();
        let found = route
            .info
            .consumers
            .as_ref()
            .and_then(|all| all.by_key("k0"));
        let found =
            found.map(|found| format!("{} {}", found.consumer.name, found.consumer.groups[0]));
        assert_eq!(found.as_deref(), expected, "step {index}");
    }
}

#[tokio::test]
async fn recompiles_only_dependent_routes() {
    let mut build = IncrementalBuild::new(Vec::new()).await;
    let service =
        |name: &str, port: u16| json!({"name": name, "urls": [format!("http://127.0.0.1:{port}")]});
    let route =
        |n: usize| json!({"name": format!("r{n}"), "paths": [format!("/r{n}")], "service": "s0"});

    // Route 7 uses `s1` directly, and route 200 through a plugin. Route 150 needs consumers,
    // but their index is updated separately, so a changed consumer must not recompile it.
    let mut routes: Vec<_> = (0..300).map(route).collect();
    routes[7]["service"] = "s1".into();
    routes[150]["plugins"] = json!(["key-auth"]);
    routes[200]["plugins"] = json!([{"name": "traffic-split", "config": {"rules": [{"backends": [{"service": "s1"}]}]}}]);
    assert!(build.compile_and_compare(change_set(
        json!({"services": [service("s1", 1)], "routes": routes})
    )));

    // The change, and the numbers of the routes that it recompiles.
    let changes: [(_, &[usize]); _] = [
        (put(Kind::Route, route(300)), &[300]),
        (delete(Kind::Route, "r99"), &[99]),
        (put(Kind::Service, service("s2", 1)), &[]),
        (put(Kind::Service, service("s1", 2)), &[7, 200]),
        (put(Kind::Consumer, json!({"name": "ann"})), &[]),
        (delete(Kind::Consumer, "ann"), &[]),
    ];
    let compiled_routes = |build: &IncrementalBuild| {
        Vec::from_iter((0..=300).map(|n| build.route("a.test", &format!("/r{n}"))))
    };
    for (step, (change, expected)) in changes.into_iter().enumerate() {
        let before = compiled_routes(&build);
        assert!(build.compile_and_compare(change), "step {step}");
        let after = compiled_routes(&build);
        // Each compilation of a route allocates its name.
        let name = |route: &Arc<dgate_snapshot::Route>| route.info.name.as_ptr();
        let is_recompiled =
            |n: &usize| before[*n].as_ref().map(name) != after[*n].as_ref().map(name);
        assert_eq!(
            Vec::from_iter((0..=300).filter(is_recompiled)),
            expected,
            "step {step}"
        );
    }
}

#[tokio::test]
async fn recompiles_route_when_dependency_changes() {
    let mut build = IncrementalBuild::new(Vec::new()).await;
    let in_shop = |kind: Kind, mut resource: Value| {
        resource["namespace"] = "shop".into();
        put(kind, resource)
    };
    let secret = |data: &str| in_shop(Kind::Secret, json!({"name": "x", "data": data}));
    let module = |version: u8| {
        let source = format!("export function requestModifier() {{}} // {version}");
        in_shop(Kind::Module, json!({"name": "m", "source": source}))
    };
    let service = |name: &str, port: u16, breaker: Value| {
        let urls = [format!("http://127.0.0.1:{port}")];
        let service = json!({"name": name, "urls": urls, "circuit_breaker": breaker});
        in_shop(Kind::Service, service)
    };
    let route = |name: &str, mut fields: Value| {
        fields["name"] = name.into();
        fields["paths"] = json!([format!("/{name}")]);
        in_shop(Kind::Route, fields)
    };
    let domain = |host: &str| {
        let domain = json!({"name": "d", "patterns": ["shop.test", host]});
        in_shop(Kind::Domain, domain)
    };
    let mock = json!({"name": "mock", "config": {"body": "${secret:x}"}});
    let initial_resources = [
        domain("one.test"),
        secret("one"),
        module(1),
        service("s", 1, Value::Null),
        service("spare", 1, Value::Null),
        service("first", 1, json!({"fallback": {"service": "spare"}})),
        route("plain", json!({"service": "s"})),
        route("secret", json!({"service": "s", "plugins": [mock]})),
        route("module", json!({"service": "s", "modules": ["m"]})),
        route("fallback", json!({"service": "first"})),
    ];
    for (index, change) in initial_resources.into_iter().enumerate() {
        assert!(build.compile_and_compare(change), "resource {index}");
    }

    // Each route is named after its dependency.
    let names = ["plain", "secret", "module", "fallback"];
    let tag_namespace = put(Kind::Namespace, json!({"name": "shop", "tags": ["t"]}));

    // The change, and the routes that it recompiles.
    let changes: [(ChangeSet, &[&str]); _] = [
        // No route uses the secret `y`.
        (
            in_shop(Kind::Secret, json!({"name": "y", "data": "one"})),
            &[],
        ),
        (
            in_shop(Kind::Secret, json!({"name": "y", "data": "two"})),
            &[],
        ),
        (domain("two.test"), &[]),
        (secret("two"), &["secret"]),
        (module(2), &["module"]),
        // A module can call any service.
        (service("spare", 2, Value::Null), &["module", "fallback"]),
        (tag_namespace, &names),
    ];
    let compiled_routes = |build: &IncrementalBuild| {
        names.map(|name| build.route("shop.test", &format!("/{name}")).unwrap())
    };
    for (step, (change, expected)) in changes.into_iter().enumerate() {
        let before = compiled_routes(&build);
        assert!(build.compile_and_compare(change), "step {step}");
        let after = compiled_routes(&build);
        let differing =
            (0..names.len()).filter(|index| !Arc::ptr_eq(&before[*index], &after[*index]));
        assert_eq!(
            Vec::from_iter(differing.map(|index| names[index])),
            expected,
            "step {step}"
        );
    }
}

#[tokio::test]
async fn longest_path_does_not_overflow_stack() {
    let mut build = IncrementalBuild::new(Vec::new()).await;
    // A change of the router recurses once per segment.
    let path = "/x".repeat(256);
    let route = json!({"name": "deep", "paths": [path], "service": "s0"});
    assert!(build.compile_and_compare(put(Kind::Route, route)));
    assert!(build.route("a.test", &path).is_some());
    assert!(build.compile_and_compare(delete(Kind::Route, "deep")));
    assert!(build.route("a.test", &path).is_none());
}

#[tokio::test]
async fn retained_route_keeps_its_service_in_metrics() {
    let mut build = IncrementalBuild::new(Vec::new()).await;
    assert!(build.compile_and_compare(change_set(json!({
        "services": [{"name": "retained", "urls": ["http://127.0.0.1:1"], "health_check": {"passive": {}}}],
        "routes": [{"name": "r", "paths": ["/a"], "service": "retained"}],
    }))));

    // `watched` lists the services and endpoints that the metrics report.
    let is_watched = || {
        dgate_core::metrics::watched()
            .iter()
            .any(|(names, _)| &*names[1] == "retained")
    };

    // The route outlives its snapshot, and the watch ends only with the route.
    let route = build.route("a.test", "/a").unwrap();
    drop(build);
    assert!(is_watched());
    drop(route);
    assert!(!is_watched());
}
