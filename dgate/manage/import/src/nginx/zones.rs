//! Reads nginx `limit_req` zones. All limits that use a zone share its counters.

use super::scope::Scope;
use super::syntax::Directive;
use std::collections::BTreeMap;

pub(super) fn burst_size(limit: &Directive) -> u32 {
    limit
        .option("burst")
        .and_then(|burst| burst.parse().ok())
        .unwrap_or(0)
}

/// Returns the largest burst of each zone. `rate-limit` plugins share counters only if their
/// settings are equal, so all use the largest burst and express smaller ones with `reserve`.
pub(super) fn largest_bursts(http: &[Directive]) -> BTreeMap<&str, u32> {
    let mut by_zone = BTreeMap::new();
    let mut pending = Vec::from_iter(http);
    while let Some(directive) = pending.pop() {
        pending.extend(directive.children());
        if directive.name == "limit_req" {
            let largest = by_zone
                .entry(directive.option("zone").unwrap_or_default())
                .or_insert(0);
            *largest = burst_size(directive).max(*largest);
        }
    }
    by_zone
}

/// Returns the keys of the zones that apply to a block. A `map` can exempt requests by producing an
/// empty key.
pub(super) fn keys(scope: &Scope<'_>) -> Vec<String> {
    let limits = enforced_limits(scope);
    let is_used = |zone: &&Directive| {
        let name = zone.option("zone").and_then(|text| text.split(':').next());
        limits.iter().any(|limit| limit.option("zone") == name)
    };
    let zones = scope
        .all_inherited(&["limit_req_zone"])
        .into_iter()
        .filter(is_used);
    zones.map(|zone| zone.arg(0).to_owned()).collect()
}

pub(super) fn enforced_limits<'a>(scope: &Scope<'a>) -> Vec<&'a Directive> {
    if scope.is_on("limit_req_dry_run") {
        return Vec::new();
    }
    scope.all("limit_req")
}
