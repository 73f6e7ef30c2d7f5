//! `request_complete`: runs once per client request, in its own task, after the response has ended
//! or the client has disconnected.

use super::Hooks;
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::error::{Error, panic_to_error};
use crate::exchange::CallRecord;
use crate::exchange::features::completion::CompletionHooks;
use crate::exchange::{Completion, Exchange, ResponseEnd};
use crate::layer::trace::Record;
use crate::layer::trace::policy::mask_ip;
use crate::layer::trace::request_size::RequestSize;
use crate::log_limit::LogRateLimit;
use crate::pipeline::{Answer, Pipeline};
use crate::secrets::{self, Scope};
use http::header::USER_AGENT;
use http::request::Parts;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// The time limit for native hooks. They run after the response, so a client disconnect would never
/// cancel a hook that hangs.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Registers the completion hook for each request that enters `inner`.
pub(super) fn around(hooks: Arc<dyn Hooks>, inner: Pipeline) -> Pipeline {
    Pipeline::of(RegisterCompletion { hooks, inner })
}

struct RegisterCompletion {
    hooks: Arc<dyn Hooks>,
    inner: Pipeline,
}

impl Answer for RegisterCompletion {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        if ctx.is_shadow() || ctx.is_detached() {
            return self.inner.answer_in(ctx, req);
        }
        let pending = PendingHook {
            hooks: self.hooks.clone(),
            head: copy_head(&req),
            request_size: RequestSize::measure(&mut req),
            runtime: Handle::try_current().ok(),
            _shutdown_token: ctx.background_token(),
        };
        let id = Arc::as_ptr(&self.hooks).addr();
        let is_first = CompletionHooks::register(
            &ctx,
            id,
            Box::new(move |ctx, end, running| pending.spawn(ctx, end, running)),
        );
        let needs_record = is_first && !ctx.is_tracked();
        // Only a child call can be repeated.
        if !needs_record && ctx.parent().is_none() {
            return self.inner.answer_in(ctx, req);
        }
        let record = needs_record.then(|| Record::unlogged(ctx.clone(), &req));
        let future = self.inner.answer_in(ctx.clone(), req);
        Box::pin(async move {
            let result = future.await;
            // A cancelled call, such as the slower of two hedged requests, never gets here.
            CompletionHooks::move_to(&ctx, id);
            match record {
                Some(record) => record.follow(result),
                None => result,
            }
        })
    }
}

/// Copies a request head without its extensions. They contain the exchange, which will own the
/// copy, so including them would create a reference cycle.
fn copy_head(req: &Request) -> Parts {
    let (mut head, ()) = http::Request::new(()).into_parts();
    head.method = req.method().clone();
    head.uri = req.uri().clone();
    head.version = req.version();
    head.headers = req.headers().clone();
    head
}

/// A hook that waits for the end of its request.
struct PendingHook {
    hooks: Arc<dyn Hooks>,
    head: Parts,
    request_size: RequestSize,
    /// Saved for spawning the hook, because the response may be dropped on a thread without a
    /// runtime.
    runtime: Option<Handle>,
    /// Taken early, because the connection that provides it may close before the request ends.
    _shutdown_token: Option<Arc<()>>,
}

impl PendingHook {
    fn spawn(mut self, ctx: &Exchange, end: ResponseEnd, running: Arc<()>) {
        let Some(runtime) = self.runtime.take().or_else(|| Handle::try_current().ok()) else {
            return self.log_failure(ctx, &"the hook requires a Tokio runtime");
        };
        let mut result = self.completion(ctx, end);
        let module_guard = self.hooks.completion_guard();
        let ctx = ctx.clone();
        runtime.spawn(async move {
            // A WebSocket handshake succeeds with 101, or with 200 over HTTP/2.
            if result.status.as_u16() < 300
                && let Some(tunnels) = CompletionHooks::tunnels(&ctx)
            {
                tunnels.closed().await;
                result.duration = ctx.started().elapsed();
                if let Some(counts) = &*tunnels.borrow() {
                    result.socket_bytes_in = Some(counts.read());
                    result.socket_bytes_out = Some(counts.written());
                }
            }
            let hook = self.run(&ctx, &result);
            if module_guard.is_some() {
                hook.await;
            } else if tokio::time::timeout(TIMEOUT, hook).await.is_err() {
                self.log_failure(&ctx, &format!("the hook was cancelled after {TIMEOUT:?}"));
            }
            drop((running, module_guard));
        });
    }

    fn completion(&self, ctx: &Exchange, end: ResponseEnd) -> Completion {
        let request = ctx.root();
        let upstream = CallRecord::endpoint_name(ctx);
        let namespace = ctx.namespace();
        let scope = Scope::from(namespace.as_deref()).without_global_plugins();
        let redact = |text: &str| secrets::hide(text, scope).into_owned();
        let user_agent = self.head.headers.get(USER_AGENT);
        Completion {
            status: end.status,
            duration: end.duration,
            bytes_in: end.bytes_in.unwrap_or_else(|| self.request_size.bytes()),
            bytes_out: end.bytes_out,
            socket_bytes_in: None,
            socket_bytes_out: None,
            attempts: if request.has_reached_upstream() {
                request.last_attempt_number() + 1
            } else {
                0
            },
            error: end.error,
            upstream,
            client: ctx.client_ip().and_then(mask_ip),
            path: redact(self.head.uri.path()),
            user_agent: user_agent.map(|value| redact(&String::from_utf8_lossy(value.as_bytes()))),
        }
    }

    async fn run(&self, ctx: &Exchange, result: &Completion) {
        let hook = async {
            let outcome = self.hooks.request_complete(ctx, &self.head, result).await;
            outcome.map_err(|error| Error::module(error, self.hooks.name(), "request_complete"))
        };
        if let Err(error) = panic_to_error(hook).await {
            self.log_failure(ctx, &error);
        }
    }

    #[cold]
    fn log_failure(&self, ctx: &Exchange, error: &dyn std::fmt::Display) {
        static RATE: LogRateLimit = LogRateLimit::new(10);
        if let Some(suppressed) = RATE.admit() {
            tracing::warn!(
                namespace = ctx.namespace().as_deref(),
                exchange.id = ctx.id(),
                plugin = self.hooks.name(),
                %error,
                suppressed = (suppressed > 0).then_some(suppressed),
                "completion hook failed"
            );
        }
    }
}
