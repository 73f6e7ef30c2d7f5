//! The circuit breaker state machine: closed, open or half-open.
//!
//! Each call acquires a `Permit` and reports its result through it. A half-open circuit admits
//! trial calls (probes) in *rounds* of `half_open_requests` each. If a round's probes do not finish
//! in time, another round starts.
//!
//! While the circuit is closed, a call costs one atomic load before it and two additions after it.
//! The lock is taken only for state changes and in the half-open state, when few calls pass.

use super::config::BreakerConfig;
use super::window::Window;
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::metrics::{self, BreakerMetrics, Names, Seen, Watched};
use crate::pipeline::outcome::{Outcome, OutcomeKind, ResponsibleParty, is_unsupported_request};
use crate::sharing::gateway_local::Owner;
use crate::units::Statuses;
use crate::values::backoff::ExponentialBackoff;
use http::{HeaderValue, StatusCode, header};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// The states of a circuit breaker.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BreakerState {
    /// The circuit is closed: all calls are allowed and their results are recorded.
    Closed,
    /// A limited number of probe calls are allowed, to test whether the service has recovered.
    HalfOpen,
    /// The circuit is open: all calls are rejected.
    Open,
}

impl BreakerState {
    /// Returns the state's lowercase name, as used in statistics and logs.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::HalfOpen => "half_open",
            Self::Open => "open",
        }
    }
}

/// The state of one circuit breaker, shared by all callers.
#[derive(Debug)]
pub struct Breaker {
    config: BreakerConfig,
    metrics: OnceLock<Arc<BreakerMetrics>>,
    begun: Instant,
    window: Window,
    /// Number of failures since the last success.
    failure_streak: AtomicU32,
    phase: AtomicU64,
    /// In milliseconds since `begun`.
    open_until: AtomicU64,
    recovery: Mutex<Recovery>,
}

/// A state in the low two bits and a transition counter in the rest. Calls that began in an earlier
/// phase are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Phase(u64);

impl Phase {
    fn state(self) -> BreakerState {
        match self.0 & 3 {
            0 => BreakerState::Closed,
            1 => BreakerState::HalfOpen,
            _ => BreakerState::Open,
        }
    }
    fn next(self, state: BreakerState) -> Self {
        Self(((self.0 >> 2) + 1) << 2 | state as u64)
    }
}

/// How long a round of unfinished probes blocks further probes. A limit is needed because a probe
/// can be a long poll or an endless upload. It doubles each round, because every probe of a hung
/// service is a lost request.
const PROBE_ROUND_BACKOFF: ExponentialBackoff =
    ExponentialBackoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// The maximum number of times that `open_for` is doubled.
const MAX_DOUBLINGS: u32 = 20;

/// The progress from an open circuit back to a closed one.
#[derive(Debug, Default)]
struct Recovery {
    /// How often the circuit has opened since it was last closed.
    opened: u32,
    /// Number of probes in this round, excluding dropped ones.
    probes: u32,
    succeeded: u32,
    /// Number of probes that received a successful response head and are still streaming the body.
    streaming: u32,
    /// When this round started, in milliseconds since the breaker was created.
    since: u64,
    /// How long this round may last.
    round_ms: u64,
}

/// How a call is counted in the sliding window.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CallResult {
    Succeeded,
    Failed,
    /// The client cancelled the call. It counts only if it was already slow.
    Abandoned,
}

impl Watched for Breaker {
    fn seen(&self) -> Seen {
        Seen {
            breaker: Some(self.state_label()),
            ..Seen::default()
        }
    }
}

impl Breaker {
    /// Creates a circuit breaker in the closed state.
    pub fn new(config: BreakerConfig) -> Self {
        Self {
            window: Window::new(config.window.get()),
            config,
            metrics: OnceLock::new(),
            begun: Instant::now(),
            failure_streak: AtomicU32::new(0),
            phase: AtomicU64::new(0),
            open_until: AtomicU64::new(0),
            recovery: Mutex::default(),
        }
    }

    /// Creates a closed circuit breaker whose logs and metrics are labelled with the given
    /// namespace, service and endpoint.
    #[doc(hidden)]
    pub fn named(config: BreakerConfig, names: Names) -> Self {
        Self {
            metrics: BreakerMetrics::new(names).into(),
            ..Self::new(config)
        }
    }

    /// Names an unnamed breaker after the route of its first request, so that it is monitored.
    pub(super) fn ensure_name(self: &Arc<Self>, ctx: &Exchange) {
        self.metrics.get_or_init(|| {
            let names: Names = match ctx.route() {
                Some(route) => [
                    route.namespace.clone(),
                    format!("route:{}", route.name).into(),
                    "".into(),
                ],
                None => ["default".into(), "route:*".into(), "".into()],
            };
            // The application has built this breaker, and may keep it for the next gateway.
            Owner::default().run(|| {
                metrics::watch(names.clone(), Arc::<Self>::downgrade(self));
                BreakerMetrics::new(names)
            })
        });
    }

