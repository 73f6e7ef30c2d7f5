//! The nodes of a simulated cluster, with operations that inject faults.

use super::disk::Disk;
use super::network::{self, Network};
use super::scheduler::{self, delay, random_below};
use crate::node::Setup;
use crate::tls::PeerCredentials;
use crate::types::{AppliedState, EntryHead, LogPosition, Member};
use crate::{Cluster, MembershipChange, Node, log};
use dgate_control::{Codec, Control, Ledger};
use dgate_snapshot::{Compiler, Globals};
use dgate_store::Store;
use openraft::LeaderId;
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

/// How the nodes are configured to form a cluster.
#[derive(Clone, Copy, PartialEq)]
enum BootstrapMode {
    FirstBootstraps,
    AllBootstrap,
    /// All nodes share a configuration with `expect: 3`. Node IDs differ from machine numbers.
    Shared,
}

pub(super) struct SimulatedCluster {
    /// The plugin registry that nodes use at their next startup.
    pub(super) plugins: RefCell<Arc<dgate_core::Registry>>,
    size: u64,
    bootstrap_mode: BootstrapMode,
    disks: RefCell<BTreeMap<u64, Arc<Disk>>>,
    /// The nodes that run or are starting.
    started: RefCell<BTreeSet<u64>>,
    /// The vote of each node at its last crash.
    votes: RefCell<BTreeMap<u64, LeaderId<u64>>>,
    has_reset_disk: Cell<bool>,
    /// The machines configured with `voter: false`.
    pub(super) never_voting: RefCell<BTreeSet<u64>>,
    /// The directory for snapshot files, which no node reads after a restart.
    folder: TempDir,
}

/// Waits for up to a minute of simulated time.
pub(super) async fn until(description: &str, condition: impl AsyncFnMut() -> bool) {
    within(60, description, condition).await;
}

pub(super) async fn within(
    seconds: u64,
    description: &str,
    mut condition: impl AsyncFnMut() -> bool,
) {
    let deadline = scheduler::now() + Duration::from_secs(seconds);
    while !condition().await {
        assert!(
            scheduler::now() < deadline,
            "timeout: {description}\n{}",
            describe()
        );
        delay(100).await;
    }
}

pub(super) fn nodes() -> Vec<Arc<Cluster>> {
    network::with(|network| network.nodes.values().map(|node| node.cluster()).collect())
}

/// Returns the number of the machine that a member runs on.
pub(super) fn machine_of(member: &Member) -> u64 {
    member.host["dgate-".len()..].parse().unwrap()
}

pub(super) fn leader() -> Option<u64> {
    let leaders = nodes().into_iter().filter(|node| node.is_leader());
    leaders
        .max_by_key(|node| node.raft.metrics().borrow().current_term)
        .map(|node| machine_of(&node.me))
}

fn describe() -> String {
    let line = |node: Arc<Cluster>| {
        format!(
            "{} {:?}",
            node.raft.metrics().borrow().clone(),
            node.not_ready_reason().or(node.problem())
        )
    };
    nodes().into_iter().map(line).collect::<Vec<_>>().join("\n")
}

impl SimulatedCluster {
    fn unstarted(size: u64, bootstrap_mode: BootstrapMode) -> Rc<Self> {
        let folder = tempfile::tempdir().unwrap();
        // Derive storage IDs, and therefore node IDs, from the seed.
        fastrand::seed(random_below(u64::MAX));
        network::with(|network| network.ips = (1..=size).map(|id| (id, id)).collect());
        Rc::new(Self {
            size,
            bootstrap_mode,
            disks: RefCell::default(),
            started: RefCell::default(),
            votes: RefCell::default(),
            has_reset_disk: Cell::new(false),
            plugins: RefCell::default(),
            never_voting: RefCell::default(),
            folder,
        })
    }

    pub(super) fn with_shared_config(size: u64) -> Rc<Self> {
        Self::unstarted(size, BootstrapMode::Shared)
    }

    pub(super) fn all_bootstrapping(size: u64) -> Rc<Self> {
        Self::unstarted(size, BootstrapMode::AllBootstrap)
    }

