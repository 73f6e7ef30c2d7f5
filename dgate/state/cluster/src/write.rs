//! Writes and consistent reads on any node. A change is forwarded to the leader, which compiles and
//! proposes it. The receiving node responds once it has applied the change, so clients can read
//! their own writes on that node.

use super::peers::Recipient;
use super::types::{Command, CommandAction};
use super::wire::{self, ReadIndexResponse, WriteOutcome};
use super::{Cluster, Node, random_id, tasks};
use dgate_control::{Applied, Rejection};
use dgate_core::BoxFuture;
use dgate_ledger::{Entry, Log};
use dgate_model::input::DiagnosticKind;
use dgate_model::input::release_4_0::{self, CHANGE_TOO_LARGE};
use dgate_model::rollout_stats::RolloutStats;
use openraft::ServerState;
use openraft::error::{CheckIsLeaderError, RaftError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

const LOG_TARGET: &str = "dgate::cluster::write";

/// How long the leader waits for a quorum to respond.
const WRITE_TIMEOUT: Duration = Duration::from_millis(2500);

/// A large command gets more time than [`WRITE_TIMEOUT`]: one second for this many bytes, up to
/// [`APPLY_TIMEOUT`].
const MIN_BYTES_PER_SECOND: usize = 256 << 10;

/// The timeout for one step of a change in a healthy cluster. It is long because large changes are
/// slow to compile.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The step timeout for a restore, which can be of any size.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// How long a read waits until this node has applied what the cluster has committed.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

const RETRY_DELAY: Duration = Duration::from_millis(30);

/// Adapts the cluster to the ledger's log interface.
pub(super) struct ClusterLog(pub(super) Arc<Node>);

impl ClusterLog {
    /// Blocks on work in the cluster's runtime, even from a thread that belongs to another runtime.
    fn wait<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Rejection>> + Send + 'static,
    ) -> Result<T, Rejection> {
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        self.0.runtime().spawn(async move {
            let _ = sender.send(work.await);
        });
        receiver.recv().unwrap_or(Err(Rejection::Unconfirmed))
    }

    /// Runs a read in the cluster's runtime, until it completes or the returned future is dropped.
    fn start_read(
        &self,
        read: impl Future<Output = Result<(), Rejection>> + Send + 'static,
    ) -> BoxFuture<Result<(), Rejection>> {
        let _runtime = self.0.runtime().enter();
        let task = tasks::spawn_owned(read);
        Box::pin(async move { task.await.unwrap_or(Err(Rejection::NoQuorum)) })
    }
}

impl Log for ClusterLog {
    fn propose(&self, entry: Entry) -> Result<Applied, Rejection> {
        let cluster = self.0.cluster();
        // Serializing a large entry is slow, so it must not run on the runtime that sends
        // heartbeats.
        let id = random_id();
        let command = command_for(&id, &entry)?;
        self.wait(async move { cluster.propose_command(&id, command, entry).await })
    }

    fn catch_up(&self) -> Result<(), Rejection> {
        let cluster = self.0.cluster();
        self.wait(async move { cluster.catch_up().await })
    }

    fn start_proposal(&self, entry: Entry) -> BoxFuture<Result<Applied, Rejection>> {
        let cluster = self.0.cluster();
        let runtime = self.0.runtime();
        let id = random_id();
        let command = command_for(&id, &entry);
        let task =
            runtime.spawn(async move { cluster.propose_command(&id, command?, entry).await });
        Box::pin(async move { task.await.unwrap_or(Err(Rejection::Unconfirmed)) })
    }

    fn start_catch_up(&self) -> BoxFuture<Result<(), Rejection>> {
        let cluster = self.0.cluster();
        self.start_read(async move { cluster.catch_up().await })
    }

    fn catch_up_for_write(&self) -> BoxFuture<Result<(), Rejection>> {
        let cluster = self.0.cluster();
        self.start_read(async move {
            cluster.check_accepts_writes()?;
            let caught_up =
                cluster.unless_stopping_without_quorum(cluster.apply_committed_for_write());
            caught_up.await.unwrap_or(Err(Rejection::NoQuorum))
        })
    }

    fn wait_until_members_applied(&self) {
        let cluster = self.0.cluster();
        let _ = self.wait(async move {
            Ok(timeout(2 * READ_TIMEOUT, cluster.wait_until_members_applied()).await)
        });
    }

