//! The native functions for `builtins/test.js`.

use super::gateway::{Gateway, Loaded, wait_until_idle};
use super::runner::{self, file_context};
use super::{FileContext, mock_servers, upgrade};
use crate::bridge::operation::FetchResponse;
use crate::bridge::request::Request;
use crate::builtins::broadcast::{Handle, channel_name};
use crate::builtins::fake_clock;
use crate::builtins::socket::{Connecting, handshake};
use crate::builtins::state_request::{StateRequest, to_outcome};
use crate::engine::call::Call;
use crate::engine::inspector::{self, Inspector};
use crate::engine::operation::{OperationError, Outcome};
use crate::engine::text::{JsonText, Text};
use crate::engine::vm::vm;
use dgate_core::exchange::ClientTls;
use dgate_core::units;
use futures_util::TryFutureExt;
use http::{HeaderValue, header};
use rquickjs::convert::List;
use rquickjs::function::Func;
use rquickjs::{Class, Ctx, Exception, Object, Promise, Result};
use serde_json::json;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Installs the native functions on `native`.
pub(super) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    runner::install(ctx, native)?;
    native.set("testDuration", Func::from(duration))?;
    native.set("testUpstream", Func::from(upstream))?;
    native.set("testDown", Func::from(unreachable_upstream))?;
    native.set("testGateway", Func::from(gateway))?;
    native.set("testLoadingTime", Func::from(loading_time))?;
    native.set("testHasOperations", Func::from(has_operations))?;
    native.set("testHasGateways", Func::from(has_gateways))?;
    native.set(
        "testCollectGarbage",
        Func::from(|ctx: Ctx<'_>| ctx.run_gc()),
    )?;
    native.set("testPromiseOrigin", Func::from(promise_origin))?;
    native.set("testSkipTime", Func::from(skip_time))?;
    native.set("testIdle", Func::from(idle))?;
    native.set("testFetch", Func::from(fetch))?;
    native.set("testState", Func::from(state))?;
    native.set("testChannel", Func::from(channel))?;
    native.set("testRunJob", Func::from(run_job))?;
    native.set("testLogs", Func::from(logs))?;
    native.set("testRecorded", Func::from(recorded))?;
    native.set("testSettled", Func::from(settled))
}

/// Parses a duration such as `5s` into milliseconds.
fn duration(ctx: Ctx<'_>, Text(text): Text) -> Result<f64> {
    let parsed: units::Duration = text
        .parse()
        .map_err(|e| Exception::throw_type(&ctx, &format!("timeout: {e}")))?;
    let minimum = Inspector::current().map_or(Duration::ZERO, |_| inspector::WALL_LIMIT);
    Ok(Duration::from(parsed).max(minimum).as_millis() as f64)
}

fn upstream(ctx: Ctx<'_>, id: f64) -> Result<String> {
    let file_context = file_context(&ctx)?;
    let opened = mock_servers::listen(&file_context, id as u64);
    register_listener(&ctx, &file_context, opened)
}

fn unreachable_upstream(ctx: Ctx<'_>) -> Result<String> {
    register_listener(&ctx, &*file_context(&ctx)?, mock_servers::down())
}

fn register_listener(
    ctx: &Ctx<'_>,
    file_context: &FileContext,
    opened: std::io::Result<(std::net::SocketAddr, mock_servers::MockListener)>,
) -> Result<String> {
    let (address, listener) =
        opened.map_err(|e| Exception::throw_message(ctx, &format!("upstream: {e}")))?;
    let mut fixtures = file_context.fixtures.lock();
    let scope = fixtures.scope;
    fixtures.listeners.push((scope, listener));
    fixtures.addresses.insert(address);
    Ok(format!("http://{address}"))
}

fn gateway(ctx: Ctx<'_>, JsonText(options): JsonText) -> Result<f64> {
    let file_context = file_context(&ctx)?;
    let options = serde_json::from_str(&options)
        .map_err(|e| Exception::throw_type(&ctx, &format!("gateway: {e}")))?;
    let mut fixtures = file_context.fixtures.lock();
    let created = Gateway::new(&file_context, fixtures.scope, options);
    fixtures.next += 1;
    let id = fixtures.next;
    fixtures.gateways.insert(id, Arc::new(created));
    Ok(id as f64)
}

fn find_gateway(ctx: &Ctx<'_>, file_context: &FileContext, id: f64) -> Result<Arc<Gateway>> {
    let found = file_context
        .fixtures
        .lock()
        .gateways
        .get(&(id as u64))
        .cloned();
    found.ok_or_else(|| {
        Exception::throw_type(ctx, "the gateway was created in a test that has ended")
    })
}

