//! Copies of requests, whose responses no client gets.
//!
//! ```text
//! Copies::prepare      keeps the request head, before the route changes it
//! PreparedCopy::after  follows the original response to its end                (`original`)
//! PreparedCopy::start  sends the copy in a task, and passes both outcomes on
//! RequestCopies        sends a copy with its body, and does not wait for the original (`beside`)
//! ```
//!
//! A copy has its own [`Exchange`], for which [`Exchange::is_shadow`] is true. Limits, circuit breakers and health checks
//! ignore it.

mod beside;
mod original;
mod outcome;

pub use beside::RequestCopies;
pub use outcome::{MAX_BODY, Outcome};

use crate::body::{Body, BoxFuture, Request};
use crate::error::{Error, ErrorKind, Origin, catch_panic, panic_to_error};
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
const IN_FLIGHT: usize = 64;

/// Maximum size of all kept response bodies together.
const KEPT_BYTES: usize = 32 << 20;

/// A copy fails if it takes this long, plus [`SLOWER`] times the latency of the original.
const BASE_TIMEOUT: Duration = Duration::from_secs(5);
const SLOWER: u32 = 3;

/// Routes a shadow request and receives its outcome.
pub trait Destination: Send + 'static {
    /// The stack for the copy.
    fn route(&mut self, ctx: &Exchange, req: &mut Request) -> Result<Pipeline, Error>;

    /// Takes both outcomes. `copy` is `None` if it was [discarded](Exchange::discard_shadow). The copy is in flight
    /// until the future ends.
    fn finish(
        self: Box<Self>,
        id: &HeaderValue,
        original: Outcome,
        copy: Option<Outcome>,
    ) -> BoxFuture<()>;
}

/// Why a request was not copied.
#[derive(Clone, Copy)]
enum Skip {
    /// It has a body, which only the original can read.
    Body,
    /// It is an upgrade, a stream or a long poll, or it belongs to a login of its connection.
    Stream,
    /// A limit has rejected it. Its copy would pass that limit.
    Limited,
    /// Its client has left.
    ClientClosed,
    /// Too many copies are in flight.
    Busy,
}

/// The labels for the reasons that a request is not mirrored, in declaration order.
pub const SKIPS: [&str; 5] = ["request_body", "stream", "limited", "client_closed", "busy"];

/// The limits and counters for one source of shadow requests.
pub struct Copies {
    /// The value of `X-DGate-Shadow`.
    mark: HeaderValue,
    places: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
    /// Has a receiver for each [`Owner`].
    owners: watch::Sender<()>,
    skipped: [AtomicU64; SKIPS.len()],
}

/// A guard that keeps shadow requests running. They are cancelled without an outcome when the last
/// guard is dropped.
pub struct Owner {
    _owns: watch::Receiver<()>,
}

impl Copies {
    /// Creates the state for shadow requests that send `mark` in `X-DGate-Shadow`. They run only
    /// while an [`Owner`] exists.
    pub fn new(mark: HeaderValue) -> Arc<Self> {
        Arc::new(Self {
            mark,
            places: Arc::new(Semaphore::new(IN_FLIGHT)),
            bytes: Arc::new(Semaphore::new(KEPT_BYTES)),
            owners: watch::Sender::default(),
            skipped: Default::default(),
        })
    }

    /// Adds an owner.
    pub fn owner(&self) -> Owner {
        Owner {
            _owns: self.owners.subscribe(),
        }
    }

    /// The numbers of requests that were not copied, by reason.
    pub fn skipped(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.skipped.iter().map(|count| count.load(Relaxed));
        SKIPS.into_iter().zip(counts)
    }

    /// Copies a request as it is now. `None` if it is skipped.
    pub fn prepare(
        self: &Arc<Self>,
        ctx: &Exchange,
        req: &Request,
        destination: impl Destination,
    ) -> Option<PreparedCopy> {
        let body = req.body();
        if !body.is_end_stream() && body.size_hint().exact() != Some(0) {
            self.skip(Skip::Body);
            return None;
        }
        if !can_be_copied(ctx, req) {
            self.skip(Skip::Stream);
            return None;
        }
        let mut copy = head_of(req);
        *copy.extensions_mut() = req.extensions().clone();
        copy.extensions_mut().remove::<Exchange>();
        Some(PreparedCopy {
            copies: self.clone(),
            ctx: ctx.copy(self.mark.clone()),
            req: copy,
            destination: Box::new(destination),
            observer: ShadowObserver::from_exchange(ctx),
        })
    }

