//! A Gateway or ListenerSet after conflict resolution, with the assigned port or the error for each
//! listener.

use crate::kubernetes::objects::gateway::{Listener, Reference};
use crate::kubernetes::objects::{GATEWAY_GROUP, ObjectKey, ObjectKind};
use crate::kubernetes::settings::ListenerKind;
use crate::kubernetes::translate::gateway_api::certificates::{BackendIdentity, MtlsSettings};
use crate::kubernetes::translate::verdict::ConditionError;
use crate::resource::{Resource, ResourceKey};
use dgate_model::resource::Kind;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Listener domain priorities. Domains with `mtls` rank higher, so another object cannot bypass
/// client validation with a more specific host.
const WITH_MTLS: i32 = -100;
const WITHOUT_MTLS: i32 = -500_000;

/// A Gateway or ListenerSet that routes can attach to.
#[derive(PartialEq)]
pub(crate) struct Parent {
    pub(crate) key: ObjectKey,
    /// The same as `key` for a Gateway.
    pub(crate) gateway: ObjectKey,
    /// Why the `Accepted` condition is false, or `None` if it is true.
    pub(crate) rejection: Option<ConditionError>,
    /// Why the `Programmed` condition is false, or `None` if it is true.
    pub(crate) programming_error: Option<ConditionError>,
    /// The dedicated addresses, or `None` if the shared address is used.
    pub(crate) dedicated_addresses: Option<Vec<String>>,
    pub(crate) identity: BackendIdentity,
    pub(crate) listeners: Vec<ResolvedListener>,
    /// The objects that contain the Gateway's CAs and client certificate.
    pub(crate) inputs: BTreeSet<ObjectKey>,
}

/// A Gateway listener with its assigned DGate port and the results of conflict detection.
#[derive(PartialEq)]
pub(crate) struct ResolvedListener {
    pub(crate) spec: Listener,
    /// Why the listener is excluded: an unsupported protocol, an unavailable port or a conflict.
    pub(crate) exclusion: Option<ConditionError>,
    pub(crate) client_validation: Option<MtlsSettings>,
    /// The assigned DGate listener port.
    pub(crate) port: Result<u16, ConditionError>,
    pub(crate) siblings: SiblingListeners,
}

/// The other listeners on the same port of a Gateway and its ListenerSets.
#[derive(Default, PartialEq)]
pub(crate) struct SiblingListeners {
    pub(crate) exist: bool,
    /// The more specific hostnames that take precedence over this listener.
    pub(crate) more_specific_hosts: Vec<String>,
    /// Whether a broader listener would receive this listener's hosts in its absence.
    pub(crate) has_broader_listener: bool,
    /// Whether this HTTPS listener shares hosts with another HTTPS listener.
    pub(crate) overlap: bool,
}

impl ResolvedListener {
    /// Returns why the listener's `Accepted` condition is false, or `None` if it is true.
    pub(crate) fn rejection(&self) -> Option<ConditionError> {
        self.exclusion
            .clone()
            .or_else(|| self.client_validation.as_ref()?.rejection())
    }

    /// Returns the port on which the listener's routes are served.
    pub(crate) fn served_port(&self) -> Result<u16, ConditionError> {
        self.rejection().map_or_else(|| self.port.clone(), Err)
    }

    /// Returns the listener's hostname as a domain or stream pattern.
    pub(crate) fn pattern(&self) -> &str {
        if self.spec.hostname.is_empty() {
            "*"
        } else {
            &self.spec.hostname
        }
    }

    /// Builds the domain that validates client certificates and isolates this listener's
    /// connections from other listeners on the port. A stream that terminates TLS also needs the
    /// domain, even while its certificate is missing.
    pub(crate) fn domain(&self, parent: &ObjectKey) -> Option<Arc<Resource>> {
        let port = self.served_port().ok()?;
        let is_needed =
            self.client_validation.is_some() || self.siblings.exist || self.spec.protocol == "TLS";
        if !self.spec.terminates_tls() || !is_needed {
            return None;
        }
        let mut fields = json!({"patterns": [self.pattern()], "ports": [port], "acme": false, "priority": WITHOUT_MTLS});
        if let Some(client_validation) = &self.client_validation {
            fields["mtls"] = client_validation.mtls.clone();
            fields["priority"] = json!(WITH_MTLS);
        }
        // Identical listeners on the shared address map to the same domain key.
        let key = ResourceKey::new(
            Kind::Domain,
            ["listener", &self.spec.hostname],
            &json!(port),
        );
        Some(Resource::new(key, &parent.to_source(), fields, Vec::new()))
    }
}

/// Returns the kinds of DGate listener that can serve a Gateway listener, in order of preference.
pub(crate) fn listener_kinds(
    listener: &Listener,
) -> Result<&'static [ListenerKind], ConditionError> {
    match listener.protocol.as_str() {
        "HTTP" => Ok(&[ListenerKind::Http]),
        "HTTPS" => Ok(&[ListenerKind::Https]),
        "TLS" => Ok(&[ListenerKind::Stream, ListenerKind::Https]),
        "TCP" => Ok(&[ListenerKind::Stream]),
        other => {
            let message =
                format!("the protocol `{other}` is not supported: use HTTP, HTTPS, TLS or TCP");
            Err(ConditionError::new("UnsupportedProtocol", message))
        }
    }
}

/// The kinds of routes that can attach to a listener.
pub(crate) fn route_kinds(listener: &Listener) -> Vec<ObjectKind> {
    let mut kinds = match listener.protocol.as_str() {
        "HTTP" | "HTTPS" => vec![ObjectKind::HttpRoute, ObjectKind::GrpcRoute],
        "TLS" => vec![ObjectKind::TlsRoute],
        "TCP" => vec![ObjectKind::TcpRoute],
        _ => Vec::new(),
    };
    let listed = &listener.allowed_routes.kinds;
    kinds.retain(|kind| listed.is_empty() || listed.iter().any(|listed| names_kind(listed, *kind)));
    kinds
}

pub(crate) fn names_kind(reference: &Reference, kind: ObjectKind) -> bool {
    reference.has_kind(GATEWAY_GROUP, kind.name())
}