    fn has_state(&self) -> bool {
        self.0.cluster().has_state()
    }

    fn exclusion_reason(&self) -> Option<String> {
        let cluster = self.0.cluster();
        if cluster.defect.has_lost_entries() {
            return cluster.defect_problem();
        }
        if cluster.membership.is_valid() {
            return None;
        }
        cluster.problem()
    }

    fn leadership(&self) -> Option<bool> {
        let cluster = self.0.cluster();
        let (leader, _) = cluster.leader()?;
        // Decisions of a leader depend on the time.
        if !cluster.has_leader() || !cluster.has_majority_of_clocks() {
            return None;
        }
        Some(leader == cluster.id)
    }

    fn is_member(&self, node: u64) -> bool {
        self.0.cluster().members().get_node(&node).is_some()
    }

    fn check_fields(&self, entry: &Entry) -> Result<(), Rejection> {
        if entry.changes_only_documents() {
            return Ok(());
        }
        let cluster = self.0.cluster();
        let state = cluster.control.state();
        let others = self.wait(async move { Ok(cluster.other_builds().await) })?;
        others.check(entry, &state)
    }

    fn accepts(&self, entry: &Entry) -> Result<(), Rejection> {
        self.check_fields(entry)?;
        command_for(&random_id(), entry).map(drop)
    }

    fn precompile(&self, entry: &Entry, bytes: usize) {
        let cluster = self.0.cluster();
        if let Ok(command) = command_for(&random_id(), entry) {
            let _ = self.wait(async move {
                cluster.precompile_on_other_nodes(command, bytes).await;
                Ok(())
            });
        }
    }

    fn rollout_stats(&self) -> Vec<((u64, u64), RolloutStats)> {
        let cluster = self.0.cluster();
        self.wait(async move { Ok(cluster.other_nodes().rollout_stats().await) })
            .unwrap_or_default()
    }
}

/// Serializes an entry as a command. Fails if the command exceeds the size limit.
fn command_for(id: &str, entry: &Entry) -> Result<Command, Rejection> {
    let command = Command::change(id, entry);
    if command.0.len() > wire::MAX_COMMAND_BYTES {
        let detail = format!(
            "{CHANGE_TOO_LARGE} at most {} MiB: split it",
            wire::MAX_COMMAND_BYTES >> 20
        );
        return Err(Rejection::of_kind(DiagnosticKind::ChangeTooLarge, detail));
    }
    Ok(command)
}

/// Returns the timeout for each step of replicating a command.
fn step_timeout(command: &Command) -> Duration {
    if command.kind().starts_with(Entry::RESTORE_KINDS) {
        RESTORE_TIMEOUT
    } else {
        APPLY_TIMEOUT
    }
}

/// Runs `work` while `condition` is true, and for at most `limit`.
async fn run_while<T>(
    limit: Duration,
    condition: impl Fn() -> bool,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = std::pin::pin!(work);
    let deadline = Instant::now() + limit;
    loop {
        match timeout(4 * RETRY_DELAY, &mut work).await {
            Ok(done) => return Some(done),
            Err(_) if condition() && Instant::now() < deadline => {}
            Err(_) => return None,
        }
    }
}

impl Cluster {
    /// How long a call waits for a leader. An election takes about this long.
    pub(super) fn leader_timeout(&self) -> Duration {
        2 * (self.config.election_timeout[1].get() + self.config.heartbeat.get())
    }

    /// Whether this node applies new entries of the log.
    fn is_applying_entries(&self) -> bool {
        self.membership.is_valid() && !self.is_halted()
    }

    #[cfg(test)]
    pub(super) async fn propose(&self, entry: Entry) -> Result<Applied, Rejection> {
        let id = random_id();
        let command = command_for(&id, &entry)?;
        self.propose_command(&id, command, entry).await
    }

    fn check_accepts_writes(&self) -> Result<(), Rejection> {
        // The leader would commit the change, and this node could never confirm it.
        if !self.is_applying_entries() || self.is_stalled() || !self.machine.has_state() {
            let reason = self
                .problem()
                .unwrap_or_else(|| "this node has not joined the cluster yet".to_owned());
            return Err(Rejection::Detached(reason));
        }
        if self.stops_without_majority() {
            return Err(Rejection::NoQuorum);
        }
        Ok(())
    }

