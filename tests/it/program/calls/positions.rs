//! The rule for the order, checked with real requests: only access control moves, and a list whose
//! order is ambiguous is refused with the line to add.

use super::{ANN, Backend};
use dgate_tests::client::Reply;
use dgate_tests::gateway::{TestGateway, call};
use fastrand::Rng;
use serde_json::{Value, json};

const CHAINS: u64 = 250;

/// Each module appends its name to `x-trace`, with `+` if it knows the consumer.
const TRACE: &str = "const trace = (ctx) =>
    `${ctx.request.headers.get('x-trace') ?? ''} ${ctx.config.name}${ctx.consumer ? '+' : ''}`;";

const MODULES: [(&str, &str); 4] = [
    (
        "modifier",
        "export function requestModifier(ctx) { ctx.request.headers.set('x-trace', trace(ctx)); }",
    ),
    (
        "middleware",
        "export const requestHandler = (ctx) => ctx.next(ctx.request, { headers: { ...Object.fromEntries(ctx.request.headers), 'x-trace': trace(ctx) } });",
    ),
    (
        "function",
        "export const requestHandler = (ctx) => new Response(null, { headers: { 'x-trace': trace(ctx) } });",
    ),
    (
        "alias",
        "export const requestModifier = (ctx) => new Request(new URL(ctx.url.searchParams.get('to') ?? ctx.url, ctx.url), ctx.request);",
    ),
];

struct Site {
    gateway: TestGateway,
    app: Backend,
}

impl Site {
    async fn start() -> Self {
        let gateway = TestGateway::start(json!({}));
        let modules = MODULES
            .map(|(name, source)| json!({"name": name, "source": format!("{TRACE} {source}")}));
        let consumers = json!([{"name": "ann", "credentials": [{"key": ANN.1}]}]);
        let resources = json!({"modules": modules, "consumers": consumers});
        gateway.apply(resources).await;
        let app = Backend::start("app").await;
        Self { gateway, app }
    }

    /// Replaces the lists of the namespace, the service and the route.
    async fn write(&self, [namespace, service, route]: [Value; 3]) -> Reply {
        let bundle = json!({
            "namespaces": [{"name": "default", "plugins": namespace}],
            "services": [{"name": "app", "urls": [self.app.url], "plugins": service}],
            "routes": [{"name": "all", "paths": ["/**"], "service": "app", "plugins": route}],
        });
        let path = "/api/v1/apply";
        self.gateway.admin("POST", path, Some(bundle)).await
    }

    async fn serve(&self, lists: [Value; 3]) {
        let reply = self.write(lists).await;
        assert_eq!(reply.status, 200, "{}", reply.text());
    }

    async fn get(&self, path: &str, headers: &[(&str, &str)]) -> Reply {
        call(self.gateway.addr(), "GET", path, headers, None).await
    }

