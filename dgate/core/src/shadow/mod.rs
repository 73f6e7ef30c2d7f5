//! Shadow traffic: copies of client requests whose responses are never sent to a client.
//!
//! Rollouts send the copy after the original has finished, and compare the two outcomes:
//!
//! 1. `ShadowSource::prepare` saves the request head before the route modifies it.
//! 2. `PreparedCopy::after` captures the original response as it streams (`original.rs`).
//! 3. `PreparedCopy::start` sends the copy in a separate task and reports both outcomes.
//!
//! `RequestCopies` instead mirrors a request with its body, without waiting for the original's
//! response (`concurrent.rs`).
//!
//! Each copy has its own [`Exchange`], for which [`Exchange::is_shadow`] is true. Limits, circuit
//! breakers and health checks ignore it.

mod concurrent;
mod mirrored_uses;
mod original;
mod outcome;

pub use concurrent::RequestCopies;
pub use outcome::{MAX_BODY, Outcome};

use crate::body::{Body, BoxFuture, Request};
use crate::error::{Error, ErrorKind, Origin, catch_panic, panic_to_error};
use crate::exchange::features::shadow::Shadow;
use crate::exchange::{Connection, Exchange};
use crate::log_limit::NamespaceRateLimit;
use crate::pipeline::Pipeline;
use crate::reply::take_error;
use http::{HeaderValue, Method, header};
use http_body::Body as _;
use http_body_util::BodyExt;
use outcome::ShadowObserver;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout_at};

/// Maximum number of copies in flight.
const MAX_IN_FLIGHT: usize = 64;

/// The maximum total size of all captured response bodies.
const MAX_CAPTURED_BYTES: usize = 32 << 20;

/// A copy times out after this duration plus [`LATENCY_FACTOR`] times the original's latency.
const BASE_TIMEOUT: Duration = Duration::from_secs(5);
const LATENCY_FACTOR: u32 = 3;

/// Routes a shadow request and receives its outcome.
pub trait Destination: Send + 'static {
    /// Selects the stack that handles the shadow request.
    fn route(&mut self, ctx: &Exchange, req: &mut Request) -> Result<Pipeline, Error>;

    /// Receives both outcomes. `copy` is `None` if it was [discarded](Exchange::discard_shadow).
    /// The copy counts as in flight until the returned future completes.
    fn finish(
        self: Box<Self>,
        id: &HeaderValue,
        original: Outcome,
        copy: Option<Outcome>,
    ) -> BoxFuture<()>;
}

/// Why a request was not copied.
#[derive(Clone, Copy)]
enum SkipReason {
    /// The request has a body, which can be read only once.
    Body,
    /// The request is an upgrade, stream or long poll, or relies on connection-based
    /// authentication.
    Stream,
    /// A limit rejected the request, and the copy would bypass that limit.
    Limited,
    /// The client disconnected.
    ClientClosed,
    /// Too many copies are in flight.
    Busy,
}

/// The labels for the reasons that a request is not mirrored, in declaration order.
pub const SKIPS: [&str; 5] = ["request_body", "stream", "limited", "client_closed", "busy"];

/// The limits and counters for one source of shadow requests.
pub struct ShadowSource {
    /// The value of `X-DGate-Shadow`.
    shadow_header: HeaderValue,
    in_flight: Arc<Semaphore>,
    buffer_budget: Arc<Semaphore>,
    /// Each [`Owner`] holds a receiver of this channel.
    owners: watch::Sender<()>,
    skipped: [AtomicU64; SKIPS.len()],
}

/// A guard that keeps shadow requests running. They are cancelled without an outcome when the last
/// guard is dropped.
pub struct Owner {
    _owns: watch::Receiver<()>,
}

impl ShadowSource {
    /// Creates the state for shadow requests that send `shadow_header` in `X-DGate-Shadow`. They
    /// run only while an [`Owner`] exists.
    pub fn new(shadow_header: HeaderValue) -> Arc<Self> {
        Arc::new(Self {
            shadow_header,
            in_flight: Arc::new(Semaphore::new(MAX_IN_FLIGHT)),
            buffer_budget: Arc::new(Semaphore::new(MAX_CAPTURED_BYTES)),
            owners: watch::Sender::default(),
            skipped: Default::default(),
        })
    }

    /// Returns a guard that keeps shadow requests running.
    pub fn owner(&self) -> Owner {
        Owner {
            _owns: self.owners.subscribe(),
        }
    }

    /// Returns the number of skipped requests for each reason.
    pub fn skipped(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.skipped.iter().map(|count| count.load(Relaxed));
        SKIPS.into_iter().zip(counts)
    }

    /// Copies a request in its current state, or returns `None` if it cannot be shadowed.
    pub fn prepare(
        self: &Arc<Self>,
        ctx: &Exchange,
        req: &Request,
        destination: impl Destination,
    ) -> Option<PreparedCopy> {
        let body = req.body();
        if !body.is_end_stream() && body.size_hint().exact() != Some(0) {
            self.skip(SkipReason::Body);
            return None;
        }
        if !can_be_copied(ctx, req) {
            self.skip(SkipReason::Stream);
            return None;
        }
        let mut copy = copy_head(req);
        *copy.extensions_mut() = req.extensions().clone();
        copy.extensions_mut().remove::<Exchange>();
        Some(PreparedCopy {
            copies: self.clone(),
            ctx: Shadow::copy(ctx, self.shadow_header.clone()),
            req: copy,
            destination: Box::new(destination),
            observer: ShadowObserver::from_exchange(ctx),
        })
    }

