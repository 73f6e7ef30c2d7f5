//! Translates Gateway and ListenerSet listeners into certificates, domains and status conditions.
//!
//! A `Condition` such as `accepted` holds the reason for a failure, so `None` means that the
//! condition is true.

use super::certificates::{BackendIdentity, key_pair};
use super::layout::{Layout, Parent, PlacedListener, names_kind, route_kinds};
use super::streams::close_connections;
use crate::kubernetes::objects::ObjectKind;
use crate::kubernetes::objects::gateway::Listener;
use crate::kubernetes::translate::handler::RouteHandler;
use crate::kubernetes::translate::matcher::{HostMatch, Matcher, PathMatch};
use crate::kubernetes::translate::translation::{Relation, TranslationBuilder};
use crate::kubernetes::translate::verdict::{
    Condition, Fault, GatewayVerdict, ListenerVerdict, Verdict,
};

const INVALID_CERTIFICATE: &str = "InvalidCertificateRef";

pub(in crate::kubernetes::translate) fn translate_listeners(
    builder: &mut TranslationBuilder<'_>,
    layout: &Layout,
) -> Verdict {
    let Some(parent) = layout.parent(&builder.view, builder.key) else {
        return Verdict::Unmanaged;
    };
    let is_listener_set = builder.key.kind == ObjectKind::ListenerSet;
    let mut listeners = Vec::new();
    let mut invalid_names = Vec::new();
    for listener in &parent.listeners {
        let certificates = add_certificates(builder, listener);
        if listener.accepted().is_some() || (is_listener_set && certificates.is_some()) {
            invalid_names.push(listener.spec.name.as_str());
        }
        if let Some(domain) = listener.domain(builder.key) {
            builder.add_resource(&domain);
        }
        isolate(builder, parent, listener);
        listeners.push(listener_verdict(builder, listener, certificates));
    }
    let message = format!(
        "see the conditions of the listeners {}",
        invalid_names.join(", ")
    );
    let invalid_listeners =
        (!invalid_names.is_empty()).then(|| Fault::new("ListenersNotValid", message));
    let mut accepted = parent.accepted.clone();
    if let Some(fault) = &accepted {
        builder.warn_dropped(format!("nothing is served, because {}", fault.message));
    } else if invalid_names.len() == listeners.len() {
        accepted = invalid_listeners.clone();
    }
    if is_listener_set && accepted.is_none() {
        builder.add_relation(Relation::Extends {
            gateway: parent.gateway.clone(),
        });
    }
    let programmed = match &accepted {
        Some(fault) if is_listener_set => Some(fault.clone()),
        Some(fault) => Some(Fault::new("Invalid", &fault.message)),
        None => parent.programmed.clone(),
    };
    let mut checks = parent
        .listeners
        .iter()
        .filter_map(|listener| listener.client_validation.as_ref());
    Verdict::Gateway(Box::new(GatewayVerdict {
        accepted,
        programmed,
        resolved: resolved_refs_condition(parent, &listeners),
        invalid_listeners,
        dedicated_addresses: parent.dedicated_addresses.clone(),
        allows_invalid_clients: checks.any(|check| check.allows_invalid),
        listeners,
    }))
}

/// Computes a Gateway's `ResolvedRefs` condition.
fn resolved_refs_condition(parent: &Parent, listeners: &[ListenerVerdict]) -> Condition {
    if let BackendIdentity::Invalid(fault) = &parent.identity {
        return Some(fault.clone());
    }
    let listener = listeners
        .iter()
        .find(|listener| listener.resolved.is_some())?;
    Some(Fault::new(
        "ListenersNotResolved",
        format!("see the conditions of the listener {}", listener.name),
    ))
}

fn listener_verdict(
    builder: &mut TranslationBuilder<'_>,
    listener: &PlacedListener,
    certificates: Condition,
) -> ListenerVerdict {
    let kinds = route_kinds(&listener.spec);
    let cause = listener.served_port().err().or(certificates.clone());
    let ca_error = listener
        .client_validation
        .as_ref()
        .and_then(|check| check.fault.clone());
    let resolved = ca_error
        .or(certificates)
        .or_else(|| unknown_kind(&listener.spec, &kinds));
    for fault in cause
        .iter()
        .chain(&resolved)
        .filter(|fault| !fault.is_temporary())
    {
        builder.warn(format!(
            "listener `{}`: {}",
            listener.spec.name, fault.message
        ));
    }
    let programmed = match cause {
        Some(fault) if fault.is_temporary() => Some(Fault::new(Fault::PENDING, fault.message)),
        Some(fault) if !fault.is_conflict() => Some(Fault::new("Invalid", fault.message)),
        other => other,
    };
    ListenerVerdict {
        name: listener.spec.name.clone(),
        kinds,
        overlaps: listener.siblings.overlap,
        accepted: listener.accepted(),
        resolved,
        programmed,
    }
}

fn unknown_kind(listener: &Listener, supported: &[ObjectKind]) -> Condition {
    let mut listed = listener.allowed_routes.kinds.iter();
    let unknown = listed.find(|listed| !supported.iter().any(|kind| names_kind(listed, *kind)))?;
    let kind = unknown.kind.as_deref().unwrap_or_default();
    let message = format!(
        "the protocol {} does not support the route kind `{kind}`",
        listener.protocol
    );
    Some(Fault::new("InvalidRouteKinds", message))
}

/// Adds the valid certificates if the listener is served, and returns the first fault.
fn add_certificates(builder: &mut TranslationBuilder<'_>, listener: &PlacedListener) -> Condition {
    if !listener.spec.terminates_tls() {
        return None;
    }
    let references = &listener.spec.tls.certificate_refs;
    if references.is_empty() {
        return Some(Fault::new(
            INVALID_CERTIFICATE,
            "`tls.certificateRefs` is empty: reference a Secret",
        ));
    }
    let mut first_fault = None;
    for reference in references {
        let pair = builder.view.without_route_dependency(|| {
            key_pair(&builder.view, builder.key, reference, INVALID_CERTIFICATE)
        });
        if let Ok(pair) = &pair
            && let Ok(port) = listener.served_port()
        {
            builder.add_certificate(pair, vec![listener.pattern().to_owned()], port);
        }
        first_fault = first_fault.or(pair.err());
    }
    first_fault
}

/// Enforces listener isolation. A host belongs to the most specific listener, so its unmatched
/// requests must not fall through to a broader listener's routes.
fn isolate(builder: &mut TranslationBuilder<'_>, parent: &Parent, listener: &PlacedListener) {
    let (None, &Ok(port)) = (&listener.exclusion, &listener.port) else {
        return;
    };
    // Do not close connections on the shared address, where other objects may serve the same hosts.
    let rejects_all_clients = listener.accepted().is_some() && parent.dedicated_addresses.is_some();
    let has_wider = listener.siblings.has_wider;
    if rejects_all_clients || (has_wider && listener.spec.protocol == "TLS") {
        builder.add_stream(port, listener.pattern(), &close_connections());
    } else if has_wider {
        let matcher = Matcher::new(
            HostMatch::from_hostname(&listener.spec.hostname),
            PathMatch::unmatched(),
            vec![port],
        );
        builder.add_implied_route(&matcher, &RouteHandler::with_status(404));
    }
}
