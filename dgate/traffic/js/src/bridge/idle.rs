//! Applies the route's `timeouts.idle` to fetched bodies, which may keep streaming after the hook
//! and its `limits.wall` have ended.

use crate::engine::call::Call;
use crate::engine::vm::Vm;
use dgate_core::internal::exchange::CallRecord;
use dgate_core::{Body, Error, ErrorKind};
use std::time::Duration;

/// The idle timeout when there is no route.
const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Applies the current route's idle timeout to a forwarded body.
pub(super) fn with_idle_timeout(vm: &Vm<'_>, body: Body) -> Body {
    let current = vm.current.borrow();
    let route_timeout = current
        .as_ref()
        .and_then(|call| CallRecord::idle_timeout(&call.exchange()));
    with_timeout(body, route_timeout.unwrap_or(Some(DEFAULT_IDLE_TIMEOUT)))
}

/// Applies the idle timeout to a body that the module reads. The timeout is at least `limits.wall`.
pub(super) fn with_read_timeout(call: &Call, body: Body) -> Body {
    let exchange = call.exchange();
    let route_timeout = CallRecord::idle_timeout(&exchange);
    let idle = route_timeout.unwrap_or(Some(DEFAULT_IDLE_TIMEOUT));
    with_timeout(body, idle.map(|idle| idle.max(call.module.limits.wall)))
}

fn with_timeout(body: Body, limit: Option<Duration>) -> Body {
    dgate_core::body::with_idle_timeout(body, limit, |limit| {
        let reason = format!("a fetched body was idle for {limit:?}");
        let cause = format!("{reason} (timeouts.idle)");
        Error::from_setting(ErrorKind::UpstreamTimeout, "`timeouts.idle`", reason).with_cause(cause)
    })
}
