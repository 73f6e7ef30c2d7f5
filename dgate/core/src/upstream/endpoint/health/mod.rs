//! Tracks endpoint health with active checks (periodic probe requests) and passive checks (the
//! results of real requests).
//!
//! Failed active checks mark an endpoint *unhealthy* until it passes again. Failed real requests
//! *eject* it, which removes it from load balancing for a fixed time.

mod config;
#[cfg(any(test, dgate_fuzz))]
pub(crate) mod fuzz;
mod grpc;
mod probe;

pub use config::{ActiveConfig, GrpcCheckConfig, HealthConfig, PassiveConfig};
pub(super) use probe::Probe;

use crate::error::Error;
use crate::metrics::Names;
use crate::upstream::client::background_runtime;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::sync::{Arc, Weak};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The health of one endpoint.
#[derive(Debug)]
pub(super) struct Health {
    config: HealthConfig,
    names: Option<Names>,
    epoch: Instant,
    /// Whether active checks have found the endpoint unhealthy.
    unhealthy: AtomicBool,
    /// Whether the endpoint receives connections only while it passes its checks. A database
    /// replica accepts connections too, but must not receive the primary's traffic even if no
    /// primary is healthy.
    must_pass: bool,
    /// Whether `must_pass` is set and the first check has not completed.
    awaits_first_check: AtomicBool,
    /// The reason for the most recent active check failure.
    check_failure: Mutex<Option<String>>,
    /// The endpoint's priority tier. Greater than 0 for backups and less preferred SRV priorities.
    tier: AtomicUsize,
    /// The number of consecutive active checks with the same result: positive for successes,
    /// negative for failures.
    streak: AtomicI64,
    /// In milliseconds since `epoch`. 0 if the endpoint is not ejected.
    ejected_until: AtomicU64,
    /// Recent failures, capped at the ejection threshold.
    failures: Mutex<VecDeque<FailedRequest>>,
    /// Whether passing active checks end an ejection early. False if requests received error
    /// responses while the checks were passing.
    checks_end_ejection: AtomicBool,
    /// Set when the endpoint becomes unhealthy or is ejected, and cleared by
    /// [`Self::take_was_unhealthy`].
    had_outage: AtomicBool,
    probe: Probe,
    /// The number of current service versions that list the endpoint. Active checks are suspended
    /// while it is 0.
    pub(super) listings: AtomicUsize,
    has_started_checks: AtomicBool,
    check_task: Mutex<Option<CheckTask>>,
}

#[derive(Debug)]
struct FailedRequest {
    /// In milliseconds since [`Health::epoch`].
    time: u64,
    /// Whether the endpoint sent a response.
    has_response: bool,
}

/// The task that runs active checks. It is aborted when its [`Health`] is dropped.
#[derive(Debug)]
struct CheckTask(JoinHandle<()>);

impl Drop for CheckTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Held by the task that runs active checks. That task is dropped with its runtime, and the
/// endpoint's next request must then start another.
struct RunningChecks(Weak<Health>);

impl Drop for RunningChecks {
    fn drop(&mut self) {
        if let Some(health) = self.0.upgrade() {
            health.has_started_checks.store(false, Relaxed);
        }
    }
}

impl Health {
    /// Creates the state of an endpoint, which is healthy until a check fails. `probe` describes
    /// how active checks connect. They start when the endpoint is added to its service or, outside
    /// a tokio runtime, on the first request.
    ///
    /// `previous` is the state from before a configuration change. Its results carry over for the
    /// kinds of check that remain enabled, so that the change does not send requests to a broken
    /// endpoint.
    pub(super) fn new(
        config: HealthConfig,
        names: Option<Names>,
        probe: Probe,
        previous: Option<&Self>,
    ) -> Arc<Self> {
        let unhealthy =
            config.active.is_some() && previous.is_some_and(|o| o.unhealthy.load(Relaxed));
        let mut ejected_until = 0;
        if let Some(previous) = previous
            && let Some(passive) = &config.passive
            && passive.max_ejected > 0.0
        {
            let previous_until = previous.ejected_until.load(Relaxed);
            let remaining = previous_until.saturating_sub(previous.now());
            ejected_until = remaining.min(passive.eject_for.as_millis() as u64);
        }
        // The old settings may have caused the failures, so one success with the new settings is
        // enough.
        let streak = match &config.active {
            Some(active) if unhealthy => i64::from(active.healthy) - 1,
            _ => 0,
        };
        let active = config.active.as_ref();
        let must_pass = active.is_some_and(|active| probe.is_http_for_tcp(active));
        let was_checked =
            previous.is_some_and(|previous| previous.must_pass && !previous.awaits_first_check());
        Arc::new(Self {
            must_pass,
            awaits_first_check: AtomicBool::new(must_pass && !was_checked),
            config,
            names,
            epoch: Instant::now(),
            unhealthy: AtomicBool::new(unhealthy),
            check_failure: Mutex::new(previous.and_then(|o| o.check_failure.lock().clone())),
            tier: AtomicUsize::new(0),
            streak: AtomicI64::new(streak),
            ejected_until: AtomicU64::new(ejected_until),
            failures: Mutex::default(),
            checks_end_ejection: AtomicBool::new(
                previous.is_some_and(|o| o.checks_end_ejection.load(Relaxed)),
            ),
            had_outage: AtomicBool::new(previous.is_some_and(|o| o.had_outage.load(Relaxed))),
            probe,
            listings: AtomicUsize::new(0),
            has_started_checks: AtomicBool::new(false),
            check_task: Mutex::new(None),
        })
    }

