//! Runs an unsaved module against one test request. Like `dgate module run`, it uses a dedicated
//! JavaScript engine.
//!
//! The live router selects the route, but nothing else is shared with live traffic. [`stack`]
//! builds the request pipeline, [`stores`] provides documents and secrets, and [`record`] captures
//! the log and mocks the network.

mod consumer;
mod placement;
mod record;
mod stack;
mod stores;

pub(super) use placement::ModeOptions;

use super::call::ApiResult;
use super::problem::ApiError;
use dgate_api::messages::{TrialConsumer, TrialMode, Tried, TriedResponse};
use dgate_control::{Control, ModuleStores};
use dgate_core::error::catch_panic;
use dgate_core::exchange::{Client, ClientTls, PublicAddress};
use dgate_core::internal::ExchangeInternals;
use dgate_core::layer::trace;
use dgate_core::reply::problem_exposed;
use dgate_core::{Error, Exchange, Pipeline, Request, Response};
use dgate_js::Engine;
use dgate_model::resource::Module;
use http::uri::PathAndQuery;
use http::{HeaderValue, header};
use http_body_util::BodyExt;
use record::SandboxLog;
use stack::MatchedRoute;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use stores::{PlaceholderSecrets, SandboxDocuments};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, timeout_at};

/// Time limit for a test run, including background work after the response.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// Maximum size of the response body that is returned.
const MAX_SHOWN_BYTES: usize = 256 * 1024;

/// A separate runtime for the timers, connections and background tasks of test runs, so that a
/// module cannot block the Admin API. It is never shut down, because the process-wide DNS resolver
/// may keep tasks on it.
static RUNTIME: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("dgate-tries")
        .enable_all()
        .build()
});

/// The input for a test run.
pub(super) struct TestRun {
    pub(super) module: Module,
    pub(super) options: ModeOptions,
    /// The test request, with an absolute URL. `None` runs the `scheduled` function instead.
    pub(super) request: Option<Request>,
    pub(super) consumer: Option<TrialConsumer>,
    /// Whether outgoing requests use the real network.
    pub(super) network: bool,
}

/// Performs a test run, blocking the thread until the module finishes or [`TIME_LIMIT`] expires.
///
/// # Errors
/// The module does not compile, or its service cannot be built.
pub(super) fn run(control: &Control, task: TestRun) -> ApiResult<Tried> {
    let runtime = RUNTIME.as_ref();
    let runtime = runtime.map_err(|e| ApiError::internal(format!("cannot start a thread: {e}")))?;
    let state = control.state();
    let module = task.module;
    let record = Arc::new(SandboxLog::new(&module, task.network));
    let secrets = Arc::new(PlaceholderSecrets(state.clone()));
    let stores = ModuleStores::new(control.ledger().clone());
    stores.connect(control.snapshot());
    let documents = SandboxDocuments::new(stores, record.clone());
    let engine = Engine::with_host_environment(
        record.clone(),
        Some(Arc::new(documents)),
        Some(secrets.clone()),
    );
    engine.set_fetch_proxy(control.fetch_proxy());
    let mut report = Tried {
        route: None,
        mode: TrialMode::Module,
        response: None,
        error: None,
        duration_ms: 0.0,
        log: Vec::new(),
        log_dropped: 0,
    };
    let started;
    if let Some(mut request) = task.request {
        let ctx = prepare_request(&mut request);
        ctx.set_revision(state.revision());
        let route = MatchedRoute::find(control, &state, &module, &ctx, &mut request);
        report.route = route.as_ref().map(|route| route.spec.name.clone());
        let modules = stack::compile(&engine, &state, &module, route.as_ref())?;
        let compiled = modules
            .get(&module.name)
            .ok_or_else(|| ApiError::internal("the module was not compiled".to_owned()))?;
        let route_placement = route.as_ref().map(|route| &route.placement);
        let placement = task
            .options
            .resolve(&state, &module, &compiled, route_placement)?;
        report.mode = placement.mode();
        let parts = stack::StackParts {
            compiled,
            placement,
            consumers: control
                .snapshot()
                .load()
                .consumers(&module.namespace)
                .cloned(),
            module: &module,
            modules: &modules,
            route: route.as_ref(),
            secrets: &secrets,
            resolvers: control.resolvers(),
            record: &record,
        };
        started = Instant::now();
        runtime.block_on(async {
            let stack = parts.assemble(&state, &ctx)?;
            if let Some(chosen) = task.consumer {
                let (declared, route) = (parts.consumers.as_deref(), report.route.as_deref());
                consumer::authenticate(chosen, declared, route, &ctx, &mut request)?;
            }
            send_and_record(&stack, ctx, request, started + TIME_LIMIT, &mut report).await;
            report.duration_ms = started.elapsed().as_secs_f64() * 1000.0;
            // Wait for `waitUntil` tasks, so that their log output is captured.
            let _ = timeout_at(started + TIME_LIMIT, record.wait_until_idle()).await;
            ApiResult::Ok(())
        })?;
    } else {
        let compiled = stack::compile(&engine, &state, &module, None)?.get(&module.name);
        let compiled = compiled
            .filter(|module| module.is_scheduled())
            .ok_or_else(|| {
                ApiError::invalid_at("/scheduled", "the module exports no function `scheduled`")
            })?;
        let cron = module.schedule.first().map_or("", String::as_str);
        let now = time::OffsetDateTime::now_utc().unix_timestamp() * 1000;
        started = Instant::now();
        let no_services = |_: &str| {
            Err("a test run cannot call services: deploy the module and run it".to_owned())
        };
        let job = compiled.with_job_services(Arc::new(no_services));
        let error = job.run_scheduled(cron, now).err();
        report.error = error.map(|error| error.to_string());
        report.duration_ms = started.elapsed().as_secs_f64() * 1000.0;
    }
    (report.log, report.log_dropped) = record.take();
    Ok(report)
}

