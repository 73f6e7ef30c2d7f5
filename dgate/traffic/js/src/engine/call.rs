//! The per-invocation state that host functions use: the module, its remaining limits and its
//! pending work.
//!
//! The `invocation` module drives a call through one or more *entries*, which are synchronous runs
//! of JavaScript in the engine.

use super::body_owners::{BodyLease, CallBodies, RequestBodies};
use super::channel::{BodyReceiver, Channel};
use super::env::Env;
use super::failure::{Failure, Limit, Thrown};
use super::forwarding::Forwarding;
use super::gateway_link::GatewayLink;
use super::grpc_trailers::FallbackTrailers;
use super::hook::Hook;
use super::message_memory::DeferredCharges;
use super::metrics::CALLBACK;
use super::module_info::ModuleInfo;
use super::operation::StartedOperation;
use super::waits::{WaitCounts, WaitKind};
use dgate_core::exchange::SelectionInputs;
use dgate_core::exchange::{Client, WeakExchange};
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::Shadow;
use dgate_core::internal::pipeline::reset_nested_calls;
use dgate_core::{Error, ErrorKind, Exchange};
use futures_util::task::AtomicWaker;
use http::Method;
use parking_lot::Mutex;
use rquickjs::{Ctx, Exception, Result};
use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

/// The state of one hook invocation, shared between its `Invocation` and the built-in functions.
pub(crate) struct Call {
    pub(crate) id: u64,
    pub(crate) module: Arc<ModuleInfo>,
    pub(crate) gateway: GatewayLink,
    pub(crate) role: Role,
    exchange: ExchangeRef,
    /// Set while a request handler runs.
    pub(crate) forwarding: Mutex<Option<Forwarding>>,
    /// Whether this is a request handler. Lets other hooks avoid locking `forwarding`.
    pub(crate) is_handler: bool,
    /// Whether the hook receives the response or the error, and so cannot stop the request.
    pub(crate) runs_after_upstream: AtomicBool,
    /// Whether the hook is `fetchUpstream`, which a cache hit skips.
    pub(crate) selects_upstream: AtomicBool,
    /// CPU time used so far, in nanoseconds.
    pub(crate) cpu_time_nanos: AtomicU64,
    /// Wall-clock duration of the last entry, in nanoseconds.
    pub(crate) last_entry_nanos: AtomicU64,
    /// Whether a stream chunk was sent or received since the last entry began.
    streamed: AtomicBool,
    /// Nanoseconds excluded from `limits.wall`: the time before the limits were last reset, plus
    /// `waits`.
    excluded_wall_nanos: AtomicU64,
    pub(crate) waits: WaitCounts,
    fetches: AtomicU32,
    /// The first limit that was exceeded, which ends the invocation and all its operations.
    pub(crate) exceeded: OnceLock<Limit>,
    /// The first rejection of work that was passed to `waitUntil`.
    pub(crate) rejected_work: OnceLock<Box<Thrown>>,
    /// The stack trace where the CPU limit interrupted the code. Unavailable inside a promise job,
    /// such as after an `await`.
    pub(crate) interrupted: OnceLock<String>,
    /// Whether the invocation has ended, so that no new operations may start.
    pub(crate) closed: AtomicBool,
    pub(crate) bodies: CallBodies,
    pub(crate) deferred_charges: DeferredCharges,
    /// Set if the client's upload was too large to be read.
    pub(crate) oversized_upload: Mutex<Option<Error>>,
    /// Number of background operations after the response: `waitUntil` and streams that are being
    /// sent.
    pub(crate) background: AtomicU32,
    /// Whether the host environment was told that the hook has ended, although the call is open.
    pub(crate) is_reported_idle: AtomicBool,
    /// Whether the hook has called `waitUntil`.
    pub(crate) has_wait_until: AtomicBool,
    /// Whether a broadcast channel of this call has had a listener.
    pub(crate) has_listened: AtomicBool,
    /// How often a broadcast listener has run in this call.
    broadcasts: AtomicU64,
    /// Shared with the body of a gRPC response, which may outlive the call.
    pub(crate) grpc_trailers: OnceLock<Arc<FallbackTrailers>>,
    /// The streams that are being sent.
    streams: Mutex<Vec<Arc<Channel>>>,
    socket_pings: OnceLock<watch::Sender<()>>,
    /// Number of pending operations that are never kept alive for other invocations, such as
    /// `AbortSignal` timeouts.
    unshared_operations: AtomicU32,
    /// Operations that were started for this call during another call's entry, and have not been
    /// polled yet.
    inherited: Mutex<Vec<StartedOperation>>,
    has_inherited: AtomicBool,
    /// Number of pending promises that this call may be awaiting, excluding most of its own
    /// operations.
    pub(crate) reactions: AtomicU32,
    /// Whether the engine has a result for this invocation, such as a settled promise.
    pub(crate) settled: AtomicBool,
    /// Whether the call is registered in the `Vm`.
    pub(crate) registered: AtomicBool,
    pub(crate) waker: AtomicWaker,
}

