//! Tests what counts towards the limits of a module.

use super::{call_handler, compiled, exchange, module};
use crate::engine::call::{Call, ExchangeRef};
use dgate_core::hook::Hooks;
use dgate_core::units::{Duration as Time, Size};
use dgate_core::{Body, Request};
use dgate_model::resource::Isolation;
use std::time::Duration;

#[tokio::test]
async fn native_buffers_count_as_memory() {
    for make in [
        "new TextEncoder().encode('x').buffer.transfer(4 << 20)",
        "new TextEncoder().encode('x'.repeat(4 << 20))",
        "await new Response(new Uint8Array(4 << 20)).bytes()",
        "await new Response(new Uint8Array(4 << 20)).arrayBuffer()",
        "await crypto.subtle.encrypt({ name: 'AES-GCM', iv: new Uint8Array(12) }, key, new Uint8Array(4 << 20))",
        "randomBytes(1 << 20).buffer.transfer(4 << 20)",
    ] {
        let mut module = module(format!(
            "import {{ randomBytes }} from 'dgate/crypto';
            const kept = [];
            export const requestHandler = async () => {{
                const key = await crypto.subtle.generateKey({{ name: 'AES-GCM', length: 256 }}, false, ['encrypt']);
                for (let i = 0; i < 8; i++) kept.push({make});
                return 'kept';
            }};"
        ));
        module.limits.memory = Some(Size::mib(16));
        let error = call_handler(&compiled(&module)).await.expect_err(make);
        assert!(error.detail().contains("`memory`"), "{make}: {error:?}");
    }
}

/// Calls the handler with a cookie of 60 kB.
async fn call_with_large_cookie(module: &crate::JsModule) -> Result<String, dgate_core::Error> {
    let mut request = Request::new(Body::empty());
    let cookie = "a".repeat(60_000).parse().unwrap();
    request.headers_mut().insert(http::header::COOKIE, cookie);
    super::text(module.request_handler(&exchange(), request).await).await
}

