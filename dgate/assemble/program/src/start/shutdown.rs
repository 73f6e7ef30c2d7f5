//! The graceful shutdown of `run` and `serve`, in this order:
//!
//! 1. `/readyz` returns 503, but the proxy accepts connections until load balancers notice.
//! 2. A cluster node hands over its tasks.
//! 3. The listeners close, and requests in flight, their `waitUntil` and scheduled runs finish.
//! 4. The Admin API, the cluster and the storage close. They close earlier if the next process
//!    waits for the storage.
//! 5. Usage and records that the storage or Redis did not get are left in files for the next process.
//!
//! SIGINT skips all remaining waits.

use super::optional_parts::OptionalParts;
use super::signals::Trigger;
use dgate_control::Ledger;
use dgate_gateway::Gateway;
use dgate_model::config::ProxyConfig;
use dgate_server::Server;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::future::pending;
use std::pin::pin;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const LOG_TARGET: &str = "dgate::start::shutdown";

/// Maximum time to wait for clients that poll `/readyz`.
const MAX_DELAY: Duration = Duration::from_secs(10);
/// Grace period for requests that a load balancer sent before it received the 503.
const TRANSIT_TIME: Duration = Duration::from_millis(500);
/// How long plugins may take to write their last records.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Replaces `SAVE_TIMEOUT` while the storage is slow but available. A write that coincides with a
/// leadership transfer takes seconds.
const SLOW_SAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long plugins may take to write those records to files instead. They retry once a second.
const DEFERRED_SAVE_TIMEOUT: Duration = Duration::from_millis(1500);

/// The minimum drain time left when a long `proxy.drain_delay` uses up the default timeout.
const MIN_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long workers may take to exit after their connections are closed.
const WORKER_EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Time allowed for process exit after the default timeout, chosen to keep the total under 30 s.
const EXIT_TIMEOUT: Duration = Duration::from_millis(3500);
/// How long requests in flight may still use the storage while another process waits for it. That
/// process cannot serve without the storage, and an event stream may stay open until
/// `proxy.shutdown_timeout`.
const HANDOVER_GRACE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The components of a running gateway that need to be shut down.
pub(super) struct Shutdown {
    pub(super) gateway: Gateway,
    pub(super) server: Server,
    /// How long connections are still accepted. `None`: until the clients that poll `/readyz` have
    /// seen the 503.
    pub(super) delay: Option<Duration>,
    pub(super) parts: OptionalParts,
}

/// Whether SIGINT has arrived during the shutdown.
struct Interrupt(watch::Receiver<bool>);

impl Interrupt {
    fn has_arrived(&self) -> bool {
        *self.0.borrow()
    }

    /// Returns `None` if SIGINT arrives first.
    async fn race<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut arrived = self.0.clone();
        tokio::select! {
            biased;
            _ = arrived.wait_for(|arrived| *arrived) => None,
            done = work => Some(done),
        }
    }
}