    pub(super) fn config(&self) -> &HealthConfig {
        &self.config
    }

    /// Updates the tier, which can change without resetting the endpoint's health.
    pub(super) fn set_tier(&self, tier: usize) {
        self.tier.store(tier, Relaxed);
    }

    /// Returns the failure reason if active checks have marked the endpoint unhealthy.
    pub(super) fn unhealthy_reason(&self) -> Option<String> {
        if !self.unhealthy.load(Relaxed) {
            return None;
        }
        self.check_failure.lock().clone()
    }

    /// Starts the active checks if they are enabled. While they run, a call costs one atomic load.
    pub(super) fn start_checks(self: &Arc<Self>) {
        if self.has_started_checks.load(Relaxed) {
            return;
        }
        let Some(active) = &self.config.active else {
            return self.has_started_checks.store(true, Relaxed);
        };
        if let Some(runtime) = background_runtime()
            && !self.has_started_checks.swap(true, Relaxed)
        {
            let running = RunningChecks(Arc::downgrade(self));
            let checks = probe::run(Arc::downgrade(self), active.clone(), self.probe.clone());
            let task = async move {
                let _running = running;
                checks.await;
            };
            *self.check_task.lock() = Some(CheckTask(runtime.spawn(task)));
        }
    }

    /// Returns whether the endpoint is neither unhealthy nor ejected. Reads the clock only after an
    /// ejection.
    pub(super) fn is_healthy(&self) -> bool {
        !self.unhealthy.load(Relaxed) && !self.is_ejected()
    }

    pub(super) fn awaits_first_check(&self) -> bool {
        self.awaits_first_check.load(Acquire)
    }

    /// Returns whether the endpoint must not be used, even if no other endpoint is healthy.
    pub(super) fn is_excluded(&self) -> bool {
        self.must_pass && (self.awaits_first_check() || self.unhealthy.load(Relaxed))
    }

    /// Returns whether the endpoint became unhealthy or was ejected since the last call, even if it
    /// has recovered.
    pub(super) fn take_was_unhealthy(&self) -> bool {
        self.had_outage.load(Relaxed) && self.had_outage.swap(false, Relaxed)
    }

    /// Whether passive checks have ejected the endpoint.
    pub(super) fn is_ejected(&self) -> bool {
        let until = self.ejected_until.load(Relaxed);
        if until == 0 {
            return false;
        }
        if self.now() < until {
            return true;
        }
        let cleared = self
            .ejected_until
            .compare_exchange(until, 0, Relaxed, Relaxed);
        if cleared.is_ok() {
            self.log("back", None);
        }
        false
    }

