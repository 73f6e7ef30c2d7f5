//! What this node knows about the others. [`PeerStatuses`] keeps their last answers, `polling` asks for them, and
//! `admin_access` compares their Admin APIs.

mod admin_access;
mod polling;

use crate::clock::PeerClock;
use crate::times::{POLL_INTERVAL, Timeouts};
use crate::wire::NodeStatus;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// What this node knows about another one.
#[derive(Clone, Default)]
pub(crate) struct PeerView {
    /// Its last answer.
    pub(crate) status: Option<Arc<NodeStatus>>,
    /// Why the last request failed.
    pub(crate) error: Option<String>,
    /// Since when it does not answer, or cannot write its log.
    pub(crate) failing_since: Option<Instant>,
    /// Since when the node has reported that its calls to this node fail.
    calls_failing_since: Option<Instant>,
    /// The usual time for an answer.
    round_trip: Option<Duration>,
    /// The shortest time for an answer from its present address. It tells a distant node from a busy one.
    pub(crate) distance: Option<Duration>,
    clock: Option<PeerClock>,
}

impl PeerView {
    /// Its status, if it has answered the last request.
    pub(crate) fn last_status(&self) -> Option<&NodeStatus> {
        if self.error.is_some() {
            return None;
        }
        self.status.as_deref()
    }

    fn note_answer(&mut self, status: NodeStatus, clock: PeerClock, time: Duration) {
        if time < POLL_INTERVAL || self.clock.is_none() {
            self.clock = Some(clock);
        }
        // One fast answer proves that a node is near, but a slow one may have had other causes.
        self.round_trip = Some(match self.round_trip {
            Some(usual) if usual < time => (7 * usual + time) / 8,
            _ => time,
        });
        let has_moved = self
            .status
            .as_ref()
            .is_some_and(|last| last.member.address != status.member.address);
        if has_moved || self.distance.is_none_or(|shortest| time < shortest) {
            self.distance = Some(time);
        }
        if status.asker_error.is_some() {
            self.calls_failing_since.get_or_insert_with(Instant::now);
        } else {
            self.calls_failing_since = None;
        }
        self.status = Some(Arc::new(status));
    }

    fn note_outcome(&mut self, error: Option<String>) {
        self.error = error;
        if self.last_status().is_some_and(|status| !status.halted) {
            self.failing_since = None;
        } else {
            self.failing_since.get_or_insert_with(Instant::now);
        }
    }
}

/// The last answers of the members that this node watches.
pub(crate) struct PeerStatuses {
    timeouts: Timeouts,
    views: Mutex<BTreeMap<u64, PeerView>>,
    /// Since when the leader says that it cannot reach this node, and why.
    unreached_since: Mutex<Option<(Instant, String)>>,
    commit_index: AtomicU64,
    admin_warning: Mutex<Option<String>>,
}

impl PeerStatuses {
    pub(crate) fn new(timeouts: Timeouts) -> Self {
        Self {
            timeouts,
            views: Mutex::default(),
            unreached_since: Mutex::default(),
            commit_index: AtomicU64::new(0),
            admin_warning: Mutex::default(),
        }
    }

    pub(crate) fn get(&self, id: u64) -> Option<PeerView> {
        self.views.lock().get(&id).cloned()
    }

    pub(crate) fn all(&self) -> BTreeMap<u64, PeerView> {
        self.views.lock().clone()
    }

    /// Changes the view of a node, and returns the result.
    fn update(&self, id: u64, change: impl FnOnce(&mut PeerView)) -> PeerView {
        let mut views = self.views.lock();
        let view = views.entry(id).or_default();
        change(view);
        view.clone()
    }

    fn keep_only(&self, ids: &BTreeSet<u64>) {
        self.views.lock().retain(|id, _| ids.contains(id));
    }

    pub(crate) fn is_unreachable(&self, id: u64) -> bool {
        self.get(id).is_some_and(|view| view.error.is_some())
    }

    /// Whether a node does not answer, or cannot write its log.
    pub(crate) fn is_failing(&self, id: u64) -> bool {
        self.get(id)
            .is_some_and(|view| view.failing_since.is_some())
    }

    /// The id of a node whose current status meets a condition.
    pub(crate) fn find(&self, condition: impl Fn(&NodeStatus) -> bool) -> Option<u64> {
        let views = self.views.lock();
        let mut statuses = views.values().filter_map(PeerView::last_status);
        statuses
            .find(|status| condition(status))
            .map(|status| status.id)
    }

    /// The addresses at which other members have met a cluster that takes precedence.
    pub(crate) fn other_cluster_addresses(&self) -> BTreeSet<String> {
        let views = self.views.lock();
        views
            .values()
            .filter_map(|view| view.last_status()?.other_cluster.clone())
            .collect()
    }

    pub(crate) fn clock(&self, id: u64) -> Option<PeerClock> {
        self.views.lock().get(&id)?.clock
    }

    pub(crate) fn clocks(&self) -> Vec<PeerClock> {
        self.views
            .lock()
            .values()
            .filter_map(|view| view.clock)
            .collect()
    }

    /// How long a report waits for a node. A distant node gets more time, without a longer wait for a near one that hangs.
    pub(crate) fn report_timeout(&self, id: u64) -> Duration {
        let Timeouts {
            interactive_timeout,
            poll_timeout,
            ..
        } = self.timeouts;
        match self.get(id) {
            Some(view) => interactive_timeout + 2 * view.round_trip.unwrap_or_default(),
            None => interactive_timeout.max(poll_timeout),
        }
    }

    /// The members that have not answered for several rounds, with the reason.
    pub(crate) fn unreachable_members(
        &self,
        ids: impl std::ops::RangeBounds<u64>,
    ) -> Vec<(u64, String)> {
        let mut unreachable = Vec::new();
        for (id, view) in self.views.lock().range(ids) {
            if let Some(error) = &view.error
                && let Some(since) = view.failing_since
                && since.elapsed() > self.timeouts.grace_period()
            {
                unreachable.push((*id, error.clone()));
            }
        }
        unreachable
    }

    /// Why the leader does not reach this node, although this node reaches the leader.
    pub(crate) fn why_unreached(&self) -> Option<String> {
        let (since, reason) = self.unreached_since.lock().clone()?;
        if since.elapsed() <= self.timeouts.grace_period() {
            return None;
        }
        Some(reason)
    }

    /// A member that this node reaches but that cannot call back, with the member's error.
    pub(crate) fn failing_caller(&self) -> Option<(u64, String)> {
        self.views.lock().iter().find_map(|(id, view)| {
            if view.calls_failing_since?.elapsed() <= self.timeouts.grace_period() {
                return None;
            }
            Some((*id, view.last_status()?.asker_error.clone()?))
        })
    }

    fn note_unreached(&self, own_id: u64) {
        let views = self.views.lock();
        let statuses = views.values().filter_map(PeerView::last_status);
        let named = statuses
            .flat_map(|status| &status.unreached)
            .find(|(id, _)| *id == own_id);
        let mut known = self.unreached_since.lock();
        let since = known
            .as_ref()
            .map_or_else(Instant::now, |(since, _)| *since);
        *known = named.map(|(_, reason)| (since, reason.clone()));
    }

    /// The last committed entry that another node has reported.
    pub(crate) fn commit_index(&self) -> u64 {
        self.commit_index.load(Relaxed)
    }

    pub(crate) fn note_commit_index(&self, index: u64) {
        self.commit_index.fetch_max(index, Relaxed);
    }
}
