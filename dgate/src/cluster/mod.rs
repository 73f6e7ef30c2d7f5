//! A cluster of gateways that share one state. Floor 10. Every change goes through a replicated log (Raft, by openraft),
//! and each node applies the log to its own [`Control`].
//!
//! - `types`: commands, positions and members; the only types that openraft shares with us
//! - `log`, `machine`, `disk`, `flush`: the log on disk, and the state machine with its snapshots
//! - `wire`, `peers`, `listen`, `snapshot`, `tls`: messages between nodes
//! - `write`: changes and consistent reads, on any node
//! - `start`, `join`, `members`, `elections`: checks of the storage, joining, votes and leadership
//! - `status`, `clock`, `releases`: what a node knows about the others
//! - `quota`: rate limits of the whole cluster
//! - `host`, `simulation`, `formats`: tasks, and the tests with simulated faults and with the previous formats
//!
//! Traffic never waits for the log: each node serves the last state that it has applied.

#![expect(
    clippy::result_large_err,
    reason = "the traits of openraft prescribe the error types"
)]

mod clock;
mod disk;
mod elections;
mod figures;
mod flush;
#[cfg(test)]
mod formats;
mod host;
mod join;
mod listen;
mod log;
mod machine;
mod members;
mod peers;
mod quota;
mod releases;
mod retention;
#[cfg(test)]
mod simulation;
mod snapshot;
mod start;
mod status;
#[cfg(test)]
mod tests;
mod tls;
mod types;
mod wire;
mod write;

pub(crate) use members::MembersError;
pub(crate) use wire::Change;

use crate::config::ClusterConfig;
use crate::control::Control;
use log::LogStore;
use machine::Machine;
use parking_lot::Mutex;
use peers::Peers;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tls::Trust;
use tokio::runtime::{Handle, Runtime};
use types::{Member, Members, Raft};

/// This node's part of the cluster.
pub(crate) struct Cluster {
    id: u64,
    me: Member,
    config: ClusterConfig,
    control: Arc<Control>,
    raft: Raft,
    log: LogStore,
    machine: Machine,
    buckets: Mutex<quota::Buckets>,
    peers: Peers,
    runtime: Handle,
    /// Configuration changes are compiled and proposed one at a time, so that two changes that exclude each other cannot
    /// both be committed. The value is the term in which this node has applied everything before.
    turn: tokio::sync::Mutex<u64>,
    /// Set while this node gives up leadership.
    leaving: AtomicBool,
    /// Why the cluster does not accept this node.
    refused: Mutex<Option<String>>,
    /// The last answer of each node.
    seen: Mutex<HashMap<u64, status::Seen>>,
    /// Members change one at a time.
    changing: tokio::sync::Mutex<()>,
    /// Held while a snapshot arrives.
    receiving: tokio::sync::Mutex<()>,
    /// Another node has reported that this one was removed.
    removed: AtomicBool,
    /// The last committed entry that another node has reported.
    committed: AtomicU64,
    /// The state hash of a revision.
    hash: Mutex<(u64, String)>,
}

/// A running node. It has its own runtime, because signs of life must not wait for anything else.
pub(crate) struct Running {
    cluster: Arc<Cluster>,
    _runtime: OwnRuntime,
}

/// A runtime that may be dropped in an async context.
struct OwnRuntime(Option<Runtime>);

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// 128 random bits in hex.
fn random_id() -> String {
    dgate_core::exchange::random_id()
        .to_str()
        .unwrap_or_default()
        .to_owned()
}

impl Running {
    /// Starts this node. `base` is the directory of the configuration file, and `storage` the storage directory.
    pub(crate) async fn start(
        id: u64,
        config: ClusterConfig,
        base: &Path,
        storage: &Path,
        control: Arc<Control>,
    ) -> io::Result<Self> {
        let trust = Trust::read(&config, base)?;
        let listener = std::net::TcpListener::bind(config.listen.get())?;
        listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .thread_name("dgate-cluster")
            .enable_all()
            .build()?;
        let handle = runtime.handle().clone();
        let (runtime, storage) = (OwnRuntime(Some(runtime)), storage.to_owned());
        let started = handle.spawn(async move {
            let cluster =
                Cluster::start(id, config, trust, &storage, control, retention::KEPT).await?;
            let listener = tokio::net::TcpListener::from_std(listener)?;
            tokio::spawn(listen::serve(listener, cluster.clone()));
            Ok::<_, io::Error>(cluster)
        });
        let cluster = started.await.map_err(io::Error::other)??;
        cluster
            .control
            .ledger()
            .set_log(Arc::new(write::Front(cluster.clone())));
        Ok(Self {
            cluster,
            _runtime: runtime,
        })
    }

    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    /// Gives up leadership, if this node has it.
    pub(crate) async fn hand_over(&self) {
        let within = self.cluster.patience() + Duration::from_secs(1);
        if tokio::time::timeout(within, self.cluster.leave())
            .await
            .is_err()
        {
            tracing::debug!("no other node took over leadership in time");
        }
    }

