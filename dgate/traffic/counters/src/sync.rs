//! The thread that talks to the Redis server. It sends one batch at a time, with all questions and changes since the last
//! one. After a failure, no request waits until a new connection has answered in time.

use crate::batch::{Batch, Reply, Update, Updated};
use crate::counts::grant;
use crate::report_watch::ReportWatch;
use crate::server::{Connection, Server};
use crate::{Question, Shared};
use dgate_core::BoxError;
use dgate_core::internal::quota::Calendar;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::sync::mpsc::Receiver;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const LOG_TARGET: &str = "dgate::counters";

/// Maximum number of questions in a batch, and of other updates. The server does nothing else during a batch.
const MAX_BATCH: usize = 512;

/// How long changes are collected if no request waits.
const PAUSE: Duration = Duration::from_millis(50);

/// The time between the empty batches of an idle gateway, and between attempts to connect.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// How often the server's eviction policy and usage report are checked, and the counts of closed periods are dropped.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Not a task, because the runtimes of the workers end before the last charge is sent.
pub(crate) fn start(
    server: Server,
    shared: Arc<Shared>,
    questions: Receiver<Question>,
) -> io::Result<()> {
    let session = Session {
        server,
        shared,
        gateway: getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?,
        gateways: 1,
        number: 0,
        confirmed: 0,
        answered: 0,
        unconfirmed: Vec::new(),
        calendar: Calendar::default(),
        report_watch: ReportWatch::default(),
        was_closed_at_info: false,
        skips_info: false,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    std::thread::Builder::new()
        .name("dgate-counters".to_owned())
        .spawn(move || runtime.block_on(session.run(questions)))?;
    Ok(())
}

/// What outlasts a connection. [`Batch`] and [`Reply`] describe the numbers.
struct Session {
    server: Server,
    shared: Arc<Shared>,
    gateway: u64,
    gateways: u64,
    number: u64,
    confirmed: u64,
    /// The last batch with a reply. Empty batches count, so an idle gateway also notices data loss.
    answered: u64,
    /// The updates of a batch that has got no reply.
    unconfirmed: Vec<Update>,
    calendar: Calendar,
    report_watch: ReportWatch,
    /// A proxy may close the connection at a command that it does not support, so the next connection omits `INFO`.
    was_closed_at_info: bool,
    skips_info: bool,
}

impl Session {
    async fn run(mut self, mut questions: Receiver<Question>) {
        let mut next_attempt = Instant::now();
        // The first requests of a gateway wait for its connection, because it knows no counts yet.
        let mut patience = self.server.timeout;
        loop {
            let connected = tokio::select! {
                connected = self.connect_at(next_attempt) => connected,
                () = dismiss_after(patience, &mut questions) => return,
            };
            patience = Duration::ZERO;
            next_attempt = Instant::now() + PROBE_INTERVAL;
            let served = match connected {
                Ok(connection) => self.serve(connection, &mut questions).await,
                Err(error) => Err(error),
            };
            match served {
                Ok(()) => return,
                Err(error) => self.report_failure(&error),
            }
        }
    }

    /// Connects, and finds out what has become of the last batch.
    async fn connect_at(&mut self, time: Instant) -> Result<Connection, BoxError> {
        sleep_until(time).await;
        self.drop_closed_periods();
        let mut connection = self.server.connect().await?;
        self.skips_info = std::mem::take(&mut self.was_closed_at_info);
        if let Err(error) = self.inspect(&mut connection).await {
            self.was_closed_at_info = error.is::<redis::RedisError>();
            return Err(error);
        }
        let reply = self.send(&mut connection, &[]).await?;
        self.reconcile(&reply);
        *self.shared.connection.lock() = Some(connection.commands.clone());
        Ok(connection)
    }

    async fn inspect(&self, connection: &mut Connection) -> Result<(), BoxError> {
        if self.skips_info {
            return Ok(());
        }
        let info = self.server.inspect(connection).await?;
        *self.shared.eviction_policy.lock() = info.eviction_policy;
        let started = self.calendar.now().saturating_sub(info.uptime_seconds);
        self.shared.durability.lock().volatile_since = info.is_volatile.then_some(started);
        Ok(())
    }

    fn drop_closed_periods(&self) {
        self.shared
            .counts
            .drop_closed(self.calendar.now(), &self.unconfirmed);
    }

    /// Returns when the store has been dropped and all is sent.
    async fn serve(
        &mut self,
        mut connection: Connection,
        questions: &mut Receiver<Question>,
    ) -> Result<(), BoxError> {
        let mut is_first = true;
        let mut waiting = Vec::new();
        let mut sent_at = Instant::now();
        let mut has_more = true;
        let mut inspected_at = Instant::now();
        loop {
            let pause = if has_more { Duration::ZERO } else { PAUSE };
            if waiting.is_empty() {
                let _ = timeout(pause, questions.recv_many(&mut waiting, MAX_BATCH)).await;
            }
            let is_last = questions.is_closed();
            self.shared.is_sending.store(true, SeqCst);
            let mut updates: Vec<_> = waiting.iter().map(|one| self.update_for(one)).collect();
            has_more = self.shared.counts.take_due(MAX_BATCH, &mut updates);
            if !updates.is_empty() || sent_at.elapsed() >= PROBE_INTERVAL {
                sent_at = Instant::now();
                let Some(counts) = self.apply(&mut connection, updates).await? else {
                    continue;
                };
                for (question, updated) in waiting.drain(..).zip(counts) {
                    answer(question, updated);
                }
            }
            self.shared.is_sending.store(false, SeqCst);
            // Not earlier, because a server may answer an empty batch in time, but not the backlog.
            if is_first {
                is_first = false;
                self.report_success();
            }
            if is_last && !has_more {
                return Ok(());
            }
            if inspected_at.elapsed() >= UPKEEP_INTERVAL {
                inspected_at = Instant::now();
                self.drop_closed_periods();
                self.report_watch
                    .probe(&self.shared.counts, self.calendar.now());
                self.inspect(&mut connection).await?;
            }
        }
    }

    fn update_for(&self, question: &Question) -> Update {
        match *question {
            Question::Load(account, _) => self.shared.counts.take_update(account),
            Question::Claim(mut claim, _) => {
                claim.spare /= self.gateways;
                self.shared.counts.take_update_for(claim)
            }
        }
    }

    /// Returns `None` if the server has lost data. The updates must then be taken again, with what restores it.
    async fn apply(
        &mut self,
        connection: &mut Connection,
        updates: Vec<Update>,
    ) -> Result<Option<Vec<Updated>>, BoxError> {
        let reply = self.send(connection, &updates).await;
        self.unconfirmed = updates;
        let reply = reply?;
        if reply.applied < self.confirmed {
            self.reconcile(&reply);
            return Ok(None);
        }
        if !self.unconfirmed.is_empty() {
            self.confirmed = self.number;
        }
        if !reply.report_error.is_empty() {
            *self.shared.report_failure.lock() = Some(reply.report_error);
        } else if self.unconfirmed.iter().any(Update::changes_report) {
            *self.shared.report_failure.lock() = None;
        }
        for (update, updated) in self.unconfirmed.drain(..).zip(&reply.counts) {
            self.shared.counts.confirm(update.key, *updated);
            self.report_watch
                .observe(&update, *updated, &self.shared.counts);
        }
        Ok(Some(reply.counts))
    }

    async fn send(
        &mut self,
        connection: &mut Connection,
        updates: &[Update],
    ) -> Result<Reply, BoxError> {
        self.number += 1;
        let batch = Batch {
            gateway: self.gateway,
            number: self.number,
            confirmed: self.confirmed,
            updates,
            now: self.calendar.now(),
        };
        let reply = self.server.send(connection, &batch).await?;
        if reply.received < self.answered {
            self.shared.durability.lock().lost_at = Some(self.calendar.now());
        }
        self.answered = self.number;
        self.gateways = reply.gateways.max(1);
        Ok(reply)
    }

    /// Lets the next batches have what the server lacks, and nothing twice.
    fn reconcile(&mut self, reply: &Reply) {
        let unconfirmed = std::mem::take(&mut self.unconfirmed);
        if reply.applied <= self.confirmed {
            for update in &unconfirmed {
                self.shared.counts.give_back(update);
            }
        }
        if reply.applied < self.confirmed {
            tracing::warn!(target: LOG_TARGET, server = self.server.name(), "Redis has lost counts: this gateway restores those that it knows");
            self.shared.counts.mark_lost();
        }
        self.confirmed = reply.applied;
    }

    fn report_success(&self) {
        self.shared.is_alone.store(false, SeqCst);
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
        if !self.shared.is_alone.swap(true, SeqCst) {
            tracing::warn!(target: LOG_TARGET, server, error, "Redis is unavailable: this gateway counts alone, and tries again");
        }
    }
}

fn answer(question: Question, updated: Updated) {
    match question {
        Question::Claim(claim, sender) => {
            let _ = sender.send(grant(&claim, updated.tokens, updated.amount));
        }
        Question::Load(_, sender) => {
            let _ = sender.send(());
        }
    }
}

/// Leaves all questions to the local copy. Returns when the store has been dropped.
async fn dismiss_after(patience: Duration, questions: &mut Receiver<Question>) {
    sleep(patience).await;
    while questions.recv().await.is_some() {}
}