impl Shutdown {
    /// Runs the shutdown sequence. Returns the process exit deadline, if any.
    ///
    /// The future is boxed, because its type nests so deeply that an application that awaits `serve`
    /// would exceed the compiler's recursion limit.
    pub(super) fn run(self, sigint: &mut Trigger) -> BoxFuture<'_, Option<Instant>> {
        self.run_with_interrupt(sigint).boxed()
    }

    async fn run_with_interrupt(self, sigint: &mut Trigger) -> Option<Instant> {
        let (arrived, interrupt) = watch::channel(false);
        let listen = async {
            if sigint.recv().await.is_some() {
                tracing::warn!(target: LOG_TARGET, "SIGINT forces an immediate shutdown");
                arrived.send_replace(true);
            }
            pending().await
        };
        tokio::select! {
            deadline = self.run_steps(Interrupt(interrupt)) => deadline,
            never = listen => never,
        }
    }

    /// Runs the steps listed in the module documentation.
    async fn run_steps(mut self, interrupt: Interrupt) -> Option<Instant> {
        let started_at = Instant::now();
        // Step 1: report that the gateway is not ready, and give load balancers time to notice.
        self.parts.announce_stop();
        self.server.drain().announce();
        let ledger = self.gateway.control().ledger();
        let delay = async {
            tokio::select! {
                biased;
                () = wait_for_successor(ledger) => {}
                () = self.wait_for_load_balancers(started_at) => {}
            }
        };
        interrupt.race(delay).await;
        #[cfg(feature = "js")]
        let scheduled_runs = self.gateway.control().end_schedules();
        #[cfg(not(feature = "js"))]
        let scheduled_runs = async {};
        // Step 2: transfer this node's cluster tasks to other nodes.
        interrupt.race(self.parts.hand_over()).await;
        // Step 3: drain connections and background work.
        self.gateway.control().broadcasts().announce_stop();
        let (limit, deadline) = match self.gateway.settings().shutdown_timeout {
            // Elapsed time counts only against the default timeout. An operator who sets another
            // value also controls when SIGKILL is sent.
            default if default == ProxyConfig::SHUTDOWN_TIMEOUT.get() => {
                let limit = default
                    .saturating_sub(started_at.elapsed())
                    .max(MIN_DRAIN_TIMEOUT);
                let limit = Duration::from_millis(limit.as_millis() as u64);
                (limit, Some(Instant::now() + limit + EXIT_TIMEOUT))
            }
            configured => (configured, None),
        };
        tracing::info!(target: LOG_TARGET, connections = self.server.connections(), ?limit, "draining");
        let scheduled_runs = wait_for_scheduled_runs(scheduled_runs, limit, &interrupt);
        let hooks = wait_for_hooks(
            &self.server,
            Some(self.gateway.control()),
            limit,
            &interrupt,
        );
        let connections = drain_connections(self.server, limit, &interrupt);
        let mut drained = pin!(async {
            tokio::join!(hooks, connections, scheduled_runs);
        });
        let has_successor = tokio::select! {
            () = &mut drained => false,
            () = async { wait_for_successor(ledger).await; sleep(HANDOVER_GRACE).await } => true,
        };
        let control = self.gateway.control();
        let may_wait_longer = || !has_successor && !self.parts.lacks_majority();
        interrupt
            .race(wait_for_plugin_flush(control, deadline, may_wait_longer))
            .await;
        // Step 4: close everything else. The other listeners stop after the proxy, so that
        // `/readyz` returns 503 during shutdown, and before the storage is released, because the
        // next process needs their ports. The cluster must outlive the last request, which may
        // write documents.
        control.begin_deferring();
        self.parts.end().await;
        if let Err(error) = ledger.close() {
            tracing::error!(target: LOG_TARGET, %error, "cannot close the storage properly");
        }
        if has_successor {
            tracing::info!(target: LOG_TARGET, "released the storage for the next process");
            drained.await;
        }
        // Step 5: leave what is still unsaved in files.
        let deferred = wait_for_deferred_records(control, has_successor);
        if interrupt.race(deferred).await == Some(false) {
            tracing::warn!(target: LOG_TARGET, "recent budget usage may not be saved");
        }
        let for_thread = control.clone();
        let _ = dgate_model::blocking::spawn_blocking(move || for_thread.end_deferring()).await;
        tracing::info!(target: LOG_TARGET, "stopped");
        if interrupt.has_arrived() {
            Some(Instant::now() + WORKER_EXIT_TIMEOUT)
        } else {
            deadline
        }
    }

    /// Waits while load balancers may still send new connections.
    async fn wait_for_load_balancers(&self, started_at: Instant) {
        if let Some(delay) = self.delay {
            if !delay.is_zero() {
                tracing::info!(target: LOG_TARGET, ?delay, "not ready, but still accepting connections");
                sleep(delay).await;
            }
            return;
        }
        let pollers = self.parts.unaware_pollers(started_at);
        if pollers == 0 {
            return;
        }
        tracing::info!(target: LOG_TARGET, pollers, "not ready, but still accepting connections");
        let pollers_notified = async {
            while self.parts.unaware_pollers(started_at) > 0 {
                sleep(POLL_INTERVAL).await;
            }
            sleep(TRANSIT_TIME).await;
        };
        let _ = timeout(MAX_DELAY, pollers_notified).await;
        if let pollers @ 1.. = self.parts.unaware_pollers(started_at) {
            tracing::warn!(
                target: LOG_TARGET,
                pollers,
                "closing the listeners before all clients that poll /readyz have seen the shutdown: let them poll \
                 more often, or set proxy.drain_delay"
            );
        }
    }
}

/// Shuts down a server whose gateway keeps running: step 3 alone, without scheduled runs.
pub(crate) async fn drain_server(server: Server, limit: Duration) {
    let (_never_sent, receiver) = watch::channel(false);
    let interrupt = Interrupt(receiver);
    let hooks = wait_for_hooks(&server, None, limit, &interrupt);
    tokio::join!(hooks, server.shutdown(limit));
}

