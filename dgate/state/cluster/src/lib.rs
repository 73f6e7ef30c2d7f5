//! A cluster of gateways that share one state. Every change goes through a replicated log (Raft, by
//! openraft), and each node applies the log to its own [`Control`].
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It may depend on
//! `dgate-control`, `dgate-server` and the crates below them, but not on the gateway.
//!
//! - `node`, `running`, `lifecycle`, `stopping`: this process as a node, with its runtime, its
//!   tasks and its shutdown
//! - `types`: commands, log positions and members, with conversions to openraft's types
//! - `log`, `records`, `retention`, `log_purger`, `machine`, `disk`, `flush`: the log on disk, and
//!   the state machine with its snapshots
//! - `wire`, `peers`, `listen`, `snapshot`, `spool`, `tls`, `timeouts`: messages between nodes
//! - `write`: changes and consistent reads, on any node
//! - `start`, `address`, `discovery`: node identity and peer discovery
//! - `founding`, `other_cluster`, `recovery`: bootstrapping exactly one cluster
//! - `membership`, `elections`, `leadership`: joining, members, votes and leadership
//! - `known_commit`, `disk_reset`: nodes that run with an older copy of their disk
//! - `peer_status`, `status`, `readiness`, `stall`, `clock`, `releases`: the status of this node
//!   and its peers
//! - `other_nodes`, `trace`: reports and live traces that cover all nodes
//! - `quota`, `broadcast`: cluster-wide rate limits, and the messages of `BroadcastChannel`
//! - `tasks`, `simulation`, `formats`: task spawning, fault simulation tests and format
//!   compatibility tests
//!
//! Traffic never waits for the log: each node serves the last state that it has applied.
//!
//! The leader compiles a change before it proposes it. Log, votes and state are in one store.
//! openraft's types stay in this crate: entries, messages and snapshots use DGate's own formats.
//!
//! A member is identified by its node ID and a random storage ID, and every message includes both.
//! A node that loses its storage therefore cannot vote under its old identity, and addresses can
//! change without a log entry (`discovery.rs`).
//!
//! With `expect`, a cluster's initial membership includes all voters. If one node started alone and
//! added the others later, it would accept writes on a single disk, and losing that disk would
//! leave no quorum.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]
#![expect(
    clippy::result_large_err,
    reason = "the traits of openraft prescribe the error types"
)]

mod address;
mod broadcast;
mod clock;
mod discovery;
mod disk;
mod disk_reset;
mod elections;
mod flush;
#[cfg(test)]
mod formats;
mod founding;
#[cfg(any(test, dgate_fuzz))]
pub mod fuzz;
mod known_commit;
mod leadership;
mod lifecycle;
mod listen;
mod log;
mod log_purger;
mod machine;
mod membership;
mod node;
mod other_cluster;
mod other_nodes;
mod peer_status;
mod peers;
mod precompile;
mod preflight;
mod quota;
mod readiness;
mod records;
mod recovery;
mod releases;
mod retention;
mod running;
#[cfg(test)]
mod simulation;
mod snapshot;
mod snapshot_space;
mod spool;
mod stall;
mod start;
mod status;
mod stopping;
mod tasks;
#[cfg(test)]
mod tests;
mod timeouts;
mod tls;
mod trace;
mod types;
mod vocabulary;
mod wire;
mod write;

pub use membership::changes::MembershipError;
pub use node::Node;
pub use other_nodes::OtherNodes;
pub use preflight::{check_settings, check_start};
pub use recovery::{MemberCondition, Recovery};
pub use running::Running;
pub use trace::TraceRelay;
pub use wire::AdminAccess;
pub use wire::MembershipChange;

use dgate_control::Control;
use dgate_model::config::ClusterConfig;
use log::LogStore;
use machine::StateMachine;
use membership::{ChangeQueue, MemberList, Membership};
use parking_lot::Mutex;
use peer_status::PeerStatuses;
use peers::Peers;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use timeouts::Timeouts;
use tls::PeerCredentials;
use tokio::runtime::Handle;
use types::{ClusterOrigin, Member, Raft};

/// This node's part of the cluster.
///
/// Each kind of state has its own type, with its own locks. The methods of `Cluster` are the
/// procedures that combine several of them, such as a write or a join.
pub struct Cluster {
    // Identity and settings.
    id: u64,
    me: Member,
    config: ClusterConfig,
    timeouts: Timeouts,
    admin_access: Arc<Mutex<AdminAccess>>,

    // Replication.
    raft: Raft,
    log: LogStore,
    machine: StateMachine,
    control: Arc<Control>,
    leadership: leadership::Leadership,
    buckets: quota::SharedBuckets,