    /// Starts the nodes, and waits until all are voters.
    pub(super) async fn new(size: u64) -> Rc<Self> {
        let world = Self::unstarted(size, BootstrapMode::FirstBootstraps);
        world.start(1);
        until("the first node", async || leader().is_some()).await;
        world.heal();
        let is_complete = |node: Arc<Cluster>| {
            node.machine.read_applied_state(
                |at| matches!(at.roster.voter_groups(), [all] if all.len() as u64 == size),
            )
        };
        until("all voters", async || {
            world
                .ids()
                .all(|id| network::node(id).is_some_and(is_complete))
        })
        .await;
        world
    }

    pub(super) fn ids(&self) -> RangeInclusive<u64> {
        1..=self.size
    }

    pub(super) fn any(&self) -> u64 {
        1 + random_below(self.size)
    }

    pub(super) fn disk(&self, id: u64) -> Arc<Disk> {
        self.disks.borrow_mut().entry(id).or_default().clone()
    }

    pub(super) fn start(&self, id: u64) {
        if !self.started.borrow_mut().insert(id) {
            return;
        }
        let mut config = match self.bootstrap_mode {
            BootstrapMode::FirstBootstraps if id == 1 => json!({"bootstrap": true}),
            BootstrapMode::FirstBootstraps => json!({"seeds": [network::address(1)]}),
            BootstrapMode::AllBootstrap => json!({"bootstrap": true, "seeds": [network::ALL]}),
            BootstrapMode::Shared => json!({"expect": 3, "seeds": [network::ALL]}),
        };
        config["listen"] = network::address(id).into();
        config["voter"] = (!self.never_voting.borrow().contains(&id)).into();
        config["snapshot_after"] = 10.into();
        let config = serde_json::from_value(config).unwrap();
        let folder = self.folder.path().join(id.to_string());
        std::fs::create_dir_all(&folder).unwrap();
        let disk = self.disk(id);
        let voted = self.votes.borrow().get(&id).copied();
        let ledger = Ledger::open(disk.clone(), Codec::default(), 10).unwrap();
        let compiler = Compiler::new(self.plugins.borrow().clone(), Globals::default());
        let control = Arc::new(Control::open(compiler, Arc::new(ledger)).unwrap());
        scheduler::spawn(id, async move {
            let credentials = PeerCredentials::Secret("secret".into());
            let host = format!("dgate-{id}");
            let entries_to_keep = random_below(8);
            match Node::start(
                Setup {
                    id,
                    config,
                    host,
                    folder,
                    control,
                    entries_to_keep,
                    admin_access: Arc::default(),
                },
                credentials,
            )
            .await
            {
                Ok(node) => {
                    node.cluster().mark_file_processed();
                    node.after_restart(move || network::node(id).unwrap().mark_file_processed());
                    let vote = node
                        .cluster()
                        .raft
                        .with_raft_state(|state| *state.vote_ref().leader_id())
                        .await;
                    assert!(
                        !vote.is_ok_and(|vote| Some(vote) < voted),
                        "node {id} has forgotten its vote"
                    );
                    network::with(|network| network.nodes.insert(id, node));
                }
                Err(error) => assert!(
                    disk.fails_after.lock().is_some(),
                    "node {id} does not start: {error}"
                ),
            }
        });
    }

    pub(super) fn crash(&self, id: u64) {
        let disk = self.disk(id);
        if let Some(node) = network::with(|network| network.nodes.remove(&id)) {
            let metrics = node.cluster().raft.metrics().borrow().clone();
            let state = metrics.running_state;
            let has_withdrawn = node.cluster().defect.get().is_some();
            assert!(
                state.is_ok() || has_withdrawn || disk.fails_after.lock().is_some(),
                "node {id} has stopped: {state:?}"
            );
            self.votes
                .borrow_mut()
                .insert(id, *metrics.vote.leader_id());
        }
        scheduler::kill(id);
        self.started.borrow_mut().remove(&id);
        self.disks.borrow_mut().insert(id, Arc::new(disk.crash()));
    }

    /// Shuts a node down gracefully, as SIGTERM does.
    pub(super) async fn stop(&self, id: u64) {
        let node = network::node(id).unwrap();
        let _ = scheduler::spawn_on(id, async move { node.transfer_roles().await }).await;
        self.crash(id);
    }

    pub(super) fn lose_volume(&self, id: u64) {
        self.crash(id);
        self.disks.borrow_mut().remove(&id);
        self.votes.borrow_mut().remove(&id);
        let _ = std::fs::remove_dir_all(self.folder.path().join(id.to_string()));
    }

