//! Applies the route's `timeouts.idle` to fetched bodies, which may keep streaming after the hook and its `limits.wall` have ended.

use crate::engine::call::Call;
use crate::engine::vm::Vm;
use dgate_core::body::limit_pauses;
use dgate_core::internal::ExchangeInternals;
use dgate_core::{Body, Error, ErrorKind};
use std::time::Duration;

/// The idle timeout when there is no route.
const DEFAULT: Duration = Duration::from_secs(60);

/// Applies the current route's idle timeout to a forwarded body.
pub(super) fn limited(vm: &Vm<'_>, body: Body) -> Body {
    let current = vm.current.borrow();
    let of_route = current
        .as_ref()
        .and_then(|call| call.exchange().idle_timeout());
    limited_to(body, of_route.unwrap_or(Some(DEFAULT)))
}

/// Applies the idle timeout to a body that the module reads. The timeout is at least `limits.wall`.
pub(super) fn limited_for_reading(call: &Call, body: Body) -> Body {
    let exchange = call.exchange();
    let of_route = exchange.idle_timeout();
    let idle = of_route.unwrap_or(Some(DEFAULT));
    limited_to(body, idle.map(|idle| idle.max(call.module.limits.wall)))
}

fn limited_to(body: Body, limit: Option<Duration>) -> Body {
    limit_pauses(body, limit, |limit| {
        let cause = format!("a fetched body was idle for {limit:?} (timeouts.idle)");
        Error::new(ErrorKind::UpstreamTimeout).with_cause(cause)
    })
}
