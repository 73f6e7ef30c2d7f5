//! Translation results from which Kubernetes object statuses are built.
//!
//! Each Gateway API status condition is stored as an optional error, and is true if there is no
//! error: `rejection` for `Accepted`, `programming_error` for `Programmed`, and `reference_error`
//! for `ResolvedRefs`.

use crate::kubernetes::objects::ObjectKind;
use crate::kubernetes::objects::gateway::Reference;
use crate::resource::ResourceKey;
use k8s_openapi::jiff::Timestamp;

/// Why a condition is false.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ConditionError {
    /// A Gateway API condition reason, such as `BackendNotFound`.
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl ConditionError {
    pub(crate) const UNSUPPORTED: &str = "UnsupportedValue";
    pub(crate) const INVALID_FILTER: &str = "InvalidFilter";
    pub(crate) const HOSTNAME_CONFLICT: &str = "HostnameConflict";
    pub(crate) const PROTOCOL_CONFLICT: &str = "ProtocolConflict";
    pub(crate) const NO_ADDRESS: &str = "AddressNotAssigned";
    pub(crate) const NOT_ALLOWED: &str = "NotAllowed";
    pub(crate) const INVALID: &str = "Invalid";
    pub(crate) const INVALID_CERTIFICATE: &str = "InvalidCertificateRef";
    pub(crate) const TARGET_NOT_FOUND: &str = "TargetNotFound";
    pub(crate) const REF_NOT_PERMITTED: &str = "RefNotPermitted";
    pub(crate) const PENDING: &str = "Pending";

    pub(crate) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { reason, message }
    }

    pub(crate) fn is_conflict(&self) -> bool {
        matches!(
            self.reason,
            Self::HOSTNAME_CONFLICT | Self::PROTOCOL_CONFLICT
        )
    }

    /// Whether the error usually resolves on its own, and so needs no warning.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self.reason, Self::NO_ADDRESS | Self::PENDING)
    }

    pub(crate) fn unsupported(message: impl Into<String>) -> Self {
        Self::new(Self::UNSUPPORTED, message)
    }
}

#[derive(Debug, Default)]
pub(crate) enum ObjectStatus {
    /// The object is not for this controller.
    #[default]
    Unmanaged,
    Ingress,
    Class(Option<ConditionError>),
    /// The result for a Gateway or a ListenerSet.
    Gateway(Box<GatewayStatus>),
    Route(Box<RouteStatus>),
    Policy(Box<PolicyStatus>),
    Filter(Box<FilterStatus>),
}

#[derive(Debug, Default)]
pub(crate) struct FilterStatus {
    pub(crate) rejection: Option<ConditionError>,
    /// The parts of an accepted Filter that have no effect, such as a missing target.
    pub(crate) omissions: Vec<String>,
    /// Whether another installation of this controller may serve the rejected Filter. Its verdict
    /// must then be preserved.
    pub(crate) may_be_served_elsewhere: bool,
}

impl FilterStatus {
    /// Adds a cause of rejection. The first one provides the reason.
    pub(crate) fn reject(&mut self, reason: &'static str, message: String) {
        match &mut self.rejection {
            Some(first) => first.message = format!("{}; {message}", first.message),
            None => self.rejection = Some(ConditionError::new(reason, message)),
        }
    }
}

#[derive(Debug)]
pub(crate) struct GatewayStatus {
    pub(crate) rejection: Option<ConditionError>,
    pub(crate) programming_error: Option<ConditionError>,
    /// An invalid reference outside of the listeners.
    pub(crate) reference_error: Option<ConditionError>,
    /// Names the listeners that are not valid, if there are any.
    pub(crate) invalid_listeners: Option<ConditionError>,
    /// The dedicated addresses, or `None` if the shared address is used.
    pub(crate) dedicated_addresses: Option<Vec<String>>,
    pub(crate) allows_invalid_clients: bool,
    pub(crate) listeners: Vec<ListenerStatus>,
}

/// The valid certificates of a listener.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListenerCertificates {
    /// The domains that serve them.
    pub(crate) domains: Vec<ResourceKey>,
    /// When the last of them expires.
    pub(crate) expires_at: Option<Timestamp>,
    /// Set if none of them is for the listener's hostname.
    pub(crate) name_error: Option<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct ListenerStatus {
    pub(crate) name: String,
    pub(crate) kinds: Vec<ObjectKind>,
    /// Whether another HTTPS listener on the same port has overlapping hosts.
    pub(crate) overlaps: bool,
    pub(crate) certificates: ListenerCertificates,
    pub(crate) rejection: Option<ConditionError>,
    pub(crate) reference_error: Option<ConditionError>,
    pub(crate) programming_error: Option<ConditionError>,
}

impl ListenerStatus {
    /// Records an invalid reference that makes the listener unusable. Earlier errors take
    /// precedence.
    pub(crate) fn record_failure(&mut self, error: ConditionError) {
        self.programming_error
            .get_or_insert_with(|| ConditionError::new(ConditionError::INVALID, &error.message));
        self.reference_error.get_or_insert(error);
    }
}

#[derive(Debug, Default)]
pub(crate) struct RouteStatus {
    pub(crate) parents: Vec<RouteParentStatus>,
    /// The parents that another installation of this controller may serve. Their status entries are
    /// preserved.
    pub(crate) other_parents: Vec<Reference>,
    pub(crate) reference_error: Option<ConditionError>,
    /// The first unsupported feature that a rule uses, if any.
    pub(crate) unsupported_feature: Option<ConditionError>,
    pub(crate) has_supported_rule: bool,
    pub(crate) has_filter: bool,
}

#[derive(Debug)]
pub(crate) struct RouteParentStatus {
    pub(crate) reference: Reference,
    pub(crate) rejection: Option<ConditionError>,
}

#[derive(Debug)]
pub(crate) struct PolicyStatus {
    pub(crate) rejection: Option<ConditionError>,
    pub(crate) reference_error: Option<ConditionError>,
}
