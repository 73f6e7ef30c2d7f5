//! Tests of `AsyncLocalStorage` with real requests. `tests/modules` has the details of its API.

use super::{assert_problem, gateway, modules_bundle};
use dgate_tests::client::get;
use dgate_tests::process::Process;
use futures_util::future::join_all;
use serde_json::{Value, json};

/// A prelude in which `currentStore()` returns the current store, or `none`.
const STORAGE: &str = "import { AsyncLocalStorage } from 'node:async_hooks';
    const storage = new AsyncLocalStorage(), currentStore = () => storage.getStore() ?? 'none';";

fn generous_limits() -> Value {
    json!({"limits": {"cpu": "20s"}})
}

/// Eight requests wait until the last has arrived. Each responds with its store before `run` and
/// after the wait.
#[tokio::test]
async fn keeps_separate_stores_for_requests_awaiting_one_promise() {
    let source = format!(
        "{STORAGE} const all = Promise.withResolvers(); let count = 0;
        export function requestHandler(ctx) {{
            const before = currentStore();
            return storage.run(ctx.query.get('user'), async () => {{
                if (++count === 8) all.resolve();
                await all.promise;
                await new Promise((resolve) => setTimeout(resolve, 1));
                return `${{before}} ${{currentStore()}}`;
            }});
        }}"
    );
    let gateway = gateway(&[("m", &source, generous_limits())], None);
    let addr = gateway.addr();
    let requests = (0..8).map(|user| async move { get(addr, &format!("/m?user={user}")).await });
    for (user, reply) in join_all(requests).await.iter().enumerate() {
        assert_eq!(reply.text(), format!("none {user}"));
    }
}

#[tokio::test]
async fn isolates_store_from_next_request() {
    let source = format!(
        "{STORAGE} export function requestHandler(ctx) {{
            const before = currentStore();
            storage.enterWith('entered');
            if (ctx.query.has('throw')) throw new Error('no');
            return ctx.query.has('wait') ? Promise.resolve().then(() => before) : before;
        }}"
    );
    let gateway = gateway(&[("m", &source, generous_limits())], None);

    // The first request sets a store, and then returns, returns a promise or throws.
    for path in ["/m", "/m?wait", "/m?throw"] {
        get(gateway.addr(), path).await;
        assert_eq!(get(gateway.addr(), "/m").await.text(), "none", "{path}");
    }
}

#[tokio::test]
async fn keeps_store_in_response_body() {
    let source = format!(
        "{STORAGE} export const requestHandler = (ctx) => storage.run('kept', () => {{
            let left = 2;
            const pull = (out) => left-- > 0 ? out.enqueue(`${{currentStore()}} `) : out.close();
            const transform = (text, out) => out.enqueue(new TextEncoder().encode(text + currentStore() + ';'));
            const body = new ReadableStream({{ pull }}, {{ highWaterMark: 0 }});
            return new Response(body.pipeThrough(new TransformStream({{ transform }})));
        }});"
    );
    let gateway = gateway(&[("m", &source, generous_limits())], None);
    let reply = get(gateway.addr(), "/m").await;

    // In each of the two chunks, both `pull` and `transform` have seen the store.
    assert_eq!(reply.text(), "kept kept;kept kept;");
}

/// The first request writes, and its chunks wait until the second request reads them.
#[tokio::test]
async fn runs_shared_transform_in_context_of_writer() {
    let source = format!(
        "{STORAGE} const transform = (_, out) => out.enqueue(currentStore());
        const shared = new TransformStream({{ transform }});
        export function requestHandler(ctx) {{
            if (ctx.query.has('write')) return storage.run('writer', () => {{
                ctx.waitUntil(ReadableStream.from([1, 2, 3]).pipeTo(shared.writable));
                return 'writing';
            }});
            return storage.run('reader', async () => {{
                const seen = [];
                for await (const store of shared.readable) seen.push(store, currentStore());
                return seen.join(' ');
            }});
        }}"
    );
    let gateway = gateway(&[("m", &source, generous_limits())], None);
    assert_eq!(get(gateway.addr(), "/m?write").await.text(), "writing");
    let reply = get(gateway.addr(), "/m").await;
    assert_eq!(reply.text(), "writer reader writer reader writer reader");
}

#[tokio::test]
async fn isolates_store_from_bound_module() {
    let caller = format!(
        "{STORAGE} export default {{ fetch: (request, env) => storage.run('caller', async () => {{
            const response = await env.NEXT.fetch(request);
            return new Response(`${{await response.text()}} ${{currentStore()}}`);
        }}) }};"
    );
    let callee =
        format!("{STORAGE} export default {{ fetch: () => new Response(currentStore()) }};");
    let bound = json!({"env": {"NEXT": {"module": "b"}}, "limits": {"cpu": "20s"}});
    let gateway = gateway(
        &[("a", &caller, bound), ("b", &callee, generous_limits())],
        None,
    );

    // The callee sees no store, and the caller still has its own after the call.
    assert_eq!(get(gateway.addr(), "/a").await.text(), "none caller");
}

#[tokio::test]
async fn logs_only_unhandled_rejections_within_store() {
    let source = format!(
        "{STORAGE} export const requestHandler = () => storage.run('a', async () => {{
            await Promise.reject(new Error('was caught')).catch(() => {{}});
            try {{ await Promise.reject(new Error('was caught')); }} catch {{}}
            Promise.resolve(Promise.reject(new Error('was lost')));
            return 'ok';
        }});"
    );
    let resources = modules_bundle(&[("m", &source, generous_limits())], None);
    let process = Process::start(json!({"resources": resources}));
    assert_eq!(get(process.addr(), "/m").await.text(), "ok");
    process.wait_for_line("was lost");
    assert!(!process.output().contains("was caught"));
}

#[tokio::test]
async fn clears_store_after_loop_exceeds_cpu_or_memory_limit() {
    let source = format!(
        "{STORAGE} const retained = [];
        export const requestHandler = (ctx) => ctx.query.has('read') ? currentStore() : storage.run('a', async () => {{
            for (;;) await (ctx.query.has('allocate') ? retained.push(new Promise(() => {{}})) : {{ then: (go) => go() }});
        }});"
    );
    let low_cpu = json!({"limits": {"cpu": "100ms"}});
    let low_memory = json!({"limits": {"cpu": "20s", "memory": "8MiB"}});
    let modules = [
        ("low-cpu", &*source, low_cpu),
        ("low-memory", &*source, low_memory),
    ];
    let gateway = gateway(&modules, None);
    for path in ["/low-cpu?spin", "/low-memory?allocate"] {
        assert_problem(&get(gateway.addr(), path).await, 500, "module_limit");
        let next = get(gateway.addr(), &format!("{path}&read")).await;
        assert_eq!(next.text(), "none");
    }
}