/// The kind of code that a call runs. `vm/owners.rs` creates the calls that are not hooks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Hook,
    /// Continuations of top-level code or finished requests, resumed during one entry. Used in
    /// engines without persistent sockets.
    Detached,
    /// The same continuations, plus all socket and timer callbacks, in an engine with persistent
    /// sockets. Limits reset on every entry.
    Engine,
}

/// An invocation's reference to its exchange. A `ctx` stored in a global keeps this reference
/// alive.
#[derive(Clone)]
pub(crate) enum ExchangeRef {
    Strong(Exchange),
    /// With `isolation: request`, the exchange owns the engine with all its globals. A strong
    /// reference in the call would be a cycle, so the running invocation holds the exchange
    /// instead.
    Weak(WeakExchange),
}

impl ExchangeRef {
    fn get(&self) -> Cow<'_, Exchange> {
        match self {
            Self::Strong(exchange) => Cow::Borrowed(exchange),
            Self::Weak(exchange) => Cow::Owned(
                exchange
                    .upgrade()
                    .unwrap_or_else(|| Exchange::new(Client::default())),
            ),
        }
    }
}

impl Call {
    pub(crate) fn new(module: Arc<ModuleInfo>, exchange: ExchangeRef) -> Arc<Self> {
        Self::with_forwarding(module, exchange, None)
    }

    /// Creates a call that can forward its request with `ctx.next`.
    pub(crate) fn with_forwarding(
        module: Arc<ModuleInfo>,
        exchange: ExchangeRef,
        forwarding: Option<Forwarding>,
    ) -> Arc<Self> {
        let services = &module.services;
        let gateway = if services.lacks_state || services.lacks_secrets {
            GatewayLink::find(&module, &exchange.get())
        } else {
            GatewayLink::default()
        };
        Self::with_role(module, gateway, Role::Hook, exchange, forwarding)
    }

    /// Creates a call for code that belongs to no request. If `initiator` is a shadow request, the
    /// new call is one too.
    pub(crate) fn engine_owned(module: Arc<ModuleInfo>, role: Role, initiator: &Self) -> Arc<Self> {
        let exchange = if initiator.exchange().is_shadow() {
            initiator.exchange.clone()
        } else {
            ExchangeRef::Strong(Exchange::new(Client::default()))
        };
        let gateway = initiator.gateway.for_module(&module, &exchange.get());
        Self::with_role(module, gateway, role, exchange, None)
    }

