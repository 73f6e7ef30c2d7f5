//! Resolves conflicts between two clusters. A bootstrap node that has lost its storage creates a
//! duplicate cluster if its seeds are unreachable.
//!
//! The older cluster takes precedence. If the newer cluster contains only data from configuration
//! files, its nodes discard it and join the older one. Otherwise they keep their data for the
//! operator and report that they are not ready.

use super::Cluster;
use super::discovery::{ProbeResult, ProbedPeer};
use super::types::{ClusterOrigin, CommandAction};
use super::wire::NodeStatus;
use openraft::{EntryPayload, RaftLogReader};
use std::collections::BTreeSet;

/// A cluster that takes precedence over this node's cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum OtherCluster {
    /// An older cluster responds at this seed address.
    Older(String),
    /// `dgate cluster recover` created a successor to this cluster at this address, without the
    /// local node.
    Recovered(String),
}

impl OtherCluster {
    pub(super) fn address(&self) -> &str {
        let (Self::Older(address) | Self::Recovered(address)) = self;
        address
    }

    pub(super) fn problem(&self) -> String {
        match self {
            Self::Older(address) => format!(
                "this node belongs to a second cluster, and an older one answers at {address}: save the changes that it \
                 has accepted with `dgate backup FILE`, and start it with an empty storage.path; or correct cluster.seeds"
            ),
            Self::Recovered(address) => format!(
                "the cluster was recovered on {address} without this node: save newer changes with `dgate backup FILE`, and \
                 start it with an empty storage.path"
            ),
        }
    }
}

/// The properties that determine which of two clusters takes precedence.
#[derive(Clone, Copy)]
struct Precedence<'a> {
    cluster: &'a str,
    origin: &'a ClusterOrigin,
    members: usize,
    applied: u64,
}

impl<'a> Precedence<'a> {
    fn from_status(status: &'a NodeStatus) -> Self {
        Self {
            cluster: &status.cluster,
            origin: &status.origin,
            members: status.members.len(),
            applied: status.applied,
        }
    }

    /// Returns whether this cluster was created by a disaster recovery of `other`.
    fn was_recovered_from(self, other: Self) -> bool {
        self.origin.replaces.iter().any(|id| id == other.cluster)
    }

    /// Returns whether this cluster yields to any working multi-node cluster regardless of age, so
    /// that a wrong clock cannot take such a cluster down.
    fn is_disposable(self) -> bool {
        // `unwritten` means that the cluster contains only data from configuration files.
        self.origin.unwritten && (self.members == 1 || self.applied == 0)
    }

    fn takes_precedence_over(self, other: Self) -> bool {
        match (self.is_disposable(), other.is_disposable()) {
            (false, true) if self.members > 1 => true,
            (true, false) if other.members > 1 => false,
            _ => (self.origin.created, self.cluster) < (other.origin.created, other.cluster),
        }
    }
}

impl Cluster {
    /// Returns the address at which this node found a conflicting cluster.
    pub(super) fn other_cluster_address(&self) -> Option<String> {
        Some(self.membership.other_cluster()?.address().to_owned())
    }

    /// Returns the addresses at which any member found a conflicting cluster. They are treated as
    /// seeds, so that all members reach the same decision.
    pub(super) fn reported_other_cluster_addresses(&self) -> BTreeSet<String> {
        let mut addresses = self.statuses.other_cluster_addresses();
        addresses.extend(self.other_cluster_address());
        addresses
    }