/// Closes the listeners, and waits for the connections for at most `limit`.
async fn drain_connections(server: Server, limit: Duration, interrupt: &Interrupt) {
    let drain = server.drain();
    // A stalled worker must not keep the process alive.
    let mut closed = pin!(timeout(
        limit.saturating_add(WORKER_EXIT_TIMEOUT),
        server.shutdown(limit)
    ));
    match interrupt.race(&mut closed).await {
        Some(Ok(())) => {}
        Some(Err(_)) => tracing::warn!(target: LOG_TARGET, "a worker has not ended in time"),
        None => {
            if let connections @ 1.. = drain.open() {
                tracing::warn!(target: LOG_TARGET, connections, "closing unfinished connections");
            }
            drain.force();
            // The workers still write the access records.
            let _ = timeout(WORKER_EXIT_TIMEOUT, closed).await;
        }
    }
}

/// Waits for at most `limit` until `runs` completes.
async fn wait_for_scheduled_runs(
    runs: impl Future<Output = ()>,
    limit: Duration,
    interrupt: &Interrupt,
) {
    let mut runs = pin!(runs);
    let has_ended = (&mut runs).now_or_never().is_some()
        || matches!(interrupt.race(timeout(limit, runs)).await, Some(Ok(())));
    if !has_ended {
        tracing::warn!(target: LOG_TARGET, "scheduled runs are cut off by the shutdown");
    }
}

/// Keeps the workers alive for at most `limit`, until completion hooks and `waitUntil` tasks end.
fn wait_for_hooks<'a>(
    server: &Server,
    control: Option<&'a dgate_control::Control>,
    limit: Duration,
    interrupt: &'a Interrupt,
) -> impl Future<Output = ()> + use<'a> {
    let drain = server.drain();
    let workers = drain.hold();
    async move {
        let has_background_work = || {
            drain.has_background_work()
                || control.is_some_and(|control| control.has_background_work())
        };
        let finished = async {
            // An open connection may still start more background work.
            while drain.open() > 0 || has_background_work() {
                sleep(POLL_INTERVAL).await;
            }
        };
        let has_finished = matches!(interrupt.race(timeout(limit, finished)).await, Some(Ok(())));
        if !has_finished && drain.open() == 0 && has_background_work() {
            tracing::warn!(target: LOG_TARGET, "unfinished hooks or `waitUntil` tasks are cut off by the shutdown");
        }
        drop(workers);
    }
}

/// Waits until plugins have saved their records and sent their counters, or until a timeout.
async fn wait_for_plugin_flush(
    control: &dgate_control::Control,
    exit_deadline: Option<Instant>,
    may_wait_for_storage: impl Fn() -> bool,
) {
    let started_at = Instant::now();
    let quota = control.quota();
    loop {
        // `None` while a change is being compiled.
        let has_plugin_records = control.plugin_host().map(|host| host.has_unsaved_changes());
        let has_records =
            has_plugin_records == Some(true) || quota.metering().table.has_unsaved_changes();
        let unflushed_store = quota.store().filter(|store| store.has_unsent_changes());
        if has_plugin_records.is_some() && !has_records && unflushed_store.is_none() {
            return;
        }
        let can_write = has_records && may_wait_for_storage();
        let can_send = unflushed_store.is_some_and(|store| store.failure().is_none());
        let has_time =
            exit_deadline.is_none_or(|deadline| Instant::now() + EXIT_TIMEOUT < deadline);
        let limit = if has_time && (can_write || can_send) {
            SLOW_SAVE_TIMEOUT
        } else {
            SAVE_TIMEOUT
        };
        if started_at.elapsed() >= limit {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until plugins have written their last records to files. Returns whether they have.
/// Only requests that `outlived_storage` can have added counters for Redis.
async fn wait_for_deferred_records(
    control: &dgate_control::Control,
    outlived_storage: bool,
) -> bool {
    let has_records = || {
        control
            .plugin_host()
            .is_none_or(|host| host.has_unsaved_changes())
    };
    let has_counters = || {
        control
            .quota()
            .store()
            .is_some_and(|store| store.has_unsent_changes())
    };
    let flushed = async {
        while has_records() || (outlived_storage && has_counters()) {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(DEFERRED_SAVE_TIMEOUT, flushed).await.is_ok() || !has_records()
}

/// Waits until a replacement gateway process requests the storage lock.
async fn wait_for_successor(ledger: &Ledger) {
    while !ledger.is_lock_requested() {
        sleep(POLL_INTERVAL).await;
    }
}