    #[inline]
    fn with_role(
        module: Arc<ModuleInfo>,
        gateway: GatewayLink,
        role: Role,
        exchange: ExchangeRef,
        forwarding: Option<Forwarding>,
    ) -> Arc<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        Arc::new(Self {
            id: NEXT.fetch_add(1, Relaxed),
            module,
            gateway,
            role,
            exchange,
            is_handler: forwarding.is_some(),
            runs_after_upstream: AtomicBool::new(false),
            selects_upstream: AtomicBool::new(false),
            forwarding: Mutex::new(forwarding),
            last_entry_nanos: AtomicU64::new(0),
            cpu_time_nanos: AtomicU64::new(0),
            streamed: AtomicBool::new(false),
            excluded_wall_nanos: AtomicU64::new(0),
            waits: WaitCounts::default(),
            fetches: AtomicU32::new(0),
            exceeded: OnceLock::new(),
            rejected_work: OnceLock::new(),
            interrupted: OnceLock::new(),
            closed: AtomicBool::new(false),
            bodies: CallBodies::default(),
            deferred_charges: DeferredCharges::default(),
            oversized_upload: Mutex::default(),
            background: AtomicU32::new(0),
            is_reported_idle: AtomicBool::new(false),
            has_wait_until: AtomicBool::new(false),
            has_listened: AtomicBool::new(false),
            broadcasts: AtomicU64::new(0),
            grpc_trailers: OnceLock::new(),
            streams: Mutex::default(),
            socket_pings: OnceLock::new(),
            unshared_operations: AtomicU32::new(0),
            inherited: Mutex::default(),
            has_inherited: AtomicBool::new(false),
            reactions: AtomicU32::new(0),
            settled: AtomicBool::new(false),
            registered: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        })
    }

    /// Records that the hook has read the resolved path, on which it may base an access decision.
    pub(crate) fn record_path_read(&self) {
        if !self.runs_after_upstream.load(Relaxed) {
            self.exchange().set_path_checked();
        }
    }

    /// Tells a cache that the selected upstream may depend on the consumer.
    pub(crate) fn record_consumer_read(&self) {
        if self.selects_upstream.load(Relaxed) {
            SelectionInputs::set_reads_context(&self.exchange());
        }
    }

    /// Tells a cache that the hook has read `ctx.state`, in which an authentication plugin may have
    /// stored a user.
    pub(crate) fn record_state_read(&self, has_values: bool) {
        if self.selects_upstream.load(Relaxed) {
            SelectionInputs::set_reads_context(&self.exchange());
        } else if has_values {
            self.set_depends_on_client();
        }
    }

    /// Tells a cache in front of the hook that the response may be for this client only.
    pub(crate) fn set_depends_on_client(&self) {
        if self.is_handler
            && let Some(forwarding) = &*self.forwarding.lock()
        {
            forwarding.next.set_depends_on_client();
        } else if self.selects_upstream.load(Relaxed) {
            SelectionInputs::set_depends_on_client(&self.exchange());
        } else if let Some(caller) = self.module.links.calling_hook() {
            caller.callee_depends_on_client();
        }
    }

    /// Tells a cache in front of the hook that the response may depend on this header.
    pub(crate) fn add_read_header(&self, name: &http::HeaderName) {
        if self.is_handler
            && let Some(forwarding) = &*self.forwarding.lock()
        {
            forwarding.next.record_read_header(name);
        } else if self.selects_upstream.load(Relaxed) {
            SelectionInputs::add_header(&self.exchange(), name);
        } else if let Some(caller) = self.module.links.calling_hook() {
            caller.callee_reads_header(name);
        }
    }

    /// Records that the invocation has ended.
    pub(crate) fn close(&self) {
        self.closed.store(true, Relaxed);
        if self.is_handler {
            let forwarding = self.forwarding.lock().take();
            drop(forwarding);
        }
        if !self.bodies.is_empty() {
            self.pass_bodies_to_request();
        }
    }

    /// Keeps a body open for this call and its request.
    pub(crate) fn own_body(&self, lease: Option<BodyLease>) {
        if let Some(lease) = lease
            && !self.closed.load(Relaxed)
        {
            self.bodies.add(lease);
        }
    }

    /// Leaves the call's open bodies to its request.
    pub(crate) fn pass_bodies_to_request(&self) {
        for lease in self.bodies.take_open() {
            RequestBodies::adopt(&self.exchange(), &self.module, lease);
        }
    }

    /// Returns the error that an exception reports, if the module has not caused it: the failure of
    /// a body, or a cancellation after the client has disconnected.
    #[cold]
    pub(crate) fn external_cause(&self, thrown: &Thrown) -> Option<Error> {
        if let Some(error) = &thrown.gateway_error {
            return Some(error.duplicate());
        }
        let is_disconnect = thrown.is_abort() && *self.exchange().client_disconnected().borrow();
        is_disconnect.then(|| ErrorKind::ClientClosed.into())
    }

    /// Explains why a closed call cannot start new work. `which` is an optional clause after the
    /// subject, as in "the request that …".
    pub(crate) fn describe_end(&self, which: &str) -> String {
        if let Some(limit) = self.exceeded.get() {
            return format!(
                "the hook{which} has exceeded its limit `{}`",
                limit.as_str()
            );
        }
        let exchange = self.exchange();
        if exchange.is_tracked() && !exchange.has_ended() {
            return format!("the hook{which} has ended");
        }
        format!("the request{which} has ended")
    }

    /// Returns the remaining CPU time.
    #[inline]
    pub(crate) fn remaining_cpu_time(&self) -> Duration {
        let spent = Duration::from_nanos(self.cpu_time_nanos.load(Relaxed));
        self.module.limits.cpu.saturating_sub(spent)
    }

    #[inline]
    pub(crate) fn add_cpu_time(&self, spent: Duration) {
        // No atomic add is needed, because only the thread running the engine writes this field.
        let total = self.cpu_time_nanos.load(Relaxed) + spent.as_nanos() as u64;
        self.cpu_time_nanos.store(total, Relaxed);
        self.module.metrics.add_cpu_time(spent);
    }

    /// Records an exceeded limit, which ends the invocation. A `Role::Engine` call only reports it,
    /// because other callbacks must keep running.
    pub(crate) fn exceed(&self, limit: Limit) {
        if self.role != Role::Engine {
            if self.exceeded.set(limit).is_err() {
                return;
            }
            self.request_reentry();
        }
        if self.role != Role::Hook {
            self.report_failure(CALLBACK, &Failure::Limit(limit));
        }
    }

    /// Records metrics for an engine-owned call after an entry and resets its limits. Returns the
    /// CPU time used.
    pub(super) fn end_callback(&self, is_ok: bool) -> Duration {
        self.fetches.store(0, Relaxed);
        let spent = Duration::from_nanos(self.cpu_time_nanos.swap(0, Relaxed));
        if !spent.is_zero() && !self.exchange().is_shadow() {
            self.module.metrics.record_callback(is_ok, spent);
        }
        spent
    }

    /// Returns the exchange, or an empty one if a weak reference has expired.
    pub(crate) fn exchange(&self) -> Cow<'_, Exchange> {
        self.exchange.get()
    }

    /// The module's `env`, with the secrets of this call's gateway.
    pub(crate) fn env(&self) -> &Arc<Env> {
        self.gateway.env(&self.module)
    }

    /// Whether the engine serves only this request, as with `isolation: request`.
    pub(crate) fn has_own_engine(&self) -> bool {
        matches!(self.exchange, ExchangeRef::Weak(_))
    }

    /// Returns a strong reference for the invocation to hold, if the call has only a weak one.
    pub(crate) fn upgrade_weak_exchange(&self) -> Option<Exchange> {
        match &self.exchange {
            ExchangeRef::Strong(_) => None,
            ExchangeRef::Weak(exchange) => exchange.upgrade(),
        }
    }

    /// Records that a stream chunk was sent or received.
    pub(crate) fn record_chunk(&self) {
        self.streamed.store(true, Relaxed);
    }

    /// Returns and clears the flag that `record_chunk` sets.
    pub(crate) fn take_stream_activity(&self) -> bool {
        self.streamed.load(Relaxed) && self.streamed.swap(false, Relaxed)
    }

    /// Resets the `cpu` and `wall` limits, `age` after the invocation started. Returns the CPU time
    /// used until now.
    pub(crate) fn restart_limits(&self, age: Duration) -> Duration {
        self.excluded_wall_nanos
            .store(age.as_nanos() as u64, Relaxed);
        Duration::from_nanos(self.cpu_time_nanos.swap(0, Relaxed))
    }

    /// Extends the `wall` deadline by `time`.
    pub(crate) fn extend_wall_deadline(&self, time: Duration) {
        self.excluded_wall_nanos
            .fetch_add(time.as_nanos() as u64, Relaxed);
    }

    /// Returns the `wall` deadline, relative to the start of the invocation.
    pub(crate) fn wall_deadline(&self) -> Duration {
        Duration::from_nanos(self.excluded_wall_nanos.load(Relaxed)) + self.module.limits.wall
    }

    /// Checks that side effects are allowed. A shadow request fails this check, and is discarded
    /// even if the module catches the error.
    pub(crate) fn check_side_effect(&self, what: &str) -> std::result::Result<(), String> {
        let exchange = self.exchange();
        exchange.discard_shadow();
        if exchange.is_shadow() {
            return Err(format!(
                "{what} is not allowed in a shadow copy of a request"
            ));
        }
        Ok(())
    }

    /// Applies `check_side_effect` to an outbound request, unless its method is GET or HEAD. The
    /// modules of a mirror service may use any method, for example to request an access token.
    pub(crate) fn check_outbound_method(&self, ctx: &Ctx<'_>, method: &Method) -> Result<()> {
        if matches!(*method, Method::GET | Method::HEAD) || Shadow::is_mirrored(&self.exchange()) {
            return Ok(());
        }
        let allowed = self.check_side_effect("fetch with a method other than GET or HEAD");
        allowed.map_err(|message| Exception::throw_type(ctx, &message))
    }

    /// Counts a call of `fetch`.
    ///
    /// # Errors
    /// The limit is exceeded. The invocation ends as soon as the engine returns.
    pub(crate) fn count_fetch(&self, ctx: &Ctx<'_>) -> Result<()> {
        let limit = self.module.limits.fetches;
        // The broadcasts of one entry share a detached call, and each has its own allowance.
        let allowances = match self.role {
            Role::Detached => self.broadcasts.load(Relaxed).max(1),
            Role::Hook | Role::Engine => 1,
        };
        if u64::from(self.fetches.fetch_add(1, Relaxed)) / allowances < limit.into() {
            return Ok(());
        }
        self.exceed(Limit::Fetches);
        Err(Exception::throw_type(
            ctx,
            &format!(
                "fetch: this hook call has reached its limit of {limit} fetches (limits.fetches)"
            ),
        ))
    }

    /// Registers a stream that is being sent. It ends with the invocation at the latest.
    pub(crate) fn add_stream(&self, stream: Arc<Channel>) {
        let mut streams = self.streams.lock();
        streams.retain(|known| !known.is_closed() || known.is_cancelling());
        streams.push(stream);
    }

    /// Number of streams that are being sent.
    pub(crate) fn open_streams(&self) -> usize {
        let streams = self.streams.lock();
        streams.iter().filter(|stream| !stream.is_closed()).count()
    }

    /// Whether a stream that is being sent [waits for a peer](Channel::waits_for_peer).
    pub(crate) fn has_stream_waiting_for_peer(&self) -> bool {
        let streams = self.streams.lock();
        streams.iter().any(|stream| stream.waits_for_peer())
    }

    /// Whether `waitUntil` work is pending, or a stream still has its receiver.
    pub(crate) fn has_wanted_work(&self) -> bool {
        let streams = self.streams.lock();
        let cancelling = streams.iter().filter(|stream| stream.is_cancelling());
        self.background.load(Relaxed) as usize > cancelling.count()
    }

    /// Whether the invocation has an open WebSocket to its client.
    pub(crate) fn serves_socket(&self) -> bool {
        let streams = self.streams.lock();
        streams
            .iter()
            .any(|stream| stream.is_socket() && !stream.is_closed())
    }

    /// The channel on which the invocation's WebSocket connections announce the pings that they
    /// receive.
    pub(crate) fn socket_pings(&self) -> watch::Sender<()> {
        let pings = self.socket_pings.get_or_init(|| watch::Sender::new(()));
        pings.clone()
    }

    /// Records an incoming WebSocket message. While serving a client's WebSocket, each message
    /// resets the `fetches` limit and the limit on nested calls.
    pub(crate) fn record_socket_event(&self) {
        self.record_chunk();
        if self.serves_socket() {
            self.fetches.store(0, Relaxed);
            reset_nested_calls(&self.exchange());
        }
    }

    /// Resets the `cpu` and `fetches` limits, and the limit on nested calls, for a broadcast.
    pub(super) fn record_broadcast(&self) {
        self.broadcasts.fetch_add(1, Relaxed);
        self.cpu_time_nanos.store(0, Relaxed);
        if self.role != Role::Detached {
            self.fetches.store(0, Relaxed);
        }
        reset_nested_calls(&self.exchange());
    }

    /// Whether a broadcast listener has run in this call.
    pub(crate) fn has_run_listeners(&self) -> bool {
        self.broadcasts.load(Relaxed) > 0
    }

    /// Whether this call has listened for broadcasts, or a listener has written to its stream.
    pub(crate) fn serves_broadcasts(&self) -> bool {
        let streams = self.streams.lock();
        self.has_listened.load(Relaxed) || streams.iter().any(|stream| stream.has_backlog())
    }

    /// Number of response streams and sockets that still have their client.
    pub(crate) fn open_client_streams(&self) -> usize {
        let streams = self.streams.lock();
        streams.iter().filter_map(|s| s.open_client()).count()
    }

    /// [Cuts](Channel::cut) the response streams and sockets that still have their client.
    pub(crate) fn cut_client_streams(
        &self,
        end: impl Fn(BodyReceiver) -> std::result::Result<(), Error>,
    ) {
        for stream in self.streams.lock().iter() {
            if let Some(receiver) = stream.open_client() {
                stream.cut(end(receiver));
            }
        }
    }

    /// Aborts all unfinished streams.
    pub(crate) fn abort_streams(&self) {
        for stream in self.streams.lock().drain(..) {
            stream.end(Err(self.stream_error()));
        }
    }

    /// Ends all unfinished streams with an error that the module has not caused.
    pub(crate) fn fail_streams(&self, error: &Error) {
        for stream in self.streams.lock().iter() {
            stream.end(Err(error.duplicate()));
        }
    }

    /// Logs and counts a failure.
    pub(crate) fn report_failure(&self, what: &'static str, failure: &Failure) {
        let interrupted = self.interrupted.get();
        self.module
            .report_failure(&self.exchange(), what, failure, interrupted);
    }

    /// Converts the failure of a hook into the error for error handlers and clients.
    pub(crate) fn error(&self, hook: Hook, failure: Failure) -> Error {
        if let Some(rejection) = failure.rejection(hook) {
            let name = &self.module.name;
            let reason = match &rejection.reason {
                Some(reason) => {
                    self.exchange().record_denial(reason.clone());
                    reason.clone()
                }
                None => format!("module `{name}` rejected the request"),
            };
            let error = rejection.to_error(hook, reason);
            // The stack knows neither the `reason`, nor whether a handler only passes on an error
            // from the rest of the route.
            let explanation = match &rejection.reason {
                Some(reason) => reason.clone(),
                None => error.detail().to_owned(),
            };
            return error.with_setting(format!("plugin `module/{name}`"), explanation);
        }
        if let Failure::Thrown(thrown) = &failure
            && let Some(error) = self.external_cause(thrown)
        {
            return error;
        }
        let module = &self.module;
        let hook = hook.name();
        self.report_failure(hook, &failure);
        match failure {
            Failure::Limit(limit) => {
                Error::new(ErrorKind::ModuleLimit).with_private_detail(module.limit_message(limit))
            }
            Failure::Thrown(thrown) => Error::new(ErrorKind::Module)
                .with_private_detail(format!("module `{}` failed in {hook}", module.name))
                .with_cause(module.exception(&self.exchange(), &thrown)),
            Failure::Internal(what) => Error::new(ErrorKind::Internal).with_cause(what),
        }
    }

    fn stream_error(&self) -> Error {
        let error = match self.exceeded.get() {
            Some(limit) => Error::new(ErrorKind::ModuleLimit)
                .with_private_detail(self.module.limit_message(*limit)),
            None => Error::new(ErrorKind::Module).with_private_detail(format!(
                "a stream of module `{}` ended before it was complete",
                self.module.name
            )),
        };
        error.with_responsible(format!("plugin `module/{}`", self.module.name))
    }

    /// Returns the number of pending operations that are not kept alive for other invocations.
    pub(crate) fn unshared_operations(&self) -> usize {
        self.unshared_operations.load(Relaxed) as usize
    }

    /// Adds an operation that was started during another call's entry.
    pub(super) fn inherit(&self, operation: StartedOperation) {
        self.inherited.lock().push(operation);
        self.has_inherited.store(true, Relaxed);
        self.waker.wake();
    }

    pub(crate) fn has_inherited(&self) -> bool {
        self.has_inherited.load(Relaxed)
    }

    /// Takes the operations added with [`Self::inherit`].
    #[inline]
    pub(crate) fn take_inherited(&self, started: &mut Vec<StartedOperation>) {
        if self.has_inherited() {
            self.has_inherited.store(false, Relaxed);
            started.append(&mut self.inherited.lock());
        }
    }

    /// Makes the invocation enter the engine again.
    pub(crate) fn request_reentry(&self) {
        self.settled.store(true, Relaxed);
        self.waker.wake();
    }
}

