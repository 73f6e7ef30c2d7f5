//! Applies the route's `timeouts.idle` to a fetched body that a module passes on, because `wall` ends with the hook.

use crate::engine::vm::Vm;
use dgate_core::body::limit_pauses;
use dgate_core::{Body, Error, ErrorKind};
use std::time::Duration;

/// The timeout outside a route.
const DEFAULT: Duration = Duration::from_secs(60);

/// Limits the pauses in a body by the route of the current invocation.
pub(super) fn limited(vm: &Vm<'_>, body: Body) -> Body {
    let current = vm.current.borrow();
    let of_route = current
        .as_ref()
        .and_then(|call| Some(call.exchange().route()?.idle_timeout));
    limit_pauses(body, of_route.unwrap_or(Some(DEFAULT)), |limit| {
        let cause = format!("no data of a fetched body for {limit:?} (timeouts.idle)");
        Error::new(ErrorKind::UpstreamTimeout).with_cause(cause)
    })
}
