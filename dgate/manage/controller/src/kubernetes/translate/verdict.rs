//! Translation results from which Kubernetes object statuses are built.

use crate::kubernetes::objects::ObjectKind;
use crate::kubernetes::objects::gateway::Reference;

/// Why a condition is false.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Fault {
    /// A Gateway API condition reason, such as `BackendNotFound`.
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Fault {
    pub(crate) const UNSUPPORTED: &str = "UnsupportedValue";
    pub(crate) const INVALID_FILTER: &str = "InvalidFilter";
    pub(crate) const HOSTNAME_CONFLICT: &str = "HostnameConflict";
    pub(crate) const PROTOCOL_CONFLICT: &str = "ProtocolConflict";
    pub(crate) const NO_ADDRESS: &str = "AddressNotAssigned";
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

    /// Whether the fault usually resolves on its own, and so needs no warning.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self.reason, Self::NO_ADDRESS | Self::PENDING)
    }

    pub(crate) fn unsupported(message: impl Into<String>) -> Self {
        Self::new(Self::UNSUPPORTED, message)
    }
}

/// The state of a status condition: `None` if it is true, or else the reason it is false.
pub(crate) type Condition = Option<Fault>;

#[derive(Debug, Default)]
pub(crate) enum Verdict {
    /// The object is not for this controller.
    #[default]
    Unmanaged,
    Ingress,
    Class(Condition),
    /// The result for a Gateway or a ListenerSet.
    Gateway(Box<GatewayVerdict>),
    Route(Box<RouteVerdict>),
    Policy(Box<PolicyVerdict>),
}

#[derive(Debug)]
pub(crate) struct GatewayVerdict {
    pub(crate) accepted: Condition,
    pub(crate) programmed: Condition,
    pub(crate) resolved: Condition,
    /// Names the listeners that are not valid, if there are any.
    pub(crate) invalid_listeners: Option<Fault>,
    /// The dedicated addresses, or `None` if the shared address is used.
    pub(crate) dedicated_addresses: Option<Vec<String>>,
    pub(crate) allows_invalid_clients: bool,
    pub(crate) listeners: Vec<ListenerVerdict>,
}

#[derive(Debug)]
pub(crate) struct ListenerVerdict {
    pub(crate) name: String,
    pub(crate) kinds: Vec<ObjectKind>,
    /// Whether another HTTPS listener on the same port has overlapping hosts.
    pub(crate) overlaps: bool,
    pub(crate) accepted: Condition,
    pub(crate) resolved: Condition,
    pub(crate) programmed: Condition,
}

#[derive(Debug, Default)]
pub(crate) struct RouteVerdict {
    pub(crate) parents: Vec<ParentVerdict>,
    /// The parents that another installation of this controller may serve. Their status entries are
    /// preserved.
    pub(crate) other_parents: Vec<Reference>,
    pub(crate) resolved: Condition,
    /// The first unsupported feature that a rule uses, if any.
    pub(crate) supported: Condition,
    pub(crate) has_supported_rule: bool,
    pub(crate) has_filter: bool,
}

#[derive(Debug)]
pub(crate) struct ParentVerdict {
    pub(crate) reference: Reference,
    pub(crate) accepted: Condition,
}

#[derive(Debug)]
pub(crate) struct PolicyVerdict {
    pub(crate) accepted: Condition,
    pub(crate) resolved: Condition,
}
