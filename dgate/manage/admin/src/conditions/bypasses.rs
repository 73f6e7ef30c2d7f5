//! Reports authentication bypasses: public routes to the destination of a protected route.

use super::{Components, format_count};
use crate::auth::Caller;
use dgate_core::condition::Condition;
use dgate_model::problem::AccessFinding;
use dgate_snapshot::Snapshot;

/// Maximum number of bypasses listed in the condition's detail.
const MAX_DESCRIBED: usize = 3;

/// The warning shown when the audit stops at its limit.
pub(crate) const INCOMPLETE_AUDIT_WARNING: &str =
    "the audit stopped after finding too many authentication bypasses: others may be missing here";

/// Returns the bypasses for which the caller can read both the public route and the protected
/// route.
pub(crate) fn visible_bypasses<'a>(
    snapshot: &'a Snapshot,
    caller: &'a Caller,
) -> impl Iterator<Item = &'a AccessFinding> {
    snapshot.auth_bypasses().all.iter().filter(|bypass| {
        let other = bypass.other_namespace();
        caller.can_read(&bypass.warning.key)
            && other.is_none_or(|name| caller.can_read_namespace(name))
    })
}

pub(super) fn check(node: &Components, caller: &Caller) -> Option<Condition> {
    let snapshot = node.gateway.control().snapshot().load_full();
    let bypasses: Vec<_> = visible_bypasses(&snapshot, caller).collect();
    let is_complete = snapshot.auth_bypasses().is_complete;
    let summary = match format_count(
        bypasses.len(),
        "authentication bypass",
        "authentication bypasses",
    ) {
        Some(count) => format!("{count} found"),
        None if is_complete => return None,
        None => "the search for authentication bypasses is incomplete".to_owned(),
    };
    let mut lines = Vec::new();
    for AccessFinding { warning, .. } in bypasses.iter().take(MAX_DESCRIBED) {
        let mut detail = warning.detail.clone();
        caller.hide_other_namespaces(&mut detail);
        lines.push(format!("{}: {detail}", warning.key));
    }
    if bypasses.len() > MAX_DESCRIBED {
        let more = bypasses.len() - MAX_DESCRIBED;
        lines.push(format!("and {more} more: `dgate access` lists them"));
    }
    if !is_complete {
        lines.push(INCOMPLETE_AUDIT_WARNING.to_owned());
    }
    let condition = Condition::warning(AccessFinding::AUTH_BYPASS, summary);
    Some(
        condition
            .with_subject("configuration")
            .with_detail(lines.join("\n")),
    )
}
