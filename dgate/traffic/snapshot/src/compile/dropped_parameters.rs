//! Decides whether a cache key can omit the query parameters that a later plugin removes, such as
//! tracking parameters. Omitting them is unsafe if their values can still affect the response, for
//! example by being copied into a header.
//!
//! The decision uses the inputs and outputs that each plugin (`ChainMember`) declares.
//! `Fact::Query` identifies a query parameter, and `Effect::Overwrites` means that the plugin
//! discards its value.

use super::super::order::ChainMember;
use dgate_core::Registry;
use dgate_core::plugin::{CacheRole, Effect, Fact};
use dgate_model::config::PluginUse;

/// Returns whether removed parameters can be omitted from the cache key. `members` contains the
/// route's plugins in execution order, and `lists` their configurations.
pub(super) fn can_omit_from_cache_key(
    registry: &Registry,
    members: &[ChainMember<'_>],
    lists: &[&[PluginUse]],
) -> bool {
    let cache_role = |member: &ChainMember<'_>| {
        let entry = registry.get(member.name());
        entry.map_or(CacheRole::Unknown, |entry| entry.cache_role())
    };
    let Some(cache) = members
        .iter()
        .rposition(|member| cache_role(member) == CacheRole::Stores)
    else {
        return false;
    };
    let later = &members[cache + 1..];
    // An unknown plugin or an external authentication service may read any parameter.
    let may_read_any_parameter = |member: &ChainMember<'_>| {
        let login = member.role.login.as_ref();
        cache_role(member) == CacheRole::Unknown || login.is_some_and(|login| login.is_delegated)
    };
    // A later plugin must remove a parameter, and no plugin or placeholder may read the removed
    // value.
    later
        .iter()
        .any(|member| removes_parameter(member, &Fact::query("*")))
        && !later.iter().any(may_read_any_parameter)
        && !(0..later.len()).any(|at| may_copy_dropped_value(&later[at], &later[at + 1..]))
        && !lists.iter().copied().flatten().any(has_query_placeholder)
}

fn removes_parameter(member: &ChainMember<'_>, parameter: &Fact) -> bool {
    let mut outputs = member.role.outputs.iter();
    outputs.any(|output| output.effect == Effect::Overwrites && output.affects(parameter))
}

/// Whether a plugin may copy the value of a parameter that one of the `later` plugins drops.
fn may_copy_dropped_value(member: &ChainMember<'_>, later: &[ChainMember<'_>]) -> bool {
    let facts = member.role.inputs.iter().map(|input| &input.fact);
    let mut parameters = facts.filter(|fact| matches!(fact, Fact::Query(_)));
    member.changes_requests()
        && parameters.any(|parameter| {
            let remains_in_query = member.effect_on(parameter) != Some(Effect::Overwrites);
            remains_in_query
                && later
                    .iter()
                    .any(|other| removes_parameter(other, parameter))
        })
}

/// Returns whether the plugin's configuration contains a placeholder that can expand to a query
/// value.
fn has_query_placeholder(plugin: &PluginUse) -> bool {
    let config = plugin.settings().to_string();
    let config = config.replace("{raw.", "{");
    let prefixes = [
        "{request.query",
        "{request.raw_query",
        "{request.uri",
        "{request.sent_uri",
    ];
    prefixes.iter().any(|start| config.contains(start))
}
