//! The parts of a running gateway that depend on cargo features, and their shutdown steps.
//!
//! Without its feature, the type of a part is [`Absent`], so the steps are the same code in every
//! build. `shutdown.rs` defines their order.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

#[cfg(feature = "cli")]
use dgate_admin::StatusListener;
#[cfg(feature = "admin")]
use dgate_admin::{Running as AdminApi, Status};
#[cfg(all(feature = "cli", feature = "cluster"))]
use dgate_cluster::Running as ClusterNode;

#[cfg(not(feature = "cli"))]
use self::Absent as StatusListener;
#[cfg(not(all(feature = "cli", feature = "cluster")))]
use self::Absent as ClusterNode;
#[cfg(not(feature = "admin"))]
use self::{Absent as AdminApi, Absent as Status};

/// A part is `None` if it does not run.
#[derive(Default)]
pub(super) struct OptionalParts {
    pub(super) status: Option<Arc<Status>>,
    pub(super) admin: Option<AdminApi>,
    pub(super) status_listener: Option<StatusListener>,
    pub(super) cluster: Option<ClusterNode>,
}

impl OptionalParts {
    pub(super) fn admin_address(&self) -> Option<SocketAddr> {
        self.admin.as_ref().map(AdminApi::address)
    }

    /// Makes `/readyz` return 503, and tells the other cluster nodes that this node is stopping.
    pub(super) fn announce_stop(&self) {
        if let Some(status) = &self.status {
            status.set_draining();
        }
        if let Some(cluster) = &self.cluster {
            cluster.announce_stop();
        }
    }

    /// Counts the clients that poll `/readyz` and have not yet received a 503.
    pub(super) fn unaware_pollers(&self, at: Instant) -> usize {
        let status = self.status.as_ref();
        status.map_or(0, |status| status.unaware_pollers(at))
    }

    /// Transfers this node's cluster tasks to other nodes.
    pub(super) async fn hand_over(&self) {
        if let Some(cluster) = &self.cluster {
            cluster.hand_over().await;
        }
    }

    /// Whether this node belongs to a cluster that can no longer commit changes.
    pub(super) fn lacks_majority(&self) -> bool {
        let cluster = self.cluster.as_ref();
        cluster.is_some_and(ClusterNode::stops_without_majority)
    }

    /// Closes the Admin API and the status listener, and then stops the cluster node.
    pub(super) async fn end(&mut self) {
        if let Some(admin) = self.admin.take() {
            admin.end().await;
        }
        if let Some(listener) = self.status_listener.take() {
            listener.end().await;
        }
        if let Some(cluster) = self.cluster.take() {
            cluster.end().await;
        }
    }
}

/// Stands in for a part that this build does not include. It has no values, so its methods are
/// never called.
#[allow(dead_code, reason = "a build with all features has no absent part")]
pub(super) enum Absent {}

#[allow(dead_code, reason = "the features decide which methods are used")]
impl Absent {
    fn address(&self) -> SocketAddr {
        match *self {}
    }

    fn set_draining(&self) {
        match *self {}
    }

    fn unaware_pollers(&self, _: Instant) -> usize {
        match *self {}
    }

    fn announce_stop(&self) {
        match *self {}
    }

    async fn hand_over(&self) {
        match *self {}
    }

    fn stops_without_majority(&self) -> bool {
        match *self {}
    }

    async fn end(self) {
        match self {}
    }
}
