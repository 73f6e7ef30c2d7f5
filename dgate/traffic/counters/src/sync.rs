//! The background thread that synchronizes rate limit counters (*counts*) with Redis. It sends one
//! batch at a time, containing the local changes since the previous batch and the *queries* that
//! requests are waiting for. After a failure, requests use local counts until a new connection
//! responds within the timeout.
//!
//! Batches have sequence numbers, and each reply includes the number of the last batch that Redis
//! applied before. A number above `last_confirmed` means that only a reply was lost. A lower number
//! means that Redis has lost data, so the counts are restored from the local copy.

use crate::backlog::{Backlog, SessionPosition};
use crate::batch::{Batch, Reply, Update, UpdateResult};
use crate::counts::build_grant;
use crate::report_watch::ReportWatch;
use crate::server::{Connection, Server};
use crate::{Query, Shared};
use dgate_core::BoxError;
use dgate_core::internal::quota::unix_seconds;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::mpsc::Receiver;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const LOG_TARGET: &str = "dgate::counters";

/// The maximum number of queries per batch, and separately of background updates. A batch blocks
/// Redis while it runs.
const MAX_BATCH: usize = 512;

/// How long changes are accumulated when no request is waiting.
const BATCH_INTERVAL: Duration = Duration::from_millis(50);