    async fn propose_command(
        &self,
        id: &str,
        command: Command,
        entry: Entry,
    ) -> Result<Applied, Rejection> {
        self.check_accepts_writes()?;
        let replicated = self.replicate(id, command, entry);
        let outcome = self.unless_stopping_without_quorum(replicated).await;
        self.machine.stop_waiting_for(id);
        outcome.unwrap_or(Err(Rejection::Unconfirmed))
    }

    /// Submits the command of an entry, and waits until this node has applied it.
    async fn replicate(
        &self,
        id: &str,
        command: Command,
        entry: Entry,
    ) -> Result<Applied, Rejection> {
        // An outdated leader would accept the change.
        if !self.is_leader()
            && let Err(reason) = self.check_outdated_members().await
        {
            return Err(Rejection::of_kind(DiagnosticKind::OlderNode, reason));
        }
        let mut result = self.machine.wait_for(id);
        let installations = self.machine.watch_installations();
        let outcome = self.submit(command.clone()).await;
        let earliest_timeout = Instant::now() + READ_TIMEOUT;
        match outcome {
            WriteOutcome::Committed => {
                let may_still_apply = || {
                    let is_following = self.is_applying_entries() && self.leader().is_some();
                    is_following || Instant::now() < earliest_timeout
                };
                let applied = self.committed_result(result, installations);
                let applied = run_while(step_timeout(&command), may_still_apply, applied).await;
                applied.unwrap_or(Err(Rejection::Unconfirmed))
            }
            // The next leader may have committed it.
            WriteOutcome::Unconfirmed => match timeout(self.leader_timeout(), &mut result).await {
                Ok(Ok(result)) => result,
                _ => Err(Rejection::Unconfirmed),
            },
            WriteOutcome::Refused {
                after,
                reason,
                code,
            } => {
                let kind = match code {
                    Some(code) => DiagnosticKind::from_code(&code),
                    None => release_4_0::kind_of(&reason),
                };
                let refusal = Rejection::of_kind(kind, reason);
                Err(self.rejection(entry, after, refusal).await)
            }
            WriteOutcome::NotLeader { .. } | WriteOutcome::NoQuorum => Err(Rejection::NoQuorum),
        }
    }

    /// Waits for the result of a committed command. If the command reaches this node inside a
    /// snapshot, there is no result, because a snapshot does not say whether a change was rejected.
    pub(super) async fn committed_result(
        &self,
        mut result: oneshot::Receiver<Result<Applied, Rejection>>,
        mut installations: watch::Receiver<()>,
    ) -> Result<Applied, Rejection> {
        // The command may also follow the snapshot, and only catching up tells the cases apart.
        let has_passed_command = async {
            let _ = installations.changed().await;
            while self.apply_committed().await.is_err() {
                sleep(RETRY_DELAY).await;
            }
        };
        let received = tokio::select! {
            biased;
            received = &mut result => received.ok(),
            () = has_passed_command => result.try_recv().ok(),
        };
        received.unwrap_or(Err(Rejection::Unconfirmed))
    }

    /// Recompiles a change that the leader rejected, to report the errors with their input
    /// positions.
    async fn rejection(&self, entry: Entry, after: Option<u64>, refusal: Rejection) -> Rejection {
        let _ = self.wait_until_applied(after).await;
        let control = self.control.clone();
        match tasks::blocking(move || control.check(entry)).await {
            Ok(Err(rejection)) => rejection,
            _ => refusal,
        }
    }

    /// Submits a command to the leader.
    async fn submit(&self, command: Command) -> WriteOutcome {
        let deadline = Instant::now() + self.leader_timeout();
        while Instant::now() < deadline {
            match self.leader() {
                Some((id, _)) if id == self.id => {
                    match self.propose_as_leader(command.clone()).await {
                        // A busy quorum may respond late without being lost.
                        WriteOutcome::NotLeader { .. } | WriteOutcome::NoQuorum => {}
                        outcome => return outcome,
                    }
                }
                Some((id, address)) => {
                    let to = Recipient::any(&address);
                    let limit = step_timeout(&command);
                    let request = self
                        .peers
                        .query(&to, "write", wire::text(&command.0), limit);
                    let Some(response) = run_while(
                        limit,
                        || self.leader().is_some_and(|(leader, _)| leader == id),
                        request,
                    )
                    .await
                    else {
                        return WriteOutcome::Unconfirmed;
                    };
                    match response {
                        Ok(WriteOutcome::NotLeader { .. } | WriteOutcome::NoQuorum) => {}
                        Ok(outcome) => return outcome,
                        Err(super::peers::CallError::Lost(..)) => return WriteOutcome::Unconfirmed,
                        Err(error) => {
                            tracing::debug!(target: LOG_TARGET, %error, "cannot forward a change to the leader")
                        }
                    }
                }
                None => {}
            }
            sleep(RETRY_DELAY).await;
        }
        WriteOutcome::NoQuorum
    }