/// Prepares the request as if a listener had received it from 127.0.0.1.
fn prepare_request(request: &mut Request) -> Exchange {
    let uri = std::mem::take(request.uri_mut());
    let path = uri.path_and_query().cloned();
    *request.uri_mut() = path.unwrap_or(PathAndQuery::from_static("/")).into();
    let is_https = uri.scheme_str() == Some("https");
    let host = uri.authority().and_then(|host| host.as_str().parse().ok());
    let host: HeaderValue = host.unwrap_or(HeaderValue::from_static("localhost"));
    let peer = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let mut client = Client::default();
    client.peer = Some(peer);
    client.ip = Some(peer.ip());
    client.listener_port = uri.port_u16().unwrap_or(if is_https { 443 } else { 80 });
    client.tls = is_https.then(|| Arc::new(ClientTls::new("TLSv1.3", uri.host().map(Into::into))));
    client.address = Some(PublicAddress::new(is_https, host.clone()));
    let scheme = if is_https { "https" } else { "http" };
    let headers = request.headers_mut();
    for (name, value) in [
        ("x-forwarded-for", HeaderValue::from_static("127.0.0.1")),
        ("x-real-ip", HeaderValue::from_static("127.0.0.1")),
        ("x-forwarded-proto", HeaderValue::from_static(scheme)),
        ("x-forwarded-host", host.clone()),
    ] {
        headers.entry(name).or_insert(value);
    }
    headers.insert(header::HOST, host);
    trace::begin(request, client)
}

/// Sends the request and records as much of the response as arrives before `deadline`.
async fn send_and_record(
    stack: &Pipeline,
    ctx: Exchange,
    request: Request,
    deadline: Instant,
    report: &mut Tried,
) {
    let timeout_message = || {
        format!(
            "the test run exceeded its time limit of {}s",
            TIME_LIMIT.as_secs()
        )
    };
    let response_future = async {
        let work = catch_panic(|| stack.answer_in(ctx.clone(), request))?;
        work.await.map_err(Error::classify)
    };
    let response: Response = match timeout_at(deadline, response_future).await {
        Ok(Ok(response)) => response,
        Ok(Err(error)) => {
            let cause = error.error_chain().map(|cause| format!(": {cause}"));
            report.error = Some(format!("{}{}", error.detail(), cause.unwrap_or_default()));
            problem_exposed(&error, ctx.id())
        }
        Err(_) => {
            report.error = Some(timeout_message());
            return;
        }
    };
    let (head, mut body) = response.into_parts();
    let mut bytes = Vec::new();
    let read = async {
        while bytes.len() <= MAX_SHOWN_BYTES
            && let Some(frame) = body.frame().await
        {
            let frame = frame.map_err(|error| error.to_string())?;
            bytes.extend_from_slice(frame.data_ref().map_or(&[][..], |data| &data[..]));
            // Yield, so that the timeout can fire even if the body is always ready.
            tokio::task::yield_now().await;
        }
        Ok::<(), String>(())
    };
    if let Err(cause) = timeout_at(deadline, read)
        .await
        .unwrap_or_else(|_| Err(timeout_message()))
    {
        let incomplete = format!("the response body is incomplete: {cause}");
        report.error.get_or_insert(incomplete);
    }
    let truncated = bytes.len() > MAX_SHOWN_BYTES;
    bytes.truncate(MAX_SHOWN_BYTES);
    if let Err(error) = std::str::from_utf8(&bytes)
        && truncated
        && error.error_len().is_none()
    {
        // Drop the UTF-8 sequence that the truncation split.
        bytes.truncate(error.valid_up_to());
    }
    report.response = Some(TriedResponse {
        status: head.status.as_u16(),
        headers: record::header_pairs(&head.headers),
        bytes: bytes.len(),
        body: String::from_utf8(bytes).ok(),
        truncated,
    });
}
