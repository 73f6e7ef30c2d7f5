//! Checks the first four invariants of `docs/architecture.md` on seeded random chains of plugins,
//! both on configured routes and in stacks built in Rust. `admission.rs` checks the fifth.
//!
//! - An idle plugin, which does nothing, changes nothing.
//! - Authentication in a module equals authentication in a native plugin.
//! - Each call has its own request.
//! - Every call carries the client's identity.
//! - A chain without a move equals the same entries in a Rust stack.
//! - No service receives another's secret.

use super::super::gateway_with_stack;
use super::services::{Link, set_headers};
use super::{ANN, BOB, Backend, ReceivedRequest, configured, get, stable_headers};
use dgate::authenticate::{Access, AuthenticationResult, hide};
use dgate::consumer::{Consumer, Consumers, Credential};
use dgate::hook::RequestModifierLayer;
use dgate::js::JsModule;
use dgate::{Builder, DGate, Exchange, Flow, PipelineLayer, Request, Upstream};
use dgate_tests::client::{DEADLINE, poll_until};
use dgate_tests::upstream::ClosedPort;
use fastrand::Rng;
use http::{HeaderName, HeaderValue};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const CHAIN_COUNT: u64 = 16;

/// The name and the source of a module.
type Module = (&'static str, &'static str);

/// Modules that change messages or make several calls.
const ACTIVE: [Module; 6] = [
    (
        "rewrite",
        "export const requestModifier = (ctx) => new Request(new URL('/v2' + ctx.url.pathname, ctx.url), ctx.request);",
    ),
    (
        "redact",
        "export async function responseModifier({ response }) {
        if (!response.ok) return;
        const { password, ...rest } = await response.json();
        return Response.json(rest, response);
    }",
    ),
    (
        "errors",
        "export const errorHandler = (ctx, error) => Response.json({ path: ctx.url.pathname }, { status: error.status });",
    ),
    (
        "twice",
        "export const position = 'listed'; export async function requestHandler(ctx) { await (await ctx.next()).text(); return ctx.next(); }",
    ),
    (
        "fresh",
        "export const position = 'listed'; export async function requestHandler(ctx) {
        const response = await ctx.next();
        await (await ctx.next(new Request(new URL('/fresh', ctx.url)))).text();
        return response;
    }",
    ),
    (
        "parallel",
        "export const position = 'listed'; export async function requestHandler(ctx) {
        const side = new Request(new URL('/side', ctx.url), ctx.request);
        const [main, extra] = await Promise.all([ctx.next(), ctx.next(side)]);
        await extra.text();
        return main;
    }",
    ),
];

/// Modules that do nothing.
const IDLE: [Module; 4] = [
    (
        "empty",
        "export function responseModifier() {} export function errorHandler() {} export function fetchUpstream() {}",
    ),
    (
        "pause",
        "export async function requestModifier() { await scheduler.wait(1); }",
    ),
    (
        "copy",
        "export const responseModifier = ({ response }) => new Response(response.body, response);",
    ),
    (
        "next",
        "export const position = 'listed'; export const requestHandler = (ctx) => ctx.next();",
    ),
];

