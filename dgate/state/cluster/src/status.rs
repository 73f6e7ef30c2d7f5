//! Reports node and cluster status, including problems, to peers, the Admin API and metrics.

use super::known_commit::Commit;
use super::releases::RELEASE;
use super::types::{AppliedState, Member};
use super::wire::{NodeStatus, Requester};
use super::{Cluster, clock};
use serde_json::{Value as Json, json};

impl Cluster {
    /// Returns the status with complete member and contact lists, for other clusters.
    pub(super) fn full_status(&self) -> NodeStatus {
        let mut status = self.status_with(|status, applied_state| {
            status.removed = applied_state.removed();
            status.members = applied_state.roster.identities();
        });
        status.contacts = self.contact_addresses.responsive();
        if self.is_leader() {
            status.unreached = self.statuses.unreachable_members(..);
        }
        status
    }

    /// Returns the status with only the details relevant to the requesting node. While there is a
    /// leader, its size is independent of the cluster size.
    pub(super) fn status_for(&self, requester: &Requester) -> NodeStatus {
        let mut status = self.status_with(|status, applied_state| {
            let is_member = applied_state
                .roster
                .contains(requester.id, &requester.storage);
            status.has_asker = Some(is_member);
            if !is_member && applied_state.retired.contains(&requester.id) {
                status.removed.push(requester.id);
            }
        });
        let unreached = self
            .statuses
            .unreachable_members(requester.id..=requester.id);
        status.asker_error = unreached.first().map(|(_, error)| error.clone());
        if self.is_leader() {
            status.unreached = unreached;
            status.admin_warning = self.statuses.admin_warning();
        }
        if requester.searches {
            match self.leader() {
                Some((_, address)) if self.has_leader() && self.membership.is_valid() => {
                    status.leader = Some(address)
                }
                _ => status.contacts = self.contact_addresses.responsive(),
            }
        }
        status
    }

    /// Returns the status without information about other nodes.
    pub(super) fn own_status(&self) -> NodeStatus {
        self.status_with(|_, _| {})
    }

    /// Builds the status. `add_members` receives the exact state at index `applied`, because a peer
    /// would misinterpret membership from an earlier state.
    fn status_with(&self, add_members: impl FnOnce(&mut NodeStatus, &AppliedState)) -> NodeStatus {
        let role = if self.applied_index().is_none() {
            "new"
        } else if self.membership.is_removed() {
            "removed"
        } else if self.is_leader() {
            "leader"
        } else if self.is_voter(self.id) {
            "follower"
        } else {
            "learner"
        };
        let term = self.raft.metrics().borrow().current_term;
        let other_cluster = self.other_cluster_address();
        let has_cluster_time = self.clock.has_cluster_time();
        let (time, time_correction) = clock::now_with_correction();
        let admin = *self.admin_access.lock();
        let state = self.control.ledger().committed();
        let snapshot = self.control.snapshot().load();
        let compile_error = snapshot.errors().first();
        let compile_error =
            compile_error.map(|error| format!("{} does not compile: {}", error.key, error.detail));
        let mut status = NodeStatus {
            id: self.id,
            member: self.me.clone(),
            release: RELEASE.to_owned(),
            role: role.to_owned(),
            term,
            applied_revision: state.revision(),
            state_hash: state.hash(),
            time,
            time_correction,
            has_cluster_time,
            has_broken_resources: compile_error.is_some(),
            problem: self.problem().or(compile_error),
            expect: self.config.expect,
            other_cluster,
            admin,
            snapshot_space: self.machine.snapshot_space().problem(),
            halted: self.is_halted(),
            stalled: self.is_stalled(),
            stale: self.control.has_failed_to_compile(state.revision()),
            stopping: self.lifecycle.is_stopping(),
            no_majority: self.lacks_majority(),
            ..NodeStatus::default()
        };
        self.machine.read_applied_state(|applied_state| {
            status.applied = applied_state.applied.map_or(0, |position| position.index);
            status.applied_term = applied_state.applied.map_or(0, |position| position.term);
            status.cluster = applied_state.cluster.clone();
            status.origin = applied_state.origin.clone();
            add_members(&mut status, applied_state);
        });
        status
    }

