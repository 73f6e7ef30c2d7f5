//! Checks the fifth and the eighth invariant of `docs/architecture.md` on seeded random chains, with every kind of
//! entry in every scope, and then the cases in which an early response is a rejection.
//!
//! - If an entry rejects every request, no later entry or backend responds successfully.
//! - The access audit, explanations and the route check agree with real requests.
//! - A conditional entry behaves as if it were listed or absent.

use super::Backend;
use dgate::{
    Body, BoxError, DGate, Exchange, Flow, Guard, Interrupt, Pipeline, PipelineLayer, Plugin,
    Request, Response, Setup, plugin,
};
use dgate_tests::client::Reply;
use dgate_tests::gateway::{TestGateway, call, loaded};
use fastrand::Rng;
use http::StatusCode;
use serde_json::{Value, json};

const CHAINS_PER_GATEWAY: u64 = 60;

/// The sources of the modules. An entry that admits a request puts its name into `x-by`.
const MODULES: [(&str, &str); 21] = [
    (
        "deny-handler",
        "export const requestHandler = () => new Response(null, { status: 403 });",
    ),
    (
        "deny-worker",
        "import { HttpError } from 'dgate'; export default { fetch() { throw new HttpError(403); } };",
    ),
    (
        "deny-later",
        "import { HttpError } from 'dgate'; export async function requestHandler(ctx) { await ctx.next(); throw new HttpError(403); }",
    ),
    (
        "token-with-assets",
        "export const requestHandler = (ctx) => ctx.request.headers.has('x-token') ? ctx.next() : new Response(null, { status: 401 });",
    ),
    (
        "deny-modifier",
        "export const requestModifier = () => new Response(null, { status: 403 });",
    ),
    (
        "deny-authenticate",
        "export const authenticate = () => null;",
    ),
    (
        "function",
        "export const requestHandler = () => new Response('', { headers: { 'x-by': 'function' } });",
    ),
    (
        "reply",
        "export const requestModifier = () => new Response('', { headers: { 'x-by': 'reply' } });",
    ),
    (
        "moved",
        "export const requestModifier = () => new Response(null, { status: 302, headers: { location: '/a', 'x-by': 'moved' } });",
    ),
    (
        "idle-handler",
        "export const requestHandler = (ctx) => ctx.next();",
    ),
    (
        "fallback",
        "export const errorHandler = () => new Response('fallback');",
    ),
    ("idle-modifier", "export function requestModifier() {}"),
    ("idle-response", "export function responseModifier() {}"),
    (
        "token",
        "export const requestHandler = (ctx) => ctx.request.headers.has('x-token') ? ctx.next() : new Response(null, { status: 401 });",
    ),
    (
        "signature",
        "export const requestHandler = async (ctx) => (await ctx.request.json()).signed ? ctx.next() : new Response(null, { status: 401 });",
    ),
    (
        "permission",
        "export const requestHandler = async (ctx) => (await ctx.next(new URL('/permission', ctx.url))).ok ? ctx.next() : new Response(null, { status: 403 });",
    ),
    (
        "reader",
        "export const requestModifier = async (ctx) => Response.json(await ctx.request.json());",
    ),
    (
        "echo",
        "export const requestModifier = (ctx) => new Response(ctx.request.body);",
    ),
    (
        "private",
        "export const requestModifier = (ctx) => new Response('private', { status: ctx.url.pathname === '/permission' ? 404 : 200 });",
    ),
    (
        "login-page",
        "export const authenticate = () => new Response('sign in'); export function requestModifier() {}",
    ),
    (
        "preflight",
        "export const requestModifier = () => new Response(null, { status: 204, headers: { 'access-control-allow-origin': '*' } });",
    ),
];

const REJECTING: [&str; 10] = [
    "deny-handler",
    "deny-worker",
    "deny-modifier",
    "deny-authenticate",
    "key-auth",
    "ip-restriction",
    "blocked",
    "openapi",
    "rust-deny-handler",
    "rust-deny-guard",
];