/// The interval between an idle gateway's heartbeat batches, and between connection attempts.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// How often the server's eviction policy and usage report are checked, and the counts of closed
/// periods are dropped.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the thread. A task would not work, because the workers' runtimes stop before the last
/// charge is sent.
pub(crate) fn start(
    server: Server,
    shared: Arc<Shared>,
    queries: Receiver<Query>,
) -> io::Result<JoinHandle<Backlog>> {
    let mut session = Session {
        server,
        shared: shared.clone(),
        gateway_id: getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?,
        gateway_count: 1,
        sequence: 0,
        last_confirmed: 0,
        last_replied: 0,
        unconfirmed: Vec::new(),
        report_watch: ReportWatch::default(),
        disconnected_on_info: false,
        skips_info: false,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let run = move || {
        runtime.block_on(async {
            tokio::select! {
                () = session.run(queries) => {}
                () = shared.stop.notified() => {}
            }
        });
        // A DNS lookup must not delay the shutdown.
        runtime.shutdown_background();
        session.into_backlog()
    };
    std::thread::Builder::new()
        .name("dgate-counters".to_owned())
        .spawn(run)
}

/// What a batch contains.
#[derive(Clone, Copy)]
enum Contents {
    Nothing,
    Unconfirmed,
}

/// State that persists across reconnects.
struct Session {
    server: Server,
    shared: Arc<Shared>,
    /// The random ID of this process.
    gateway_id: u64,
    /// The number of gateways that share the counters.
    gateway_count: u64,
    /// The sequence number of the last batch sent.
    sequence: u64,
    /// The sequence number of the last batch that Redis is known to have applied.
    last_confirmed: u64,
    /// The last batch with a reply. Empty batches count, so an idle gateway also notices data loss.
    last_replied: u64,
    /// The updates of the batch that is in flight, or that received no reply.
    unconfirmed: Vec<Update>,
    report_watch: ReportWatch,
    /// Makes the next connection skip `INFO`, because some proxies disconnect on unsupported
    /// commands.
    disconnected_on_info: bool,
    /// Whether the current connection skips `INFO`.
    skips_info: bool,
}

impl Session {
    /// Collects the changes that Redis has not confirmed.
    fn into_backlog(self) -> Backlog {
        let mut backlog = Backlog::new();
        let mut position = SessionPosition {
            gateway_id: self.gateway_id,
            sequence: self.sequence,
            last_confirmed: self.last_confirmed,
        };
        backlog.push(position, self.unconfirmed);
        let mut has_more = true;
        while has_more {
            let mut updates = Vec::new();
            has_more = self.shared.counts.take_due(MAX_BATCH, &mut updates);
            position = SessionPosition {
                gateway_id: position.gateway_id.wrapping_add(1),
                ..SessionPosition::default()
            };
            backlog.push(position, updates);
        }
        backlog
    }

    async fn run(&mut self, mut queries: Receiver<Query>) {
        let mut next_attempt = Instant::now();
        // At startup, requests wait for the connection, because no counts are cached yet.
        let mut connect_wait = self.server.timeout;
        loop {
            let connected = tokio::select! {
                connected = self.connect_at(next_attempt) => connected,
                () = drop_queries_after(connect_wait, &mut queries) => return,
            };
            connect_wait = Duration::ZERO;
            next_attempt = Instant::now() + PROBE_INTERVAL;
            let served = match connected {
                Ok(connection) => self.serve(connection, &mut queries).await,
                Err(error) => Err(error),
            };
            match served {
                Ok(()) => return,
                Err(error) => self.report_failure(&error),
            }
        }
    }

    /// Connects at `time`, and determines whether the last batch was applied.
    async fn connect_at(&mut self, time: Instant) -> Result<Connection, BoxError> {
        sleep_until(time).await;
        self.drop_closed_periods();
        let mut connection = self.server.connect().await?;
        self.skips_info = std::mem::take(&mut self.disconnected_on_info);
        if let Err(error) = self.inspect(&mut connection).await {
            self.disconnected_on_info = error.is::<redis::RedisError>();
            return Err(error);
        }
        let reply = self.send(&mut connection, Contents::Nothing).await?;
        self.reconcile(&reply);
        *self.shared.connection.lock() = Some(connection.commands.clone());
        Ok(connection)
    }

    /// Reads the server's clock and its eviction and persistence settings for status reports.
    async fn inspect(&self, connection: &mut Connection) -> Result<(), BoxError> {
        if self.skips_info {
            return Ok(());
        }
        let info = self.server.inspect(connection).await?;
        *self.shared.eviction_policy.lock() = info.eviction_policy;
        let now = unix_seconds();
        let started = now.saturating_sub(info.uptime_seconds);
        let mut durability = self.shared.durability.lock();
        durability.volatile_since = info.is_volatile.then_some(started);
        durability.clock_offset = info.unix_seconds.map(|server| now as i64 - server);
        Ok(())
    }

    fn drop_closed_periods(&self) {
        self.shared
            .counts
            .drop_closed(unix_seconds(), &self.unconfirmed);
    }

    /// Sends batches until the store is dropped and all changes are flushed.
    async fn serve(
        &mut self,
        mut connection: Connection,
        queries: &mut Receiver<Query>,
    ) -> Result<(), BoxError> {
        let mut is_first = true;
        let mut waiting = Vec::new();
        let mut sent_at = Instant::now();
        let mut has_more = true;
        let mut inspected_at = Instant::now();
        loop {
            let delay = if has_more {
                Duration::ZERO
            } else {
                BATCH_INTERVAL
            };
            if waiting.is_empty() {
                let _ = timeout(delay, queries.recv_many(&mut waiting, MAX_BATCH)).await;
            }
            let is_last = queries.is_closed();
            self.shared.is_sending.store(true, SeqCst);
            let mut updates: Vec<_> = waiting.iter().map(|query| self.update_for(query)).collect();
            has_more = self.shared.counts.take_due(MAX_BATCH, &mut updates);
            if !updates.is_empty() || sent_at.elapsed() >= PROBE_INTERVAL {
                sent_at = Instant::now();
                let Some(counts) = self.apply(&mut connection, updates).await? else {
                    continue;
                };
                for (query, result) in waiting.drain(..).zip(counts) {
                    complete_query(query, result);
                }
            }
            self.shared.is_sending.store(false, SeqCst);
            // Report recovery only now, because Redis may handle an empty batch in time but time
            // out on the backlog.
            if is_first {
                is_first = false;
                self.report_success();
            }
            if is_last && !has_more {
                return Ok(());
            }
            if inspected_at.elapsed() >= MAINTENANCE_INTERVAL {
                inspected_at = Instant::now();
                self.drop_closed_periods();
                self.report_watch.probe(&self.shared.counts, unix_seconds());
                self.inspect(&mut connection).await?;
            }
        }
    }

    fn update_for(&self, query: &Query) -> Update {
        match *query {
            Query::Load(account, _) => self.shared.counts.take_update(account),
            Query::Claim(mut claim, _) => {
                // Divide the tokens reserved for future requests evenly among the gateways.
                claim.spare /= self.gateway_count;
                self.shared.counts.take_update_for(claim)
            }
        }
    }

    /// Sends updates and caches the results. Returns `None` if Redis has lost data, in which case
    /// the caller must rebuild the batch so that it restores the counts.
    async fn apply(
        &mut self,
        connection: &mut Connection,
        updates: Vec<Update>,
    ) -> Result<Option<Vec<UpdateResult>>, BoxError> {
        self.unconfirmed = updates;
        let reply = self.send(connection, Contents::Unconfirmed).await?;
        if reply.last_applied < self.last_confirmed {
            self.reconcile(&reply);
            return Ok(None);
        }
        if !self.unconfirmed.is_empty() {
            self.last_confirmed = self.sequence;
        }
        if !reply.report_error.is_empty() {
            *self.shared.report_failure.lock() = Some(reply.report_error);
        } else if self.unconfirmed.iter().any(Update::changes_report) {
            *self.shared.report_failure.lock() = None;
        }
        for (update, result) in self.unconfirmed.drain(..).zip(&reply.counts) {
            self.shared.counts.confirm(update.key, *result);
            self.report_watch
                .observe(&update, *result, &self.shared.counts);
        }
        Ok(Some(reply.counts))
    }

    async fn send(
        &mut self,
        connection: &mut Connection,
        contents: Contents,
    ) -> Result<Reply, BoxError> {
        self.sequence += 1;
        let batch = Batch {
            gateway_id: self.gateway_id,
            sequence: self.sequence,
            last_confirmed: self.last_confirmed,
            updates: match contents {
                Contents::Nothing => &[],
                Contents::Unconfirmed => &self.unconfirmed,
            },
            now: unix_seconds(),
        };
        let reply = self.server.send(connection, &batch).await?;
        if reply.last_received < self.last_replied {
            self.shared.durability.lock().lost_at = Some(unix_seconds());
        }
        self.last_replied = self.sequence;
        self.gateway_count = reply.gateway_count.max(1);
        Ok(reply)
    }

    /// Requeues the changes that Redis is missing, without applying any change twice.
    fn reconcile(&mut self, reply: &Reply) {
        let unconfirmed = std::mem::take(&mut self.unconfirmed);
        if reply.last_applied <= self.last_confirmed {
            for update in &unconfirmed {
                self.shared.counts.requeue(update);
            }
        }
        if reply.last_applied < self.last_confirmed {
            tracing::warn!(target: LOG_TARGET, server = self.server.name(), "Redis has lost counts: restoring them from the local copy");
            self.shared.counts.schedule_restore();
        }
        self.last_confirmed = reply.last_applied;
    }

    fn report_success(&self) {
        self.shared.is_disconnected.store(false, SeqCst);
        *self.shared.failure.lock() = None;
        tracing::info!(target: LOG_TARGET, server = self.server.name(), "limits are counted in Redis");
    }

    fn report_failure(&self, error: &BoxError) {
        *self.shared.connection.lock() = None;
        let has_unconfirmed = !self.unconfirmed.is_empty();
        self.shared.is_sending.store(has_unconfirmed, SeqCst);
        let server = self.server.name();
        let error = self.server.explain(error);
        *self.shared.failure.lock() = Some(format!("{server}: {error}"));
        if !self.shared.is_disconnected.swap(true, SeqCst) {
            tracing::warn!(target: LOG_TARGET, server, error, "Redis is unavailable: counting locally until the connection is restored");
        }
    }
}

fn complete_query(query: Query, result: UpdateResult) {
    match query {
        Query::Claim(claim, sender) => {
            let _ = sender.send(build_grant(&claim, result.tokens, result.amount));
        }
        Query::Load(_, sender) => {
            let _ = sender.send(());
        }
    }
}

/// Drops all queries after a delay, so that requests fall back to local counts. Returns when the
/// store is dropped.
async fn drop_queries_after(connect_wait: Duration, queries: &mut Receiver<Query>) {
    sleep(connect_wait).await;
    while queries.recv().await.is_some() {}
}