    /// Returns the fatal error that excludes this node from the cluster until it restarts.
    pub(super) fn failure(&self) -> Option<String> {
        let stopped = || {
            let state = self.raft.metrics().borrow().running_state.clone();
            state.err().map(|error| error.to_string())
        };
        let failure = self.machine.log_syncer().failure();
        failure.or_else(|| self.defect_problem()).or_else(stopped)
    }

    /// Whether this node cannot write its log.
    pub(super) fn is_halted(&self) -> bool {
        self.machine.disk().write_error().is_some()
            || self.failure().is_some()
            || self.is_stuck_behind_leader()
    }

    /// Returns the most important problem that affects this node's participation in the cluster.
    pub(super) fn problem(&self) -> Option<String> {
        if let Some(problem) = self.membership.why_invalid() {
            return Some(problem);
        }
        if let Some(problem) = self.defect_problem() {
            return Some(problem);
        }
        if let Some(error) = self.failure() {
            return Some(format!(
                "this node no longer follows the cluster, restart it: {error}"
            ));
        }
        if let Some(problem) = self.machine.snapshot_space().problem() {
            return Some(problem);
        }
        if let Some(disk_error) = self.machine.disk().write_error() {
            if disk_error.is_read_only {
                return Some(format!("the disk is read-only: {}", disk_error.error));
            }
            return Some(format!("the disk is full: {}", disk_error.error));
        }
        if let Some(reason) = self.membership.join_rejection() {
            return Some(reason);
        }
        if let Some(reason) = self.statuses.leader_connection_error() {
            return Some(format!("the leader cannot reach this node: {reason}"));
        }
        if self.is_stuck_behind_leader() {
            return Some(
                "the leader expects changes that this node lacks: if it runs with an older copy of its storage, replace it"
                    .to_owned(),
            );
        }
        if self.is_stalled() {
            let problem = "this node applies no changes although the leader does, so it serves outdated state: check its disk and its network";
            return Some(problem.to_owned());
        }
        if self.is_leader()
            && let Some((id, error)) = self.statuses.failing_caller()
        {
            return Some(format!(
                "node {id} cannot reach this leader, so changes sent to that node fail: check the firewall and `cluster.advertise` ({error})"
            ));
        }
        if self.me.never_votes && self.is_voter(self.id) {
            let problem = "this node has `cluster.voter: false`, but the cluster still needs its vote: start a node that can vote";
            return Some(problem.to_owned());
        }
        clock::skew_problem(self.statuses.current_clocks())
    }

    /// The number of voters that respond and keep up with the leader, and the number of all voters.
    pub fn voter_counts(&self) -> (usize, usize) {
        let (responding, all) = self.responding_voter_counts();
        let members = self.members();
        let stalled = members.voter_ids().filter(|id| {
            if *id == self.id {
                return self.is_stalled() && !self.is_halted();
            }
            let view = self.statuses.get(*id).unwrap_or_default();
            view.last_status()
                .is_some_and(|status| status.stalled && !status.halted)
        });
        (responding.saturating_sub(stalled.count()), all)
    }

    /// Like [`Self::voter_counts`], but includes stalled voters. They count towards the quorum,
    /// because they may only be busy with a large change.
    fn responding_voter_counts(&self) -> (usize, usize) {
        let voters: Vec<u64> = self.members().voter_ids().collect();
        let is_halted = self.is_halted();
        let is_working = |id: &&u64| {
            if **id == self.id {
                !is_halted
            } else {
                !self.statuses.is_failing(**id)
            }
        };
        (voters.iter().filter(is_working).count(), voters.len())
    }

    pub(super) fn lacks_majority(&self) -> bool {
        let (working, all) = self.responding_voter_counts();
        all > 0 && 2 * working <= all
    }

    /// Whether this node is, or reaches, a leader that has a majority.
    pub(super) fn has_leader(&self) -> bool {
        if self.is_leader() {
            return self.has_quorum() && !self.lacks_majority();
        }
        self.statuses
            .find(NodeStatus::is_leader_with_quorum)
            .is_some()
    }