    /// Returns the circuit breaker's configuration.
    pub fn config(&self) -> &BreakerConfig {
        &self.config
    }

    /// Returns the current state. An open circuit is reported as open until the first call after
    /// its open period ends.
    pub fn state(&self) -> BreakerState {
        self.phase().state()
    }

    /// Returns the state for statistics. An open circuit whose open period has ended is reported as
    /// half-open, even before the next call.
    pub(crate) fn state_label(&self) -> &'static str {
        match self.state() {
            BreakerState::Open if self.admits() => BreakerState::HalfOpen.as_str(),
            state => state.as_str(),
        }
    }

    /// Returns whether a call would currently be allowed. Does not read the clock while the circuit
    /// is closed.
    pub fn admits(&self) -> bool {
        match self.state() {
            BreakerState::Closed => true,
            BreakerState::Open => self.now_ms() >= self.open_until.load(Relaxed),
            BreakerState::HalfOpen => self.allows_probe(&self.recovery.lock()),
        }
    }

    /// Acquires a permit for one call, or returns how long to wait before trying again.
    ///
    /// # Errors
    /// The circuit is open, or all probes are in flight.
    pub fn try_acquire(self: &Arc<Self>) -> Result<Permit, Duration> {
        let mut phase = self.phase();
        if phase.state() != BreakerState::Closed {
            phase = self.probe()?;
        }
        Ok(Permit {
            breaker: Some(self.clone()),
            phase,
            begun: Instant::now(),
            is_streaming: false,
            has_slot: true,
        })
    }

    /// Like [`Self::try_acquire`], but a shadow request (a copy whose response the client never sees)
    /// gets no permit, so it is never counted or used as a probe. It is discarded unless the
    /// circuit is closed.
    pub(crate) fn enter_for(self: &Arc<Self>, ctx: &Exchange) -> Result<Option<Permit>, Duration> {
        if !ctx.is_shadow() {
            return self.try_acquire().map(Some);
        }
        if self.state() == BreakerState::Closed {
            return Ok(None);
        }
        ctx.discard_shadow();
        Err(self.retry_in())
    }

    /// Returns the time until the breaker may allow calls again. The result is never zero.
    pub fn retry_in(&self) -> Duration {
        let left = self.open_until.load(Relaxed).saturating_sub(self.now_ms());
        Duration::from_millis(left.max(1))
    }

    /// Returns whether a result counts as a failure, or `None` if it does not reflect the service's
    /// health, as when the client disconnects.
    pub fn classify(&self, result: Result<StatusCode, &Error>) -> Option<bool> {
        match result {
            Ok(status) if is_unsupported_request(status) => Some(self.lists_exact_status(status)),
            Ok(status) => Some(self.is_failure_status(status)),
            Err(error) => error.is_upstream_failure().then_some(true),
        }
    }

    fn is_failure_status(&self, status: StatusCode) -> bool {
        let failures = &self.config.failure_statuses;
        failures.iter().any(|set| set.contains(status))
    }

    /// Returns whether `failure_statuses` lists this status individually rather than as part of a
    /// range.
    fn lists_exact_status(&self, status: StatusCode) -> bool {
        let exact = Statuses::new(status.as_u16(), status.as_u16());
        self.config.failure_statuses.contains(&exact)
    }

    /// Classifies an outcome, or returns `None` if it does not reflect the service's health.
    fn classify_outcome(&self, outcome: &Outcome) -> Option<CallResult> {
        match (outcome.ending, outcome.responsible_party) {
            (
                OutcomeKind::Response(status),
                ResponsibleParty::Nobody | ResponsibleParty::Upstream,
            ) => {
                if self.is_failure_status(status) {
                    Some(CallResult::Failed)
                } else {
                    Some(CallResult::Succeeded)
                }
            }
            (OutcomeKind::Response(status), ResponsibleParty::Request) => self
                .lists_exact_status(status)
                .then_some(CallResult::Failed),
            (OutcomeKind::NoResponse(kind), ResponsibleParty::Request) => self
                .lists_exact_status(kind.status())
                .then_some(CallResult::Failed),
            (OutcomeKind::Abandoned, _) => self
                .is_slow(outcome.waited)
                .then_some(CallResult::Abandoned),
            (_, ResponsibleParty::Upstream) => Some(CallResult::Failed),
            _ => None,
        }
    }

    fn is_slow(&self, waited: Duration) -> bool {
        self.config
            .slow_call
            .is_some_and(|limit| waited >= limit.get())
    }

    /// Admits a call as a probe and returns its phase. An open circuit becomes half-open if its
    /// open period has ended.
    fn probe(&self) -> Result<Phase, Duration> {
        let mut recovery = self.recovery.lock();
        let phase = self.phase();
        match phase.state() {
            BreakerState::Closed => return Ok(phase),
            BreakerState::Open if self.now_ms() < self.open_until.load(Relaxed) => {
                return Err(self.retry_in());
            }
            BreakerState::Open => {
                *recovery = Recovery {
                    opened: recovery.opened,
                    since: self.now_ms(),
                    round_ms: PROBE_ROUND_BACKOFF.initial().as_millis() as u64,
                    ..Recovery::default()
                };
                self.change_state(phase, BreakerState::HalfOpen);
            }
            BreakerState::HalfOpen => {}
        }
        if !self.allows_probe(&recovery) {
            return Err(Duration::from_secs(1));
        }
        if recovery.probes >= self.config.half_open_requests {
            // A probe that is still streaming at the end of its round counts as a success.
            if recovery.succeeded + recovery.streaming >= self.config.half_open_requests {
                self.close(&mut recovery, self.phase());
                return Ok(self.phase());
            }
            recovery.probes = 0;
            recovery.since = self.now_ms();
            let last_round = Duration::from_millis(recovery.round_ms);
            recovery.round_ms = PROBE_ROUND_BACKOFF.after(last_round).as_millis() as u64;
        }
        recovery.probes += 1;
        Ok(self.phase())
    }

    /// Returns whether the current round has a free probe slot or has expired.
    fn allows_probe(&self, recovery: &Recovery) -> bool {
        recovery.probes < self.config.half_open_requests
            || self.now_ms() - recovery.since >= recovery.round_ms
    }

    fn record_result(&self, phase: Phase, result: CallResult, waited: Duration) {
        if self.phase() != phase {
            return;
        }
        let failed = result == CallResult::Failed;
        let slow = self.is_slow(waited);
        match phase.state() {
            BreakerState::Closed => {
                let now_ms = self.now_ms();
                self.window.add(now_ms, failed, slow);
                if self.completes_streak(result) || self.exceeds_ratio(now_ms) {
                    self.open(phase);
                }
            }
            BreakerState::HalfOpen if failed || slow => self.open(phase),
            BreakerState::HalfOpen => self.record_successful_probe(phase),
            BreakerState::Open => {}
        }
    }

    /// Closes the circuit if enough probes have succeeded.
    fn record_successful_probe(&self, phase: Phase) {
        self.update_recovery(phase, |recovery| {
            recovery.succeeded += 1;
            if recovery.succeeded >= self.config.half_open_requests {
                self.close(recovery, phase);
            }
        });
    }

    /// Updates the failure streak, and returns whether it has reached `consecutive_failures`.
    fn completes_streak(&self, result: CallResult) -> bool {
        if result == CallResult::Failed {
            let streak = self.failure_streak.fetch_add(1, Relaxed) + 1;
            let limit = self.config.consecutive_failures;
            return limit.is_some_and(|limit| streak >= limit);
        }
        if result == CallResult::Succeeded && self.failure_streak.load(Relaxed) > 0 {
            self.failure_streak.store(0, Relaxed);
        }
        false
    }

    /// Returns whether the window's ratio of failed or slow calls has reached its threshold.
    fn exceeds_ratio(&self, now_ms: u64) -> bool {
        let config = &self.config;
        let sum = self.window.sum(now_ms);
        let reaches =
            |part: u32, ratio: f64| part > 0 && f64::from(part) >= ratio * f64::from(sum.calls);
        sum.calls >= config.min_requests
            && (reaches(sum.failed, config.error_ratio) || reaches(sum.slow, config.slow_ratio))
    }

    fn close(&self, recovery: &mut Recovery, phase: Phase) {
        recovery.opened = 0;
        self.window.clear();
        self.failure_streak.store(0, Relaxed);
        self.change_state(phase, BreakerState::Closed);
    }

    fn open(&self, phase: Phase) {
        let mut recovery = self.recovery.lock();
        if self.phase() != phase {
            return;
        }
        let backoff =
            ExponentialBackoff::new(self.config.open_for.get(), self.config.max_open_for.get());
        let time = backoff.delay(recovery.opened.min(MAX_DOUBLINGS));
        recovery.opened += 1;
        let until = self.now_ms().saturating_add(time.as_millis() as u64);
        self.open_until.store(until, Relaxed);
        self.change_state(phase, BreakerState::Open);
    }

    /// Must be called with the lock held.
    fn change_state(&self, phase: Phase, to: BreakerState) {
        self.phase.store(phase.next(to).0, SeqCst);
        let Some(metrics) = self.metrics.get() else {
            return;
        };
        let [namespace, service, endpoint] = &metrics.names;
        let state = to.as_str();
        let endpoint = &**endpoint;
        if to == BreakerState::Open {
            metrics.opened().increment(1);
            let retry_in = self.retry_in();
            tracing::warn!(%namespace, upstream = %service, endpoint, state, ?retry_in, "circuit breaker changed");
        } else {
            tracing::info!(%namespace, upstream = %service, endpoint, state, "circuit breaker changed");
        }
    }

    /// Calls `update` for a probe, unless the state has changed since it began.
    fn update_recovery(&self, phase: Phase, update: impl FnOnce(&mut Recovery)) {
        if phase.state() != BreakerState::HalfOpen {
            return;
        }
        let mut recovery = self.recovery.lock();
        if self.phase() == phase {
            update(&mut recovery);
        }
    }

    fn phase(&self) -> Phase {
        Phase(self.phase.load(SeqCst))
    }

    fn now_ms(&self) -> u64 {
        self.begun.elapsed().as_millis() as u64
    }
}