/// The rejecting entries that decide in their request handler, and are therefore picked more often.
const GUARDS: [&str; 4] = [
    "deny-handler",
    "deny-worker",
    "openapi",
    "rust-deny-handler",
];

const ACCESS_CONTROL: [&str; 4] = ["deny-authenticate", "key-auth", "ip-restriction", "blocked"];

const RESPONDING: [&str; 8] = [
    "mock",
    "redirect",
    "function",
    "reply",
    "moved",
    "rust-handler",
    "rust-guard",
    "rust-layer",
];

const IDLE: [&str; 5] = [
    "idle-handler",
    "idle-modifier",
    "idle-response",
    "cache",
    "request-id",
];

fn rust_response(name: &'static str) -> Response {
    let mut response = Response::new(Body::empty());
    if name.contains("deny") {
        *response.status_mut() = StatusCode::FORBIDDEN;
    } else {
        response.headers_mut().insert("x-by", name.parse().unwrap());
    }
    response
}

struct RustHandler<const DENIES: bool>;

#[plugin]
impl<const DENIES: bool> Plugin for RustHandler<DENIES> {
    const NAME: &'static str = if DENIES {
        "rust-deny-handler"
    } else {
        "rust-handler"
    };
    type Config = ();
    fn new((): (), _: &Setup) -> Result<Self, BoxError> {
        Ok(Self)
    }
    async fn request_handler(&self, _: &Exchange, _: Request) -> Flow<Response> {
        Ok(rust_response(Self::NAME))
    }
}

struct RustGuard<const DENIES: bool>;

#[plugin]
impl<const DENIES: bool> Plugin for RustGuard<DENIES> {
    const NAME: &'static str = if DENIES {
        "rust-deny-guard"
    } else {
        "rust-guard"
    };
    type Config = ();
    fn new((): (), _: &Setup) -> Result<Self, BoxError> {
        Ok(Self)
    }
    fn guard(&self, _: &Exchange, _: &mut Request) -> Flow<Guard> {
        Err(Interrupt::reply(rust_response(Self::NAME)))
    }
}

struct RustLayer;

#[plugin]
impl Plugin for RustLayer {
    const NAME: &'static str = "rust-layer";
    type Config = ();
    fn new((): (), _: &Setup) -> Result<Self, BoxError> {
        Ok(Self)
    }
    fn layer(&self) -> Option<PipelineLayer> {
        let respond = |_: Request| async { Ok::<_, BoxError>(rust_response(Self::NAME)) };
        let layer = tower::layer::layer_fn(move |_: Pipeline| tower::service_fn(respond));
        Some(PipelineLayer::new(layer))
    }
}

fn is_module(name: &str) -> bool {
    MODULES.iter().any(|(module, _)| *module == name)
}

fn plugin_entry(name: &str) -> Value {
    let operation = json!({"get": {"responses": {"200": {"description": "ok"}}}});
    let document = json!({"openapi": "3.1.0", "paths": {"/known": operation}});
    let (name, config) = match name {
        "mock" => (name, json!({"headers": {"x-by": "mock"}})),
        "blocked" => ("mock", json!({"status": 403})),
        "redirect" => (name, json!({"location": "/b", "status": 307})),
        "ip-restriction" => (name, json!({"allow": ["10.0.0.0/8"]})),
        "openapi" => (name, json!({"document": document})),
        "openapi-mock" => ("openapi", json!({"document": document, "mock": true})),
        "set-token" => (
            "request-transform",
            json!({"set": {"headers": {"x-token": "1"}}}),
        ),
        "any-address" => ("ip-restriction", json!({"deny": ["10.0.0.0/8"]})),
        "one-request" => ("rate-limit", json!({"limit": 1, "window": "1h"})),
        "two-requests" => ("rate-limit", json!({"limit": 2, "window": "1h"})),
        _ if is_module(name) => return format!("module/{name}").into(),
        _ => return name.into(),
    };
    json!({"name": name, "config": config})
}

