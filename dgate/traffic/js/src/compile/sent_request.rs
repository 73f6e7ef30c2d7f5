//! Determines whether a module may read the request after it is sent upstream. The gateway copies
//! the request head only for such modules.

use super::PreparedModule;
use crate::engine::code::Hook;
use dgate_core::hook::HookSet;

/// The `ctx` properties that provide no access to the request.
const INDEPENDENT_PROPERTIES: [&str; 13] = [
    "attempt",
    "client",
    "consumer",
    "env",
    "id",
    "log",
    "module",
    "namespace",
    "params",
    "response",
    "route",
    "service",
    "state",
];

/// Returns whether the module's error handler or response modifier may read the request.
pub(super) fn may_be_used(member: &PreparedModule, hooks: HookSet) -> bool {
    if hooks.contains(HookSet::ERROR_HANDLER) || member.is_v1() {
        return true;
    }
    let mut functions = member.transpiled.functions.iter();
    let modifier = functions.find(|function| function.name == Hook::ResponseModifier.name());
    let Some(used) = modifier.and_then(|modifier| modifier.first.as_ref()) else {
        return true;
    };
    used.iter()
        .any(|property| !INDEPENDENT_PROPERTIES.contains(&property.as_str()))
}
