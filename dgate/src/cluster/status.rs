//! What each node of the cluster does, as any node reports it. Each node asks all others once a second, and logs what
//! changes.

use super::peers::Recipient;
use super::releases::RELEASE;
use super::wire::NodeStatus;
use super::{Cluster, clock};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// How long a report waits for a node.
const WITHIN: Duration = Duration::from_millis(250);

/// The interval of the regular requests, and their timeout.
const INTERVAL: Duration = Duration::from_secs(1);

/// What this node knows about another one.
#[derive(Clone, Default)]
pub(super) struct Seen {
    /// Its last answer.
    pub(super) status: Option<NodeStatus>,
    /// Why the last request failed.
    pub(super) error: Option<String>,
    /// Its time in milliseconds since 1970, and when that was.
    pub(super) clock: Option<(i64, Instant)>,
}

impl Cluster {
    pub(super) fn own_status(&self) -> NodeStatus {
        let (members, position) = (self.members(), self.machine.position());
        let role = if position.applied.is_none() {
            "new"
        } else if self.is_removed() {
            "removed"
        } else if self.leads() {
            "leader"
        } else if members.voter_ids().any(|id| id == self.id) {
            "follower"
        } else {
            "learner"
        };
        let stale = || self.control.stale().map(|stale| stale.to_string());
        let problem = self.problem().or_else(stale);
        let term = self.raft.metrics().borrow().current_term;
        let state = self.control.ledger().committed();
        let mut hash = self.hash.lock();
        if hash.0 != state.revision() || hash.1.is_empty() {
            *hash = (state.revision(), state.hash());
        }
        NodeStatus {
            id: self.id,
            member: self.me.clone(),
            release: RELEASE.to_owned(),
            role: role.to_owned(),
            term,
            applied_revision: state.revision(),
            state_hash: hash.1.clone(),
            applied: position.applied.map_or(0, |place| place.index),
            removed: position.removed(),
            time: clock::now(),
            problem,
        }
    }

    /// Whether this node was removed from the cluster.
    pub(super) fn is_removed(&self) -> bool {
        self.removed.load(Relaxed) || self.machine.read(|at| at.removed().contains(&self.id))
    }

    /// What keeps this node from working normally in the cluster.
    pub(super) fn problem(&self) -> Option<String> {
        if self.is_removed() {
            return Some("this node was removed from the cluster: it serves its last state until you stop it".to_owned());
        }
        if let Err(error) = &self.raft.metrics().borrow().running_state {
            return Some(format!(
                "this node no longer follows the cluster, restart it: {error}"
            ));
        }
        let full = self
            .machine
            .disk()
            .full()
            .map(|error| format!("the disk is full: {error}"));
        full.or_else(|| self.refused.lock().clone())
            .or_else(|| self.clock_problem())
    }

    /// Set if the last requests have reached no majority of the voters.
    pub(super) fn quorum_problem(&self) -> Option<String> {
        let voters: Vec<u64> = self.members().voter_ids().collect();
        let seen = self.seen.lock();
        let failed = |id: &&u64| seen.get(*id).is_some_and(|seen| seen.error.is_some());
        let (all, lost) = (voters.len(), voters.iter().filter(failed).count());
        (lost > 0 && 2 * lost >= all)
            .then(|| format!("changes are refused, because {lost} of {all} voters are unreachable"))
    }

    /// The number of committed entries after `applied`, as far as this node knows.
    fn lag(&self, applied: u64) -> u64 {
        let own = self.applied_index().unwrap_or(0);
        self.committed
            .load(Relaxed)
            .max(own)
            .saturating_sub(applied)
    }

    /// This node, for `/readyz`.
    pub(crate) fn summary(&self) -> Json {
        let own = self.own_status();
        json!({
            "role": own.role,
            "applied_revision": own.applied_revision,
            "state_hash": own.state_hash,
            "lag": self.lag(own.applied),
        })
    }

    /// Updates the metrics of this node.
    pub(crate) fn publish(&self) {
        let own = self.own_status();
        let is = |role| f64::from(u8::from(own.role == role));
        for role in ["leader", "follower", "learner", "new", "removed"] {
            metrics::gauge!("dgate_cluster_role", "role" => role).set(is(role));
        }
        // A label would create a series for each revision, and 48 bits fit into a value.
        let hash = own
            .state_hash
            .get(..12)
            .and_then(|digits| u64::from_str_radix(digits, 16).ok());
        metrics::gauge!("dgate_cluster_state_hash").set(hash.unwrap_or(0) as f64);
        metrics::gauge!("dgate_cluster_applied_revision").set(own.applied_revision as f64);
        metrics::gauge!("dgate_cluster_leader").set(is("leader"));
        metrics::gauge!("dgate_cluster_lag_entries").set(self.lag(own.applied) as f64);
        metrics::gauge!("dgate_cluster_nodes").set(self.members().nodes().count() as f64);
    }

