//! A read-only view of the cluster membership. Almost every message reads the membership, so it is
//! shared instead of copied.

use crate::types::{Member, Members, Raft};
use openraft::StoredMembership;
use std::ops::Deref;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct MemberList(Arc<StoredMembership<u64, Member>>);

impl MemberList {
    /// Returns the latest membership in the log, even if it is uncommitted.
    pub(crate) fn from_raft(raft: &Raft) -> Self {
        Self(raft.metrics().borrow().membership_config.clone())
    }

    pub(crate) fn has_voter(&self, id: u64) -> bool {
        self.get_joint_config()
            .iter()
            .any(|voters| voters.contains(&id))
    }

    /// Returns whether a member is a learner that was shut down gracefully. No operation waits for
    /// such a member.
    pub(crate) fn is_stopped(&self, id: u64) -> bool {
        self.get_node(&id).is_some_and(|member| member.stopped) && !self.has_voter(id)
    }

    /// The members that should be running.
    pub(crate) fn active(&self) -> Vec<(u64, &Member)> {
        let all = self.nodes().map(|(id, member)| (*id, member));
        all.filter(|(id, member)| !member.stopped || self.has_voter(*id))
            .collect()
    }
}

impl Deref for MemberList {
    type Target = Members;

    fn deref(&self) -> &Members {
        self.0.membership()
    }
}
