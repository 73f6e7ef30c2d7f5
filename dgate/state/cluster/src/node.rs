//! The lifecycle of this process as a cluster node.
//!
//! A [`Cluster`] holds the node's Raft instance and background tasks. In two cases, the node stops
//! that instance, resets its storage and rejoins under a new identity, without restarting the
//! process:
//!
//! - Its disk was restored from an older copy, so it has lost log entries that it had acknowledged.
//! - It accidentally created a duplicate cluster, and has now discovered the original one.

use super::tls::PeerCredentials;
use super::{AdminAccess, Cluster, start, tasks};
use arc_swap::ArcSwap;
use dgate_control::Control;
use dgate_model::config::ClusterConfig;
use parking_lot::Mutex;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use tokio::runtime::Handle;

const LOG_TARGET: &str = "dgate::cluster::node";

/// The parameters for starting a node.
#[derive(Clone)]
pub(super) struct Setup {
    /// The `node.id` setting. It is ignored with `cluster.expect`, which assigns IDs automatically.
    pub(super) id: u64,
    pub(super) config: ClusterConfig,
    /// The host name of this machine or container.
    pub(super) host: String,
    /// The storage directory.
    pub(super) folder: PathBuf,
    /// The control plane, to which committed log entries are applied.
    pub(super) control: Arc<Control>,
    /// The number of log entries retained after they are covered by a snapshot.
    pub(super) entries_to_keep: u64,
    /// Whether this node's Admin API requires authentication.
    pub(super) admin_access: Arc<Mutex<AdminAccess>>,
}

/// A cluster node, whose `Cluster` is replaced when the node rejoins.
pub struct Node {
    setup: Setup,
    cluster: ArcSwap<Cluster>,
    runtime: Handle,
    after_restart: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Node {
    /// Starts everything except the listener, on the current runtime.
    pub(super) async fn start(setup: Setup, credentials: PeerCredentials) -> io::Result<Arc<Self>> {
        let node = Arc::new(Self {
            cluster: ArcSwap::new(Cluster::start(setup.clone(), credentials).await?),
            setup,
            runtime: Handle::current(),
            after_restart: OnceLock::new(),
        });
        node.start_shared_rate_limits();
        node.link_broadcasts();
        tasks::spawn(node.clone().restart_on_leave());
        Ok(node)
    }

    /// Returns the cluster to which this node currently belongs.
    pub fn cluster(&self) -> Arc<Cluster> {
        self.cluster.load_full()
    }

    /// Returns the runtime on which this node's tasks run.
    pub(super) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Sets the Admin API authentication status that this node reports to its peers.
    pub fn set_admin_access(&self, access: AdminAccess) {
        *self.setup.admin_access.lock() = access;
    }

    /// Registers a callback that runs after this node has left its cluster and restarted.
    pub fn after_restart(&self, callback: impl Fn() + Send + Sync + 'static) {
        let _ = self.after_restart.set(Box::new(callback));
    }

    /// Restarts the `Cluster` whenever it signals that this node must leave and rejoin.
    async fn restart_on_leave(self: Arc<Self>) {
        loop {
            let old = self.cluster();
            old.lifecycle.wait_for_rejoin_request().await;
            if let Err(error) = self.restart(&old).await {
                tracing::error!(target: LOG_TARGET, %error, "this node cannot join the cluster as a new node: restart it");
                return;
            }
            if let Some(callback) = self.after_restart.get() {
                callback();
            }
        }
    }

    /// Stops `old`, resets the storage if that loses no data, and starts a new `Cluster`.
    async fn restart(&self, old: &Cluster) -> io::Result<()> {
        old.stop().await?;
        let reset_reason = if old.should_rejoin_after_log_loss() {
            Some(
                "this node ran with an older copy of its storage: it joins the cluster as a new node",
            )
        } else if old.is_reproducible_from_config_files().await {
            // The duplicate cluster's data can be recreated from the configuration files.
            Some(
                "this node had created a second cluster: it discards that cluster, and joins the older one",
            )
        } else {
            // The duplicate cluster accepted a write after this node decided to leave. A reset
            // would lose that write, so restart with the existing storage.
            None
        };
        if let Some(reason) = reset_reason {
            tracing::warn!(target: LOG_TARGET, "{reason}");
            let ledger = old.control.ledger().clone();
            tasks::blocking(move || start::reset_storage(&ledger)).await??;
        }
        let credentials = PeerCredentials::clone(&old.peers.credentials());
        self.cluster
            .store(Cluster::start(self.setup.clone(), credentials).await?);
        Ok(())
    }
}