    /// Returns a problem description if this node can reach neither a quorum nor a leader with a
    /// quorum.
    pub(super) fn quorum_problem(&self) -> Option<String> {
        let (working, all) = self.responding_voter_counts();
        (self.lacks_majority() && !self.has_leader()).then(|| {
            format!(
                "changes are refused, because {} of {all} voters are unreachable or cannot write: `dgate cluster status` \
                 shows the cause; only if they are permanently lost, see `dgate cluster recover`",
                all - working
            )
        })
    }

    /// Returns the cluster warning that `/readyz` shows while this node is ready.
    pub fn warning(&self) -> Option<String> {
        self.problem().or_else(|| self.quorum_problem())
    }

    /// The number of committed entries after `applied`, as far as this node knows.
    pub(super) fn lag(&self, applied: u64) -> u64 {
        let local = self.applied_index().unwrap_or(0);
        self.statuses
            .commit_index()
            .max(local)
            .saturating_sub(applied)
    }

    /// The role of this node.
    pub fn role(&self) -> String {
        self.own_status().role
    }

    /// Returns a warning if only some nodes set `admin.auth`.
    pub fn admin_warning(&self) -> Option<String> {
        self.statuses.admin_warning()
    }

    /// One message for each other node that lacks the disk space for a snapshot.
    pub fn snapshot_space_problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (id, view) in self.statuses.all() {
            if let Some(status) = view.last_status()
                && let Some(problem) = &status.snapshot_space
            {
                problems.push(format!("node {id}: {problem}"));
            }
        }
        problems
    }

    /// Returns the other nodes on which a resource does not compile.
    pub fn nodes_with_broken_resources(&self) -> Vec<u64> {
        let mut ids = Vec::new();
        for (id, view) in self.statuses.all() {
            if view
                .last_status()
                .is_some_and(|status| status.has_broken_resources)
            {
                ids.push(id);
            }
        }
        ids
    }

    /// Returns the number of nodes, excluding stopped learners.
    pub fn node_count(&self) -> usize {
        self.members().active().len()
    }

    /// Returns the leader's ID if the leader has a quorum.
    pub fn working_leader(&self) -> Option<u64> {
        if !self.has_leader() {
            return None;
        }
        self.leader().map(|(id, _)| id)
    }

    /// Returns a summary of this node for `/readyz`.
    pub fn summary(&self) -> Json {
        let local = self.own_status();
        json!({
            "role": local.role,
            "applied_revision": local.applied_revision,
            "state_hash": local.state_hash,
            "lag": self.lag(local.applied),
        })
    }

    /// Returns the node certificate or the CA certificate, whichever is to be replaced first.
    pub fn most_urgent_certificate(&self) -> Option<dgate_model::tls::CertificateInfo> {
        let credentials = self.peers.credentials();
        let all = credentials.dates().iter().map(|(_, info)| info);
        all.min_by_key(|info| info.warning_time()).cloned()
    }

    /// Returns why other nodes reject this node's certificate.
    pub fn certificate_problem(&self) -> Option<String> {
        self.peers.credentials().problem().map(str::to_owned)
    }

    /// Updates the metrics of this node.
    pub fn publish_metrics(&self) {
        let local = self.own_status();
        let has_role = |role| f64::from(u8::from(local.role == role));
        for role in ["leader", "follower", "learner", "new", "removed"] {
            metrics::gauge!("dgate_cluster_role", "role" => role).set(has_role(role));
        }
        // A label would create a series per revision, so export 48 bits of the hash, which fit into
        // an `f64`.
        let hash = local
            .state_hash
            .get(..12)
            .and_then(|digits| u64::from_str_radix(digits, 16).ok());
        metrics::gauge!("dgate_cluster_state_hash").set(hash.unwrap_or(0) as f64);
        metrics::gauge!("dgate_cluster_applied_revision").set(local.applied_revision as f64);
        metrics::gauge!("dgate_cluster_leader").set(has_role("leader"));
        metrics::gauge!("dgate_cluster_lag_entries").set(self.lag(local.applied) as f64);
        metrics::gauge!("dgate_cluster_nodes").set(self.node_count() as f64);
        let (working, all) = self.voter_counts();
        metrics::gauge!("dgate_cluster_voters").set(all as f64);
        metrics::gauge!("dgate_cluster_reachable_voters").set(working as f64);
        metrics::gauge!("dgate_cluster_has_leader")
            .set(u8::from(self.read_only_reason().is_none()));
        if let Some(expect) = self.config.expect {
            metrics::gauge!("dgate_cluster_expected_voters").set(expect as f64);
        }
        metrics::counter!("dgate_cluster_leader_changes_total")
            .absolute(self.leadership.change_count());
        for (certificate, info) in self.peers.credentials().dates() {
            metrics::gauge!("dgate_cluster_certificate_expiry_timestamp_seconds", "certificate" => *certificate)
                .set(info.not_after.unix_timestamp() as f64);
            metrics::gauge!("dgate_cluster_certificate_warning_timestamp_seconds", "certificate" => *certificate)
                .set(info.warning_time().unix_timestamp() as f64);
        }
    }

    /// Returns the cluster status as `{nodes: […], stopped: […], leader, problem, warning}`.
    /// Stopped learners are listed separately, because clients wait for every entry in `nodes`.
    pub async fn status(&self) -> Json {
        let mut views = self.poll_active_members().await;
        views.entry(self.id).or_default().status = Some(self.own_status().into());
        let members = self.members();
        let nodes = views.iter().filter_map(|(id, view)| {
            let member = if *id == self.id {
                &self.me
            } else {
                members.get_node(id)?
            };
            let status = view.status.as_deref();
            let role = match view.last_status() {
                Some(status) if status.has_state() => status.role.as_str(),
                _ if self.is_voter(*id) => "follower",
                _ => "learner",
            };
            let host = &status.map_or(member, |status| &status.member).host;
            Some(json!({
                "id": id,
                "role": role,
                "term": status.map_or(0, |s| s.term),
                "applied_revision": status.map(|s| s.applied_revision),
                "applied_index": status.map(|s| s.applied),
                "stale": status.is_some_and(|s| s.stale),
                "state_hash": status.map(|s| &s.state_hash),
                "reachable": view.error.is_none(),
                "lag": self.lag(status.map_or(0, |s| s.applied)),
                "address": member.address,
                "never_votes": status.map_or(member, |s| &s.member).never_votes,
                "host": (!host.is_empty()).then_some(host),
                "release": status.map(|s| &s.release),
                "problem": view.error.as_ref().or_else(|| status?.problem.as_ref()),
            }))
        });
        let mut stopped = Vec::new();
        for (id, Member { address, host, .. }) in members.nodes() {
            if members.is_stopped(*id) && !views.contains_key(id) {
                let host = (!host.is_empty()).then_some(host);
                stopped
                    .push(json!({"id": id, "role": "stopped", "address": address, "host": host}));
            }
        }
        json!({
            "nodes": nodes.collect::<Vec<_>>(),
            "stopped": stopped,
            "leader": self.working_leader(),
            "problem": self.read_only_reason(),
            "warning": self.admin_warning(),
        })
    }

    /// Returns the reason if the cluster cannot accept changes, from this node's point of view.
    pub fn read_only_reason(&self) -> Option<String> {
        if !self.machine.has_state() || !self.membership.is_valid() {
            return self.not_ready_reason();
        }
        if let Some(problem) = self.quorum_problem() {
            return Some(problem);
        }
        if !self.has_leader() {
            return Some(self.why_no_leader());
        }
        None
    }

    /// Explains why there is no leader. Voters whose disks were reset elect no leader while they
    /// know of a node with newer changes.
    fn why_no_leader(&self) -> String {
        let applied = self.machine.read_applied_state(|at| at.applied);
        let local = applied.map_or_else(Commit::default, |position| Commit {
            term: position.term,
            index: position.index,
        });
        match self.peers.known_commit().node_ahead_of(local) {
            Some(id) if !self.is_voter(id) || self.statuses.is_unreachable(id) => format!(
                "the cluster has no leader, and node {id} has newer changes than this node: if this persists, start node \
                 {id}, or stop all nodes and run `dgate cluster recover` on it"
            ),
            _ => "the cluster has no leader".to_owned(),
        }
    }
}
