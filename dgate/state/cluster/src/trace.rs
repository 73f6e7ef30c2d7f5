//! Extends a live trace to the other nodes.
//!
//! The reader's node polls each member. Every poll carries the whole subscription, so a node that
//! joins or restarts takes part from its next poll.

use super::other_nodes::OtherNodes;
use super::peers::{CallError, Recipient};
use super::wire;
use dgate_control::Control;
use dgate_core::internal::timeline::live::{Batch, Subscription, TooManyTraces, UnreachableNode};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A node ends a trace that has not been polled for this time.
const LEASE: Duration = Duration::from_secs(15);

/// Exchanges trace records between this node and the other nodes.
pub struct TraceRelay<'a> {
    pub(super) control: &'a Control,
    pub(super) others: OtherNodes<'a>,
}

impl TraceRelay<'_> {
    /// Relays the other nodes' records to a trace of this node, until that trace ends. Drops
    /// `starting` when every node has started the trace or has been reported as unreachable.
    pub async fn run(&self, subscription: &Subscription, starting: oneshot::Sender<()>) {
        let mut starting = Some(Arc::new(starting));
        let mut followed = BTreeSet::new();
        // One future per node, so that a slow node does not delay the others.
        let mut relays = FuturesUnordered::new();
        while self.control.traces().is_running(subscription.id) {
            for (node, _) in self.others.recipients() {
                if followed.insert(node) {
                    let relay = self.relay_node(node, subscription, starting.clone());
                    relays.push(relay.map(move |()| node).boxed());
                }
            }
            starting = None;
            tokio::select! {
                Some(node) = relays.next() => {
                    followed.remove(&node);
                }
                () = sleep(POLL_INTERVAL) => {}
            }
        }
        while relays.next().await.is_some() {}
    }

    /// Polls one node until the trace ends or the node leaves the cluster.
    async fn relay_node(
        &self,
        node: u64,
        subscription: &Subscription,
        mut starting: Option<impl Send>,
    ) {
        let traces = self.control.traces();
        let peers = self.others.peers;
        let limit = peers.timeouts().response_timeout;
        let mut was_reachable = true;
        while let Some(to) = self.recipient(node) {
            if !traces.is_running(subscription.id) {
                // If this fails, the lease expires.
                let _ = peers
                    .call_to(&to, "trace-end", wire::message(&subscription.id), limit)
                    .await;
                return;
            }
            let polled: Result<Batch, CallError> = peers
                .query(&to, "trace", wire::message(subscription), limit)
                .await;
            let is_reachable = polled.is_ok();
            match polled {
                Ok(batch) => traces.relay(subscription.id, batch),
                Err(error) if was_reachable => {
                    let reason = describe(&error, subscription);
                    let unreachable = vec![UnreachableNode { node, reason }];
                    traces.relay(
                        subscription.id,
                        Batch {
                            unreachable,
                            ..Batch::default()
                        },
                    );
                }
                Err(_) => {}
            }
            was_reachable = is_reachable;
            starting.take();
            sleep(POLL_INTERVAL).await;
        }
    }

    fn recipient(&self, node: u64) -> Option<Recipient> {
        let (_, to) = self
            .others
            .recipients()
            .into_iter()
            .find(|(id, _)| *id == node)?;
        Some(to)
    }

    /// Responds to another node's poll.
    pub(super) fn respond_to_poll(
        &self,
        subscription: &Subscription,
    ) -> Result<Batch, TooManyTraces> {
        let traces = self.control.traces();
        traces.subscribe(subscription, Some(self.others.own_id), LEASE)?;
        Ok(traces.take(subscription.id))
    }
}

/// Describes a failed poll. Node addresses are hidden from subscriptions that belong to a team.
fn describe(error: &CallError, subscription: &Subscription) -> String {
    match error {
        _ if subscription.filter.team.is_none() => error.to_string(),
        CallError::Rejected(..) => "it is stopping, or has too many traces".to_owned(),
        _ => "it does not respond".to_owned(),
    }
}
