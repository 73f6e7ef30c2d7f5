//! Tests of Cloudflare Workers compatibility: the `cloudflare:*` modules, `Headers` and
//! `scheduler`.

use super::{gateway, modules_bundle};
use dgate_tests::client::{get, poll_until, send_to_url};
use dgate_tests::gateway::TestGateway;
use serde_json::{Value, json};
use std::time::Duration;

/// Polls the path until it responds with this body.
async fn wait_for_body(gateway: &TestGateway, path: &str, expected_body: &str) {
    poll_until(Duration::from_secs(10), expected_body, async || {
        get(gateway.addr(), path).await.text() == expected_body
    })
    .await;
}

/// Each row has the body of an async function, and its expected result or the name of its error.
async fn assert_values(rows: &[(&str, Value)]) {
    let functions: Vec<_> = rows
        .iter()
        .map(|(body, _)| format!("async () => {{ {body} }}"))
        .collect();
    let source = format!(
        "const all = [{}];
        export const requestHandler = async (ctx) => [await all[ctx.query.get('n')]().catch((error) => error.name)];",
        functions.join(",\n")
    );
    let gateway = gateway(&[("m", &source, json!({"limits": {"cpu": "2s"}}))], None);
    for (index, (body, expected)) in rows.iter().enumerate() {
        assert_eq!(
            get(gateway.addr(), &format!("/m/?n={index}")).await.json()[0],
            *expected,
            "{body}"
        );
    }
}

#[tokio::test]
async fn binds_imported_api_to_current_request() {
    let source = "import { env, waitUntil } from 'cloudflare:workers';
        const loaded = env.REGION;
        let done = false;
        export default { async fetch(request) {
            if (request.url.endsWith('done')) return new Response(String(done));
            waitUntil(scheduler.wait(5).then(() => { done = true; }));
            const later = await import('cloudflare:workers');
            return Response.json({ atTopLevel: loaded, inRequest: { ...env }, hasRegion: 'REGION' in env, dynamicImport: later.env.REGION });
        } };";
    let mut bundle = modules_bundle(&[("m", source, json!({"env": {"REGION": "us"}}))], None);
    bundle["routes"][0]["modules"] = json!([{"name": "m", "env": {"REGION": "eu"}}]);
    let gateway = TestGateway::configured(bundle, json!({"proxy": {"workers": 1}}));
    assert_eq!(
        get(gateway.addr(), "/m/").await.json(),
        // The top level sees the module's `env`, and the request sees the route's.
        json!({"atTopLevel": "us", "inRequest": {"REGION": "eu"}, "hasRegion": true, "dynamicImport": "eu"})
    );

    // The imported `waitUntil` keeps the timer alive after the response.
    wait_for_body(&gateway, "/m/done", "true").await;
}

#[tokio::test]
async fn instantiates_entrypoint_class_for_each_event() {
    // `Room`, `Order` and `Cart` show that a module can extend the other base classes too.
    let source = "import { DurableObject, RpcTarget, WorkerEntrypoint, WorkflowEntrypoint } from 'cloudflare:workers';
        export class Room extends DurableObject {}
        export class Order extends WorkflowEntrypoint {}
        class Cart extends RpcTarget { size = 2; }
        export default class extends WorkerEntrypoint {
            calls = 0;
            fetch(request) { return Response.json({ method: request.method, region: this.env.REGION, waitUntil: typeof this.ctx.waitUntil, calls: ++this.calls, cartSize: new Cart().size }); }
            scheduled(event) { throw new Error(`${event.type} in ${this.env.REGION}`); }
        }";
    let fields = json!({"env": {"REGION": "us"}, "schedule": ["0 0 1 1 *"]});
    let gateway = gateway(&[("m", source, fields)], None);
    for _ in 0..2 {
        assert_eq!(
            get(gateway.addr(), "/m/").await.json(),
            // `calls` is 1 each time, because each request gets a new instance.
            json!({"method": "GET", "region": "us", "waitUntil": "function", "calls": 1, "cartSize": 2})
        );
    }

    // A scheduled run gets an instance too. Its exception shows the event and `env`.
    let run = gateway
        .admin("POST", "/api/v1/module/default/m/run", None)
        .await;
    assert!(run.text().contains("scheduled in us"), "{}", run.text());
}

#[tokio::test]
async fn throws_only_when_missing_feature_is_used() {
    let source = "import { EmailMessage } from 'cloudflare:email';
        import { NonRetryableError } from 'cloudflare:workflows';
        import { exports, RpcStub } from 'cloudflare:workers';
        const uses = [() => new EmailMessage(), () => new RpcStub({}), () => exports.Room.get(),
            () => { throw new NonRetryableError(String({} instanceof RpcStub)); }];
        export const requestHandler = () => uses.map((use) => { try { use(); } catch (error) { return String(error).split(' cannot')[0]; } });";
    let gateway = gateway(&[("m", source, json!({}))], None);
    let expected = json!([
        "Error: EmailMessage of cloudflare:email",
        "Error: RpcStub of cloudflare:workers",
        "Error: exports of cloudflare:workers",
        // Neither this error class nor `instanceof RpcStub` counts as a use of a missing feature.
        "NonRetryableError: false",
    ]);
    assert_eq!(get(gateway.addr(), "/m/").await.json(), expected);
}

