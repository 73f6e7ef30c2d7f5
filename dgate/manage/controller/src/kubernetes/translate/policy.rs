//! Finds the Filters whose `targetRefs` name an object, which Gateway API calls policies.

use super::view::StoreView;
use crate::kubernetes::objects::filter::{Filter, TargetReference, plugin_name};
use crate::kubernetes::objects::gateway::Listener;
use crate::kubernetes::objects::{ObjectKey, ObjectKind, Spec};
use serde_json::Value;

pub(super) const NON_RESTRICTING_PLUGINS: [&str; 9] = [
    "cache",
    "compress",
    "cors",
    "error-pages",
    "mirror",
    "request-id",
    "request-transform",
    "response-transform",
    "traffic-split",
];

/// A Filter that is attached to a target. Policies sort in the order in which their plugins run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Policy {
    /// A Gateway sorts before a ListenerSet, and both before routes.
    pub(super) target_kind: ObjectKind,
    pub(super) has_section: bool,
    created: i64,
    pub(crate) filter: ObjectKey,
    pub(super) target: ObjectKey,
    /// Set if the target lacks the section. The policy then applies to the whole target, as an
    /// invalid one, so that renaming a rule cannot make it public.
    pub(super) section_error: Option<String>,
}

/// Whether this controller serves the traffic of a Filter's target.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Coverage {
    Full,
    /// The target is a route that also has a Gateway of another implementation.
    Partial,
    /// Only another installation of this controller may serve the target.
    Elsewhere,
    Unserved,
}

/// Returns the Filters for a target and for one of its sections, in order.
pub(crate) fn find(view: &StoreView<'_>, target: &ObjectKey, section: Option<&str>) -> Vec<Policy> {
    let mut policies = Vec::new();
    for (key, object) in view.all(ObjectKind::Filter, &target.namespace) {
        let Spec::Filter(filter) = &object.spec else {
            continue;
        };
        for reference in &filter.target_refs {
            if !reference.may_name(target) {
                continue;
            }
            let wanted = reference.section_name.as_deref();
            let section_error = check_target(view, target, reference).err();
            if wanted.is_some() && wanted != section && section_error.is_none() {
                continue;
            }
            if may_restrict(filter) {
                // A frozen route must not outlive a new restriction.
                view.record_parent_version(key);
            }
            policies.push(Policy {
                target_kind: target.kind,
                has_section: wanted.is_some(),
                created: object.created,
                filter: key.clone(),
                target: target.clone(),
                section_error,
            });
        }
    }
    policies.sort();
    policies
}

/// Checks that a target and its section exist.
pub(super) fn check_target(
    view: &StoreView<'_>,
    target: &ObjectKey,
    reference: &TargetReference,
) -> Result<(), String> {
    let Some(spec) = view.spec(target) else {
        return Err(view.missing(target));
    };
    let Some(section) = &reference.section_name else {
        return Ok(());
    };
    let has_name = |listener: &Listener| listener.name == *section;
    let (noun, exists) = match spec {
        Spec::Gateway(gateway) => ("listener", gateway.listeners.iter().any(has_name)),
        Spec::ListenerSet(set) => ("listener", set.listeners.iter().any(has_name)),
        Spec::Route(route) => {
            let mut names = route.rules.iter().filter_map(|rule| rule.name.as_ref());
            ("rule", names.any(|name| name == section))
        }
        Spec::Service(service) => {
            let mut ports = service.ports.iter();
            ("port", ports.any(|port| port.name == *section))
        }
        _ => ("section", false),
    };
    if exists {
        return Ok(());
    }
    Err(format!(
        "{target} has no {noun} with the name `{section}`: correct `sectionName`"
    ))
}

/// Whether serving a route without this Filter may give clients more access. That includes
/// `request-transform`, because a backend may trust the headers that it sets or removes.
pub(super) fn may_restrict(filter: &Filter) -> bool {
    let is_harmless = |entry: &Value| {
        plugin_name(entry).is_some_and(|name| {
            NON_RESTRICTING_PLUGINS.contains(&name) && name != "request-transform"
        })
    };
    filter.parse_error.is_some()
        || filter.accepts_only_own_consumers()
        || !filter.modules.is_empty()
        || !filter.plugins.iter().all(is_harmless)
}

/// Fails if one of the policies may restrict access, for an object that cannot run plugins from
/// `targetRefs`.
pub(super) fn reject_restrictions(
    view: &StoreView<'_>,
    policies: &[Policy],
    object: &ObjectKey,
) -> Result<(), String> {
    for policy in policies {
        if let Some(Spec::Filter(filter)) = view.spec(&policy.filter)
            && may_restrict(filter)
        {
            return Err(format!(
                "{} may restrict access, but cannot apply to {object}: limit its `targetRefs` to HTTP listeners and routes",
                policy.filter.name_for(object)
            ));
        }
    }
    Ok(())
}
