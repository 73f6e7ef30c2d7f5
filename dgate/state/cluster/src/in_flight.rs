//! Collects a service's requests in flight from the other nodes, for `dgate drain`.

use super::{Cluster, wire};
use dgate_control::ServiceLoad;

impl Cluster {
    /// Queries all other nodes, and returns each result with the node's ID. A result is `None` if
    /// the node does not respond, or runs a release before 3.4.
    pub async fn service_load_of_others(
        &self,
        namespace: &str,
        service: &str,
    ) -> Vec<(u64, Option<ServiceLoad>)> {
        let message = wire::message(&(namespace, service));
        self.query_peers("in-flight", message, self.timeouts.interactive_timeout)
            .await
    }
}
