//! Makes a starting gateway a node of its cluster.

use crate::admin::Running;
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
    gateway.set_cluster(running.cluster().clone());
    tracing::info!(address = cluster.address(), "cluster listens");
    Ok(Some(running))
}

/// The configuration file of the start, until a reload has replaced it. The lock is held while either
/// file is applied, so that the older one cannot follow the newer one.
pub(super) type Pending = Arc<Mutex<Option<Loaded>>>;

/// Applies the resources of the configuration file as soon as this node has the state of the cluster and there is a
/// leader.
pub(super) fn declare_in_cluster(gateway: DGate, pending: Pending, admin: Option<&Running>) {
    let report = admin.map(Running::reload_failure);
    std::thread::spawn(move || {
        let control = gateway.control();
        let log = control.ledger().log().cloned();
        while log.as_ref().is_some_and(|log| !log.has_state()) {
            std::thread::sleep(Duration::from_millis(200));
        }
        loop {
            let pending = pending.lock();
            let Some(file) = &*pending else { return };
            let declared = file.resources.as_ref().map(|bundle| Declared {
                bundle,
                files: &file.files,
                source: file.source.as_deref(),
                prefix: "/resources",
            });
            match take_declared(control, declared.as_ref(), None) {
                Ok(()) => return,
                Err(StartError::Storage(_)) => drop(pending),
                Err(error) => {
                    tracing::error!(%error, "the cluster rejects the resources of the configuration file");
                    if let Some(report) = report {
                        report(error.to_string());
                    }
                    return;
                }
            }
            std::thread::sleep(Duration::from_secs(1));
        }
    });
}