    /// Asks all other members for their status.
    pub(super) async fn survey(&self, within: Duration) -> BTreeMap<u64, Seen> {
        let members = self.members();
        let others = members.nodes().filter(|(id, _)| **id != self.id);
        let others: Vec<_> = others
            .map(|(id, member)| self.ask_status(*id, Recipient::member(*id, member), within))
            .collect();
        let answers = futures_util::future::join_all(others).await;
        self.seen
            .lock()
            .retain(|id, _| members.get_node(id).is_some());
        answers.into_iter().collect()
    }

    async fn ask_status(&self, id: u64, to: Recipient, within: Duration) -> (u64, Seen) {
        let asked = Instant::now();
        let answer = self.peers.status(&to, within).await;
        let mut all = self.seen.lock();
        let seen = all.entry(id).or_default();
        seen.error = answer.as_ref().err().map(ToString::to_string);
        if let Ok(status) = answer {
            self.committed.fetch_max(status.applied, Relaxed);
            // The leader stops sending to a removed node, which may miss the entry that removes it.
            self.removed
                .fetch_or(status.removed.contains(&self.id), Relaxed);
            if asked.elapsed() < INTERVAL {
                seen.clock = Some((status.time, asked));
            }
            seen.status = Some(status);
        }
        (id, seen.clone())
    }

    /// Keeps the knowledge about the other nodes fresh, and logs problems when they change.
    pub(super) async fn watch(self: Arc<Self>) {
        let (mut leader, mut problem, mut before) = (None, None, BTreeMap::<u64, Seen>::new());
        loop {
            let seen = self.survey(INTERVAL).await;
            for (node, now) in &seen {
                match (
                    &now.error,
                    before.get(node).and_then(|seen| seen.error.as_ref()),
                ) {
                    (Some(error), known) if known != Some(error) => {
                        tracing::warn!(node, error, "a node of the cluster is unavailable");
                    }
                    (None, Some(_)) => {
                        tracing::info!(node, "a node of the cluster is available again")
                    }
                    _ => {}
                }
            }
            before = seen;
            let now = self.leader().map(|(id, _)| id);
            if now.is_some() && now != leader {
                leader = now;
                tracing::info!(leader, "a node leads the cluster");
            }
            if self.raft.metrics().borrow().running_state == Err(openraft::error::Fatal::Stopped) {
                return;
            }
            let (removed, now) = (self.is_removed(), self.problem());
            if let Some(reason) = now.as_ref().filter(|_| now != problem) {
                tracing::error!(
                    id = self.id,
                    reason,
                    "this node has a problem in the cluster"
                );
            }
            problem = now;
            if removed {
                self.raft.runtime_config().elect(false);
                return;
            }
            self.maintain().await;
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// All nodes: `{nodes: […], leader}`.
    pub(crate) async fn status(&self) -> Json {
        let mut known = self.survey(WITHIN).await;
        known.entry(self.id).or_default().status = Some(self.own_status());
        let members = self.members();
        let nodes = known.iter().filter_map(|(id, seen)| {
            let member = if *id == self.id {
                &self.me
            } else {
                members.get_node(id)?
            };
            let status = seen.status.as_ref();
            let role = match status {
                Some(status) if seen.error.is_none() && status.role != "new" => {
                    status.role.as_str()
                }
                _ if members.voter_ids().any(|voter| voter == *id) => "follower",
                _ => "learner",
            };
            Some(json!({
                "id": id,
                "role": role,
                "term": status.map_or(0, |s| s.term),
                "applied_revision": status.map(|s| s.applied_revision),
                "state_hash": status.map(|s| &s.state_hash),
                "reachable": seen.error.is_none(),
                "lag": self.lag(status.map_or(0, |s| s.applied)),
                "address": member.address,
                "release": status.map(|s| &s.release),
                "problem": seen.error.as_ref().or_else(|| status?.problem.as_ref()),
            }))
        });
        json!({"nodes": nodes.collect::<Vec<_>>(), "leader": self.leader().map(|(id, _)| id)})
    }
}