    fn skip(&self, why: Skip) {
        self.skipped[why as usize].fetch_add(1, Relaxed);
    }
}

/// Upgrades and event streams cannot be copied, nor requests that belong to a login of their connection.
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
            .is_some_and(Connection::had_state))
}

/// A request with the same head, without extensions.
fn head_of(req: &Request) -> Request {
    let mut copy = Request::new(Body::empty());
    *copy.method_mut() = req.method().clone();
    *copy.uri_mut() = req.uri().clone();
    *copy.version_mut() = req.version();
    *copy.headers_mut() = req.headers().clone();
    copy
}

/// A shadow request that has not been sent yet.
pub struct PreparedCopy {
    copies: Arc<Copies>,
    ctx: Exchange,
    req: Request,
    destination: Box<dyn Destination>,
    /// Of the original.
    observer: ShadowObserver,
}

impl PreparedCopy {
    fn start(self, original: Outcome) {
        let copies = self.copies.clone();
        let Ok(place) = copies.places.clone().try_acquire_owned() else {
            return copies.skip(Skip::Busy);
        };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return copies.skip(Skip::Busy);
        };
        runtime.spawn(async move {
            let _place = place;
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
        ctx.start_copy();
        ctx.set_begun();
        ctx.mark_shadow(req.headers_mut());
        let own_observer = ShadowObserver::from_exchange(&ctx);
        let stack = destination.route(&ctx, &mut req);
        let mut copy = send(&copies, &ctx, req, stack, &original).await;
        ctx.set_ended();
        // `waitUntil` may still try to write, or exceed a limit. Its `wall` limit ends it.
        ctx.background_ended().await;
        original.module_limit |= observer.has_exceeded_limit();
        copy.module_limit |= own_observer.has_exceeded_limit();
        let copy = (!ctx.is_discarded()).then_some(copy);
        destination.finish(ctx.id_value(), original, copy).await;
    }
}

/// Sends a copy, and reads as much of its response as can be kept.
async fn send(
    copies: &Copies,
    ctx: &Exchange,
    req: Request,
    stack: Result<Pipeline, Error>,
    original: &Outcome,
) -> Outcome {
    let limit = BASE_TIMEOUT + original.latency * SLOWER;
    let begun = Instant::now();
    let is_head = req.method() == Method::HEAD;
    let late = || {
        let cause = format!("no complete response to the copy within {limit:.1?}");
        Error::new(ErrorKind::UpstreamTimeout).with_cause(cause)
    };
    let head = panic_to_error(async {
        let work = catch_panic(|| stack.map(|stack| stack.answer_in(ctx.clone(), req)))??;
        work.await.map_err(Error::classify)
    });
    let result = timeout_at(begun + limit, head).await;
    let result = result.unwrap_or_else(|_| Err(late()));
    let mut outcome = Outcome::new(copies, ctx, is_head, &result, begun.elapsed());
    let failure = match result {
        Err(error) => Some(error),
        Ok(response) if outcome.is_bodiless => take_error(&response),
        Ok(_) if outcome.is_stream() => {
            outcome.forget_body();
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
                        let kind = ErrorKind::of(&cause).unwrap_or(ErrorKind::UpstreamReset);
                        Error::new(kind).with_cause(cause)
                    })?;
                    outcome.keep(copies, frame.data_ref().map_or(&[][..], |data| data));
                }
                Ok(())
            });
            let read = timeout_at(begun + limit, read).await;
            let broken = match read {
                Ok(read) => read.err(),
                Err(_) if original.was_slow => {
                    outcome.forget_body();
                    None
                }
                Err(_) => Some(late()),
            };
            broken
                .iter()
                .for_each(|error| outcome.note_body_failure(error.kind()));
            broken.or(error)
        }
    };
    static RATE: NamespaceRateLimit<100> = NamespaceRateLimit::new();
    if let Some(error) = failure.filter(|e| e.origin() != Origin::Client && !ctx.is_discarded())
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