    /// The modules that a request with a key has passed.
    async fn trace(&self) -> String {
        let reply = self.get("/", &[ANN]).await;
        assert_eq!(reply.status, 200, "{}", reply.text());
        let of_function = reply.header("x-trace").map(str::to_owned);
        let trace = of_function.or_else(|| self.app.take_values("x-trace").pop());
        trace.unwrap().trim().to_owned()
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Entry {
    /// Unique in a chain.
    id: usize,
    plugin: &'static str,
    position: Option<&'static str>,
}

impl Entry {
    fn random(id: usize, rng: &mut Rng) -> Self {
        let choices = [
            ("modifier", None),
            ("modifier", Some("before-auth")),
            ("modifier", Some("after-auth")),
            ("middleware", None),
            ("middleware", Some("listed")),
            ("middleware", Some("listed")),
            ("middleware", Some("last")),
            ("function", None),
            ("function", Some("last")),
            ("ip-restriction", None),
        ];
        let (plugin, position) = rng.choice(choices).unwrap();
        Self {
            id,
            plugin,
            position,
        }
    }

    fn is_handler(self) -> bool {
        matches!(self.plugin, "middleware" | "function")
    }

    fn is_access_control(self) -> bool {
        matches!(self.plugin, "key-auth" | "ip-restriction")
    }

    fn is_last(self) -> bool {
        self.position == Some("last")
    }

    fn to_json(self) -> Value {
        let mut entry = match self.plugin {
            "key-auth" => json!({"name": "key-auth"}),
            "ip-restriction" => json!({"name": self.plugin, "config": {"deny": ["10.0.0.0/8"]}}),
            module => json!({"name": format!("module/{module}"), "config": {"name": self.id}}),
        };
        if let Some(position) = self.position {
            entry["position"] = position.into();
        }
        entry
    }
}

/// The trace that the manual's sentences give, and whether each listed modifier is in it.
fn expected_trace(listed: &[Entry]) -> (String, bool) {
    let (last, inline): (Vec<Entry>, Vec<Entry>) = listed.iter().partition(|it| it.is_last());
    let depends = |entry: &Entry| entry.is_handler() || entry.position == Some("after-auth");
    let start = inline.iter().position(depends).unwrap_or(inline.len());
    let end = inline
        .iter()
        .rposition(|it| it.is_access_control())
        .unwrap();
    let mut running = inline.clone();
    if start < end {
        let stays = |it: &Entry| !it.is_access_control() && it.position != Some("before-auth");
        running[start..=end].sort_by_key(stays);
    }
    running.extend(last);
    let function = running.iter().position(|it| it.plugin == "function");
    let (reached, skipped) = running.split_at(function.map_or(running.len(), |at| at + 1));
    let mut mark = "";
    let mut trace = Vec::new();
    for entry in reached {
        if entry.plugin == "key-auth" {
            mark = "+";
        } else if !entry.is_access_control() {
            trace.push(format!("{}{mark}", entry.id));
        }
    }
    (trace.join(" "), skipped.iter().all(|it| it.is_last()))
}

#[tokio::test]
async fn a_random_list_runs_as_the_manual_says_or_is_refused_with_the_line_to_add() {
    let site = Site::start().await;
    let mut accepted = 0;
    for seed in 0..CHAINS {
        let mut rng = Rng::with_seed(seed);
        let mut listed =
            Vec::from_iter((0..rng.usize(1..=5)).map(|id| Entry::random(id, &mut rng)));
        let login = Entry {
            id: listed.len(),
            plugin: "key-auth",
            position: None,
        };
        listed.insert(rng.usize(..=listed.len()), login);
        let route = rng.usize(..=listed.len());
        let service = rng.usize(..=route);
        let lists = [
            &listed[..service],
            &listed[service..route],
            &listed[route..],
        ];
        let case = format!("seed {seed}: {lists:?}");

        let to_json = |list: &[Entry]| Value::from_iter(list.iter().map(|it| it.to_json()));
        let reply = site.write(lists.map(to_json)).await;
        if reply.status != 200 {
            let is_undeclared = |it: &Entry| it.position.is_none() && !it.is_access_control();
            assert!(listed.iter().any(is_undeclared), "{}, {case}", reply.text());
            let lines = ["add `export const position", "add `position: "];
            assert!(lines.iter().any(|it| reply.text().contains(it)), "{case}");
            continue;
        }
        accepted += 1;
        assert_eq!(site.get("/", &[]).await.status, 401, "{case}");
        let (expected, runs_each_entry) = expected_trace(&listed);
        assert!(runs_each_entry, "a function skips an entry, {case}");
        assert_eq!(site.trace().await, expected, "{case}");
    }
    assert!(accepted > CHAINS / 3, "{accepted}");
}

fn module(name: &str, position: &str) -> Value {
    json!({"name": format!("module/{name}"), "position": position})
}

#[tokio::test]
async fn each_limit_that_authentication_passes_counts_failed_attempts() {
    for config in [
        json!({"limit": 2, "window": "1h"}),
        json!({"limit": 2, "window": "1h", "by": "route"}),
        json!({"limit": 2, "period": "month", "by": "client_ip"}),
    ] {
        let site = Site::start().await;
        let route = json!([{"name": "rate-limit", "config": config}, "key-auth"]);
        site.serve([json!([module("middleware", "listed")]), json!([]), route])
            .await;
        for expected in [401, 401, 429] {
            let reply = site.get("/", &[("apikey", "wrong")]).await;
            assert_eq!(reply.status, expected, "{config}");
        }
    }
}

#[tokio::test]
async fn a_conditional_login_covers_the_path_that_a_passed_entry_sets() {
    let site = Site::start().await;
    let login = json!({"name": "key-auth", "when": {"paths": ["/admin/**"]}});
    for after_alias in [json!([]), json!(["module/function"])] {
        let alias = json!([module("alias", "after-auth")]);
        site.serve([alias, after_alias, json!([login])]).await;
        for (path, headers, expected) in [
            ("/about", &[][..], 200),
            ("/admin/a", &[], 401),
            ("/admin/a?to=/about", &[], 401),
            ("/about?to=/admin/a", &[], 401),
            ("/about?to=/admin/a", &[ANN], 200),
            ("/admin/a", &[ANN], 200),
        ] {
            assert_eq!(site.get(path, headers).await.status, expected, "{path}");
        }
    }
}

#[tokio::test]
async fn an_inherited_mock_follows_authentication_unless_it_declares_otherwise() {
    let site = Site::start().await;
    let redirect = json!({"name": "redirect", "config": {"location": "/b", "status": 307}});
    for (entry, expected) in [
        (json!("mock"), 401),
        (json!({"name": "mock", "position": "before-auth"}), 200),
        (redirect, 307),
    ] {
        site.serve([json!([entry]), json!([]), json!(["key-auth"])])
            .await;
        assert_eq!(site.get("/", &[]).await.status, expected, "{entry}");
    }
}

#[tokio::test]
async fn a_mock_that_moves_along_serves_nothing_in_front_of_a_guard() {
    let site = Site::start().await;
    let when = json!({"paths": ["/page"]});
    let mock = json!({"name": "mock", "position": "before-auth", "when": when});
    let guard = json!([module("middleware", "listed")]);
    let lists = [guard.clone(), json!([]), json!([mock, "key-auth"])];
    let refusal = site.write(lists).await.text();
    assert!(refusal.contains("it would respond before"), "{refusal}");

    // A mock that is listed before the guard needs no admission, whatever else moves along.
    let mock = json!([{"name": "mock", "when": when}]);
    let route = json!([module("modifier", "before-auth"), "key-auth"]);
    site.serve([mock, guard, route]).await;
    assert_eq!(site.get("/page", &[ANN]).await.status, 200);
}

#[tokio::test]
async fn a_rejecting_fallback_does_not_silently_replace_the_mocks_before_it() {
    let site = Site::start().await;
    let mut health = json!({"name": "mock", "when": {"paths": ["/health"]}});
    let fallback = json!({"name": "mock", "config": {"status": 404}});
    let lists = [json!([]), json!([]), json!([health, fallback])];
    let refusal = site.write(lists).await.text();
    assert!(refusal.contains("position: before-auth"), "{refusal}");

    health["position"] = "before-auth".into();
    site.serve([json!([]), json!([]), json!([health, fallback])])
        .await;
    assert_eq!(site.get("/health", &[]).await.status, 200);
    assert_eq!(site.get("/other", &[]).await.status, 404);
}

#[tokio::test]
async fn the_list_of_a_service_that_only_a_split_chooses_is_checked_too() {
    let site = Site::start().await;
    let url = &site.app.url;
    let split = json!({"name": "traffic-split", "config": {"rules": [{"backends": [{"service": "other", "weight": 1}]}]}});
    let bundle = json!({
        "services": [
            {"name": "app", "urls": [url]},
            {"name": "other", "urls": [url], "plugins": ["module/function", "csrf"]},
        ],
        "routes": [{"name": "all", "paths": ["/**"], "service": "app", "plugins": [split]}],
    });
    let reply = site
        .gateway
        .admin("POST", "/api/v1/apply", Some(bundle))
        .await;
    assert!(
        reply.text().contains("declares no position"),
        "{}",
        reply.text()
    );
}

#[tokio::test]
async fn a_position_that_cannot_have_its_effect_is_refused() {
    let site = Site::start().await;
    for (entry, message) in [
        (module("modifier", "last"), "this entry has none"),
        (module("function", "before-auth"), "has no effect"),
        (
            json!({"name": "cache", "position": "listed"}),
            "always runs",
        ),
    ] {
        let reply = site.write([json!([]), json!([]), json!([entry])]).await;
        assert_eq!(reply.status, 422, "{entry}");
        assert!(reply.text().contains(message), "{}", reply.text());
    }
}

#[tokio::test]
async fn declaring_a_position_keeps_the_count_of_a_limit() {
    let site = Site::start().await;
    let mut limit = json!({"name": "rate-limit", "config": {"limit": 1, "window": "1h"}});
    site.serve([json!([]), json!([]), json!([limit])]).await;
    assert_eq!(site.get("/", &[]).await.status, 200);
    limit["position"] = "before-auth".into();
    site.serve([json!([]), json!([]), json!([limit])]).await;
    assert_eq!(site.get("/", &[]).await.status, 429);
}
