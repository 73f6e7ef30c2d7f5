//! Carries the messages of `BroadcastChannel` to the other nodes, without the Raft log or a quorum.
//!
//! Each node has its own queue and one batch in flight. A dead node therefore delays no other, and
//! a flood leaves room for heartbeats on the shared connection.

use super::peers::Recipient;
use super::{Node, releases, tasks, wire};
use bytes::BytesMut;
use dgate_model::broadcast::{Outbox, Post, link_failure};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::time::sleep;

/// The queue for one other node. Dropping it ends the task that sends its batches.
struct NodeLink {
    outbox: Arc<Outbox>,
    _task: tasks::Task<()>,
}

impl Node {
    /// Makes this node the link of the gateway's broadcast channels.
    pub(super) fn link_broadcasts(self: &Arc<Self>) {
        let node = Arc::downgrade(self);
        self.cluster().control.broadcasts().set_link(move |outbox| {
            if let Some(node) = node.upgrade() {
                node.runtime().spawn(node.clone().distribute(outbox));
            }
        });
    }

    /// Copies each message to the queues of the current members.
    async fn distribute(self: Arc<Self>, outbox: Arc<Outbox>) {
        let mut links = HashMap::new();
        while let Some(posts) = outbox.next().await {
            let receivers = self.broadcast_receivers();
            links.retain(|id, _| receivers.contains_key(id));
            for id in receivers.into_keys() {
                let link = links.entry(id).or_insert_with(|| {
                    let outbox = Arc::new(outbox.branch());
                    let _task = tasks::spawn_owned(self.clone().send_batches(id, outbox.clone()));
                    NodeLink { outbox, _task }
                });
                for post in &posts {
                    link.outbox.push(post.clone());
                }
            }
        }
    }

    /// The other members that should be running, except those of release 4.0.
    fn broadcast_receivers(&self) -> HashMap<u64, Recipient> {
        let cluster = self.cluster();
        let members = cluster.members();
        let receivers = members
            .active()
            .into_iter()
            .filter(|(id, member)| *id != cluster.id && releases::reads_exclusive_kinds(member));
        receivers
            .map(|(id, member)| (id, Recipient::member(id, member)))
            .collect()
    }

    async fn send_batches(self: Arc<Self>, id: u64, outbox: Arc<Outbox>) {
        let failing = self.cluster().control.conditions().flag();
        while let Some(mut posts) = outbox.next().await {
            // Empty batches find out when the node is back.
            while let Err(cause) = self.send_batch(id, &outbox, &posts).await {
                outbox.discard(std::mem::take(&mut posts).len());
                failing.raise(link_failure(cause));
                sleep(self.cluster().timeouts.interactive_timeout).await;
            }
            failing.clear();
        }
    }

    async fn send_batch(&self, id: u64, outbox: &Outbox, posts: &[Post]) -> Result<(), String> {
        let Some(to) = self.broadcast_receivers().remove(&id) else {
            return Ok(());
        };
        let mut message = BytesMut::new();
        wire::push_frame(&mut message, &outbox.encode(posts));
        let cluster = self.cluster();
        let time_limit = cluster.timeouts.response_timeout;
        let sent = cluster
            .peers
            .call_to(&to, "broadcast", message.freeze(), time_limit);
        sent.await
            .map(drop)
            .map_err(|error| format!("node {id}: {error}"))
    }
}