    /// Stops this node.
    pub(crate) async fn end(self) {
        // With a full disk, openraft waits for a write that nobody has acknowledged.
        let _ = tokio::time::timeout(Duration::from_secs(1), self.cluster.raft.shutdown()).await;
    }
}

impl Cluster {
    /// Starts everything except the listener, on the current runtime. `kept` entries stay in the log behind a snapshot.
    async fn start(
        id: u64,
        config: ClusterConfig,
        trust: Trust,
        storage: &Path,
        control: Arc<Control>,
        kept: u64,
    ) -> io::Result<Arc<Self>> {
        let machine = Machine::new(control.clone(), storage)?;
        let me = Member {
            address: config.address(),
            storage: start::own_storage(id, control.ledger(), machine.has_state())?,
            commands: types::kinds(),
        };
        let runtime = Handle::current();
        let peers = Peers::new(
            trust,
            machine.clone(),
            runtime.clone(),
            config.heartbeat.get(),
        );
        let log = LogStore::new(id, control.ledger().clone(), machine.clone());
        let creates = start::check(id, &config, control.ledger(), &machine, &peers).await?;
        let settings = Arc::new(retention::settings(&config, kept)?);
        let raft = Raft::new(id, settings, peers.clone(), log.clone(), machine.clone()).await;
        let raft = raft.map_err(io::Error::other)?;
        let cluster = Arc::new(Self {
            id,
            me,
            config,
            control,
            raft,
            log,
            machine: machine.clone(),
            buckets: Mutex::new(quota::Buckets::new()),
            peers,
            runtime,
            turn: tokio::sync::Mutex::default(),
            leaving: AtomicBool::new(false),
            refused: Mutex::default(),
            seen: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            receiving: tokio::sync::Mutex::default(),
            removed: AtomicBool::new(false),
            committed: AtomicU64::new(0),
            hash: Mutex::default(),
        });
        // Before other nodes can connect: they need the state of this one, not only its log.
        if creates {
            cluster.begin().await?;
        }
        host::spawn(async move { machine.flush().run().await });
        host::spawn(cluster.clone().take_part());
        host::spawn(cluster.clone().watch());
        host::spawn(cluster.clone().stand_by());
        cluster.share_quota();
        cluster.limit_log();
        Ok(cluster)
    }

    /// Reads the certificates of a configuration for new connections.
    pub(crate) fn reload(&self, config: &ClusterConfig, base: &Path) -> io::Result<()> {
        self.peers.set_trust(Trust::read(config, base)?);
        Ok(())
    }

    /// Creates the cluster, unless this node has done it before.
    async fn begin(&self) -> io::Result<()> {
        let known = self.raft.is_initialized().await.map_err(io::Error::other)?;
        let purged = self.raft.metrics().borrow().purged;
        if known && purged.is_some() {
            return Ok(());
        }
        if !known {
            self.machine.edit(|at| at.cluster = random_id())?;
            let members = BTreeMap::from([(self.id, self.me.clone())]);
            let begun = self.raft.initialize(members).await;
            begun.map_err(io::Error::other)?;
        }
        let wait = self.raft.wait(Some(Duration::from_secs(10)));
        let applied = wait
            .applied_index_at_least(Some(0), "the first entry")
            .await;
        let last = applied
            .map_err(io::Error::other)?
            .last_applied
            .map_or(0, |id| id.index);
        // The state of this node is older than the log. Without the beginning of the log, other nodes get a snapshot.
        let trigger = self.raft.trigger();
        trigger.snapshot().await.map_err(io::Error::other)?;
        let wait = self.raft.wait(Some(Duration::from_secs(60)));
        let made = wait
            .metrics(
                |m| m.snapshot.is_some_and(|at| at.index >= last),
                "the first snapshot",
            )
            .await;
        made.map_err(io::Error::other)?;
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

    /// The members in the newest entry of the log, committed or not.
    fn members(&self) -> Members {
        self.raft
            .metrics()
            .borrow()
            .membership_config
            .membership()
            .clone()
    }

    /// The leader with its address, as far as this node knows.
    fn leader(&self) -> Option<(u64, String)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let leader = metrics.current_leader?;
        let address = match leader == self.id {
            true => self.me.address.clone(),
            false => metrics
                .membership_config
                .membership()
                .get_node(&leader)?
                .address
                .clone(),
        };
        Some((leader, address))
    }
}