    /// Returns the label for statistics: `healthy`, `unhealthy` (by active checks) or `ejected` (by
    /// passive checks).
    pub(super) fn state_label(&self) -> &'static str {
        if self.unhealthy.load(Relaxed) {
            "unhealthy"
        } else if self.is_ejected() {
            "ejected"
        } else {
            "healthy"
        }
    }

    /// Records a failed request, with or without a response. Returns true if [`Self::eject`] should
    /// be called.
    pub(super) fn record_request_failure(&self, has_response: bool) -> bool {
        let Some(passive) = &self.config.passive else {
            return false;
        };
        let now = self.now();
        let window = passive.window.as_millis() as u64;
        let mut failures = self.failures.lock();
        failures.push_back(FailedRequest {
            time: now,
            has_response,
        });
        while failures.len() > passive.failures as usize
            || failures
                .front()
                .is_some_and(|oldest| oldest.time + window < now)
        {
            failures.pop_front();
        }
        failures.len() == passive.failures as usize && !self.is_ejected()
    }

    /// Ejects the endpoint for a while, unless the maximum number of endpoints is ejected already.
    pub(super) fn eject<'a>(&self, siblings: impl Iterator<Item = &'a Self>) {
        // The lock keeps concurrent ejections from exceeding the maximum. It can be global because
        // ejections are rare.
        static EJECTING: Mutex<()> = Mutex::new(());
        let Some(passive) = &self.config.passive else {
            return;
        };
        let _guard = EJECTING.lock();
        if self.is_ejected() || !self.may_be_ejected(passive, siblings) {
            return;
        }
        let time = passive.eject_for.as_millis() as u64;
        self.ejected_until.store(self.now() + time.max(1), Relaxed);
        self.had_outage.store(true, Relaxed);
        let failures = std::mem::take(&mut *self.failures.lock());
        let down =
            failures.iter().all(|failure| !failure.has_response) || self.streak.load(Relaxed) < 0;
        self.checks_end_ejection.store(down, Relaxed);
        // Reset the success streak, so that only checks that pass from now on can end this
        // ejection.
        let _ = self
            .streak
            .try_update(Relaxed, Relaxed, |streak| Some(streak.min(0)));
        self.log(
            "ejected",
            Some(&format!("{} requests failed", passive.failures)),
        );
    }

    /// Returns whether `max_ejected` allows the ejection. The limit exists to preserve capacity, so
    /// it applies per tier, and only if no fallback tier has a healthy endpoint.
    fn may_be_ejected<'a>(
        &self,
        passive: &PassiveConfig,
        siblings: impl Iterator<Item = &'a Self>,
    ) -> bool {
        if passive.max_ejected <= 0.0 {
            return false;
        }
        let own_tier = self.tier.load(Relaxed);
        // Always eject an unresponsive fallback endpoint. It would divert traffic from ejected
        // endpoints in preferred tiers, which may still serve some requests.
        if own_tier > 0
            && self
                .failures
                .lock()
                .iter()
                .all(|failure| !failure.has_response)
        {
            return true;
        }
        let mut all = 0;
        let mut ejected = 0;
        for sibling in siblings {
            let tier = sibling.tier.load(Relaxed);
            if tier > own_tier && sibling.is_healthy() {
                return true;
            }
            if tier == own_tier {
                all += 1;
                ejected += usize::from(sibling.is_ejected());
            }
        }
        ejected < (f64::from(all) * passive.max_ejected).floor() as usize
    }

    /// Records the result of an active check.
    fn record_check(&self, active: &ActiveConfig, result: Result<(), String>) {
        let passed = result.is_ok();
        let next_streak = |streak: i64| {
            if passed {
                Some(streak.max(0) + 1)
            } else {
                Some(streak.min(0) - 1)
            }
        };
        let streak = self.streak.try_update(Relaxed, Relaxed, next_streak);
        let streak = streak.ok().and_then(next_streak).unwrap_or_default();
        let reached_threshold = if self.awaits_first_check() {
            true
        } else if passed {
            streak >= i64::from(active.healthy)
        } else {
            -streak >= i64::from(active.unhealthy)
        };
        if let Err(reason) = &result {
            *self.check_failure.lock() = Some(reason.clone());
            self.checks_end_ejection.store(true, Relaxed);
        }
        let may_end_ejection =
            passed && reached_threshold && self.checks_end_ejection.load(Relaxed);
        let ended_ejection = may_end_ejection && self.ejected_until.swap(0, Relaxed) != 0;
        let changed = reached_threshold && self.unhealthy.swap(!passed, Relaxed) == passed;
        self.awaits_first_check.store(false, Release);
        if changed || ended_ejection {
            self.had_outage.fetch_or(!passed, Relaxed);
            let state = if passed { "back" } else { "unhealthy" };
            self.log(state, result.err().as_deref());
        }
    }

    fn log(&self, state: &str, reason: Option<&str>) {
        let name = |at: usize| self.names.as_ref().map(|names| &*names[at]);
        let namespace = name(0);
        let upstream = name(1);
        let endpoint = name(2);
        if state == "back" {
            tracing::info!(namespace, upstream, endpoint, "endpoint is healthy again");
        } else {
            tracing::warn!(
                namespace,
                upstream,
                endpoint,
                state,
                reason,
                "endpoint gets no requests"
            );
        }
    }

    fn log_proxy_failure(&self, reason: &str) {
        let name = |at: usize| self.names.as_ref().map(|names| &*names[at]);
        tracing::warn!(
            namespace = name(0),
            upstream = name(1),
            endpoint = name(2),
            reason,
            "health check cannot pass the outbound proxy"
        );
    }

    fn now(&self) -> u64 {
        self.epoch.elapsed().as_millis() as u64
    }
}

/// Returns the error's cause for the log, because its own message is written for clients.
fn describe_cause(error: &Error) -> String {
    error
        .error_chain()
        .unwrap_or_else(|| error.detail().to_owned())
}
