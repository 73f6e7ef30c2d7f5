//! Assigns the node and storage IDs, and validates the storage at startup. The checks prevent data
//! loss and duplicate votes.

use super::discovery::probe_nodes;
use super::machine::StateMachine;
use super::peers::{Peers, Recipient};
use super::random_id;
use super::types::AppliedState;
use dgate_ledger::Ledger;
use dgate_model::config::ClusterConfig;
use dgate_store::Batch;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::io;

/// The storage key of the node ID and the random storage ID.
const IDENTITY_KEY: &[u8] = b"raft/node";

/// A storage key that exists until the node first becomes ready. Its value is the number of
/// changesets that joining may overwrite because they came from the configuration file.
pub(super) const NEW_NODE_KEY: &[u8] = b"raft/new";

/// Reads a stored JSON value.
pub(super) fn read<T: DeserializeOwned>(ledger: &Ledger, key: &[u8]) -> io::Result<Option<T>> {
    let stored = ledger.storage().0.get(key).map_err(io::Error::other)?;
    let value = stored.map(|bytes| serde_json::from_slice(&bytes));
    Ok(value.transpose()?)
}

/// Returns the node ID and storage ID, if the storage has been used in a cluster.
pub(super) fn identity(ledger: &Ledger) -> io::Result<Option<(u64, String)>> {
    read(ledger, IDENTITY_KEY)
}

/// Derives a node ID from a storage ID. Nine digits are short enough to type and unlikely to
/// collide.
fn derive_node_id(storage: &str) -> u64 {
    let digits = storage.get(..15).unwrap_or_default();
    100_000_000 + u64::from_str_radix(digits, 16).unwrap_or(0) % 900_000_000
}

/// Binds the storage to this node, and returns the node ID and storage ID. If `id` is `None`, the
/// node ID is derived from the storage ID.
pub(super) fn claim_storage(
    id: Option<u64>,
    ledger: &Ledger,
    has_state: bool,
) -> io::Result<(u64, String)> {
    match (identity(ledger)?, id) {
        (Some((node, _)), Some(id)) if has_state && node != id => {
            return Err(io::Error::other(format!(
                "this storage belongs to node {node} of a cluster, and node.id is {id}: set node.id to {node}, or use an \
                 empty storage.path"
            )));
        }
        (Some((node, storage)), id)
            if has_state || node == id.unwrap_or(derive_node_id(&storage)) =>
        {
            return Ok((node, storage));
        }
        // A node without cluster state may change its ID, for example to fix a duplicate. A new
        // storage ID disassociates it from its earlier votes.
        _ => {}
    }
    // Other nodes adopt this node's digest key, so the key must survive a restart before the first
    // commit.
    ledger.store_meta().map_err(io::Error::other)?;
    let storage = random_id();
    let mut batch = Batch::new();
    let id = id.unwrap_or(derive_node_id(&storage));
    batch.put(IDENTITY_KEY, serde_json::to_vec(&(id, &storage))?);
    batch.put(
        NEW_NODE_KEY,
        replaceable_changeset_count(ledger)?
            .unwrap_or(0)
            .to_string(),
    );
    let store = ledger.storage().0;
    let stored = store.write(batch).and_then(|()| store.sync());
    stored.map_err(io::Error::other)?;
    Ok((id, storage))
}

/// Returns how many changesets a join may overwrite, or `None` if [`NEW_NODE_KEY`] is not set.
pub(super) fn replaceable_changeset_count(ledger: &Ledger) -> io::Result<Option<u64>> {
    read(ledger, NEW_NODE_KEY)
}

/// Returns whether a standalone storage contains changes that joining a cluster would overwrite.
pub(super) fn has_standalone_data(ledger: &Ledger) -> io::Result<bool> {
    Ok(ledger.last_applied() > replaceable_changeset_count(ledger)?.unwrap_or(0))
}

/// Atomically removes all cluster metadata, so that the node can join as a new node. Its resources
/// keep serving requests until a snapshot replaces them.
pub(super) fn reset_storage(ledger: &Ledger) -> io::Result<()> {
    let mut batch = Batch::new();
    let mut delete = |key: &[u8], _: &[u8]| {
        batch.delete(key);
        true
    };
    // `0` follows `/` in ASCII, so this range covers all keys with the prefix `raft/`.
    let scanned = ledger
        .storage()
        .0
        .scan(b"raft/", Some(b"raft0"), &mut delete);
    scanned.map_err(io::Error::other)?;
    batch.put(NEW_NODE_KEY, ledger.last_applied().to_string());
    ledger.leave_cluster(batch).map_err(io::Error::other)
}

/// Checks the stored state, and returns whether this node may create a cluster.
pub(super) async fn check(
    id: u64,
    config: &ClusterConfig,
    ledger: &Ledger,
    machine: &StateMachine,
    peers: &Peers,
) -> io::Result<bool> {
    let applied_state = machine.current_applied_state();
    if applied_state.cluster.is_empty() {
        // A bootstrap node that has lost its storage must not create a second cluster.
        let may_create = config.bootstrap && {
            let seeds = probe_nodes(config, peers, BTreeSet::new()).await;
            seeds
                .iter()
                .all(|seed| seed.status_if_in_cluster().is_none())
        };
        if !may_create && has_standalone_data(ledger)? {
            return Err(io::Error::other(
                "this storage has its own data, which joining a cluster would replace: join with an empty storage.path, \
                 or create a new cluster with cluster.bootstrap",
            ));
        }
        return Ok(may_create);
    }
    let members = applied_state.roster.membership();
    reject_outside_changes(
        &applied_state,
        applied_state.changesets != ledger.last_applied(),
    )?;
    if let Some(recorded) = members
        .get_node(&id)
        .filter(|recorded| recorded.address != peers.own_member().address)
        && peers
            .status(
                &Recipient::member(id, recorded),
                peers.timeouts().poll_timeout,
            )
            .await
            .is_ok()
    {
        return Err(io::Error::other(format!(
            "this storage is a copy, and node {id} still runs at {}: stop that node, or use an empty storage.path",
            recorded.address
        )));
    }
    // Resume the bootstrap if an earlier startup was interrupted.
    Ok(config.bootstrap)
}

/// Fails if the ledger `is_changed` outside the cluster, unless this node is the only member.
pub(super) fn reject_outside_changes(
    applied_state: &AppliedState,
    is_changed: bool,
) -> io::Result<()> {
    if is_changed && applied_state.roster.membership().nodes().count() > 1 {
        return Err(io::Error::other(
            "this storage was changed while the node ran without `cluster`: remove the node from the cluster, and join \
             with an empty storage.path",
        ));
    }
    Ok(())
}
