//! Makes a starting gateway a node of its cluster.

use super::builder::ConfigFile;
use crate::admin::Status;
use crate::cluster::{Cluster, Node};
use crate::config::{Config, Loaded};
use crate::gateway::{DGate, Declared, StartError, take_declared};
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Takes part in the cluster of the configuration.
pub(super) async fn start_cluster(
    gateway: &DGate,
    config: &Config,
    base: &Path,
) -> Result<Option<crate::cluster::Running>, StartError> {
    let (Some(cluster), Some(storage)) = (&config.cluster, &config.storage) else {
        return Ok(None);
    };
    let (folder, control) = (base.join(&storage.path), gateway.control().clone());
    let what = format!("cluster on {}", cluster.listen);
    let start =
        crate::cluster::Running::start(config.node.id, cluster.clone(), base, &folder, control);
    let running = start.await.map_err(StartError::io(what))?;
    gateway.set_node(running.node().clone());
    if let Some(caution) = cluster.caution(config.node.id) {
        tracing::warn!("{}", caution.detail);
    }
    let cluster = running.node().cluster();
    let (id, address) = cluster.identity();
    tracing::info!(id, address, "cluster listens");
    Ok(Some(running))
}

/// The configuration file of the start, until a reload has replaced it. The lock is held while either
/// file is applied, so that the older one cannot follow the newer one.
pub(super) type Pending = Arc<Mutex<Option<Loaded>>>;

/// Applies the resources of the configuration file as soon as this node has the state of the cluster and there is a
/// leader. It does so again if the node leaves its cluster for an older one.
pub(super) fn declare_in_cluster(
    node: &Node,
    gateway: DGate,
    file: Option<ConfigFile>,
    pending: Pending,
    status: Arc<Status>,
) {
    let start = move |is_again: bool| {
        let (gateway, file, pending, status) = (
            gateway.clone(),
            file.clone(),
            pending.clone(),
            status.clone(),
        );
        std::thread::spawn(move || {
            if is_again {
                let mut pending = pending.lock();
                *pending = pending.take().or_else(|| file?.load().ok());
            }
            let Some(cluster) = gateway.cluster() else {
                return;
            };
            if let Err(error) = declare(&gateway, &cluster, &pending) {
                tracing::error!(%error, "the cluster rejects the resources of the configuration file");
                status.set_reload(Err(error.to_string()));
            }
            cluster.file_is_done();
        });
    };
    let again = start.clone();
    node.after_restart(move || again(true));
    start(false);
}

/// Blocks until the file is applied or rejected, or the node has left this cluster.
fn declare(gateway: &DGate, cluster: &Cluster, pending: &Pending) -> Result<(), StartError> {
    while !cluster.is_stopped() {
        if cluster.has_state() {
            let mut pending = pending.lock();
            let Some(file) = &mut *pending else { break };
            let plugins = gateway.control().registry();
            file.config.type_variables(file.resources.as_mut(), plugins);
            let declared = file.resources.as_ref().map(|bundle| Declared {
                bundle,
                files: &file.files,
                source: file.source.as_deref(),
                prefix: "/resources",
            });
            match take_declared(gateway.control(), declared.as_ref(), None) {
                Err(StartError::Storage(_)) => drop(pending),
                result => return result,
            }
            std::thread::sleep(Duration::from_secs(1));
        } else {
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    Ok(())
}
