//! Checks of the storage before a node takes part. Each prevents lost data, or a vote that counts twice.

use super::machine::Machine;
use super::peers::{Peers, Recipient};
use super::random_id;
use crate::config::ClusterConfig;
use crate::ledger::Ledger;
use crate::store::Batch;
use std::io;
use std::time::Duration;

/// Under this key, the storage has the id of its node and its own random id.
const NODE: &[u8] = b"raft/node";

/// Binds the storage to this node, and returns the id of the storage.
pub(super) fn own_storage(id: u64, ledger: &Ledger, has_state: bool) -> io::Result<String> {
    let store = ledger.storage().0;
    if let Some(known) = store.get(NODE).map_err(io::Error::other)? {
        let (node, storage): (u64, String) = serde_json::from_slice(&known)?;
        if node == id {
            return Ok(storage);
        }
        // A node without state has never voted, so it can correct a duplicate id.
        if has_state {
            return Err(io::Error::other(format!(
                "this storage belongs to node {node} of a cluster, and node.id is {id}: set node.id to {node}, or use an \
                 empty storage.path"
            )));
        }
    }
    // Other nodes get the digest key of this one, so it must not change with a restart before the first commit.
    ledger.store_meta().map_err(io::Error::other)?;
    let (storage, mut batch) = (random_id(), Batch::new());
    batch.put(NODE, serde_json::to_vec(&(id, &storage))?);
    store
        .write(batch)
        .and_then(|()| store.sync())
        .map_err(io::Error::other)?;
    Ok(storage)
}

/// Checks the stored state, and returns whether this node may create a cluster.
pub(super) async fn check(
    id: u64,
    config: &ClusterConfig,
    ledger: &Ledger,
    machine: &Machine,
    peers: &Peers,
) -> io::Result<bool> {
    let position = machine.position();
    let within = Duration::from_secs(1);
    if position.cluster.is_empty() {
        let mut creates = config.bootstrap;
        // A first node that has lost its storage must not create a second cluster.
        for seed in config
            .seeds
            .iter()
            .filter(|seed| **seed != config.address())
        {
            creates = creates
                && !peers
                    .status(&Recipient::any(seed), within)
                    .await
                    .is_ok_and(|status| status.role != "new");
        }
        if !creates && ledger.last_applied() > 0 {
            return Err(io::Error::other(
                "this storage has its own data, which joining a cluster would replace: join with an empty storage.path, \
                 or create a new cluster with cluster.bootstrap",
            ));
        }
        return Ok(creates);
    }
    let members = position.roster.membership();
    if members.nodes().count() > 1 && position.changesets != ledger.last_applied() {
        return Err(io::Error::other(
            "this storage was changed while the node ran without `cluster`: remove the node from the cluster, and join \
             with another node.id and an empty storage.path",
        ));
    }
    if let Some(before) = members
        .get_node(&id)
        .filter(|before| before.address != config.address())
        && peers
            .status(&Recipient::member(id, before), within)
            .await
            .is_ok()
    {
        return Err(io::Error::other(format!(
            "this storage is a copy, and node {id} still runs at {}: stop that node, or join with another node.id and an \
             empty storage.path",
            before.address
        )));
    }
    Ok(config.bootstrap)
}