/// Modules whose result depends on what precedes them.
const DECIDING: [Module; 5] = [
    ("guard", "import { HttpError } from 'dgate';
        export const position = 'listed';
        export function requestHandler(ctx) { if (!ctx.request.headers.has('x-token')) throw new HttpError(403); return ctx.next(); }"),
    ("token", "export function requestModifier(ctx) { ctx.request.headers.set('x-token', 'set'); }"),
    ("strip", "export const position = 'listed'; export const requestHandler = (ctx) => ctx.next(ctx.request, { headers: { 'x-path': ctx.url.pathname } });"),
    ("fallback", "export const errorHandler = () => Response.json({ fallback: true });"),
    ("early", "export const requestModifier = (ctx) => ctx.request.headers.has('x-path') ? Response.json({ password: 'early' }) : undefined;"),
];

/// Reports in `x-seen` the path that a response modifier sees.
const PATH_REPORTER: Module = (
    "reporter",
    "export function responseModifier(ctx) { ctx.response.headers.set('x-seen', ctx.url.pathname); }",
);

/// The counterpart of [`NATIVE_AUTH`]. It takes the name from a key such as `the-key-of-ann-…`.
const MODULE_AUTH: Module = (
    "auth",
    "export const credentials = [{ header: 'apikey', hide: true }];
    export function authenticate(ctx) {
        const name = ctx.request.headers.get('apikey')?.split('-')[3];
        return name && { name };
    }",
);

const NATIVE_AUTH: &str = "key-auth";

/// The names of plugins, outermost first.
type Chain = Vec<&'static str>;

fn modules() -> impl Iterator<Item = Module> {
    ACTIVE
        .into_iter()
        .chain(IDLE)
        .chain(DECIDING)
        .chain([PATH_REPORTER, MODULE_AUTH])
}

/// A random chain, the same with an idle module, and the same with authentication in a module.
/// The chain contains three [`ACTIVE`] modules, [`PATH_REPORTER`] and [`NATIVE_AUTH`].
fn variants(seed: u64) -> [Chain; 3] {
    let mut rng = Rng::with_seed(seed);
    let mut chain = Vec::from(ACTIVE.map(|(name, _)| name));
    rng.shuffle(&mut chain);
    chain.truncate(3);
    chain.extend([PATH_REPORTER.0, NATIVE_AUTH]);
    rng.shuffle(&mut chain);

    let mut with_idle = chain.clone();
    with_idle.insert(rng.usize(..=chain.len()), rng.choice(IDLE).unwrap().0);

    // Even an idle handler moves the authentication up, past hooks that would see its rejections.
    let mut before_auth = with_idle.iter().take_while(|name| **name != NATIVE_AUTH);
    let idle_moves_auth = before_auth.any(|name| *name == "next");
    if idle_moves_auth || overtakes_handler(&with_idle) {
        chain.sort_by_key(|name| *name != NATIVE_AUTH);
        with_idle.sort_by_key(|name| *name != NATIVE_AUTH);
    }

    let with_module_auth = chain
        .iter()
        .map(|&name| {
            if name == NATIVE_AUTH {
                MODULE_AUTH.0
            } else {
                name
            }
        })
        .collect();
    [chain, with_idle, with_module_auth]
}

/// Whether a request modifier is between a request handler and the authentication, which the
/// gateway rejects.
fn overtakes_handler(chain: &[&str]) -> bool {
    let exports = |name: &str, hook: &str| {
        modules().any(|(module, source)| module == name && source.contains(hook))
    };
    chain
        .iter()
        .take_while(|name| **name != NATIVE_AUTH)
        .skip_while(|name| !exports(name, "requestHandler"))
        .any(|name| exports(name, "requestModifier"))
}

fn host(seed: u64, variant: usize) -> String {
    format!("chain-{seed}-{variant}.test")
}

/// What the client and the backend get for one request.
#[derive(Debug, PartialEq)]
struct Observation {
    status: u16,
    headers: BTreeMap<String, String>,
    body: Value,
    forwarded: Vec<ReceivedRequest>,
}

/// Requests `/page`, and drops the values that differ between equivalent chains.
async fn observe(
    gateway: &DGate,
    app: &Backend,
    host: &str,
    headers: &[(&'static str, &str)],
) -> Observation {
    let (head, mut body) = get(gateway, &format!("http://{host}/page"), headers)
        .await
        .into_parts();
    if let Some(problem) = body.as_object_mut() {
        problem.remove("request_id");
    }
    let mut forwarded = app.take_requests();
    for received in &mut forwarded {
        // Only a native plugin knows the credential, and each gateway has its own name.
        received
            .headers
            .retain(|name, _| !matches!(&**name, "x-credential-identifier" | "via" | "cdn-loop"));
    }
    forwarded.sort();
    let mut headers = stable_headers(&head.headers);
    headers.remove("via");
    Observation {
        status: head.status.as_u16(),
        headers,
        body,
        forwarded,
    }
}

/// Sends one request to each of the three [`variants`], through the gateway at the same index.
/// `user` is the consumer whose key is in `headers`, if any.
async fn assert_invariants(
    seed: u64,
    gateways: [&DGate; 3],
    app: &Backend,
    user: Option<&str>,
    headers: &[(&'static str, &str)],
) {
    let chains = variants(seed);
    let case = format!("seed {seed}: {:?} with {headers:?}", chains[1]);
    let plain = observe(gateways[0], app, &host(seed, 0), headers).await;
    let with_idle = observe(gateways[1], app, &host(seed, 1), headers).await;
    let with_module_auth = observe(gateways[2], app, &host(seed, 2), headers).await;

    assert_eq!(with_idle, plain, "an idle plugin changes nothing, {case}");
    assert_eq!(
        with_module_auth.status, plain.status,
        "a module equals a native plugin, {case}"
    );
    assert_eq!(
        with_module_auth.forwarded, plain.forwarded,
        "a module equals a native plugin, {case}"
    );
    let Some(user) = user else {
        assert_eq!(plain.status, 401, "{case}");
        assert!(plain.forwarded.is_empty(), "{case}");
        return;
    };

    assert!(matches!(plain.status, 200 | 206), "{plain:?}, {case}");
    assert_reporter_sees_path_of_own_call(&chains[0], &plain, &case);
    assert_every_call_carries_identity(&plain, user, &case);
}

/// The response modifier sees a rewritten path only if `rewrite` is outside of it.
fn assert_reporter_sees_path_of_own_call(chain: &[&str], plain: &Observation, case: &str) {
    let mut outside_reporter = chain.iter().take_while(|&&name| name != PATH_REPORTER.0);
    let path = if outside_reporter.any(|&name| name == "rewrite") {
        "/v2/page"
    } else {
        "/page"
    };
    assert_eq!(
        plain.headers["x-seen"], path,
        "a call has its own request, {case}"
    );
}

/// The backend gets the consumer's name, but never its key.
fn assert_every_call_carries_identity(plain: &Observation, user: &str, case: &str) {
    for received in &plain.forwarded {
        let consumer = received
            .headers
            .get("x-consumer-username")
            .map(String::as_str);
        assert_eq!(
            consumer,
            Some(user),
            "every call carries the identity, {case}"
        );
        assert!(!received.headers.contains_key("apikey"), "{case}");
    }
}

/// The entry of a `plugins` list for a name in a [`Chain`].
fn entry(name: &str) -> String {
    match name {
        NATIVE_AUTH => NATIVE_AUTH.to_owned(),
        _ => format!("module/{name}"),
    }
}

/// A gateway with a route for each host and its chain.
async fn with_routes(app: &Backend, chains: impl Iterator<Item = (String, Chain)>) -> DGate {
    let routes = chains.map(|(host, chain)| {
        json!({
            "name": host,
            "hosts": [host],
            "paths": ["/**"],
            "service": "app",
            "plugins": Vec::from_iter(chain.into_iter().map(entry)),
        })
    });
    let resources = json!({
        "modules": Vec::from_iter(modules().map(|(name, source)| json!({"name": name, "source": source}))),
        "services": [{"name": "app", "urls": [app.url]}],
        "routes": Vec::from_iter(routes),
    });
    configured(resources).build().await.unwrap()
}

#[tokio::test]
async fn invariants_hold_on_configured_routes() {
    let app = Backend::start("app").await;
    let chains = (0..CHAIN_COUNT).flat_map(|seed| {
        let hosts = (0..).map(move |variant| host(seed, variant));
        hosts.zip(variants(seed))
    });
    let gateway = with_routes(&app, chains).await;
    for seed in 0..CHAIN_COUNT {
        assert_invariants(seed, [&gateway; 3], &app, Some("ann"), &[ANN]).await;
        assert_invariants(
            seed,
            [&gateway; 3],
            &app,
            Some("bob"),
            &[BOB, ("range", "bytes=0-9")],
        )
        .await;
        assert_invariants(seed, [&gateway; 3], &app, None, &[]).await;
    }
}

/// The equivalent of `key-auth` for a stack built in Rust, with Ann as its only consumer.
async fn native_auth(ctx: Exchange, mut req: Request) -> Flow<Request> {
    let consumers = Consumers::new(vec![Consumer::new(
        "ann",
        vec![Credential::Key(ANN.1.into())],
    )])
    .unwrap();
    let found = req
        .headers()
        .get("apikey")
        .and_then(|key| consumers.by_key(key));
    let proof = found.map_or(AuthenticationResult::Missing, AuthenticationResult::from);
    Access::new(HeaderValue::from_static("Key")).admit(&ctx, req.headers_mut(), proof)?;
    hide(&ctx, req.headers_mut(), &HeaderName::from_static("apikey"));
    Ok(req)
}

/// Returns a function that builds a chain as a Rust stack.
fn rust_stacks(app: &Backend) -> impl Fn(&Chain) -> Builder {
    let upstream = Upstream::builder()
        .endpoint(&app.url)
        .build()
        .unwrap()
        .pipeline();
    let mut layers = BTreeMap::new();
    layers.insert(
        NATIVE_AUTH,
        PipelineLayer::new(RequestModifierLayer::from_fn(native_auth)),
    );
    for (name, source) in modules() {
        let module = serde_json::from_value(json!({"name": name, "source": source})).unwrap();
        layers.insert(
            name,
            PipelineLayer::new(JsModule::compile(name, &[module]).unwrap()),
        );
    }
    move |chain| {
        let stack = chain.iter().rev().fold(upstream.clone(), |inner, name| {
            inner.layer(layers[name].clone())
        });
        gateway_with_stack(stack)
    }
}

#[tokio::test]
async fn invariants_hold_in_rust_stacks() {
    let app = Backend::start("app").await;
    let in_rust = rust_stacks(&app);
    for seed in 0..CHAIN_COUNT {
        let mut gateways = Vec::new();
        for chain in variants(seed) {
            gateways.push(in_rust(&chain).build().await.unwrap());
        }
        let gateways = [&gateways[0], &gateways[1], &gateways[2]];
        assert_invariants(seed, gateways, &app, Some("ann"), &[ANN]).await;
        assert_invariants(seed, gateways, &app, None, &[]).await;
    }
}

#[tokio::test]
async fn a_chain_without_a_move_equals_the_same_rust_stack() {
    let app = Backend::start("app").await;
    // No handler moves if the authentication comes first.
    let chain = |seed| {
        let others = modules().filter(|module| *module != MODULE_AUTH);
        let mut chain = Vec::from_iter(others.map(|(name, _)| name));
        Rng::with_seed(seed).shuffle(&mut chain);
        chain.truncate(5);
        chain.insert(0, MODULE_AUTH.0);
        chain
    };
    let seeds = 0..4 * CHAIN_COUNT;
    let chains = seeds.clone().map(|seed| (host(seed, 0), chain(seed)));
    let configured = with_routes(&app, chains).await;
    let in_rust = rust_stacks(&app);
    for seed in seeds {
        let stack = in_rust(&chain(seed)).build().await.unwrap();
        for headers in [&[ANN][..], &[ANN, ("x-token", "client")], &[]] {
            let mut results = Vec::new();
            for gateway in [&configured, &stack] {
                let seen = observe(gateway, &app, &host(seed, 0), headers).await;
                let path = seen.headers.get("x-seen").cloned();
                results.push((seen.status, path, seen.body, seen.forwarded));
            }
            assert_eq!(results[0], results[1], "{:?}, {headers:?}", chain(seed));
        }
    }
}

/// The most services that one request passes. The service at *level* `n` is named `sSEED` with `n`
/// times `x`, and uses the backend with that index.
const LEVELS: usize = 4;

/// Sends the request to the service at the next level.
const NEXT_LEVEL: Module = (
    "next-level",
    "export const position = 'listed'; export const requestHandler = (ctx) => ctx.next(ctx.request, { service: ctx.service.name + 'x' });",
);

/// A module that adds the secret of a level in its handler, as `upstream-jwt` does.
fn signer(level: usize) -> Value {
    let source = format!(
        "export const position = 'last';
        export function requestHandler(ctx) {{
            const headers = new Headers(ctx.request.headers);
            headers.set('x-signature-{level}', 'secret-{level}');
            headers.set('x-audience', ctx.service.name);
            return ctx.next(ctx.request, {{ headers }});
        }}"
    );
    json!({"name": format!("signer-{level}"), "source": source})
}

/// Two to [`LEVELS`] services with secrets. Each passes its requests to the next in a random way.
fn linked_services(seed: u64, backends: &[Backend], down: &ClosedPort) -> Vec<Value> {
    let mut rng = Rng::with_seed(seed);
    let count = rng.usize(2..=LEVELS);
    // `None` stands for a module.
    let mut links = Vec::from(Link::ALL.map(Some));
    links.push(None);
    let mut is_fallback = false;
    let mut services = Vec::new();
    for (level, backend) in backends[..count].iter().enumerate() {
        let name = format!("s{seed}{}", "x".repeat(level));
        let secret = format!("secret-{level}");
        let mut headers = json!({"authorization": secret});
        headers[format!("x-key-{level}")] = secret.into();
        let plugins = json!([set_headers(headers), format!("module/signer-{level}")]);
        let mut service = json!({"name": name, "urls": [backend.url], "plugins": plugins});
        if level + 1 < count {
            // A fallback service's own fallback is not used.
            let mut usable = links.clone();
            usable.retain(|link| !is_fallback || *link != Some(Link::Fallback));
            let link = usable[rng.usize(..usable.len())];
            is_fallback = link == Some(Link::Fallback);
            match link {
                Some(link) => link.add(&mut service, &format!("{name}x"), down),
                None => {
                    let plugins = service["plugins"].as_array_mut().unwrap();
                    plugins.push(format!("module/{}", NEXT_LEVEL.0).into());
                }
            }
            // A copy is not mirrored again, and opens no circuit.
            if link == Some(Link::Mirror) {
                links = vec![Some(Link::Split), None];
            }
        }
        rng.shuffle(service["plugins"].as_array_mut().unwrap());
        services.push(service);
    }
    services
}

#[tokio::test]
async fn no_service_receives_the_secret_of_another() {
    let down = ClosedPort::new();
    let mut backends = Vec::new();
    for _ in 0..LEVELS {
        backends.push(Backend::start("app").await);
    }
    let seeds = 0..2 * CHAIN_COUNT;
    let chains = Vec::from_iter(seeds.map(|seed| (seed, linked_services(seed, &backends, &down))));
    let routes = chains.iter().map(|(seed, services)| {
        let [_, mut chain, _] = variants(*seed);
        // Authentication moves in front of the service's handler, and must not pass a modifier.
        chain.sort_by_key(|name| *name != NATIVE_AUTH);
        let plugins = Vec::from_iter(chain.into_iter().map(entry));
        let host = host(*seed, 0);
        json!({"name": host, "hosts": [host], "paths": ["/**"], "service": services[0]["name"], "plugins": plugins})
    });
    let modules = modules().chain([NEXT_LEVEL]);
    let modules = modules.map(|(name, source)| json!({"name": name, "source": source}));
    let resources = json!({
        "modules": Vec::from_iter(modules.chain((0..LEVELS).map(signer))),
        "services": Vec::from_iter(chains.iter().flat_map(|(_, services)| services)),
        "routes": Vec::from_iter(routes),
    });
    let gateway = configured(resources).build().await.unwrap();

    for (seed, services) in &chains {
        let level = services.len() - 1;
        let url = format!("http://{}/page", host(*seed, 0));
        let is_for_last_service = |received: &ReceivedRequest| {
            let headers = &received.headers;
            headers.get("x-audience").map(String::as_str) == services[level]["name"].as_str()
                && headers.get("authorization") == Some(&format!("secret-{level}"))
        };
        // The first requests open the circuits.
        let expected = format!("the last service of seed {seed} to get its own secrets");
        poll_until(DEADLINE, &expected, async || {
            get(&gateway, &url, &[ANN]).await;
            let seen = backends[level].seen.lock().unwrap();
            seen.iter().any(is_for_last_service)
        })
        .await;
    }
    for (level, backend) in backends.iter().enumerate() {
        for received in backend.take_requests() {
            let values = received.headers.values();
            for secret in values.filter(|value| value.contains("secret-")) {
                assert_eq!(*secret, format!("secret-{level}"), "{received:?}");
            }
        }
    }
}