    /// A snapshot of the disk of a running node.
    pub(super) fn copy_disk(&self, id: u64) -> Disk {
        self.disk(id).crash()
    }

    /// Stops a node, and gives it an earlier copy of its disk.
    pub(super) fn reset_disk(&self, id: u64, copy: Disk) {
        self.lose_volume(id);
        self.disks.borrow_mut().insert(id, Arc::new(copy));
        self.has_reset_disk.set(true);
    }

    /// Clears all faults and starts every stopped node.
    pub(super) fn heal(&self) {
        network::with(|network| {
            network.cut = BTreeSet::new();
            network.loss = 0;
            network.rejects_inbound = None;
        });
        for id in self.ids() {
            if self.disk(id).fails_after.lock().is_some() {
                self.crash(id);
            }
            scheduler::resume(id);
            self.start(id);
        }
    }

    /// Causes a random fault, and returns its description.
    pub(super) fn inject_random_fault(&self) -> String {
        let id = leader()
            .filter(|_| random_below(2) == 0)
            .unwrap_or_else(|| self.any());
        let cut = |from, to| network::with(|network| network.cut.extend([(from, to)]));
        let description = match random_below(10) {
            0 => {
                self.crash(id);
                "crashes"
            }
            1 => {
                self.crash(id);
                self.start(id);
                "restarts"
            }
            2 => {
                self.ids().for_each(|id| self.crash(id));
                self.ids()
                    .filter(|other| *other != id)
                    .for_each(|id| self.start(id));
                "stays down after a power failure of all nodes"
            }
            3 => {
                scheduler::pause(id);
                "pauses"
            }
            4 => {
                self.ids().for_each(|other| cut(id, other));
                self.ids().for_each(|other| cut(other, id));
                "is cut off"
            }
            5 => {
                cut(id, self.any());
                cut(self.any(), id);
                "loses links in one direction"
            }
            6 => {
                network::with(|network| network.loss = 2 + random_below(15));
                "and all others lose messages"
            }
            7 => {
                self.disk(id)
                    .fails_after
                    .lock()
                    .get_or_insert(random_below(8));
                "gets disk errors"
            }
            8 => {
                self.change(vec![
                    MembershipChange::Demote { id },
                    MembershipChange::Demote { id: self.any() },
                    MembershipChange::Promote { id },
                ]);
                "is demoted with another node, and promoted"
            }
            _ => {
                self.change(vec![
                    MembershipChange::Promote { id },
                    MembershipChange::Transfer { id },
                ]);
                "gets the leadership"
            }
        };
        format!("node {id} {description}")
    }

    fn change(&self, changes: Vec<MembershipChange>) {
        if let Some(node) = network::node(self.any()) {
            scheduler::spawn(node.id, async move {
                for change in changes {
                    let _ = node.change_members(change).await;
                    delay(500).await;
                }
            });
        }
    }

    /// Checks that an applied entry would survive a power failure of all nodes at this moment.
    pub(super) fn assert_durable(&self, position: &AppliedState) {
        // A volume that stored the entry may have been lost since.
        if self.bootstrap_mode == BootstrapMode::Shared || self.has_reset_disk.get() {
            return;
        }
        let place = position.applied.unwrap();
        let has_majority = |voters: &BTreeSet<u64>| {
            2 * voters
                .iter()
                .filter(|id| self.has_durable_entry(**id, place))
                .count()
                > voters.len()
        };
        assert!(
            position.roster.voter_groups().iter().any(has_majority),
            "{place:?} is acknowledged, but not durable on a majority"
        );
    }

    fn has_durable_entry(&self, id: u64, place: LogPosition) -> bool {
        let store = &self.disk(id).durable;
        if let Some(entry) = store.get(&crate::records::entry_key(place.index)).unwrap() {
            let head = entry.split(|byte| *byte == b'\n').next().unwrap();
            return serde_json::from_slice::<EntryHead>(head).unwrap().place == place;
        }
        let purged = store.get(log::PURGED).unwrap();
        purged.is_some_and(|at| {
            serde_json::from_slice::<LogPosition>(&at).unwrap().index >= place.index
        })
    }
}

impl Drop for SimulatedCluster {
    fn drop(&mut self) {
        drop(network::with(std::mem::take::<Network>));
    }
}
