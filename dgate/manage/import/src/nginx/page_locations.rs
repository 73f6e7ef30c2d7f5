//! Inspects the target location of an nginx `error_page` or `try_files` without evaluating its
//! directives.

use super::directives;
use super::locations::{LocationKind, expression_of};
use super::symbolic_request::SymbolicRequest;
use super::template::captures_in_text;

/// Directives that can stop a location from proxying a request unchanged.
const DECISIONS: [&str; 7] = [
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
    let mut serving = request.clone();
    serving.scope = request.server.scope.enter_all(&blocks);
    serving.location = blocks.last().copied();
    serving.branch = None;
    if !target.starts_with('@') {
        serving.is_rewritten_in_place = false;
        serving.path = target.into();
        for regex in blocks.iter().copied().filter_map(expression_of) {
            serving.set_captures(&regex, captures_in_text(&regex, target));
        }
    }
    Some(serving)
}

/// Returns whether a location proxies every request that passes its access checks.
pub(super) fn always_proxies(serving: &SymbolicRequest<'_>) -> bool {
    let mut children = serving.block().children().iter();
    children
        .all(|child| directives::is_known(&child.name) && !DECISIONS.contains(&child.name.as_str()))
}
