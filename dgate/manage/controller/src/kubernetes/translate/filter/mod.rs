//! Translates the `Filter` custom resource.
//!
//! A Filter has the permissions of a team, confined to its Kubernetes namespace. It cannot access
//! files, or other namespaces' services, secrets, modules or rate limit counters.
//!
//! A route gets a Filter by referring to it ([`add`]), or because the Filter targets the route
//! ([`attach`]). The Filter's own translation ([`translate`]) produces its consumers and its
//! status, whether or not a route uses it.

mod attachment;
mod backend;
mod consumers;
mod counters;
mod hooks;
mod probes;
mod scopes;
mod secrets;
mod targets;

pub(super) use attachment::{add_service_settings, attach, closing_error};

use super::handler::RouteHandler;
use super::policy::{Coverage, may_restrict};
use super::translation::TranslationBuilder;
use super::verdict::{ConditionError, FilterStatus, ObjectStatus};
use super::view::StoreView;
use crate::kubernetes::objects::filter::{Filter, referenced_by};
use crate::kubernetes::objects::{ObjectKey, ObjectKind, Spec};
use crate::kubernetes::settings::CONTROLLER_NAME;
use crate::kubernetes::store::FilterPart;
use hooks::Usage;
use std::collections::BTreeMap;

/// Adds the Filter that a route names. An error is phrased as a clause that follows "because".
pub(super) fn add(
    builder: &mut TranslationBuilder<'_>,
    name: &str,
    handler: &mut RouteHandler,
) -> Result<(), String> {
    let route = builder.key;
    let key = ObjectKey::new(ObjectKind::Filter, &route.namespace, name);
    check_allowed(&builder.view, &key)?;
    let Some(Spec::Filter(filter)) = builder.view.spec(&key) else {
        return Err(builder.view.missing(&key));
    };
    let usage = Usage::Reference { route };
    hooks::add(&builder.view, &key, filter, usage, handler)
        .map_err(|cause| invalid(&key, &cause))?;
    backend::add(builder, &key, filter, &mut handler.backend_settings);
    Ok(())
}

/// Records the versions of the restricting Filters that an object names, so that its frozen routes
/// do not outlive a new restriction. [`add`] cannot do that, because it is not called for the
/// Filters after one that fails.
pub(super) fn record_versions(view: &StoreView<'_>, object: &ObjectKey, spec: &Spec) {
    for name in referenced_by(spec) {
        let key = ObjectKey::new(ObjectKind::Filter, &object.namespace, name);
        if let Some(Spec::Filter(filter)) = view.spec(&key)
            && may_restrict(filter)
        {
            view.record_parent_version(&key);
        }
    }
}

fn check_allowed(view: &StoreView<'_>, key: &ObjectKey) -> Result<(), String> {
    if view.settings.allows_filters(&key.namespace) {
        return Ok(());
    }
    Err(format!(
        "{key} is not allowed: add its namespace to the controller's `--extensions` (`controller.extensions` in the Helm chart)"
    ))
}

/// Whether the cluster has a class of DGate that this installation does not serve.
fn has_other_installation(view: &StoreView<'_>) -> bool {
    let kinds = [ObjectKind::GatewayClass, ObjectKind::IngressClass];
    let mut classes = kinds.into_iter().flat_map(|kind| view.all(kind, ""));
    classes.any(|(key, class)| {
        let controller = match &class.spec {
            Spec::GatewayClass(class) => &class.controller_name,
            Spec::IngressClass(class) => &class.controller,
            _ => return false,
        };
        controller == CONTROLLER_NAME && !view.settings.serves_class(&key.name)
    })
}

fn invalid(key: &ObjectKey, cause: &str) -> String {
    format!("{key} is invalid: {cause}")
}

/// Adds a Filter's consumers and probes, and returns its status. `coverages` tells which of its
/// targets are served.
pub(super) fn translate(
    builder: &mut TranslationBuilder<'_>,
    filter: &Filter,
    coverages: &BTreeMap<ObjectKey, Coverage>,
) -> ObjectStatus {
    let mut status = Box::<FilterStatus>::default();
    // This needs no warning, because another installation may allow the namespace.
    if let Err(cause) = check_allowed(&builder.view, builder.key) {
        status.reject(ConditionError::NOT_ALLOWED, cause);
        let mut targets = coverages.values();
        status.may_be_served_elsewhere = has_other_installation(&builder.view)
            || targets.any(|coverage| matches!(coverage, Coverage::Elsewhere));
        return ObjectStatus::Filter(status);
    }
    match filter.check() {
        Ok(()) => {
            add_probes(builder, filter, &mut status);
            status.omissions = consumers::add_all(builder, filter);
            targets::check_all(&builder.view, builder.key, filter, coverages, &mut status);
        }
        Err(cause) => status.reject(ConditionError::INVALID, cause),
    }
    if !status.may_be_served_elsewhere {
        let rejection = status.rejection.iter().map(|error| &error.message);
        for message in rejection.chain(&status.omissions) {
            builder.warn(message);
        }
    }
    ObjectStatus::Filter(status)
}

fn add_probes(builder: &mut TranslationBuilder<'_>, filter: &Filter, status: &mut FilterStatus) {
    let key = builder.key;
    for part in [FilterPart::Hooks, FilterPart::Backend] {
        // Consumers do not depend on the Secrets of plugins.
        let view = &builder.view;
        match view.without_route_dependency(|| probes::build(view, key, filter, part)) {
            Ok(Some(probe)) => {
                if let Some(cause) = builder.view.rejection(key, part) {
                    status.reject(ConditionError::INVALID, cause.to_owned());
                }
                builder.add_probe(probe);
            }
            Ok(None) => {}
            Err(cause) => status.reject(ConditionError::INVALID, cause),
        }
    }
}
