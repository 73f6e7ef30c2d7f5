//! Reports authentication bypasses: public routes to the destination of a protected route. The
//! warning does not fail `dgate status --exit-code`, because an upgrade can find bypasses in a
//! configuration that has not changed.

use super::{Components, counted};
use crate::auth::Caller;
use dgate_core::condition::Condition;
use dgate_model::problem::Opening;
use dgate_snapshot::Snapshot;

/// Maximum number of side doors that the problem describes.
const DESCRIBED: usize = 3;

/// What a reader needs to know if the search has stopped at its limit.
pub(crate) const INCOMPLETE: &str =
    "the audit stopped after finding too many authentication bypasses: others may be missing here";

/// The side doors whose open and protected sides the caller both sees.
pub(crate) fn visible_side_doors<'a>(
    snapshot: &'a Snapshot,
    caller: &'a Caller,
) -> impl Iterator<Item = &'a Opening> {
    snapshot.side_doors().all.iter().filter(|door| {
        let other = door.other_namespace();
        caller.sees(&door.warning.key) && other.is_none_or(|name| caller.sees_namespace(name))
    })
}

pub(super) fn check(node: &Components, caller: &Caller) -> Option<Condition> {
    let snapshot = node.gateway.control().snapshot().load_full();
    let doors: Vec<_> = visible_side_doors(&snapshot, caller).collect();
    let is_complete = snapshot.side_doors().is_complete;
    let summary = match counted(
        doors.len(),
        "authentication bypass",
        "authentication bypasses",
    ) {
        Some(count) => format!("{count} found"),
        None if is_complete => return None,
        None => "the search for authentication bypasses is incomplete".to_owned(),
    };
    let mut lines = Vec::new();
    for Opening { warning, .. } in doors.iter().take(DESCRIBED) {
        let mut detail = warning.detail.clone();
        caller.hide_other_namespaces(&mut detail);
        lines.push(format!("{}: {detail}", warning.key));
    }
    if doors.len() > DESCRIBED {
        let more = doors.len() - DESCRIBED;
        lines.push(format!("and {more} more: `dgate access` lists them"));
    }
    if !is_complete {
        lines.push(INCOMPLETE.to_owned());
    }
    let condition = Condition::warning(Opening::SIDE_DOOR, summary);
    Some(
        condition
            .with_subject("configuration")
            .with_detail(lines.join("\n")),
    )
}
