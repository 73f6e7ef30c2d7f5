//! Connects the gateway's components to its [registry of conditions](dgate_core::condition).
//!
//! Conditions that can be derived from a component's state are computed by checks in the
//! submodules, so they clear automatically. `monitor` registers these checks alongside the flags
//! that plugins raise. The status endpoint, the log and the `dgate_condition` metric read only the
//! registry.
//!
//! A condition is a current error, warning or notice about the gateway's health, identified by a
//! stable code.

mod broadcasts;
pub(crate) mod bypasses;
#[cfg(feature = "tls")]
mod certificates;
mod clock;
#[cfg(feature = "cluster")]
mod cluster;
mod counters;
mod hidden_errors;
pub(crate) mod monitor;
mod node;
mod notices;
mod queues;
pub(crate) mod resource_health;
mod resources;
mod stored;
mod traffic;
mod unshared_state;

use crate::status::Status;
use dgate_api::messages::Shortened;
use dgate_core::condition::{Condition, Severity};
use dgate_gateway::Gateway;
use std::sync::Arc;

/// Maximum number of items in each list of the status response.
pub(crate) const MAX_LISTED: usize = 20;

/// The code of the notice about a cluster whose nodes run different releases.
pub(crate) const MIXED_RELEASES: &str = "mixed_releases";
/// Maximum length of a condition's detail.
const MAX_DETAIL_CHARS: usize = 2000;

/// The parts of this node that checks read.
#[derive(Clone)]
pub(crate) struct Components {
    pub(crate) gateway: Gateway,
    pub(crate) status: Arc<Status>,
}

/// A check of the whole node. The registry hides its detail from callers with a limited role.
type Check = fn(&Components) -> Option<Condition>;

/// Builds the result of a check that found a problem. `subject` names the affected component.
fn problem(
    severity: Severity,
    subject: &'static str,
    code: &'static str,
    summary: &str,
    detail: Option<String>,
) -> Option<Condition> {
    let mut condition = Condition::new(severity, code, summary).with_subject(subject);
    condition.detail = detail;
    Some(condition)
}

/// Formats a count with its singular or plural phrase. Returns `None` for 0.
pub(crate) fn format_count(count: usize, singular: &str, plural: &str) -> Option<String> {
    let words = if count == 1 { singular } else { plural };
    (count > 0).then(|| format!("{count} {words}"))
}

pub(crate) fn shortened<T>(all: Vec<T>) -> Shortened<T> {
    let count = all.len();
    Shortened::new(all.into_iter().take(MAX_LISTED), count)
}

/// Truncates a detail message, which can be very long for a file with thousands of errors.
pub(crate) fn truncate_detail(mut cause: String) -> String {
    if let Some((end, _)) = cause.char_indices().nth(MAX_DETAIL_CHARS) {
        cause.truncate(end);
        cause.push('…');
    }
    cause
}