#[tokio::test]
async fn header_iterators_stay_live_during_changes() {
    let iterate_with = |change: &str| {
        format!(
            "const h = new Headers([['a', 1], ['c', 2], ['set-cookie', 'x'], ['set-cookie', 'y']]), seen = [];
            for (const [name, value] of h) {{ seen.push(`${{name}}=${{value}}`); {change} }}
            return seen.join(' ');"
        )
    };
    let unchanged = json!("a=1 c=2 set-cookie=x set-cookie=y");
    assert_values(&[
        // After a change, an iterator resumes after the last name that it returned.
        (&iterate_with("if (name === 'a') { h.append('b', 3); h.set('c', 4); h.delete('set-cookie'); }"), json!("a=1 b=3 c=4")),
        (&iterate_with("h.delete(name);"), json!("a=1 c=2 set-cookie=x")),
        // A new name that sorts first does not make the iterator repeat an entry.
        (&iterate_with("h.set('0', 1);"), unchanged.clone()),
        (&iterate_with("h.set(`x-old-${name}`, value);"), unchanged),
        ("const h = new Headers(), keys = h.keys(); h.set('a', 1); return [...keys];", json!(["a"])),
        ("const h = new Headers({ a: 1, b: 2 }), seen = []; h.forEach((v) => { seen.push(v); h.delete('b'); }); return seen;", json!(["1"])),
        // `break` does not close the iterator.
        ("const values = new Headers({ a: 1, b: 2 }).values(); for (const _ of values) break; return values.toArray();", json!(["2"])),
        ("Headers.prototype.keys.call({});", json!("TypeError")),
    ])
    .await;
}

#[tokio::test]
async fn restricts_get_all_to_cookies() {
    assert_values(&[
        ("return new Headers([['set-cookie', 'a=1'], ['set-cookie', 'b=2']]).getAll('Set-Cookie');", json!(["a=1", "b=2"])),
        ("return new Headers().getAll('set-cookie');", json!([])),
        ("return new Headers().getAll('accept');", json!("TypeError")),
    ])
    .await;
}

#[tokio::test]
async fn scheduler_waits_until_its_signal_aborts() {
    assert_values(&[
        ("return typeof await scheduler.wait(1);", json!("undefined")),
        (
            "await scheduler.wait(60000, { signal: AbortSignal.timeout(1) });",
            json!("TimeoutError"),
        ),
        (
            "await scheduler.wait(60000, { signal: AbortSignal.abort() });",
            json!("AbortError"),
        ),
    ])
    .await;
}

#[tokio::test]
async fn compresses_response_once_as_content_encoding_says() {
    // The module `decode` requests the Worker through a binding, and so decodes its response.
    let worker = "export default { async fetch(request) {
        const [, , kind, coding] = new URL(request.url).pathname.split('/');
        const headers = { 'content-encoding': coding, 'cache-control': 'max-age=60' };
        const compressed = () => new Response('text').body.pipeThrough(new CompressionStream('gzip'));
        const response = kind.startsWith('manual')
            ? new Response(compressed(), { headers, encodeBody: 'manual' })
            : new Response('text', { headers });
        if (!kind.endsWith('cached')) return new Response(response.body, response);
        await caches.default.put(request, response);
        return caches.default.match(request);
    } };";
    let decode = "export default { async fetch(request, env) {
        return new Response(await (await env.WORKER.fetch(request)).text());
    } };";
    let binding = json!({"env": {"WORKER": {"module": "worker"}}});
    let modules = [
        ("worker", worker, json!({"api": "workers"})),
        ("decode", decode, binding),
    ];
    let gateway = gateway(&modules, None);
    let accept = "Accept-Encoding: gzip, br\r\n";
    for (kind, coding) in [
        ("automatic", "gzip"),
        ("automatic", "br"),
        ("automatic-cached", "gzip"),
        ("manual", "gzip"),
        ("manual-cached", "gzip"),
    ] {
        let sent = send_to_url(gateway.addr(), &format!("/worker/{kind}/{coding}"), accept).await;
        assert_eq!(sent.header("content-encoding"), Some(coding), "{kind}");
        let read = send_to_url(gateway.addr(), &format!("/decode/{kind}/{coding}"), accept).await;
        assert_eq!(read.text(), "text", "{kind} {coding}");
    }

    let plain = get(gateway.addr(), "/worker/automatic/gzip").await;
    assert_eq!(plain.header("content-encoding"), None);
    assert_eq!(plain.text(), "text");
}