    /// Checks whether any contact belongs to a cluster that takes precedence.
    pub(super) async fn compare_clusters(&self, contacts: &[ProbedPeer]) {
        if !self.machine.has_state() {
            return;
        }
        let local_status = self.full_status();
        let reported_addresses = self.reported_other_cluster_addresses();
        let new_conflict = contacts.iter().find_map(|contact| match &contact.response {
            ProbeResult::Foreign(other) => {
                let is_seed_address =
                    contact.is_seed || reported_addresses.contains(&contact.address);
                self.superseding_cluster(&local_status, other, &contact.address, is_seed_address)
            }
            _ => None,
        });
        let is_older = matches!(new_conflict, Some(OtherCluster::Older(_)));
        // Assume that a conflicting cluster still exists while it is unreachable.
        let is_unreachable = |previous_conflict: &OtherCluster| {
            let contact = contacts
                .iter()
                .find(|contact| contact.address == previous_conflict.address());
            contact.is_none_or(|contact| matches!(contact.response, ProbeResult::Failed(_)))
        };
        let previous_conflict = self.membership.other_cluster().filter(is_unreachable);
        self.membership
            .set_other_cluster(new_conflict.or(previous_conflict));
        if is_older && self.is_reproducible_from_config_files().await {
            self.lifecycle.request_rejoin();
        }
    }

    /// Returns the cluster of `other` if it takes precedence. `is_seed_address` indicates that
    /// `address` comes from a seed; any other address may have been reassigned to an unrelated
    /// node.
    fn superseding_cluster(
        &self,
        local_status: &NodeStatus,
        other: &NodeStatus,
        address: &str,
        is_seed_address: bool,
    ) -> Option<OtherCluster> {
        let ours = Precedence::from_status(local_status);
        let theirs = Precedence::from_status(other);
        if theirs.was_recovered_from(ours) {
            // The recovery may have run on a copy of a live member's storage. Yield only if that
            // member is really unreachable or this cluster has no leader, so that a working cluster
            // keeps running.
            let has_left = local_status
                .members
                .contains(&(other.id, other.member.storage_id.clone()))
                && self.statuses.is_unreachable(other.id);
            return (has_left || !self.has_leader())
                .then(|| OtherCluster::Recovered(address.to_owned()));
        }
        // Clusters created by releases that recorded no creation time count as the oldest.
        let is_older = ours.origin.created > 0
            && theirs.takes_precedence_over(ours)
            && !ours.was_recovered_from(theirs);
        (is_seed_address && is_older && other.role != "removed")
            .then(|| OtherCluster::Older(address.to_owned()))
    }

    /// Returns whether all changes in this cluster, including unapplied ones, came from
    /// configuration files.
    pub(super) async fn is_reproducible_from_config_files(&self) -> bool {
        let applied_state = self.machine.current_applied_state();
        if !applied_state.origin.unwritten {
            return false;
        }
        let next = applied_state
            .applied
            .map_or(0, |position| position.index + 1);
        let Ok(entries) = self.log.clone().try_get_log_entries(next..).await else {
            return false;
        };
        entries.iter().all(|entry| match &entry.payload {
            EntryPayload::Normal(command) => match command.read() {
                Ok((_, CommandAction::Change(entry))) => entry.command.file().is_some(),
                Ok((_, CommandAction::Id(_))) => true,
                Err(_) => false,
            },
            _ => true,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_of_two_clusters_takes_precedence() {
        // Each tuple is (creation time, only file changes, member count). The first cluster takes
        // precedence.
        for (first, second) in [
            ((1, false, 3), (2, false, 1)),
            ((1, false, 1), (2, false, 3)),
            ((1, true, 1), (2, false, 1)),
            ((1, true, 3), (2, false, 3)),
            ((2, true, 3), (1, true, 1)),
            ((1, true, 1), (1, true, 1)),
        ] {
            let origin = |(created, unwritten, _): (i64, bool, usize)| ClusterOrigin {
                created,
                unwritten,
                ..ClusterOrigin::default()
            };
            let origins = [origin(first), origin(second)];
            let claim = |cluster, at: usize, members| Precedence {
                cluster,
                origin: &origins[at],
                members,
                applied: 1,
            };
            let a = claim("a", 0, first.2);
            let b = claim("b", 1, second.2);
            assert!(
                a.takes_precedence_over(b) && !b.takes_precedence_over(a),
                "{first:?} {second:?}"
            );
        }
    }
}