/// A permit for one call through a circuit breaker. If it is dropped without calling
/// [`Permit::end`], the call is not recorded and any probe slot is released.
#[derive(Debug)]
#[must_use = "the call is not recorded if the permit is dropped"]
pub struct Permit {
    breaker: Option<Arc<Breaker>>,
    phase: Phase,
    begun: Instant,
    /// Whether the call is counted in [`Recovery::streaming`].
    is_streaming: bool,
    /// Whether a probe is still counted in [`Recovery::probes`].
    has_slot: bool,
}

impl Permit {
    /// Returns whether this call is a probe, which tests whether a half-open circuit can close.
    pub fn is_probe(&self) -> bool {
        self.phase.state() == BreakerState::HalfOpen
    }

    /// Restarts the call's timer, so that earlier waiting does not count towards its duration.
    pub fn begin(&mut self) {
        self.begun = Instant::now();
    }

    /// Records whether the call failed. Pass `None` if the result does not reflect the service's
    /// health.
    pub fn end(self, failed: Option<bool>) {
        let result = match failed {
            Some(true) => CallResult::Failed,
            Some(false) => CallResult::Succeeded,
            None => return,
        };
        let waited = self.begun.elapsed();
        self.finish(result, waited);
    }

    /// Records the outcome of the call.
    pub(crate) fn record(self, outcome: &Outcome) {
        let breaker = self.breaker.as_deref();
        if let Some(result) = breaker.and_then(|breaker| breaker.classify_outcome(outcome)) {
            self.finish(result, outcome.waited);
        }
    }

