//! Collects the figures of rollouts from the other nodes.

use super::peers::Recipient;
use super::{Cluster, wire};
use crate::snapshot::split::Figures;

impl Cluster {
    /// The figures of all other nodes, by id and round of their rollout. Slow nodes are left out.
    pub(super) async fn figures(&self) -> Vec<((u64, u64), Figures)> {
        let members = self.members();
        let others = members.nodes().filter(|(id, _)| **id != self.id);
        let asked: Vec<_> = others
            .map(|(id, node)| self.ask_figures(Recipient::member(*id, node)))
            .collect();
        let answers = futures_util::future::join_all(asked).await;
        answers.into_iter().flatten().flatten().collect()
    }

    async fn ask_figures(&self, to: Recipient) -> Option<Vec<((u64, u64), Figures)>> {
        let call = self
            .peers
            .call_to(&to, "figures", wire::message(&()), self.times.report);
        wire::head(&call.await.ok()?).ok()
    }
}
