//! Reports the state of an upstream's endpoints, and changes of their health, to the application.
//!
//! The event stream polls the state. Requests therefore send no notifications, no queue can grow,
//! and an expired ejection is noticed without a timer of its own.

use super::current::Endpoints;
use super::status::{EndpointStatus, failure};
use crate::target::Target;
use futures_util::stream::{self, BoxStream, StreamExt};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

impl Endpoints {
    pub(crate) fn statuses(&self) -> Vec<EndpointStatus> {
        let set = self.current();
        (0..set.list.len())
            .map(|index| EndpointStatus::new(&set, index, &[]))
            .collect()
    }

    pub(crate) fn health_events(self: &Arc<Self>) -> BoxStream<'static, EndpointStatus> {
        let initial = (Arc::downgrade(self), HashSet::new());
        let batches = stream::unfold(initial, |(endpoints, mut unhealthy)| async move {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let changes = endpoints.upgrade()?.health_changes(&mut unhealthy);
            Some((stream::iter(changes), (endpoints, unhealthy)))
        });
        batches.flatten().fuse().boxed()
    }

    /// Updates the set of `unhealthy` endpoints, and returns those whose health has changed.
    fn health_changes(&self, unhealthy: &mut HashSet<Target>) -> Vec<EndpointStatus> {
        let set = self.current();
        let previous = std::mem::take(unhealthy);
        let mut changes = Vec::new();
        for (index, endpoint) in set.list.iter().enumerate() {
            let target = &endpoint.peer.target;
            let was_healthy = !previous.contains(target);
            if was_healthy && failure(endpoint).is_none() {
                continue;
            }
            let status = EndpointStatus::new(&set, index, &[]);
            if !status.is_healthy() {
                unhealthy.insert(target.clone());
            }
            if status.is_healthy() != was_healthy {
                changes.push(status);
            }
        }
        changes
    }
}
