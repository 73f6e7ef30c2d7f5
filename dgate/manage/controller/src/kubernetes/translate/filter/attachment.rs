//! Attaches Filters to the objects in their `targetRefs`, as Gateway API defines for policies.
//!
//! Plugins and modules add up, so no Filter can remove another one's restriction: those of the
//! Gateway run first. For `cors` and for each field of `backend`, the most specific Filter wins, and
//! then the oldest.

use super::hooks::{self, Usage};
use super::{backend, check_allowed, invalid};
use crate::kubernetes::objects::filter::{Filter, is_conditional, plugin_name};
use crate::kubernetes::objects::{ObjectKey, Spec};
use crate::kubernetes::store::FilterPart;
use crate::kubernetes::translate::backend::Target;
use crate::kubernetes::translate::handler::RouteHandler;
use crate::kubernetes::translate::policy::{Policy, find, may_restrict};
use crate::kubernetes::translate::translation::TranslationBuilder;
use crate::resource::{INFLIGHT_ZONE, unique_name};
use serde_json::{Map, Value, json};

const MAX_INFLIGHT: &str = "max_inflight";

/// The plugins that respond to every request, unless they have a condition.
const RESPONDERS: [&str; 2] = ["mock", "redirect"];

/// Adds policies to a route. Fails if an invalid one may restrict access, and skips the other
/// invalid ones with a warning.
pub(in crate::kubernetes::translate) fn attach(
    builder: &mut TranslationBuilder<'_>,
    policies: &[Policy],
    handler: &mut RouteHandler,
) -> Result<(), String> {
    add_listener_filters(builder, policies, handler);
    let mut attached = Vec::new();
    for policy in policies {
        let Some(Spec::Filter(filter)) = builder.view.spec(&policy.filter) else {
            continue;
        };
        builder.use_settings_of(&policy.filter);
        let mut extended = handler.clone();
        let result = add_hooks(policy, builder, filter, &mut extended);
        match result.map_err(|cause| hide_foreign_cause(builder.key, policy, cause)) {
            Ok(()) => {
                *handler = extended;
                handler.has_listener_responder |= policy.target_kind.has_listeners()
                    && filter.plugins.iter().any(always_responds);
                attached.push((policy, filter, handler.take_plugin("cors")));
            }
            Err(cause) if may_restrict(filter) => return Err(cause),
            Err(cause) => builder.warn(format!("a Filter is skipped, because {cause}")),
        }
    }
    // Later settings replace earlier ones, so the oldest Filter of each level goes last.
    attached.reverse();
    attached.sort_by_key(|(policy, ..)| (policy.target_kind, policy.has_section));
    for (policy, filter, cors) in attached {
        handler.inherited_cors.splice(..0, cors);
        backend::add(
            builder,
            &policy.filter,
            filter,
            &mut handler.backend_settings,
        );
    }
    Ok(())
}

fn always_responds(entry: &Value) -> bool {
    plugin_name(entry).is_some_and(|name| RESPONDERS.contains(&name)) && !is_conditional(entry)
}

/// Records the Filters of other namespaces that declare consumers for the route, or check groups.
fn add_listener_filters(
    builder: &TranslationBuilder<'_>,
    policies: &[Policy],
    handler: &mut RouteHandler,
) {
    for policy in policies {
        if policy.target_kind.has_listeners()
            && policy.section_error.is_none()
            && policy.filter.namespace != builder.key.namespace
            && !handler.listener_filters.contains(&policy.filter)
            && let Some(Spec::Filter(filter)) = builder.view.spec(&policy.filter)
            && (filter.lists_consumers || filter.has_plugin("acl"))
        {
            // A frozen route must not keep accepting the consumers of a Filter that has left it.
            builder.view.record_parent_version(&policy.filter);
            handler.listener_filters.push(policy.filter.clone());
        }
    }
}

fn hide_foreign_cause(route: &ObjectKey, policy: &Policy, cause: String) -> String {
    if policy.filter.namespace == route.namespace {
        return cause;
    }
    let advice = policy.filter.cause_for(route, &cause);
    format!("a Filter of {} is invalid: {advice}", policy.target)
}

/// Returns why all routes with these policies fail closed, if they do.
pub(in crate::kubernetes::translate) fn closing_error(
    builder: &TranslationBuilder<'_>,
    policies: &[Policy],
) -> Option<String> {
    policies.iter().find_map(|policy| {
        let key = &policy.filter;
        let Some(Spec::Filter(filter)) = builder.view.spec(key) else {
            return None;
        };
        if !may_restrict(filter) {
            return None;
        }
        let error = add_hooks(policy, builder, filter, &mut RouteHandler::default()).err();
        let rejection = builder.view.rejection(key, FilterPart::Hooks);
        let cause = error.or(rejection.map(|cause| invalid(key, cause)))?;
        Some(hide_foreign_cause(builder.key, policy, cause))
    })
}

fn add_hooks(
    policy: &Policy,
    builder: &TranslationBuilder<'_>,
    filter: &Filter,
    handler: &mut RouteHandler,
) -> Result<(), String> {
    let view = &builder.view;
    let key = &policy.filter;
    check_allowed(view, key)?;
    if let Some(cause) = &policy.section_error {
        return Err(invalid(key, cause));
    }
    // A Filter that may restrict access is always sent, and the gateway decides for each route.
    if !may_restrict(filter)
        && let Some(cause) = view.rejection(key, FilterPart::Hooks)
    {
        return Err(invalid(key, cause));
    }
    let usage = Usage::Policy {
        route: builder.key,
        target: &policy.target,
    };
    hooks::add(view, key, filter, usage, handler).map_err(|cause| invalid(key, &cause))
}

/// Completes a service's `settings` with those of the route's Filters, which are `inherited`, and
/// of the Service's Filters. Returns the Service's Filters.
pub(in crate::kubernetes::translate) fn add_service_settings(
    builder: &mut TranslationBuilder<'_>,
    target: &Target,
    inherited: &Map<String, Value>,
    settings: &mut Map<String, Value>,
) -> Result<Vec<Policy>, String> {
    let policies = find(&builder.view, &target.service, Some(&target.port_name));
    let mut handler = RouteHandler::default();
    handler.backend_settings.clone_from(inherited);
    attach(builder, &policies, &mut handler)?;
    for (name, mut value) in handler.backend_settings {
        if value["sticky"].is_string() && value["sticky_key"].is_null() {
            // The Service's UID is a suitable key because all gateway pods know it and clients do
            // not.
            let service = builder.view.get(&target.service);
            value["sticky_key"] = json!(service.map(|service| &service.uid));
        }
        settings.entry(name).or_insert(value);
    }
    if settings
        .get(MAX_INFLIGHT)
        .is_some_and(|limit| !limit.is_null())
    {
        let zone = inflight_zone(builder, target, &policies);
        settings.insert(INFLIGHT_ZONE.to_owned(), zone.into());
    }
    Ok(policies)
}

/// Returns the zone in which `max_inflight` counts. A Service becomes several gateway services if
/// its routes have different settings, but the limit protects the same pods.
fn inflight_zone(builder: &TranslationBuilder<'_>, target: &Target, policies: &[Policy]) -> String {
    let is_for_port = policies.iter().any(|policy| {
        policy.has_section
            && matches!(builder.view.spec(&policy.filter), Some(Spec::Filter(filter)) if filter.backend.contains_key(MAX_INFLIGHT))
    });
    let port = is_for_port.then_some(&target.port_name);
    unique_name(target.service.readable(), &json!(port))
}