    // Membership.
    founding: founding::Founding,
    membership: Membership,
    member_changes: ChangeQueue,

    // The other nodes.
    peers: Peers,
    contact_addresses: discovery::ContactAddresses,
    statuses: PeerStatuses,
    vocabularies: Arc<vocabulary::Vocabularies>,

    // This node's condition.
    lifecycle: lifecycle::Lifecycle,
    progress: readiness::StartupProgress,
    stall: stall::StallDetector,
    defect: disk_reset::DefectState,
    clock: clock::ClockSync,
}

/// 128 random bits in hex.
fn random_id() -> String {
    dgate_core::exchange::random_id()
        .to_str()
        .unwrap_or_default()
        .to_owned()
}

impl Cluster {
    /// Starts everything except the listener, on the current runtime.
    async fn start(setup: node::Setup, credentials: PeerCredentials) -> io::Result<Arc<Self>> {
        let node::Setup {
            id,
            config,
            host,
            folder,
            control,
            entries_to_keep,
            admin_access,
        } = setup;
        let machine = StateMachine::new(control.clone(), &folder)?;
        let ledger = control.ledger();
        let id = config.expect.is_none().then_some(id);
        let (id, storage) = start::claim_storage(id, ledger, machine.has_state())?;
        let vocabularies = Arc::new(vocabulary::Vocabularies::new(control.registry()));
        let me = Member {
            address: address::advertised(&config).await?,
            storage_id: storage,
            commands: vocabularies.own_commands(),
            host,
            never_votes: !config.voter,
            stopped: false,
        };
        let timeouts = Timeouts::from_config(&config);
        let peers = Peers::new(
            credentials,
            id,
            me.clone(),
            machine.clone(),
            Handle::current(),
            timeouts,
        );
        let log = LogStore::new(id, ledger.clone(), machine.clone());
        let creates_cluster = start::check(id, &config, ledger, &machine, &peers).await?;
        let is_new = !machine.has_state() || start::replaceable_changeset_count(ledger)?.is_some();
        let may_rejoin = config.expect.is_some();
        let membership = Membership::new(
            id,
            me.storage_id.clone(),
            machine.clone(),
            may_rejoin,
            is_new,
        );
        let founding = founding::Founding::load(ledger)?;
        let defect = disk_reset::DefectState::load(ledger)?;
        let settings = Arc::new(retention::settings(&config, entries_to_keep)?);
        let raft = Raft::new(id, settings, peers.clone(), log.clone(), machine.clone()).await;
        let raft = raft.map_err(io::Error::other)?;
        // The metrics list no members until the Raft task has started, so wait for that task.
        raft.with_raft_state(|_| ())
            .await
            .map_err(io::Error::other)?;
        let cluster = Arc::new(Self {
            id,
            me,
            config,
            timeouts,
            admin_access,
            raft,
            log,
            machine,
            control,
            leadership: leadership::Leadership::default(),
            buckets: quota::SharedBuckets::new(),
            founding,
            membership,
            member_changes: ChangeQueue::default(),
            peers,
            contact_addresses: discovery::ContactAddresses::default(),
            statuses: PeerStatuses::new(timeouts),
            vocabularies,
            lifecycle: lifecycle::Lifecycle::default(),
            progress: readiness::StartupProgress::default(),
            stall: stall::StallDetector::default(),
            defect,
            clock: clock::ClockSync::default(),
        });
        // Initialize before other nodes can connect, because they need this node's state as well as
        // its log.
        if creates_cluster && cluster.defect.get().is_none() {
            cluster.initialize().await?;
        }
        cluster.spawn_tasks(entries_to_keep);
        Ok(cluster)
    }

    /// Starts the background tasks, which end with [`Self::stop`].
    fn spawn_tasks(self: &Arc<Self>, entries_to_keep: u64) {
        let lifecycle = &self.lifecycle;
        let machine = self.machine.clone();
        lifecycle.spawn(async move { machine.log_syncer().run().await });
        lifecycle.spawn(self.clone().halt_on_failure());
        lifecycle.spawn(self.clone().withdraw_on_defect());
        lifecycle.spawn(self.clone().maintain_membership());
        lifecycle.spawn(self.clone().monitor_members());
        let cluster = self.clone();
        lifecycle.spawn(async move {
            let ledger = cluster.control.ledger();
            cluster
                .leadership
                .track_changes(&cluster.raft, ledger)
                .await;
        });
        lifecycle.spawn(self.clone().run_catch_up_loop());
        lifecycle.spawn(self.clone().run_elections());
        lifecycle.spawn(self.clone().replicate_buckets());
        let retention = retention::Retention::new(&self.config, entries_to_keep);
        let purger = log_purger::run(self.raft.clone(), self.machine.clone(), retention);
        lifecycle.spawn(purger);
    }

