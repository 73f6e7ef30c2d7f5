//! Decides whether a Gateway is served on the Helm release's shared address, on a dedicated
//! address, or not at all. A Gateway that may be intended as internal never uses the shared
//! address.

use crate::kubernetes::objects::Spec;
use crate::kubernetes::objects::gateway::Gateway;
use crate::kubernetes::translate::verdict::ConditionError;
use crate::kubernetes::translate::view::StoreView;
use std::net::IpAddr;

pub(super) const DEDICATED_ADDRESS_HINT: &str = "start the controller with `--gateway-ports` (`controller.gatewayPorts.enabled` in the Helm chart)";

pub(super) const NOT_USABLE: &str = "AddressNotUsable";

pub(super) enum Placement {
    Shared,
    /// The Gateway gets a dedicated Service, optionally with a requested address.
    Dedicated(Option<String>),
    NotAccepted(ConditionError),
    NotProgrammed(ConditionError),
}

impl Placement {
    pub(super) fn decide(view: &StoreView<'_>, gateway: &Gateway, has_service: bool) -> Self {
        let infrastructure = &gateway.infrastructure;
        if infrastructure.parameters_ref.is_some() {
            let message =
                "this controller has no parameters: remove `infrastructure.parametersRef`";
            return Self::NotAccepted(ConditionError::new("InvalidParameters", message));
        }
        let mut types = gateway
            .addresses
            .iter()
            .filter_map(|address| address.r#type.as_deref());
        if let Some(other) = types.find(|name| *name != "IPAddress") {
            let message = format!("the address type `{other}` is not supported: use `IPAddress`");
            return Self::NotAccepted(ConditionError::new("UnsupportedAddress", message));
        }
        let values = gateway
            .addresses
            .iter()
            .map(|address| address.value.as_str());
        let requested: Vec<_> = values.filter(|value| !value.is_empty()).collect();
        let has_infrastructure =
            !infrastructure.annotations.is_empty() || !infrastructure.labels.is_empty();
        let other = requested
            .iter()
            .find(|address| !is_shared_address(view, address));
        if view.settings.spare_ports.is_none() {
            let advice = format!("remove it, or {DEDICATED_ADDRESS_HINT}");
            if let Some(address) = other {
                return Self::unusable(format!(
                    "{address} is not the address that all Gateways share: {advice}"
                ));
            }
            if has_infrastructure {
                let message = format!(
                    "`infrastructure` requires a dedicated Service for this Gateway: {advice}"
                );
                return Self::NotAccepted(ConditionError::new("Invalid", message));
            }
            return Self::Shared;
        }
        match (&requested[..], other) {
            ([], _) => Self::Dedicated(None),
            (_, None) if has_infrastructure => Self::unusable(
                "`infrastructure` cannot apply to the shared address: remove either `infrastructure` or `addresses`",
            ),
            (_, None) => Self::Shared,
            // A new Service could claim the shared address before the release's Service does.
            ([_], _) if !has_service && shared_addresses(view).is_empty() => {
                let message = "the release's Service has no address yet and may be assigned the requested one: check its load balancer";
                Self::NotProgrammed(ConditionError::new(ConditionError::PENDING, message))
            }
            ([address], _) => Self::Dedicated(Some((*address).to_owned())),
            _ => {
                Self::unusable("only one load balancer address can be requested: remove the others")
            }
        }
    }

    fn unusable(message: impl Into<String>) -> Self {
        Self::NotProgrammed(ConditionError::new(NOT_USABLE, message))
    }
}

pub(super) fn is_shared_address(view: &StoreView<'_>, address: &str) -> bool {
    shared_addresses(view)
        .iter()
        .any(|known| is_same_address(known, address))
}

fn shared_addresses<'s>(view: &StoreView<'s>) -> &'s [String] {
    let service = view
        .settings
        .release_service
        .as_ref()
        .and_then(|key| view.spec(key));
    match service {
        // The load balancer has not been provisioned yet.
        Some(Spec::Service(service)) if service.addresses.is_empty() => {
            service.load_balancer_ip.as_slice()
        }
        Some(Spec::Service(service)) => &service.addresses,
        _ => &view.settings.addresses,
    }
}

/// Compares addresses, allowing for different notations of the same IPv6 address.
pub(super) fn is_same_address(a: &str, b: &str) -> bool {
    a == b || a.parse::<IpAddr>().is_ok_and(|ip| b.parse() == Ok(ip))
}