    /// Marks a probe as streaming once its response head succeeds. The body may last for hours and
    /// must not keep the circuit half-open.
    pub(crate) fn record_response_head(&mut self, outcome: &Outcome) {
        let Some(breaker) = self.breaker.as_deref() else {
            return;
        };
        if self.is_probe()
            && breaker.classify_outcome(outcome) == Some(CallResult::Succeeded)
            && !breaker.is_slow(outcome.waited)
        {
            self.is_streaming = true;
            breaker.update_recovery(self.phase, |recovery| recovery.streaming += 1);
        }
    }

    /// Lets another call be a probe, because this one has been cancelled. Its outcome can still be
    /// recorded, but may remain unknown for as long as the client's response streams.
    pub(crate) fn release_slot(&mut self) {
        if let Some(breaker) = &self.breaker
            && std::mem::take(&mut self.has_slot)
        {
            breaker.update_recovery(self.phase, |recovery| {
                recovery.probes = recovery.probes.saturating_sub(1);
            });
        }
    }

    fn finish(mut self, result: CallResult, waited: Duration) {
        if let Some(breaker) = self.take_breaker() {
            breaker.record_result(self.phase, result, waited);
        }
    }

    /// Detaches the permit from its breaker. Returns `None` if the call has already ended.
    fn take_breaker(&mut self) -> Option<Arc<Breaker>> {
        let breaker = self.breaker.take()?;
        if self.is_streaming {
            breaker.update_recovery(self.phase, |recovery| recovery.streaming -= 1);
        }
        Some(breaker)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.release_slot();
        self.take_breaker();
    }
}

/// The error for an open circuit, with `Retry-After` in whole seconds.
pub(crate) fn circuit_open(retry_in: Duration) -> Error {
    let seconds = retry_in.as_millis().div_ceil(1000).max(1);
    Error::new(ErrorKind::CircuitOpen)
        .with_responsible("`circuit_breaker` of the service")
        .with_header(header::RETRY_AFTER, HeaderValue::from(seconds as u64))
}