    /// Stops all tasks. No storage writes happen after this returns.
    async fn stop(&self) -> io::Result<()> {
        self.lifecycle.stop();
        self.raft.shutdown().await.map_err(io::Error::other)?;
        let machine = self.machine.clone();
        tasks::blocking(move || machine.close()).await
    }

    /// Returns whether this node has left the cluster or has shut down.
    pub fn is_stopped(&self) -> bool {
        self.lifecycle.is_stopped()
    }

    /// Shuts down Raft after a failed sync, because later writes may not be durable. A leader must
    /// stop sending heartbeats so that the other nodes replace it.
    async fn halt_on_failure(self: Arc<Self>) {
        self.machine.log_syncer().failed().await;
        let _ = self.raft.shutdown().await;
    }

    /// Returns this node's ID and advertised address.
    pub fn identity(&self) -> (u64, &str) {
        (self.id, &self.me.address)
    }

    /// Returns the other running nodes, for reports that cover the whole cluster.
    pub fn other_nodes(&self) -> OtherNodes<'_> {
        OtherNodes {
            own_id: self.id,
            raft: &self.raft,
            peers: &self.peers,
            statuses: &self.statuses,
        }
    }

    /// Returns the relay that extends a live trace to the other nodes.
    pub fn trace_relay(&self) -> TraceRelay<'_> {
        TraceRelay {
            control: &self.control,
            others: self.other_nodes(),
        }
    }

    /// Reloads the configured certificates, which apply to new connections. It keeps a working
    /// certificate if other nodes would reject the new one.
    pub fn reload(&self, config: &ClusterConfig, base: &Path) -> io::Result<()> {
        let credentials = PeerCredentials::read(config, base)?;
        // A node that has started with such a certificate must still accept other changes.
        if let Some(problem) = credentials.problem()
            && self.peers.credentials().problem().is_none()
        {
            return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
        }
        self.peers.set_credentials(credentials);
        Ok(())
    }

    /// Creates the cluster, unless this node has done it before.
    async fn initialize(&self) -> io::Result<()> {
        let is_initialized = self.raft.is_initialized().await.map_err(io::Error::other)?;
        let purged = self.raft.metrics().borrow().purged;
        if is_initialized && purged.is_some() {
            return Ok(());
        }
        if !is_initialized {
            let is_unwritten = !start::has_standalone_data(self.control.ledger())?;
            let origin = ClusterOrigin::new(clock::now(), is_unwritten);
            self.machine.edit_applied_state(|applied_state| {
                applied_state.cluster = random_id();
                applied_state.origin = origin;
            })?;
            let members = BTreeMap::from([(self.id, self.me.clone())]);
            let initialized = self.raft.initialize(members).await;
            initialized.map_err(io::Error::other)?;
        }
        let wait = self.raft.wait(Some(Duration::from_secs(10)));
        let applied = wait
            .applied_index_at_least(Some(0), "the first entry")
            .await;
        let last = applied
            .map_err(io::Error::other)?
            .last_applied
            .map_or(0, |id| id.index);
        // This node's state predates the log. Purging the start of the log forces other nodes to
        // receive a snapshot.
        let trigger = self.raft.trigger();
        trigger.snapshot().await.map_err(io::Error::other)?;
        let wait = self.raft.wait(Some(Duration::from_secs(60)));
        let snapshot = wait
            .metrics(
                |m| m.snapshot.is_some_and(|at| at.index >= last),
                "the first snapshot",
            )
            .await;
        snapshot.map_err(io::Error::other)?;
        trigger.purge_log(last).await.map_err(io::Error::other)?;
        let wait = self.raft.wait(Some(Duration::from_secs(10)));
        let purged = wait
            .metrics(
                |m| m.purged.is_some_and(|at| at.index >= last),
                "the beginning of the log",
            )
            .await;
        purged.map(drop).map_err(io::Error::other)
    }

    /// Returns the latest membership in the log, even if it is uncommitted.
    fn members(&self) -> MemberList {
        MemberList::from_raft(&self.raft)
    }

    /// Returns the ID and address of the last known leader.
    fn leader(&self) -> Option<(u64, String)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        if metrics.running_state.is_err() {
            return None;
        }
        let leader = metrics.current_leader?;
        let members = metrics.membership_config.membership();
        let address = if leader == self.id {
            self.me.address.clone()
        } else {
            self.peers
                .current_address(leader, members.get_node(&leader)?)
        };
        Some((leader, address))
    }
}