/// Marks a pending operation, such as an `AbortSignal` timeout, as one that other invocations do
/// not keep alive.
pub(crate) struct UnsharedOperation(Arc<Call>);

impl UnsharedOperation {
    pub(crate) fn start(call: &Arc<Call>) -> Self {
        call.unshared_operations.fetch_add(1, Relaxed);
        Self(call.clone())
    }
}

impl Drop for UnsharedOperation {
    fn drop(&mut self) {
        self.0.unshared_operations.fetch_sub(1, Relaxed);
    }
}

/// Marks a pending read of a fetched stream. Cancelling the read would fail the stream for later
/// requests, so the invocation waits for it.
pub(crate) struct FetchedRead(Arc<Call>);

impl FetchedRead {
    pub(crate) fn start(call: &Arc<Call>) -> Self {
        call.bodies.fetched_reads.fetch_add(1, Relaxed);
        Self(call.clone())
    }
}

impl Drop for FetchedRead {
    fn drop(&mut self) {
        self.0.bodies.fetched_reads.fetch_sub(1, Relaxed);
    }
}

/// A guard for a wait that `limits.wall` excludes. One of the call's operations must own it, so
/// that the invocation wakes when the wait ends.
pub(crate) struct Wait {
    call: Arc<Call>,
    wait_kind: WaitKind,
}

impl Wait {
    /// Starts a wait. Returns `None` if the module sets `limits.wall` explicitly, because that
    /// includes all waits. A wait for the upload is always tracked.
    pub(crate) fn begin(call: &Arc<Call>, wait_kind: WaitKind) -> Option<Self> {
        let is_upload = matches!(wait_kind, WaitKind::Upload | WaitKind::UploadChunk);
        if !is_upload && !call.module.limits.is_default_wall_limit {
            return None;
        }
        call.waits.add(wait_kind);
        let call = call.clone();
        Some(Self { call, wait_kind })
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.call.waits.remove(self.wait_kind);
    }
}
