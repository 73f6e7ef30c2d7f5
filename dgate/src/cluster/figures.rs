//! Collects the figures of rollouts from the other nodes.

use super::{Cluster, wire};
use crate::snapshot::split::Figures;
use std::time::Duration;

/// Nodes that take longer are left out.
const WITHIN: Duration = Duration::from_millis(250);

impl Cluster {
    /// The figures of all other nodes, by id and round of their rollout.
    pub(super) async fn figures(&self) -> Vec<((u64, u64), Figures)> {
        let members = self.members();
        let others = members.nodes().filter(|(id, _)| **id != self.id);
        let asked = others.map(|(_, node)| async {
            let call = self
                .peers
                .call(&node.address, "figures", wire::message(&()), WITHIN);
            wire::head::<Vec<_>>(&call.await.ok()?).ok()
        });
        let answers = futures_util::future::join_all(asked).await;
        answers.into_iter().flatten().flatten().collect()
    }
}