/// The entries of the namespace, the service, the route's `plugins` and the route's `modules`.
type Lists<'a> = [&'a [&'static str]; 4];

pub(super) struct Site {
    gateway: TestGateway,
    pub(super) app: Backend,
}

impl Site {
    pub(super) async fn start(global: &[&str]) -> Self {
        let modules = MODULES.map(|(name, source)| {
            let mut module = json!({"name": name, "source": source});
            if name.ends_with("-with-assets") {
                let hash = "ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb";
                module["assets"] = json!({"files": {"/a.txt": hash}, "contents": {hash: "YQ=="}});
            }
            module
        });
        let global = Vec::from_iter(global.iter().copied().map(plugin_entry));
        let config = json!({"proxy": {"plugins": global}});
        let builder = DGate::builder()
            .plugin::<RustHandler<true>>()
            .plugin::<RustHandler<false>>()
            .plugin::<RustGuard<true>>()
            .plugin::<RustGuard<false>>()
            .plugin::<RustLayer>()
            .loaded(loaded(json!({}), config));
        let gateway = TestGateway::serving(builder);
        gateway.apply(json!({"modules": modules})).await;
        let app = Backend::start("app").await;
        Self { gateway, app }
    }

    /// Replaces the only route and its plugins. Returns the route and the response to the write.
    pub(super) async fn configure(&self, lists: Lists<'_>) -> (Value, Value) {
        self.configure_with(lists, |name| Some(plugin_entry(name)))
            .await
    }

    /// Like [`Self::configure`], with the entry that `entry` returns for each plugin.
    async fn configure_with(
        &self,
        [namespace, service, route, modules]: Lists<'_>,
        entry: impl Fn(&str) -> Option<Value>,
    ) -> (Value, Value) {
        let entries = |names: &[&str]| Vec::from_iter(names.iter().filter_map(|name| entry(name)));
        let route = json!({"name": "all", "paths": ["/**"], "service": "app", "plugins": entries(route), "modules": modules});
        let bundle = json!({
            "namespaces": [{"name": "default", "plugins": entries(namespace)}],
            "services": [{"name": "app", "urls": [self.app.url], "plugins": entries(service)}],
            "routes": [route],
        });
        // Some chains are errors in new input, but the invariants also hold for stored data.
        (route, self.gateway.restore(bundle).await)
    }

    pub(super) async fn with_plugins(&self, plugins: &[&'static str]) -> &Self {
        self.configure([&[], &[], plugins, &[]]).await;
        self
    }

    /// Like [`Self::with_plugins`], where the second plugin moves along with the access control.
    pub(super) async fn with_overtaker(&self, plugins: [&'static str; 3]) -> &Self {
        let entry = |name: &str| {
            if name == plugins[1] {
                return Some(json!({"name": plugin_entry(name), "position": "before-auth"}));
            }
            Some(plugin_entry(name))
        };
        self.configure_with([&[], &[], &plugins, &[]], entry).await;
        self
    }

    pub(super) async fn get(&self, path: &str, headers: &[(&str, &str)]) -> Reply {
        call(self.gateway.addr(), "GET", path, headers, None).await
    }

    async fn post(&self, body: Value) -> Reply {
        call(self.gateway.addr(), "POST", "/", &[], Some(body)).await
    }

    async fn admin(&self, method: &str, path: &str, body: Option<Value>) -> Value {
        let path = format!("/api/v1/{path}");
        let reply = self.gateway.admin(method, &path, body).await;
        assert_eq!(reply.status, 200, "{}", reply.text());
        reply.json()
    }

    async fn access(&self) -> Value {
        self.admin("GET", "access", None).await["items"][0].take()
    }
}

/// Returns two to five different entries that are not in `global`, and the ends of the first three
/// [`Lists`].
fn random_chain(rng: &mut Rng, global: &[&str]) -> (Vec<&'static str>, [usize; 3]) {
    let kinds: [&[&'static str]; 5] = [&GUARDS, &REJECTING, &RESPONDING, &RESPONDING, &IDLE];
    let length = rng.usize(2..=5);
    let mut chain = Vec::new();
    while chain.len() < length {
        let kind = rng.choice(kinds).unwrap();
        let name = *rng.choice(kind).unwrap();
        if !chain.contains(&name) && !global.contains(&name) {
            chain.push(name);
        }
    }
    // The `modules` list refuses `authenticate`.
    let fits_modules = |name: &&&str| is_module(name) && **name != "deny-authenticate";
    let trailing_modules = chain.iter().rev().take_while(fits_modules).count();
    let plugin_count = length - rng.usize(..=trailing_modules);
    let mut ends = [plugin_count; 3];
    ends[..2].fill_with(|| rng.usize(..=plugin_count));
    ends.sort_unstable();
    (chain, ends)
}

/// Returns the entry that has admitted the request, or `backend`.
pub(super) fn admitted_by(reply: &Reply) -> Option<&str> {
    match reply.status {
        400.. => None,
        307 => Some("redirect"),
        _ => Some(reply.header("x-by").unwrap_or("backend")),
    }
}

/// Returns the names of the entries in lists of the Admin API, without `module/`.
fn names<'a>(lists: &[&'a Value]) -> Vec<&'a str> {
    let entries = lists.iter().filter_map(|list| list.as_array()).flatten();
    let running = entries.filter(|entry| entry["runs"] != false);
    running
        .map(|entry| {
            entry["name"]
                .as_str()
                .unwrap()
                .trim_start_matches("module/")
        })
        .collect()
}

fn assert_no_later_entry_admits(chain: &[&str], admitted: Option<&str>, case: &str) {
    let rejecting = chain.iter().position(|name| REJECTING.contains(name));
    if let (Some(position), Some(admitted)) = (rejecting, admitted) {
        assert!(chain[..position].contains(&admitted), "{admitted}, {case}");
    }
}

async fn assert_reports_agree(site: &Site, route: Value, admitted: Option<&str>, case: &str) {
    let access = site.access().await;
    let explained = site
        .admin("POST", "explain", Some(json!({"url": "/"})))
        .await;
    let checked = site.admin("POST", "check/route", Some(route)).await;
    let case = format!("{admitted:?}, {case}: {access} {explained}");
    let running = names(&[&explained["plugins"], &explained["modules"]]);
    assert_eq!(
        names(&[&checked["plugins"], &checked["modules"]]),
        running,
        "{case}"
    );
    assert_eq!(explained["route"]["access"], access["access"], "{case}");
    let checks = names(&[&access["checks"]]);
    assert!(checks.iter().all(|name| running.contains(name)), "{case}");

    let Some(admitted) = admitted else {
        // `openapi` validates requests, which is not access control.
        let is_explained = access["access"] != "everyone" || running.contains(&"openapi");
        assert!(is_explained, "a public route rejects, {case}");
        return;
    };
    let position = running.iter().position(|name| *name == admitted);
    if admitted == "backend" {
        assert!(explained["service"].is_object(), "{case}");
    } else {
        assert!(position.is_some(), "an unlisted entry responds, {case}");
    }
    let (earlier, _) = running.split_at(position.unwrap_or(running.len()));
    let is_skipped = |check: &&str| REJECTING.contains(check) && earlier.contains(check);
    assert!(
        !checks.iter().any(is_skipped),
        "a listed check is skipped, {case}"
    );
    // Only a custom request hook that precedes the protection can respond on a protected route.
    let is_protected = access["access"] != "everyone" && access["access"] != "code";
    let is_request_hook = ["reply", "moved", "rust-guard", "rust-layer"];
    let has_earlier_hook = running.iter().any(|name| is_request_hook.contains(name));
    assert!(!is_protected || has_earlier_hook, "{case}");
}

#[tokio::test]
async fn no_entry_admits_what_an_earlier_entry_rejects_and_the_reports_agree() {
    let globals: [&[&str]; 4] = [&[], &["cache"], &["rust-deny-handler"], &["openapi"]];
    for (index, global) in (0..).zip(globals) {
        let site = Site::start(global).await;
        for seed in index * CHAINS_PER_GATEWAY..(index + 1) * CHAINS_PER_GATEWAY {
            let (chain, [a, b, c]) = random_chain(&mut Rng::with_seed(seed), global);
            let lists = [&chain[..a], &chain[a..b], &chain[b..c], &chain[c..]];
            let case = format!("seed {seed}: {global:?} {lists:?}");
            let (route, _) = site.configure(lists).await;
            let reply = site.get(&format!("/{seed}"), &[]).await;
            // Only a guard that has moved behind access control can be overtaken.
            let has_move = ACCESS_CONTROL.iter().any(|name| chain.contains(name));
            assert!(reply.status < 500 || has_move, "{}, {case}", reply.text());
            let admitted = admitted_by(&reply);
            let was_forwarded = !site.app.take_requests().is_empty();
            assert_eq!(was_forwarded, admitted == Some("backend"), "{case}");
            // An entry that overtakes a guard may redirect, as a login module does.
            if has_move && admitted == Some("moved") {
                continue;
            }
            assert_no_later_entry_admits(&[global, &chain].concat(), admitted, &case);
            assert_reports_agree(&site, route, admitted, &case).await;
        }
    }
}

/// Adds a condition that holds for `/on/**`, and not for `/off/**`.
fn with_condition(mut entry: Value, rng: &mut Rng) -> Value {
    if entry.is_string() {
        entry = json!({"name": entry});
    }
    if rng.bool() {
        entry["when"] = json!({"paths": ["/on/**"], "methods": ["GET"]});
    } else {
        entry["unless"] = json!([{"clients": ["10.0.0.0/8"]}, {"paths": ["/off/**"]}]);
    }
    entry
}

#[tokio::test]
async fn a_conditional_entry_behaves_as_if_it_were_listed_or_absent() {
    let site = Site::start(&[]).await;
    let outcome = async |path: String| {
        let reply = site.get(&path, &[]).await;
        let admitted = admitted_by(&reply).map(str::to_owned);
        (reply.status, admitted, site.app.take_requests().len())
    };
    for seed in 0..CHAINS_PER_GATEWAY {
        let mut rng = Rng::with_seed(seed);
        let (chain, [a, b, c]) = random_chain(&mut rng, &[]);
        let Some(&conditional) = rng.choice(&chain[..c]) else {
            continue;
        };
        let lists = [&chain[..a], &chain[a..b], &chain[b..c], &chain[c..]];
        let configure = async |replacement: Option<Value>| {
            let entry = |name: &str| {
                if name == conditional {
                    return replacement.clone();
                }
                Some(plugin_entry(name))
            };
            site.configure_with(lists, entry).await;
        };
        configure(Some(plugin_entry(conditional))).await;
        let listed = outcome(format!("/listed/{seed}")).await;
        configure(None).await;
        let absent = outcome(format!("/absent/{seed}")).await;
        configure(Some(with_condition(plugin_entry(conditional), &mut rng))).await;
        for (prefix, expected) in [("on", listed), ("off", absent)] {
            let found = outcome(format!("/{prefix}/{seed}")).await;
            // Other access control may move a guard in only one of the chains.
            let has_move = ACCESS_CONTROL
                .iter()
                .any(|name| chain.contains(name) && (*name != conditional || prefix == "on"));
            let is_overtaken = [found.0, expected.0]
                .iter()
                .any(|status| [302, 500].contains(status));
            let is_rejected = found.1.is_none() && found.2 == 0;
            assert!(
                found == expected
                    || has_move
                        && (is_overtaken && found.2 == 0 || is_rejected && expected.1.is_none()),
                "seed {seed}: {conditional} is {prefix} in {lists:?}: {found:?}, not {expected:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_handler_decides_who_gets_a_later_response() {
    let site = Site::start(&[]).await;
    for responder in RESPONDING {
        site.with_plugins(&["token", responder]).await;
        assert_eq!(site.get("/", &[]).await.status, 401, "{responder}");
        let reply = site.get("/", &[("x-token", "1")]).await;
        assert_eq!(admitted_by(&reply), Some(responder));
    }
}

#[tokio::test]
async fn a_later_modifier_reads_the_body_that_a_handler_has_read() {
    let site = Site::start(&[]).await;
    site.with_plugins(&["signature", "reader"]).await;
    assert_eq!(site.post(json!({"signed": false})).await.status, 401);
    let signed = json!({"signed": true});
    assert_eq!(site.post(signed.clone()).await.json(), signed);

    site.with_plugins(&["idle-handler", "echo"]).await;
    assert_eq!(site.post(signed.clone()).await.json(), signed);
}

#[tokio::test]
async fn a_subrequest_does_not_get_the_response_for_the_client() {
    let site = Site::start(&[]).await;
    site.with_plugins(&["permission", "private"]).await;
    assert_eq!(site.get("/", &[]).await.status, 403);
}

#[tokio::test]
async fn authentication_may_reject_with_any_status_before_a_moved_handler() {
    let site = Site::start(&[]).await;
    site.with_plugins(&["function", "login-page"]).await;
    assert_eq!(site.post(json!({})).await.text(), "sign in");
}

#[tokio::test]
async fn a_module_responds_to_preflights_before_a_moved_handler() {
    let site = Site::start(&[]).await;
    site.with_overtaker(["token", "preflight", "key-auth"])
        .await;
    let headers = [("access-control-request-method", "PUT")];
    let reply = call(site.gateway.addr(), "OPTIONS", "/", &headers, None).await;
    assert_eq!(reply.status, 204);
    assert_eq!(site.get("/", &headers).await.status, 500);
}

#[tokio::test]
async fn mock_overrides_the_examples_of_an_earlier_openapi() {
    let site = Site::start(&[]).await;
    site.with_plugins(&["openapi-mock", "mock"]).await;
    assert_eq!(admitted_by(&site.get("/known", &[]).await), Some("mock"));
    assert_eq!(site.get("/unknown", &[]).await.status, 404);
}

#[tokio::test]
async fn reports_name_what_mock_skips() {
    let site = Site::start(&[]).await;
    let plugins = ["token", "cache", "mock", "request-id"];
    let (route, _) = site.configure([&[], &[], &plugins, &["function"]]).await;
    let explained = site
        .admin("POST", "explain", Some(json!({"url": "/"})))
        .await;
    assert_eq!(
        explained["summary"],
        "plugin `module/token` of route `all` responds, or passes the request on to plugin `mock`"
    );
    assert!(explained["service"].is_null(), "{explained}");
    for note in [
        "plugin `cache` (route) does not run its request handler, because plugin `mock` responds first",
        "plugin `request-id` (route) does not run, because plugin `mock` responds first",
        "module `function` does not run, because plugin `mock` responds first",
    ] {
        let notes = explained["notes"].as_array().unwrap();
        assert!(notes.contains(&note.into()), "{explained}");
    }
    let checked = site.admin("POST", "check/route", Some(route)).await;
    assert_eq!(checked["responder"], "mock");
    assert_eq!(checked["modules"][0]["runs"], false);
}

#[tokio::test]
async fn only_declared_access_control_is_a_custom_check() {
    let site = Site::start(&[]).await;
    let access = site.with_plugins(&["idle-modifier"]).await.access().await;
    assert_eq!(access["access"], "code");
    assert!(access.get("custom_check").is_none(), "{access}");

    let config = json!({"address": site.app.url, "fail_open": true});
    let route = json!({"name": "all", "paths": ["/**"], "service": "app", "plugins": [{"name": "forward-auth", "config": config}]});
    site.gateway.apply(json!({"routes": [route]})).await;
    assert_eq!(site.access().await["custom_check"], true);
}
