//! Tests which waits count towards the default `limits.wall`. Time is paused, so long delays
//! complete immediately.

use super::{compiled, exchange, module, text};
use dgate_core::hook::{Hooks, Interrupt};
use dgate_core::{Body, Error, ErrorKind, Exchange, HookLayer, Pipeline, Request, Response};
use futures_util::{StreamExt, stream};
use std::time::Duration;
use tower::ServiceExt;

const SERVICE_DELAY: Duration = Duration::from_secs(100);

const STREAM_THROUGH: &str = "const response = await ctx.next();
    return new Response(response.body.pipeThrough(new TransformStream()), response);";

/// A service that sleeps before its response head and before each of its two chunks.
async fn slow_service(_: Exchange) -> Response {
    tokio::time::sleep(SERVICE_DELAY).await;
    let chunks = stream::iter(["a", "b"]).then(|chunk| async move {
        tokio::time::sleep(SERVICE_DELAY).await;
        Ok::<_, Error>(chunk)
    });
    Response::new(Body::from_stream(chunks))
}

/// Runs `code` as a request handler in front of `slow_service`, and returns the response body.
async fn outcome(code: &str, wall: Option<u64>) -> Result<String, ErrorKind> {
    let mut module = module(format!(
        "import {{ sleep }} from 'dgate'; export const requestHandler = async (ctx) => {{ {code} }};"
    ));
    module.limits.wall = wall.map(dgate_core::units::Duration::from_secs);
    let route = Pipeline::builder()
        .layer(HookLayer::shared(std::sync::Arc::new(compiled(&module))))
        .service(Pipeline::handler(slow_service));
    let response = route.oneshot(Request::new(Body::empty())).await;
    let body = text(response.map_err(Interrupt::Fail)).await;
    body.map_err(|error| error.kind())
}

#[tokio::test(start_paused = true)]
async fn the_default_excludes_waiting_for_the_service() {
    let reads_first = "const reader = (await ctx.next()).body.getReader();
        await reader.read();
        await reader.read();
        return 'ab';";
    let has_time_left = "await sleep(20000); await ctx.next(); await sleep(9000); return 'ab';";
    for code in [STREAM_THROUGH, reads_first, has_time_left] {
        assert_eq!(outcome(code, None).await.as_deref(), Ok("ab"), "{code}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_explicit_limit_includes_waiting_for_the_service() {
    let exceeded = Err(ErrorKind::ModuleLimit);
    assert_eq!(outcome(STREAM_THROUGH, Some(30)).await, exceeded);
    assert_eq!(outcome(STREAM_THROUGH, Some(150)).await, exceeded);
}

#[tokio::test(start_paused = true)]
async fn the_default_counts_every_other_wait() {
    for code in [
        "await sleep(20000); await ctx.next(); await sleep(20000); return '';",
        "ctx.next(); await new Promise(() => {});",
        "return (await ctx.next()).text();",
        "const { body } = await ctx.next();
            const stalls = new TransformStream({ transform: () => new Promise(() => {}) });
            return new Response(body.pipeThrough(stalls));",
    ] {
        let outcome = outcome(code, None).await;
        assert_eq!(outcome, Err(ErrorKind::ModuleLimit), "{code}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_limit_includes_waiting_for_the_client() {
    let source = "export function requestHandler() {
        let count = 0;
        const pull = (out) => (++count > 5 ? out.close() : out.enqueue(new Uint8Array([97])));
        return new Response(new ReadableStream({ pull }));
    }";
    for wall in [None, Some(dgate_core::units::Duration::from_secs(10))] {
        let mut module = module(source);
        module.limits.wall = wall;
        let module = compiled(&module);
        let exchange = exchange();
        let request = Request::new(Body::empty());
        let response = module.request_handler(&exchange, request).await;
        tokio::time::sleep(Duration::from_secs(70)).await;
        assert_eq!(text(response).await.unwrap(), "aaaaa");
    }
}

#[tokio::test(start_paused = true)]
async fn no_limit_includes_pauses_of_a_streamed_upload() {
    // Each pause is shorter than the limit, but a pause and the sleep together are longer.
    let mut module = module(
        "import { sleep } from 'dgate';
        export async function requestHandler(ctx) {
            await sleep(8000);
            for await (const _ of ctx.request.body);
            return 'read';
        }",
    );
    module.limits.wall = Some(dgate_core::units::Duration::from_secs(10));
    let module = compiled(&module);
    let chunks = stream::iter(["a", "b"]).then(|chunk| async move {
        tokio::time::sleep(Duration::from_secs(9)).await;
        Ok::<_, Error>(chunk)
    });
    let request = Request::new(Body::from_stream(chunks));
    let exchange = exchange();
    let response = module.request_handler(&exchange, request).await;
    assert_eq!(text(response).await.unwrap(), "read");
}