#[tokio::test]
async fn kept_messages_count_as_memory() {
    for make in [
        "ctx",
        "ctx.request",
        "ctx.request.headers",
        "ctx.request.clone()",
        "new Headers(ctx.request.headers)",
        "new Response(null, { headers: ctx.request.headers })",
        "new Request(`http://a/${'a'.repeat(60_000)}`)",
        "(headers.set('a', 'a'.repeat(60_000)), headers)",
    ] {
        let mut module = module(format!(
            "const kept = [];
            export const requestHandler = (ctx) => {{
                const headers = new Headers();
                kept.push({make});
                return 'kept';
            }};"
        ));
        module.limits.memory = Some(Size::mib(4));
        let module = compiled(&module);
        let mut failure = None;
        for _ in 0..100 {
            failure = failure.or(call_with_large_cookie(&module).await.err());
        }
        let error = failure.expect(make);
        assert!(error.detail().contains("`memory`"), "{make}: {error:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn headers_of_pending_requests_do_not_count_as_memory() {
    let mut module = module(
        "import { sleep } from 'dgate';
        export const requestHandler = async (ctx) => {
            const copy = new Request(ctx.request);
            await sleep(1000);
            return copy.method;
        };",
    );
    module.limits.memory = Some(Size::mib(4));
    let module = compiled(&module);
    let calls = (0..80).map(|_| call_with_large_cookie(&module));
    for result in futures_util::future::join_all(calls).await {
        assert_eq!(result.unwrap(), "GET");
    }
}

#[test]
fn a_chain_of_imports_loads_up_to_the_limit() {
    let compile = |length: usize| {
        let link = |index: usize| {
            let next = index + 1;
            let mut link = module(format!("import './m{next}';"));
            if next == length {
                link = module("export const requestHandler = () => 'end';");
            }
            link.name = format!("m{index}");
            link
        };
        let modules: Vec<_> = (0..length).map(link).collect();
        crate::compile_alone(&modules).map(drop)
    };
    assert_eq!(compile(1000), Ok(()));
    let faults = compile(2003).unwrap_err();
    assert!(faults[0].detail.contains("limit is 2000"), "{faults:?}");
}

#[tokio::test]
async fn native_loops_over_module_values_count_as_cpu_time() {
    for body in [
        "return new Array(1e9);",
        "ctx.state.a = new Array(1e9); return 'x';",
        "try { Response.json(new Array(1e9)); } catch {} return 'x';",
        "return JSON.stringify(await new Response('[' + '1,'.repeat(4e6) + '1]').json()).length;",
    ] {
        let mut module = module(format!(
            "export const requestHandler = async (ctx) => {{ {body} }};"
        ));
        module.limits.cpu = Some(Time::from_millis(50));
        module.limits.memory = Some(Size::mib(512));
        let error = call_handler(&compiled(&module)).await.expect_err(body);
        assert!(error.detail().contains("`cpu`"), "{body}: {error:?}");
    }
}

/// A thread that waits for a core uses no CPU time, like a sleeping one.
#[tokio::test]
async fn waiting_for_a_core_is_not_cpu_time() {
    let mut module = module("export const requestHandler = () => 'fine';");
    module.limits.cpu = Some(Time::from_millis(200));
    let module = compiled(&module);
    let call = Call::new(module.0.meta.clone(), ExchangeRef::Strong(exchange()));
    let instance = module.0.group.first_engine().wait().await.unwrap();
    for entry in 0..5 {
        let entered = instance.enter(&call, &mut Vec::new(), |ctx, _| {
            std::thread::sleep(Duration::from_millis(100));
            // Long enough that the engine checks the time.
            ctx.eval::<(), _>("for (let i = 0; i < 30000; i++);")
        });
        entered.unwrap_or_else(|failure| panic!("entry {entry}: {failure:?}"));
    }
}

/// With `isolation: request`, the exchange owns the engine.
#[tokio::test]
async fn request_isolation_drops_the_engine_after_the_request() {
    for keep in [
        "kept = ctx;",
        "const o = { ctx }; o.me = o;",
        "kept = [ctx, ctx.request, ctx.request.headers, ctx.request.body, ctx.url, ctx.state];",
        "kept = ctx; ctx.waitUntil(sleep(1).then(() => kept.id));",
        "kept = ctx; await sleep(1);",
    ] {
        let mut module = module(format!(
            "import {{ sleep }} from 'dgate';
            let kept;
            export const requestModifier = async (ctx) => {{ {keep} }};
            export const responseModifier = (ctx) => {{ ctx.response.headers.set('x-same', String((kept?.[0] ?? kept ?? ctx).id === ctx.id)); }};"
        ));
        module.isolation = Isolation::Request;
        let module = compiled(&module);
        let ctx = exchange();
        let request = Request::new(Body::from("some text"));
        assert!(module.request_modifier(&ctx, request).await.is_ok());
        let response = dgate_core::Response::new(Body::empty());
        let response = module.response_modifier(&ctx, response).await.unwrap();
        assert_eq!(response.headers()["x-same"], "true", "{keep}");
        let ended = ctx.downgrade();
        drop((ctx, response));
        let gone = async {
            while ended.upgrade().is_some() {
                tokio::task::yield_now().await;
            }
        };
        let gone = tokio::time::timeout(Duration::from_secs(10), gone).await;
        assert!(gone.is_ok(), "{keep} keeps the exchange");
    }
}

#[tokio::test]
async fn document_errors_have_codes_and_the_last_page_has_no_cursor() {
    let module = compiled(&module(
        r#"import { collection } from "dgate/state";
        const notes = collection("notes");
        const code = async (...put) => { try { return (await notes.put(...put)).version; } catch (error) { return error.code; } };
        export const requestHandler = async () => {
            const codes = [
                await code("a", 1, { if_version: 0 }), await code("a", 1, { if_version: 1 }), await code("a", 1, { if_version: 1 }),
                await code("a", 1, { if_version: -1 }), await code("a", 1, { if_version: 0.5 }), await code("a", 1, { if_version: NaN }),
                await code("a", "x".repeat(1 << 20)), await code("", 1), await code("x".repeat(257), 1), await code("a\n", 1),
            ];
            await notes.put("b", 2);
            const pages = [];
            let cursor;
            do {
                const page = await notes.list({ limit: 1, cursor });
                pages.push(page.items.length);
                cursor = page.next;
            } while (cursor !== null && pages.length < 9);
            return [notes.name, codes.join(" "), pages];
        };"#,
    ));
    assert_eq!(
        call_handler(&module).await.unwrap(),
        r#"["notes","1 2 conflict invalid invalid invalid too_large invalid invalid invalid",[1,1]]"#
    );
}

#[tokio::test]
async fn reads_length_tracking_views() {
    let module = compiled(&module(
        "export const requestHandler = async () => {
            const buffer = new ArrayBuffer(4, { maxByteLength: 8 });
            const view = new Uint8Array(buffer);
            view.fill(97);
            const texts = [];
            for (const length of [4, 2, 6, 0]) {
                buffer.resize(length);
                view.fill(97);
                texts.push(await new Response(view).text(), new TextDecoder().decode(view));
            }
            return texts.join();
        };",
    ));
    assert_eq!(
        call_handler(&module).await.unwrap(),
        "aaaa,aaaa,aa,aa,aaaaaa,aaaaaa,,"
    );
}
