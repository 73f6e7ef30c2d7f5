//! Inspects the target location of an nginx `error_page` or `try_files` without evaluating its
//! directives.

use super::directives;
use super::locations::{LocationKind, location_regex};
use super::symbolic_request::SymbolicRequest;
use super::template::captures_in_text;

/// Directives that can stop a location from proxying a request unchanged.
const CONTROL_FLOW_DIRECTIVES: [&str; 7] = [
    "break",
    "if",
    "limit_except",
    "limit_req",
    "return",
    "set",
    "try_files",
];

/// Returns the request state inside `target`, which is a named location or a fixed path.
pub(super) fn enter<'a>(
    request: &SymbolicRequest<'a>,
    target: &str,
) -> Option<SymbolicRequest<'a>> {
    let blocks = if target.starts_with('@') {
        vec![request.server.named_location(target)?]
    } else {
        let mut entries = request.locations.iter();
        let entry = entries.find(|entry| entry.paths.contains(target))?;
        if !target.starts_with('/') || !matches!(entry.role, LocationKind::Normal) {
            return None;
        }
        entry.blocks.clone()
    };
    let mut target_request = request.clone();
    target_request.scope = request.server.scope.enter_all(&blocks);
    target_request.location = blocks.last().copied();
    target_request.branch = None;
    if !target.starts_with('@') {
        target_request.is_rewritten_in_place = false;
        target_request.path = target.into();
        for regex in blocks.iter().copied().filter_map(location_regex) {
            target_request.set_captures(&regex, captures_in_text(&regex, target));
        }
    }
    Some(target_request)
}

/// Returns whether a location proxies every request that passes its access checks.
pub(super) fn always_proxies(target_request: &SymbolicRequest<'_>) -> bool {
    let mut children = target_request.block().children().iter();
    children.all(|child| {
        directives::is_known(&child.name) && !CONTROL_FLOW_DIRECTIVES.contains(&child.name.as_str())
    })
}
