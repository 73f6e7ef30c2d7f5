//! Warns about plugin settings that a route field or the plugin order makes ineffective. A plugin
//! cannot detect this itself, because it does not know its route. Only the route's own plugins are
//! checked, because inherited plugins may still be effective on other routes.

use super::super::order::{ChainMember, PluginProblem};
use dgate_core::plugin::{Behavior, Effect, Fact};
use dgate_model::resource::{Key, Kind, Route, Spec, State};
use http::Method;

/// Checks a route's plugins. `members` must be in execution order.
pub(super) fn plugin_problems(
    state: &State,
    route: &Route,
    members: &[ChainMember<'_>],
) -> Vec<PluginProblem> {
    let mut problems = Vec::new();
    for (position, member) in members.iter().enumerate() {
        if member.listing.owner != Some(Kind::Route) {
            continue;
        }
        for (pointer, behavior) in &member.role.behaviors {
            let subject = subject(pointer);
            let detail = check_behavior(route, members, position, behavior, &subject);
            let defeats_check = matches!(behavior, Behavior::SetsMethod(_));
            problems.extend(detail.map(|detail| {
                PluginProblem::new(member, pointer, &detail).defeating_protection(defeats_check)
            }));
        }
        // A plugin that writes for the upstream forwards its `Host` with `AssignedHost`.
        let assigns_host = member.declares(&Behavior::WritesForUpstream);
        if sets_host(member) && !assigns_host && discards_host(state, route) {
            let detail = "the modified `Host` header is not sent to the upstream: set `preserve_host: true` on the route";
            problems.push(PluginProblem::new(member, "", detail));
        }
    }
    problems
}

/// Formats a JSON pointer as a field name that can be the subject of a warning.
fn subject(pointer: &str) -> String {
    match pointer.strip_prefix('/') {
        Some(path) => format!("`{}`", path.replace('/', ".")),
        None => "it".to_owned(),
    }
}

/// Returns a warning if `behavior`, declared by the plugin at `position`, conflicts with the route
/// or an earlier plugin.
fn check_behavior(
    route: &Route,
    members: &[ChainMember<'_>],
    position: usize,
    behavior: &Behavior,
    subject: &str,
) -> Option<String> {
    match behavior {
        Behavior::NeedsRouteWithoutService if route.service.is_some() => Some(format!(
            "{subject} has no effect on a route with a service: move the service to a separate route"
        )),
        Behavior::LimitsBody(limit) if route.max_body.is_some_and(|max| *limit > max) => Some(
            format!("{subject} has no effect above `max_body` of the route: raise `max_body` too"),
        ),
        Behavior::SetsMethod(method) if !method.is_safe() && accepts_get(route) => {
            let checks_method =
                |member: &ChainMember<'_>| member.declares(&Behavior::TrustsSafeMethods);
            let last_check = members.iter().rposition(checks_method)?;
            let name = members[..position].get(last_check)?.name();
            Some(format!(
                "`{name}` allows a cross-site GET before {subject} changes it: list `{name}` after this plugin"
            ))
        }
        Behavior::SignsMethod => {
            let name = members[..position]
                .iter()
                .find(|other| sets_method(other))?
                .name();
            Some(format!(
                "clients sign the method that they send, and an earlier `{name}` changes it: list that plugin after this one"
            ))
        }
        _ => None,
    }
}

fn accepts_get(route: &Route) -> bool {
    let is_get = |method: &String| method.eq_ignore_ascii_case(Method::GET.as_str());
    route.methods.is_empty() || route.methods.iter().any(is_get)
}

fn sets_method(member: &ChainMember<'_>) -> bool {
    let mut behaviors = member.role.behaviors.iter();
    behaviors.any(|(_, behavior)| matches!(behavior, Behavior::SetsMethod(_)))
}

fn sets_host(member: &ChainMember<'_>) -> bool {
    let host = Fact::header("host");
    // Both removing a header and setting it from a consumer field are declared as `Overwrites`.
    // Only a plugin that reads the consumer can be setting it.
    let reads_consumer = member
        .role
        .inputs
        .iter()
        .any(|input| input.fact == Fact::Consumer);
    member.role.outputs.iter().any(|output| {
        host.includes(&output.fact) && (output.effect != Effect::Overwrites || reads_consumer)
    })
}

/// Returns whether the endpoint's host replaces the `Host` header, with no module that could read
/// it first.
fn discards_host(state: &State, route: &Route) -> bool {
    let Some(name) = &route.service else {
        return false;
    };
    let stored = state.get(&Key::new(Kind::Service, &*route.namespace, &**name));
    let Some(Spec::Service(service)) = stored.map(|stored| &stored.spec) else {
        return false;
    };
    route.modules.is_empty() && !route.preserve_host.unwrap_or(service.preserve_host)
}
