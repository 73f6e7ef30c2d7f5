//! Compatibility checks for clusters with mixed releases.
//!
//! `Member::commands` lists the *kinds* of commands that a node supports, one letter each. A node
//! without all kinds of release 4.0.0 is *outdated*: it cannot join, and no change is accepted while
//! it runs. Each build also has a *vocabulary*: the plugins and configuration fields that it
//! supports.

use super::Cluster;
use super::peers::Recipient;
use super::types::{Command, Member};
use super::vocabulary::{RESPONSE_TIMEOUT, Vocabularies};
use super::{tasks, wire};
use dgate_ledger::{Entry, Op, Rejection};
use dgate_model::input::DiagnosticKind;
use dgate_model::input::release_4_0::OLDER_NODE;
use dgate_model::resource::{Spec, State};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

/// The release of this node.
pub(super) const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The command kinds of release 4.0.0, the oldest release that can share a cluster with this one.
const REQUIRED_KINDS: &str = "ciopuhwgfkbsatvxyzrnd";

fn is_outdated(member: &Member) -> bool {
    !REQUIRED_KINDS
        .chars()
        .all(|kind| member.commands.contains(kind))
}

/// Whether a member runs release 5.0 or later.
pub(super) fn reads_exclusive_kinds(member: &Member) -> bool {
    member.commands.contains(Entry::EXCLUSIVE_KINDS)
}

fn outdated_message(id: u64) -> String {
    format!("{OLDER_NODE} {id} is older than 4.0.0: upgrade that node, or stop and remove it")
}

/// Checks that node `id` runs a release that can be a member of the cluster with this `state`.
pub(super) fn check_release(id: u64, member: &Member, state: &State) -> Result<(), String> {
    if is_outdated(member) {
        return Err(outdated_message(id));
    }
    // Such a node would run the stored plugin entries in another order.
    if state.has_entry_positions() && !reads_exclusive_kinds(member) {
        return Err(format!(
            "{OLDER_NODE} {id} is older than 5.0.0, and the cluster's data is from that release or later: upgrade that node"
        ));
    }
    Ok(())
}

/// Returns the live resources and all rollout candidates.
fn resources(state: &State) -> impl Iterator<Item = &Spec> {
    let live = state.all().map(|(_, stored)| &stored.spec);
    let rollouts = state.rollouts().values();
    live.chain(rollouts.flat_map(|rollout| rollout.candidate.0.iter()))
}

/// One representative member, running or not, for each build that differs from this node's build.
pub(super) struct OtherBuilds {
    members: Vec<(u64, Member)>,
    vocabularies: Arc<Vocabularies>,
}

impl OtherBuilds {
    /// Checks that every build supports the plugins and fields that an entry uses. This is slow for
    /// large entries.
    pub(super) fn check(&self, entry: &Entry, state: &State) -> Result<(), Rejection> {
        for (id, member) in &self.members {
            let new_specs = entry.change.ops.iter().filter_map(|op| match op {
                Op::Put(spec, _) | Op::Restore(spec) => Some(&**spec),
                Op::Write(_) | Op::Delete(_) => None,
            });
            self.vocabularies
                .check((*id, member), new_specs, Some(state))
                .map_err(|reason| Rejection::of_kind(DiagnosticKind::OlderNode, reason))?;
        }
        Ok(())
    }
}

impl Cluster {
    /// Checks that no outdated member can apply a change, and returns whether the member list has
    /// one. The list alone does not show what a node runs: after an upgrade with all nodes stopped,
    /// it has each node's former kinds until that node has rejoined.
    ///
    /// While the list has such a member, entries get an [exclusive kind](Entry::exclusive_kind). If
    /// the member returns, it halts on the first one, and applies it after its upgrade. A member of
    /// release 4.0 would halt too, so no change is accepted while the list has both.
    pub(super) async fn check_outdated_members(&self) -> Result<bool, String> {
        let members = self.members();
        let Some((outdated, _)) = members.nodes().find(|(_, member)| is_outdated(member)) else {
            return Ok(false);
        };
        for (id, member) in members.nodes() {
            if *id == self.id || reads_exclusive_kinds(member) {
                continue;
            }
            if !is_outdated(member) {
                return Err(outdated_message(*outdated));
            }
            if self.statuses.is_unreachable(*id) {
                continue;
            }
            let to = Recipient::member(*id, member);
            if let Ok(status) = self.peers.status(&to, self.timeouts.poll_timeout).await
                && !reads_exclusive_kinds(&status.member)
            {
                return Err(outdated_message(*id));
            }
        }
        Ok(true)
    }

    /// Returns the IDs of the members, running or not, whose release applies changes differently
    /// from this node's release.
    pub fn members_of_other_releases(&self) -> Vec<u64> {
        let members = self.members();
        let others = members
            .nodes()
            .filter(|(id, member)| **id != self.id && !Vocabularies::has_same_kinds(member));
        others.map(|(id, _)| *id).collect()
    }

    /// Checks that a new member supports every feature in the cluster state, which it could not
    /// compile otherwise.
    pub(super) async fn check_supports_state(
        &self,
        id: u64,
        member: &Member,
    ) -> Result<(), String> {
        if self.vocabularies.is_same(member) {
            return Ok(());
        }
        let state = self.control.state();
        let mut member = member.clone();
        self.vocabularies.fetch(&self.peers, id, &mut member).await;
        let vocabularies = self.vocabularies.clone();
        let checked =
            tasks::blocking(move || vocabularies.check((id, &member), resources(&state), None));
        checked.await.map_err(|error| error.to_string())?
    }

    /// Finds the members with a different release or plugin set, and fetches their vocabularies.
    pub(super) async fn other_builds(&self) -> OtherBuilds {
        let deadline = Instant::now() + 2 * RESPONSE_TIMEOUT;
        let mut builds = BTreeMap::new();
        let members = self.members();
        for (id, member) in members.nodes() {
            // An outdated member applies no change until it has another build.
            if *id == self.id || self.vocabularies.is_same(member) || is_outdated(member) {
                continue;
            }
            let mut member = member.clone();
            if !member.stopped && !self.statuses.is_unreachable(*id) {
                let fetched = self.vocabularies.fetch(&self.peers, *id, &mut member);
                let _ = timeout_at(deadline, fetched).await;
            }
            builds
                .entry(member.commands.clone())
                .or_insert((*id, member));
        }
        OtherBuilds {
            members: builds.into_values().collect(),
            vocabularies: self.vocabularies.clone(),
        }
    }

    /// Checks that running members of other releases can parse a command, which may contain new
    /// fields.
    pub(super) async fn check_members_can_read(&self, command: &Command) -> Result<(), String> {
        let members = self.members();
        for (id, member) in members.nodes() {
            let has_other_release = self.statuses.get(*id).is_some_and(|view| {
                view.last_status().is_some_and(|status| {
                    status.release != RELEASE || status.member.commands != self.me.commands
                })
            });
            if !has_other_release {
                continue;
            }
            let to = Recipient::member(*id, member);
            let text = wire::text(&command.0);
            let request = self
                .peers
                .query::<Option<String>>(&to, "parse", text, RESPONSE_TIMEOUT);
            if let Ok(Some(reason)) = request.await {
                return Err(format!(
                    "{OLDER_NODE} {id} cannot read this change ({reason}): upgrade that node first"
                ));
            }
        }
        Ok(())
    }
}
