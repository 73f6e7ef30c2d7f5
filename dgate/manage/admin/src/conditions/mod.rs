//! Connects the gateway's components to its [registry of conditions](dgate_core::condition).
//!
//! A condition that follows from a component's state is a check in one of these files, so it cannot
//! be left raised by mistake. `monitor` registers the checks, next to the flags that plugins raise.
//! The status, the log and the `dgate_condition` metric read only the registry.

pub(crate) mod bypasses;
#[cfg(feature = "tls")]
mod certificates;
#[cfg(feature = "cluster")]
mod cluster;
mod counters;
pub(crate) mod monitor;
mod node;
mod notices;
pub(crate) mod resource_health;
mod resources;
mod traffic;

use crate::status::Status;
use dgate_api::messages::Shortened;
use dgate_core::condition::{Condition, Severity};
use dgate_gateway::Gateway;
use std::sync::Arc;

/// Maximum number of items in a list.
pub(crate) const LISTED: usize = 20;
/// Maximum number of characters of a cause.
const CAUSE: usize = 2000;

/// The parts of this node that checks read.
#[derive(Clone)]
pub(crate) struct Components {
    pub(crate) gateway: Gateway,
    pub(crate) status: Arc<Status>,
}

/// A check of the whole node. The registry hides its detail from callers with a limited role.
type Check = fn(&Components) -> Option<Condition>;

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

/// A number with its words, unless it is 0.
pub(crate) fn counted(count: usize, one: &str, several: &str) -> Option<String> {
    let words = if count == 1 { one } else { several };
    (count > 0).then(|| format!("{count} {words}"))
}

pub(crate) fn shortened<T>(all: Vec<T>) -> Shortened<T> {
    let count = all.len();
    Shortened::new(all.into_iter().take(LISTED), count)
}

/// The start of a cause. A file with thousands of errors has a long one.
pub(crate) fn brief(mut cause: String) -> String {
    if let Some((end, _)) = cause.char_indices().nth(CAUSE) {
        cause.truncate(end);
        cause.push('…');
    }
    cause
}