/// Builds a gateway if necessary. That time does not count against the test's timeout.
fn load(
    gateway: &Gateway,
    file_context: &FileContext,
    call: &Call,
) -> std::result::Result<Loaded, String> {
    let start = std::time::Instant::now();
    let loaded = gateway.load(file_context);
    *file_context.loading_time.lock() += start.elapsed();
    call.extend_wall_deadline(start.elapsed());
    loaded
}

/// Starts an operation on a gateway. An error from `work` becomes a `TypeError`.
fn start<'js, F>(
    ctx: &Ctx<'js>,
    id: f64,
    method: &'static str,
    work: impl FnOnce(Arc<Gateway>, Loaded) -> F + Send + 'static,
) -> Result<Promise<'js>>
where
    F: Future<Output = std::result::Result<Outcome, String>> + Send + 'static,
{
    let vm = vm(ctx)?;
    let file_context = file_context(ctx)?;
    let gateway = find_gateway(ctx, &file_context, id)?;
    let call = vm.call(ctx, method)?;
    let test_call = call.clone();
    let work = async move {
        let loaded = load(&gateway, &file_context, &test_call)?;
        work(gateway, loaded).await
    };
    Ok(vm.start(ctx, &call, work.unwrap_or_else(gateway_error))?.1)
}

fn gateway_error(reason: String) -> Outcome {
    Outcome::Fail(OperationError::type_error(format!("gateway: {reason}")))
}

fn fetch<'js>(
    ctx: Ctx<'js>,
    id: f64,
    request: Class<'js, Request<'js>>,
    Text(ip): Text,
) -> Result<List<(f64, Promise<'js>)>> {
    let vm = vm(&ctx)?;
    let file_context = file_context(&ctx)?;
    let gateway = find_gateway(&ctx, &file_context, id)?;
    let call = vm.call(&ctx, "gateway.fetch")?;
    let ip: IpAddr = ip.parse().map_err(|_| {
        Exception::throw_type(&ctx, &format!("client.ip: invalid IP address `{ip}`"))
    })?;
    let outgoing = request.borrow_mut().outgoing(&ctx)?;
    let (body, bytes) = outgoing.body.replayable(&ctx, &vm)?;
    let mut http_request = http::Request::new(body);
    *http_request.method_mut() = outgoing.method;
    *http_request.headers_mut() = outgoing.headers;
    let url = outgoing.url;
    let path = &url[url::Position::BeforePath..url::Position::AfterQuery];
    *http_request.uri_mut() = path
        .parse()
        .map_err(|_| Exception::throw_type(&ctx, &format!("invalid request target {path}")))?;
    // Add the headers that a real client would send.
    let host = &url[url::Position::BeforeHost..url::Position::AfterPort];
    if let Ok(host) = HeaderValue::from_str(host) {
        http_request.headers_mut().insert(header::HOST, host);
    }
    if let Some(length) = bytes.map(|b| b.len()).filter(|n| *n > 0) {
        http_request
            .headers_mut()
            .insert(header::CONTENT_LENGTH, length.into());
    }
    if gateway.is_project() && url.scheme() == "https" {
        let tls = ClientTls::new("TLSv1.3", url.domain().map(Into::into));
        http_request.extensions_mut().insert(tls);
    }
    let mut connecting = None;
    if let Some((_, protocol)) = &outgoing.upgrade
        && handshake::is_websocket(protocol)
    {
        let socket = Connecting::new(&ctx, &call)?;
        socket.set_headers(http_request.headers_mut());
        connecting = Some(socket);
    }
    let test_call = call.clone();
    let work = async move {
        let Loaded { serve, .. } = load(&gateway, &file_context, &test_call)?;
        let (response, stream) = if connecting.is_some() {
            let sent = upgrade::send(serve, http_request, ip).await;
            sent.map_err(|error| format!("the WebSocket handshake failed: {error}"))?
        } else {
            (serve(http_request, ip).await, None)
        };
        let response = FetchResponse {
            response,
            url: url.into(),
            redirected: false,
        };
        Ok(match connecting.zip(stream) {
            Some((connecting, stream)) => connecting.finish_for_test(stream, test_call, response),
            None => Outcome::Object(Box::new(response)),
        })
    };
    let work = work.unwrap_or_else(gateway_error);
    let (operation, promise) = vm.start_cancellable(&ctx, &call, work)?;
    Ok(List((operation as f64, promise)))
}

