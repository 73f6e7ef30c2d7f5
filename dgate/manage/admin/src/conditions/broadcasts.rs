//! Reports broadcast channels that cannot reach a gateway's replicas.

use super::{Components, problem};
use dgate_core::condition::{Condition, Severity};

/// A gateway cannot tell whether it has replicas, so this is a notice.
pub(super) fn check_link(node: &Components) -> Option<Condition> {
    let control = node.gateway.control();
    let hub = control.broadcasts();
    let is_stateless = control.ledger().is_in_memory() && !node.status.is_development;
    if !is_stateless || !hub.is_used() || hub.is_linked() {
        return None;
    }
    problem(
        Severity::Notice,
        "traffic",
        "broadcast_local",
        "broadcasts reach only the clients of this gateway",
        Some("to reach the clients of other replicas, set `counters.redis`".to_owned()),
    )
}