    fn skip(&self, reason: SkipReason) {
        self.skipped[reason as usize].fetch_add(1, Relaxed);
    }
}

/// Returns `false` for upgrades, event streams and requests that rely on connection-based
/// authentication.
fn can_be_copied(ctx: &Exchange, req: &Request) -> bool {
    let accepts_stream = req
        .headers()
        .get(header::ACCEPT)
        .is_some_and(crate::content::is_stream);
    !(ctx.wants_upgrade()
        || accepts_stream
        || ctx
            .client()
            .connection
            .as_ref()
            .is_some_and(Connection::had_connection_state))
}

/// Copies a request without its body and extensions.
fn copy_head(req: &Request) -> Request {
    let mut copy = Request::new(Body::empty());
    *copy.method_mut() = req.method().clone();
    *copy.uri_mut() = req.uri().clone();
    *copy.version_mut() = req.version();
    *copy.headers_mut() = req.headers().clone();
    copy
}

/// A shadow request that has not been sent yet.
pub struct PreparedCopy {
    copies: Arc<ShadowSource>,
    ctx: Exchange,
    req: Request,
    destination: Box<dyn Destination>,
    /// Observes the original request.
    observer: ShadowObserver,
}

impl PreparedCopy {
    fn start(self, original: Outcome) {
        let copies = self.copies.clone();
        let Ok(permit) = copies.in_flight.clone().try_acquire_owned() else {
            return copies.skip(SkipReason::Busy);
        };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return copies.skip(SkipReason::Busy);
        };
        runtime.spawn(async move {
            let _permit = permit;
            tokio::select! {
                biased;
                () = copies.owners.closed() => {}
                () = self.run(original) => {}
            }
        });
    }

    async fn run(self, mut original: Outcome) {
        let Self {
            copies,
            mut ctx,
            mut req,
            mut destination,
            observer,
        } = self;
        Shadow::reset_start_time(&mut ctx);
        ctx.set_tracked();
        Shadow::mark(&ctx, req.headers_mut());
        let copy_observer = ShadowObserver::from_exchange(&ctx);
        let stack = destination.route(&ctx, &mut req);
        let mut copy = send(&copies, &ctx, req, stack, &original).await;
        ctx.set_ended();
        // `waitUntil` tasks may still attempt a write or exceed a limit. The module's `wall` limit
        // bounds this wait.
        Shadow::background_ended(&ctx).await;
        original.module_limit |= observer.has_exceeded_limit();
        copy.module_limit |= copy_observer.has_exceeded_limit();
        original.resource_uses = observer.take_uses();
        copy.resource_uses = copy_observer.take_uses();
        let copy = (!Shadow::is_discarded(&ctx)).then_some(copy);
        destination.finish(ctx.id_value(), original, copy).await;
    }
}

/// Sends a copy and captures its response, up to the body size limit.
async fn send(
    copies: &ShadowSource,
    ctx: &Exchange,
    req: Request,
    stack: Result<Pipeline, Error>,
    original: &Outcome,
) -> Outcome {
    let limit = BASE_TIMEOUT + original.latency * LATENCY_FACTOR;
    let started = Instant::now();
    let is_head = req.method() == Method::HEAD;
    let timeout_error = || {
        let cause = format!("no complete response to the copy within {limit:.1?}");
        Error::new(ErrorKind::UpstreamTimeout).with_cause(cause)
    };
    let head = panic_to_error(async {
        let response_future =
            catch_panic(|| stack.map(|stack| stack.answer_in(ctx.clone(), req)))??;
        response_future.await.map_err(Error::classify)
    });
    let result = timeout_at(started + limit, head).await;
    let result = result.unwrap_or_else(|_| Err(timeout_error()));
    let mut outcome = Outcome::new(copies, ctx, is_head, &result, started.elapsed());
    let failure = match result {
        Err(error) => Some(error),
        Ok(response) if outcome.is_bodiless => take_error(&response),
        Ok(_) if outcome.is_stream() => {
            outcome.discard_body();
            None
        }
        Ok(response) => {
            let error = take_error(&response);
            let mut body = response.into_body();
            let read = panic_to_error(async {
                while outcome.body().is_some()
                    && let Some(frame) = body.frame().await
                {
                    let frame = frame.map_err(|cause| {
                        let kind = ErrorKind::of_response_body(&cause);
                        Error::new(kind).with_cause(cause)
                    })?;
                    outcome.append_body(copies, frame.data_ref().map_or(&[][..], |data| data));
                }
                Ok(())
            });
            let read = timeout_at(started + limit, read).await;
            let body_error = match read {
                Ok(read) => read.err(),
                Err(_) if original.was_slow => {
                    outcome.discard_body();
                    None
                }
                Err(_) => Some(timeout_error()),
            };
            body_error
                .iter()
                .for_each(|error| outcome.record_body_failure(error.kind()));
            body_error.or(error)
        }
    };
    static RATE: NamespaceRateLimit<100> = NamespaceRateLimit::new();
    if let Some(error) =
        failure.filter(|e| e.origin() != Origin::Client && !Shadow::is_discarded(ctx))
        && let Some(suppressed) = RATE.admit(ctx.namespace().as_deref())
    {
        tracing::warn!(
            exchange.id = ctx.id(),
            trace_id = ctx.trace_id(),
            namespace = ctx.route().map(|r| &*r.namespace),
            route = ctx.route().map(|r| &*r.name),
            error.kind = error.code(),
            error.source = error.origin().as_str(),
            upstream = error.upstream(),
            %error,
            suppressed = (suppressed > 0).then_some(suppressed),
            "shadow copy failed"
        );
    }
    outcome
}
