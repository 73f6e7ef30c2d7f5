//! The errors that a route is likely to have. Their counters start at 0; all kinds would be too many series.

use dgate_core::ErrorKind::{self, *};
use dgate_model::resource::Service;

/// What a route has, beside its service.
pub(super) struct Has {
    pub(super) plugins: bool,
    pub(super) authentication: bool,
    pub(super) modules: bool,
}

pub(super) fn likely(service: Option<&Service>, has: Has) -> Vec<ErrorKind> {
    let with = |part: fn(&Service) -> bool| service.is_some_and(part);
    let of_upstream = [
        UpstreamConnect,
        ConnectTimeout,
        UpstreamReset,
        UpstreamTimeout,
    ];
    let groups: [(bool, &[ErrorKind]); _] = [
        (service.is_some(), &of_upstream),
        (
            with(|service| service.circuit_breaker.is_some()),
            &[CircuitOpen],
        ),
        (
            with(|service| service.health_check.is_some()),
            &[NoEndpoint],
        ),
        (
            with(|service| service.max_inflight.is_some()),
            &[Overloaded],
        ),
        (has.plugins, &[RateLimited, Overloaded, Forbidden]),
        (has.authentication, &[Unauthorized, AuthUnavailable]),
        (has.modules, &[Module, ModuleLimit]),
    ];
    let present = groups.into_iter().filter(|(is_present, _)| *is_present);
    present.flat_map(|(_, kinds)| kinds).copied().collect()
}
