//! How a node joins by its seeds, and tells the cluster its address and its kinds of commands at each start.

use super::Cluster;
use super::peers::CallError;
use super::wire::{Change, Changed};
use crate::store::Batch;
use std::sync::Arc;
use std::time::Duration;

/// Set until a node that joined by `seeds` has got its vote.
const JOINING: &[u8] = b"raft/joining";

impl Cluster {
    /// Asks the leader to accept this node, until it does.
    pub(super) async fn take_part(self: Arc<Self>) {
        let store = self.control.ledger().storage().0.clone();
        let mut joining = matches!(store.get(JOINING), Ok(Some(_)));
        if !self.machine.has_state() {
            if self.config.seeds.is_empty() {
                tracing::info!(
                    id = self.id,
                    address = self.me.address,
                    "waiting until `dgate cluster add` adds this node"
                );
                return;
            }
            joining = true;
            let mut batch = Batch::new();
            batch.put(JOINING, "");
            let _ = store.write(batch);
        }
        while !self.is_removed() {
            let has_state = self.machine.has_state();
            let change = Change::Join {
                id: self.id,
                member: self.me.clone(),
                vote: joining && has_state,
            };
            let refused = match self.ask_anybody(&change).await {
                Ok(Changed::Done { voter }) if voter || !joining => {
                    let mut batch = Batch::new();
                    batch.delete(JOINING);
                    let _ = store.write(batch);
                    *self.refused.lock() = None;
                    tracing::info!(id = self.id, "this node is a member of the cluster");
                    return;
                }
                Ok(Changed::Refused(reason)) => {
                    Some(format!("the cluster does not accept this node: {reason}"))
                }
                Err(error) if !has_state => {
                    Some(format!("this node cannot join the cluster: {error}"))
                }
                _ => None,
            };
            let pause = if refused.is_some() { 1000 } else { 200 };
            *self.refused.lock() = refused;
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }

    /// The addresses of the seeds and of the known members.
    async fn contacts(&self) -> Vec<String> {
        let mut all = self.config.seeds.clone();
        // The certificate of a seed contains either the common name of all seeds or its own address.
        for seed in &self.config.seeds {
            let found = tokio::net::lookup_host(seed).await.into_iter().flatten();
            all.extend(
                found
                    .map(|address| address.to_string())
                    .filter(|address| address != seed),
            );
        }
        all.extend(self.members().nodes().map(|(_, node)| node.address.clone()));
        all.retain(|address| *address != self.me.address);
        all
    }

    /// Asks the seeds and known members until one knows the leader.
    async fn ask_anybody(&self, change: &Change) -> Result<Changed, CallError> {
        if self.leads() {
            // A leader needs no seeds, but those of another cluster are a mistake that the operator must see.
            for seed in &self.config.seeds {
                if let Err(error @ CallError::Rejected(..)) = self
                    .peers
                    .status(&super::peers::Recipient::any(seed), Duration::from_secs(1))
                    .await
                {
                    tracing::error!(%error, "a seed does not accept this node");
                }
            }
            return Ok(self.change_here(change.clone()).await);
        }
        let mut result = None;
        for address in self.contacts().await {
            let mut answer = self.ask(&address, change).await;
            if let Ok(Changed::NotLeader {
                leader: Some((_, leader)),
            }) = &answer
            {
                answer = self.ask(leader, change).await;
            }
            match answer {
                Ok(Changed::Done { .. }) => return answer,
                Ok(Changed::Refused(_)) => result = Some(answer),
                _ => result = result.or(Some(answer)),
            }
            if !self.machine.has_state() {
                // The next connection to a name goes to another of its addresses.
                self.peers.disconnect(&address);
            }
        }
        result.unwrap_or(Ok(Changed::NotLeader { leader: None }))
    }
}
