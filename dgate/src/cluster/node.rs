//! This process as a node. It belongs to one [`Cluster`] at a time, and starts anew if that gives way to an older one.

use super::tls::Trust;
use super::wire::Change;
use super::{Cluster, host, listen, retention, start, write};
use crate::config::ClusterConfig;
use crate::control::Control;
use arc_swap::ArcSwap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::time::timeout;

/// What a node starts from.
#[derive(Clone)]
pub(super) struct Setup {
    /// `node.id`, which does not apply with `expect`.
    pub(super) id: u64,
    pub(super) config: ClusterConfig,
    pub(super) host: String,
    /// The storage directory.
    pub(super) folder: PathBuf,
    pub(super) control: Arc<Control>,
    /// The number of entries that stay in the log behind a snapshot.
    pub(super) kept: u64,
}

pub(crate) struct Node {
    setup: Setup,
    cluster: ArcSwap<Cluster>,
    after_restart: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Node {
    /// Starts everything except the listener, on the current runtime.
    pub(super) async fn start(setup: Setup, trust: Trust) -> io::Result<Arc<Self>> {
        let node = Arc::new(Self {
            cluster: ArcSwap::new(Cluster::start(setup.clone(), trust).await?),
            setup,
            after_restart: OnceLock::new(),
        });
        node.share_quota();
        host::spawn(node.clone().give_way());
        Ok(node)
    }

    /// The cluster to which this node belongs now.
    pub(crate) fn cluster(&self) -> Arc<Cluster> {
        self.cluster.load_full()
    }

    /// Sets what happens when this node has left its cluster for another one.
    pub(crate) fn after_restart(&self, work: impl Fn() + Send + Sync + 'static) {
        let _ = self.after_restart.set(Box::new(work));
    }

    async fn give_way(self: Arc<Self>) {
        loop {
            let old = self.cluster();
            old.gives_way.notified().await;
            if let Err(error) = self.restart(&old).await {
                tracing::error!(%error, "this node cannot leave its cluster for the older one: restart it");
                return;
            }
            if let Some(work) = self.after_restart.get() {
                work();
            }
        }
    }

    async fn restart(&self, old: &Cluster) -> io::Result<()> {
        old.stop().await?;
        // A write may have arrived since the decision.
        if old.has_only_files().await {
            tracing::warn!(
                "this node had created a second cluster: it forgets it, and joins the older one"
            );
            let ledger = old.control.ledger().clone();
            host::blocking(move || start::forget(&ledger)).await??;
        }
        let trust = Trust::clone(&old.peers.trust());
        self.cluster
            .store(Cluster::start(self.setup.clone(), trust).await?);
        Ok(())
    }
}

/// A running node. It has its own runtime, because signs of life must not wait for anything else.
pub(crate) struct Running {
    node: Arc<Node>,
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
        let (handle, runtime) = (runtime.handle().clone(), OwnRuntime(Some(runtime)));
        let setup = Setup {
            id,
            config,
            host: super::address::host_name(),
            folder: storage.to_owned(),
            control: control.clone(),
            kept: retention::KEPT,
        };
        let started = handle.spawn(async move {
            let node = Node::start(setup, trust).await?;
            let listener = tokio::net::TcpListener::from_std(listener)?;
            tokio::spawn(listen::serve(listener, node.clone()));
            Ok::<_, io::Error>(node)
        });
        let node = started.await.map_err(io::Error::other)??;
        control
            .ledger()
            .set_log(Arc::new(write::Front(node.clone())));
        Ok(Self {
            node,
            _runtime: runtime,
        })
    }

    pub(crate) fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// Prepares the cluster for the end of this node.
    pub(crate) async fn hand_over(&self) {
        self.node.cluster().step_back().await;
    }

    /// Stops this node.
    pub(crate) async fn end(self) {
        // With a full disk, openraft waits for a write that nobody has acknowledged.
        let _ = timeout(Duration::from_secs(1), self.node.cluster().stop()).await;
    }
}

impl Cluster {
    /// Gives up the leadership, and also the vote if the majority depends on it and a learner can take it.
    pub(super) async fn step_back(&self) {
        self.stopping.store(true, Relaxed);
        let within = self.patience() + Duration::from_secs(1);
        let has_learners = self.members().learner_ids().next().is_some();
        if self.config.expect.is_some() && self.votes(self.id) && has_learners {
            let _ = timeout(within, self.change(Change::Stop { id: self.id })).await;
        }
        if timeout(within, self.leave()).await.is_err() {
            tracing::debug!("no other node took over leadership in time");
        }
    }
}
