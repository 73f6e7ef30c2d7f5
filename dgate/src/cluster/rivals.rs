//! What a node does when it meets another cluster. A first node that has lost its storage creates a second cluster if its
//! seeds are silent, and that cluster must not last.
//!
//! The younger cluster gives way. If its configuration files are all that it contains, its nodes forget it and join the
//! older one. Otherwise they keep their data for the operator, and stop being ready.

use super::Cluster;
use super::discovery::{Answer, Contact};
use super::types::{Origin, Work};
use super::wire::NodeStatus;
use openraft::{EntryPayload, RaftLogReader};

/// Why the cluster of this node is no longer the valid one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Rival {
    /// An older cluster answers at this address of a seed.
    Older(String),
    /// The node at this address was recovered without this one.
    Recovered(String),
}

impl Rival {
    pub(super) fn problem(&self) -> String {
        match self {
            Self::Older(address) => format!(
                "this node belongs to a second cluster, and an older one answers at {address}: save the changes that it \
                 has accepted with `dgate export`, and start it with an empty storage.path; or correct cluster.seeds"
            ),
            Self::Recovered(address) => format!(
                "the cluster was recovered on {address} without this node: start it with an empty storage.path"
            ),
        }
    }
}

/// What decides between two clusters.
#[derive(Clone, Copy)]
struct Claim<'a> {
    cluster: &'a str,
    origin: &'a Origin,
    members: usize,
    applied: u64,
}

impl<'a> Claim<'a> {
    fn of(status: &'a NodeStatus) -> Self {
        Self {
            cluster: &status.cluster,
            origin: &status.origin,
            members: status.members.len(),
            applied: status.applied,
        }
    }

    fn replaces(self, other: Self) -> bool {
        self.origin.replaces.iter().any(|id| id == other.cluster)
    }

    /// Whether it loses against any cluster of several working nodes, so that a wrong clock cannot stop such a cluster.
    fn is_slight(self) -> bool {
        self.origin.unwritten && (self.members == 1 || self.applied == 0)
    }

    fn precedes(self, other: Self) -> bool {
        match (self.is_slight(), other.is_slight()) {
            (false, true) if self.members > 1 => true,
            (true, false) if other.members > 1 => false,
            _ => (self.origin.created, self.cluster) < (other.origin.created, other.cluster),
        }
    }
}

impl Cluster {
    /// Judges the other clusters among the contacts.
    pub(super) async fn compare_clusters(&self, contacts: &[Contact]) {
        if !self.machine.has_state() {
            return;
        }
        let (status, mut rival) = (self.own_status(), None);
        let own = Claim::of(&status);
        for Contact {
            address,
            is_seed,
            answer,
        } in contacts
        {
            let Answer::Foreign(status) = answer else {
                continue;
            };
            let other = Claim::of(status);
            if other.replaces(own) {
                // A majority that still works is not stopped because somebody has recovered a copy.
                if !self.has_leader() {
                    rival = rival.or(Some(Rival::Recovered(address.clone())));
                }
            } else if *is_seed
                // Clusters of releases without a time of creation count as the oldest.
                && own.origin.created > 0
                && status.role != "removed"
                && !own.replaces(other)
                && other.precedes(own)
            {
                rival = Some(Rival::Older(address.clone()));
            }
        }
        // A rival that has become silent still exists.
        let is_silent =
            |contact: &Contact| contact.is_seed && matches!(contact.answer, Answer::Silent(_));
        let is_older = matches!(rival, Some(Rival::Older(_)));
        {
            let mut known = self.rival.lock();
            let stays = match &*known {
                Some(Rival::Older(_)) => contacts.iter().any(is_silent),
                Some(Rival::Recovered(_)) => !self.has_leader(),
                None => false,
            };
            if rival.is_some() || !stays {
                *known = rival;
            }
        }
        if is_older && self.has_only_files().await {
            self.gives_way.notify_one();
        }
    }

    /// Whether all changes of this cluster came from configuration files, also those that this node has not applied.
    pub(super) async fn has_only_files(&self) -> bool {
        let position = self.machine.position();
        if !position.origin.unwritten {
            return false;
        }
        let next = position.applied.map_or(0, |place| place.index + 1);
        let Ok(entries) = self.log.clone().try_get_log_entries(next..).await else {
            return false;
        };
        entries.iter().all(|entry| match &entry.payload {
            EntryPayload::Normal(command) => match command.read() {
                Ok((_, Work::Change(entry))) => entry.options.declaration.is_some(),
                Ok((_, Work::Id(_))) => true,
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
    fn exactly_one_of_two_clusters_gives_way() {
        // The time of creation, whether it has only files, and the number of members. The first cluster stays.
        for (first, second) in [
            ((1, false, 3), (2, false, 1)),
            ((1, false, 1), (2, false, 3)),
            ((1, true, 1), (2, false, 1)),
            ((1, true, 3), (2, false, 3)),
            ((2, true, 3), (1, true, 1)),
            ((1, true, 1), (1, true, 1)),
        ] {
            let origin = |(created, unwritten, _): (i64, bool, usize)| Origin {
                created,
                unwritten,
                ..Origin::default()
            };
            let origins = [origin(first), origin(second)];
            let claim = |cluster, at: usize, members| Claim {
                cluster,
                origin: &origins[at],
                members,
                applied: 1,
            };
            let (a, b) = (claim("a", 0, first.2), claim("b", 1, second.2));
            assert!(a.precedes(b) && !b.precedes(a), "{first:?} {second:?}");
        }
    }
}