fn state<'js>(
    ctx: Ctx<'js>,
    id: f64,
    Text(name): Text,
    request: Object<'js>,
) -> Result<Promise<'js>> {
    let request = StateRequest::parse(&request)?;
    start(
        &ctx,
        id,
        "gateway.collection",
        |gateway, loaded| async move { Ok(to_outcome(gateway.document(&loaded, name, request).await)) },
    )
}

fn channel<'js>(ctx: Ctx<'js>, id: f64, name: rquickjs::String<'js>) -> Result<Handle> {
    let gateway = find_gateway(&ctx, &*file_context(&ctx)?, id)?;
    let hub = &gateway.environment.broadcasts;
    let name = channel_name(&ctx, &name)?;
    let port = vm(&ctx)?.open_channel_in(&ctx, hub, &gateway.namespace, &name)?;
    Ok(port.into())
}

fn run_job(ctx: Ctx<'_>, id: f64, Text(module): Text, cron: Option<Text>) -> Result<Promise<'_>> {
    let cron = cron.map(|Text(cron)| cron);
    start(&ctx, id, "gateway.runJob", |gateway, loaded| async move {
        let exception = gateway.run_job(&loaded, &module, cron).await?;
        Ok(Outcome::Json(exception.to_string().into()))
    })
}

fn logs(ctx: Ctx<'_>, id: f64) -> Result<String> {
    let lines = find_gateway(&ctx, &*file_context(&ctx)?, id)?.logs();
    let lines: Vec<_> = lines
        .into_iter()
        .map(|s| {
            json!({"level": s.level, "module": s.module, "message": s.message, "request_id": s.request_id})
        })
        .collect();
    Ok(json!(lines).to_string())
}

fn recorded(ctx: Ctx<'_>, id: f64) -> Result<String> {
    let gateway = find_gateway(&ctx, &*file_context(&ctx)?, id)?;
    Ok(gateway.recorded().to_string())
}

fn settled(ctx: Ctx<'_>, id: f64) -> Result<Promise<'_>> {
    start(&ctx, id, "gateway.settled", |gateway, loaded| async move {
        gateway.settled(&loaded).await?;
        Ok(Outcome::Undefined)
    })
}

/// Returns the total time that the file's gateways spent loading modules, in milliseconds.
fn loading_time(ctx: Ctx<'_>) -> Result<f64> {
    let time = *file_context(&ctx)?.loading_time.lock();
    Ok(time.as_millis() as f64)
}

fn has_operations(ctx: Ctx<'_>) -> Result<bool> {
    Ok(vm(&ctx)?.has_operations())
}

/// Whether a gateway has started. It could then call a mock at any time.
fn has_gateways(ctx: Ctx<'_>) -> Result<bool> {
    let file_context = file_context(&ctx)?;
    let fixtures = file_context.fixtures.lock();
    Ok(fixtures.gateways.values().any(|gateway| gateway.is_built()))
}

/// Returns the stack frames at which the running test has created its last pending promise.
fn promise_origin(ctx: Ctx<'_>) -> Result<Option<String>> {
    let call_id = file_context(&ctx)?.running_call_id.load(Relaxed);
    vm(&ctx)?.origin_of_pending_promise(call_id)
}

/// Lets time pass for the gateways, but not for the limits of the test and its mocks.
fn skip_time(ctx: Ctx<'_>, milliseconds: f64) -> Result<()> {
    let skipped = fake_clock::skip(milliseconds).unwrap_or_default();
    let file_context = file_context(&ctx)?;
    for call in file_context.calls.lock().iter() {
        if let Some(call) = call.upgrade() {
            call.extend_wall_deadline(skipped);
        }
    }
    Ok(())
}

/// Resolves when pending promise jobs have run, and the gateways are idle.
fn idle(ctx: Ctx<'_>) -> Result<Promise<'_>> {
    let vm = vm(&ctx)?;
    let call = vm.call(&ctx, "advancing the timers")?;
    // A gateway that has not started yet may be about to.
    let file_context = file_context(&ctx)?;
    let gateways = Vec::from_iter(file_context.fixtures.lock().gateways.values().cloned());
    let work = async move {
        if gateways.is_empty() {
            tokio::task::yield_now().await;
        } else {
            wait_until_idle(&gateways).await;
        }
        Outcome::Undefined
    };
    Ok(vm.start(&ctx, &call, work)?.1)
}