    /// Proposes a command as the leader.
    pub(super) async fn propose_as_leader(&self, command: Command) -> WriteOutcome {
        if !self.is_leader() || self.leadership.is_stepping_down() {
            let leader = self.leader().filter(|(id, _)| *id != self.id);
            return WriteOutcome::NotLeader { leader };
        }
        if !self.has_quorum() || self.membership.other_cluster().is_some() {
            return WriteOutcome::NoQuorum;
        }
        let has_outdated_member = match self.check_outdated_members().await {
            Ok(has_outdated_member) => has_outdated_member,
            Err(reason) => return WriteOutcome::refused(None, &DiagnosticKind::OlderNode, reason),
        };
        let bytes = command.0.len();
        let unparsed = command.clone();
        let read = move || unparsed.read().map(|(id, work)| (id.to_owned(), work));
        let read = tasks::blocking_if_large(bytes, read).await;
        let (id, work) = match read.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(read) => read,
            Err(reason) => return WriteOutcome::refused(None, &DiagnosticKind::Other, reason),
        };
        let CommandAction::Change(mut entry) = work else {
            return self.write(command).await;
        };
        if !self.synchronize_clock().await {
            return WriteOutcome::NoQuorum;
        }
        entry.stamp();
        entry.make_sweep_explicit();
        let kind = if has_outdated_member {
            entry.exclusive_kind()
        } else {
            entry.kind()
        };
        let serialize = move || (Command::change_of_kind(&id, kind, &entry), entry);
        let Ok((command, entry)) = tasks::blocking_if_large(bytes, serialize).await else {
            return WriteOutcome::NoQuorum;
        };
        if entry.changes_only_documents() {
            return self.write(command).await;
        }
        self.compile_and_write(entry, command).await
    }

    /// Writes a configuration change if it compiles. Changes are checked one at a time, each
    /// against the result of all earlier changes.
    async fn compile_and_write(&self, entry: Box<Entry>, command: Command) -> WriteOutcome {
        if !self.reaches_majority().await {
            return WriteOutcome::NoQuorum;
        }
        if let Err(reason) = self.check_members_can_read(&command).await {
            return WriteOutcome::refused(None, &DiagnosticKind::OlderNode, reason);
        }
        let other_builds = self.other_builds().await;
        // Load modules before locking, because top-level code may run for seconds. They stay loaded
        // until this node applies the entry.
        let (entry, _modules) = if self.control.may_load_modules(&entry) {
            let control = self.control.clone();
            let preload = move || {
                let modules = control.preload(&entry);
                (entry, Some(modules))
            };
            match tasks::blocking(preload).await {
                Ok(preloaded) => preloaded,
                Err(error) => {
                    return WriteOutcome::refused(None, &DiagnosticKind::Other, error.to_string());
                }
            }
        } else {
            (entry, None)
        };
        let can_lead =
            || self.is_leader() && self.has_quorum() && !self.leadership.is_stepping_down();
        let Some(mut caught_up_term) =
            run_while(APPLY_TIMEOUT, can_lead, self.leadership.lock_proposals()).await
        else {
            return WriteOutcome::NotLeader { leader: None };
        };
        // A new leader first applies what earlier ones have committed.
        let current_term = self.raft.metrics().borrow().current_term;
        if *caught_up_term != current_term {
            let last = self.raft.metrics().borrow().last_log_index;
            match self.read_index().await {
                ReadIndexResponse::Index(index)
                    if self.wait_until_applied(index.max(last)).await.is_ok() =>
                {
                    *caught_up_term = current_term
                }
                _ => return WriteOutcome::NotLeader { leader: None },
            }
        }
        let control = self.control.clone();
        let after = self.applied_index();
        let checked = tasks::blocking(move || {
            let entry = dgate_ledger::pieces::assemble(control.ledger(), *entry)?;
            other_builds.check(&entry, &control.state())?;
            control.check(entry)
        })
        .await;
        match checked {
            Ok(Ok(_)) => {}
            Ok(Err(rejection)) => {
                let kind = match &rejection {
                    Rejection::Invalid(errors) => errors.first().map(|error| error.kind.clone()),
                    _ => None,
                };
                return WriteOutcome::refused(
                    after,
                    &kind.unwrap_or_default(),
                    rejection.to_string(),
                );
            }
            Err(error) => {
                return WriteOutcome::refused(after, &DiagnosticKind::Other, error.to_string());
            }
        }
        if !can_lead() || self.raft.metrics().borrow().current_term != current_term {
            return WriteOutcome::NotLeader { leader: None };
        }
        // If this write fails or is cancelled, the next change waits until it is applied.
        *caught_up_term = 0;
        let outcome = self.write(command).await;
        if matches!(outcome, WriteOutcome::Committed) {
            *caught_up_term = current_term;
        }
        outcome
    }

    /// Checks that a quorum is reachable, so that a newly partitioned leader rejects a
    /// configuration change instead of leaving its outcome unknown. Document writes skip this round
    /// trip.
    async fn reaches_majority(&self) -> bool {
        let members = self.members();
        let voters: Vec<u64> = members.voter_ids().collect();
        let time_limit = self.config.election_timeout[1].get();
        let (sender, mut responses) = tokio::sync::mpsc::unbounded_channel();
        for (id, node) in members.nodes().filter(|(id, _)| voters.contains(id)) {
            let peers = self.peers.clone();
            let to = Recipient::member(*id, node);
            let sender = sender.clone();
            let is_self = *id == self.id;
            tasks::spawn(async move {
                // Followers respond to this message immediately.
                if is_self
                    || peers
                        .call_to(&to, "read", wire::message(&()), time_limit)
                        .await
                        .is_ok()
                {
                    let _ = sender.send(());
                }
            });
        }
        drop(sender);
        for _ in 0..=voters.len() / 2 {
            if responses.recv().await.is_none() {
                return false;
            }
        }
        true
    }

    async fn write(&self, command: Command) -> WriteOutcome {
        let bytes = command.0.len();
        let extra_time = Duration::from_secs((bytes / MIN_BYTES_PER_SECOND) as u64);
        let earliest_timeout = Instant::now() + WRITE_TIMEOUT + extra_time;
        let _heartbeats = if bytes > tasks::LARGE_COMMAND_BYTES {
            self.start_heartbeats(earliest_timeout)
        } else {
            Vec::new()
        };
        let may_commit =
            || Instant::now() < earliest_timeout || (self.is_leader() && self.has_quorum());
        match run_while(
            step_timeout(&command),
            may_commit,
            self.raft.client_write(command),
        )
        .await
        {
            Some(Ok(_)) => WriteOutcome::Committed,
            // The entry may have reached another node's log, and that node may become the leader.
            Some(Err(_)) | None => WriteOutcome::Unconfirmed,
        }
    }

    /// Sends heartbeats to the other members until the tasks are dropped. openraft sends none while
    /// it stores an entry or reads it again, and for a large one that takes longer than the
    /// election timeout.
    ///
    /// The heartbeats stop at `deadline` or when disk writes fail, so that a leader with a bad disk
    /// is still replaced.
    fn start_heartbeats(&self, deadline: Instant) -> Vec<tasks::Task<()>> {
        let vote = self.raft.metrics().borrow().vote;
        let mut tasks = Vec::new();
        if !vote.is_committed() || vote.leader_id().node_id != self.id {
            return tasks;
        }
        let interval = self.timeouts.heartbeat;
        let members = self.members();
        for (id, member) in members.nodes().filter(|(id, _)| **id != self.id) {
            let to = Recipient::member(*id, member);
            let peers = self.peers.clone();
            let machine = self.machine.clone();
            let metrics = self.raft.metrics();
            let is_still_leader =
                move || metrics.borrow().vote == vote && machine.disk().write_error().is_none();
            tasks.push(tasks::spawn_owned(async move {
                while Instant::now() < deadline && is_still_leader() {
                    peers.send_heartbeat(&to, vote).await;
                    sleep(interval).await;
                }
            }));
        }
        tasks
    }

    pub(super) fn is_leader(&self) -> bool {
        !self.is_halted() && self.raft.metrics().borrow().state == ServerState::Leader
    }

    /// Returns whether a quorum has recently acknowledged this leader.
    pub(super) fn has_quorum(&self) -> bool {
        let longest = self.config.election_timeout[1].get().as_millis() as u64;
        let metrics = self.raft.metrics();
        let since = metrics.borrow().millis_since_quorum_ack;
        match since {
            Some(millis) => millis <= longest,
            // No node has responded since the election, and the voters may have stopped right after
            // it.
            None => !self.lacks_majority(),
        }
    }

    pub(super) fn applied_index(&self) -> Option<u64> {
        self.machine
            .read_applied_state(|at| at.applied)
            .map(|position| position.index)
    }

    /// Waits until this node has applied the log up to an index.
    async fn wait_until_applied(&self, index: Option<u64>) -> Result<(), Rejection> {
        let mut metrics = self.raft.metrics();
        let applied = metrics.wait_for(|metrics| metrics.last_applied.map(|id| id.index) >= index);
        match timeout(READ_TIMEOUT, applied).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Rejection::NoQuorum),
        }
    }

    /// Returns the index that must be applied before a consistent read. Runs on the leader.
    pub(super) async fn read_index(&self) -> ReadIndexResponse {
        // A read sends heartbeats, which would prevent the election of the next leader.
        if !self.is_leader() || self.leadership.is_stepping_down() {
            let leader = self.leader().filter(|(id, _)| *id != self.id);
            return ReadIndexResponse::NotLeader { leader };
        }
        match timeout(self.timeouts.poll_timeout, self.raft.get_read_log_id()).await {
            Ok(Ok((read, _))) => ReadIndexResponse::Index(read.map(|id| id.index)),
            Ok(Err(RaftError::APIError(CheckIsLeaderError::ForwardToLeader(_)))) => {
                ReadIndexResponse::NotLeader { leader: None }
            }
            _ => ReadIndexResponse::NoQuorum,
        }
    }

    /// Waits until this node has applied every acknowledged change.
    pub(super) async fn catch_up(&self) -> Result<(), Rejection> {
        let caught_up = self
            .unless_stopping_without_quorum(self.apply_committed())
            .await;
        caught_up.unwrap_or(Err(Rejection::NoQuorum))
    }

    async fn apply_committed(&self) -> Result<(), Rejection> {
        self.wait_until_applied(self.committed_index().await?).await
    }

    /// A write waits longer than a read, because an earlier change may be slow to compile.
    async fn apply_committed_for_write(&self) -> Result<(), Rejection> {
        let index = self.committed_index().await?;
        let deadline = Instant::now() + APPLY_TIMEOUT;
        while let Err(error) = self.wait_until_applied(index).await {
            let may_still_apply = self.check_accepts_writes().is_ok() && self.leader().is_some();
            if !may_still_apply || Instant::now() >= deadline {
                return Err(error);
            }
            sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Fetches the index of the last acknowledged change from the leader.
    async fn committed_index(&self) -> Result<Option<u64>, Rejection> {
        // The leader's index is meaningless if this node's log has diverged.
        if self.defect.get().is_some() {
            return Err(Rejection::NoQuorum);
        }
        let deadline = Instant::now() + self.leader_timeout();
        while Instant::now() < deadline {
            let from = match self.leader() {
                Some((id, _)) if id == self.id => self.read_index().await,
                Some((id, address)) => {
                    let is_still_leader = || self.leader().is_some_and(|(leader, _)| leader == id);
                    let to = Recipient::any(&address);
                    let time_limit = self.leader_timeout();
                    let request = self
                        .peers
                        .query(&to, "read", wire::message(&()), time_limit);
                    match timeout_at(deadline, run_while(APPLY_TIMEOUT, is_still_leader, request))
                        .await
                    {
                        Ok(Some(Ok(from))) => from,
                        _ => ReadIndexResponse::NotLeader { leader: None },
                    }
                }
                None => ReadIndexResponse::NotLeader { leader: None },
            };
            match from {
                ReadIndexResponse::Index(index) => return Ok(index),
                // One late heartbeat does not mean that the majority is lost.
                ReadIndexResponse::NoQuorum | ReadIndexResponse::NotLeader { .. } => {
                    sleep(RETRY_DELAY).await
                }
            }
        }
        Err(Rejection::NoQuorum)
    }
}
