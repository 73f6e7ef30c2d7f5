//! Starts the gateway's cluster node, and applies the configuration file's resources through the
//! cluster.

use super::builder::ConfigFile;
use dgate_admin::Status;
use dgate_cluster::{Cluster, Node};
use dgate_gateway::{DeclaredBundle, Gateway, apply_file_resources};
use dgate_model::StartError;
use dgate_model::config::{Config, Loaded};
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const LOG_TARGET: &str = "dgate::start::cluster";

const MAX_MIGRATION_DELAY: Duration = Duration::from_secs(30);

/// Starts the cluster node, if the configuration enables clustering.
pub(super) async fn start_cluster(
    gateway: &Gateway,
    config: &Config,
    base_dir: &Path,
) -> Result<Option<dgate_cluster::Running>, StartError> {
    let Some(cluster) = &config.cluster else {
        return Ok(None);
    };
    let Some(storage) = &config.storage else {
        return Ok(None);
    };
    let folder = base_dir.join(&storage.path);
    let control = gateway.control().clone();
    let what = format!("cluster on {}", cluster.listen);
    let start =
        dgate_cluster::Running::start(config.node.id, cluster.clone(), base_dir, &folder, control);
    let running = start.await.map_err(StartError::io(what))?;
    gateway.control().submit_unsaved();
    let node = running.node().clone();
    gateway.join_cluster(move || node.cluster().lacks_routes());
    if let Some(warning) = cluster.warning(config.node.id) {
        tracing::warn!(target: LOG_TARGET, "{}", warning.detail);
    }
    let cluster = running.node().cluster();
    let (id, address) = cluster.identity();
    tracing::info!(target: LOG_TARGET, id, address, "cluster listens");
    Ok(Some(running))
}

/// The configuration loaded at startup, whose resources must be applied once the cluster is ready.
/// A successful reload clears it.
///
/// Both the startup thread and a reload hold the lock while applying resources, so the startup
/// version cannot overwrite a newer one.
pub(super) type PendingFile = Arc<Mutex<Option<Loaded>>>;

/// Applies the configuration file's resources once this node has received the cluster state and a
/// leader is elected. They are applied again if the node leaves its cluster to join an older one.
pub(super) fn spawn_resource_apply(
    node: &Node,
    gateway: Gateway,
    file: Option<ConfigFile>,
    pending: PendingFile,
    status: Arc<Status>,
) {
    // Spawns the thread that applies the resources. `is_restart` is set after the node has switched
    // clusters.
    let start = move |is_restart: bool| {
        let gateway = gateway.clone();
        let file = file.clone();
        let pending = pending.clone();
        let status = status.clone();
        let context = gateway.control().context().clone();
        std::thread::spawn(move || {
            context.enter_thread();
            if is_restart {
                let mut pending = pending.lock();
                *pending = pending.take().or_else(|| file?.load().ok());
            }
            let Some(cluster) = status.cluster() else {
                return;
            };
            if let Err(error) = apply_when_ready(&gateway, &cluster, &pending) {
                tracing::error!(target: LOG_TARGET, %error, "the cluster rejected the resources in the configuration file");
                status.set_reload(Err(error.to_string()));
            }
            cluster.mark_file_processed();
            migrate_when_upgraded(&gateway, &cluster);
        });
    };
    let restart = start.clone();
    node.after_restart(move || restart(true));
    start(false);
}

/// Blocks until the file is applied or rejected, or the node has left this cluster.
fn apply_when_ready(
    gateway: &Gateway,
    cluster: &Cluster,
    pending: &PendingFile,
) -> Result<(), StartError> {
    while !cluster.is_stopped() {
        if cluster.has_state() {
            let mut pending = pending.lock();
            let Some(file) = &mut *pending else { break };
            let plugins = gateway.control().registry();
            file.config
                .coerce_plugin_variables(file.resources.as_mut(), plugins);
            let declared = file.resources.as_ref().map(|bundle| DeclaredBundle {
                bundle,
                files: &file.files,
                source: file.source.as_deref(),
                json_pointer: "/resources",
            });
            match apply_file_resources(gateway.control(), declared.as_ref(), None) {
                // A storage error is usually temporary, for example while there is no leader.
                // Release the lock and retry.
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

/// Migrates the stored resources once all members can read the result. Every node tries,
/// because the leader may change. Blocks until that is done, or the node has left this cluster.
fn migrate_when_upgraded(gateway: &Gateway, cluster: &Cluster) {
    let control = gateway.control();
    let mut delay = Duration::from_secs(1);
    while !cluster.is_stopped() && !control.is_migrated() {
        if cluster.members_of_other_releases().is_empty() && !control.migrate() {
            delay = MAX_MIGRATION_DELAY.min(delay * 2);
        }
        std::thread::sleep(delay);
    }
}
