//! Warns when a stack is built if a request handler may run in an unexpected position.
//!
//! `ModuleLayer` and `plugin::layer` *defer* their handler until just before the innermost service,
//! regardless of where the layer was added. The stack's `outline` records whether that position is
//! known, and which layers precede it.

use crate::pipeline::Pipeline;
use crate::pipeline::outline::{End, WarnOnce};

/// A request handler that runs at the end of its stack.
pub struct DeferredHandler<'a> {
    /// The name of the handler's module or plugin.
    pub name: &'a str,
    /// Whether the handler may authenticate requests.
    pub may_authenticate: bool,
}

impl DeferredHandler<'_> {
    /// Checks the handler of a `ModuleLayer` or a `plugin::layer` around `inner`.
    pub(crate) fn check_layer(&self, inner: &Pipeline, warning: &WarnOnce) {
        let outline = inner.outline();
        let problem = match self.placement_risk(outline.end) {
            Some(placement_risk) => placement_risk,
            None if outline.has_tower_layer || outline.end == End::Router => {
                "runs inside the layers that are written after it, such as timeouts and circuit breakers"
            }
            None if outline.end == End::Unknown => {
                "is deferred to the end of the stack, and DGate cannot see where this stack ends"
            }
            None => return,
        };
        warning.warn(format_args!(
            "the request handler of `{}` {problem}: to run it where it is written, replace `ModuleLayer` with \
             `HookLayer` and `plugin::layer` with `plugin::new`, and put authentication first",
            self.name
        ));
    }

    /// Checks the handler of a global plugin around the stack of a route that is defined in code.
    pub fn check_route(&self, route: &str, stack: &Pipeline, warning: &WarnOnce) {
        if let Some(problem) = self.placement_risk(stack.outline().end) {
            warning.warn(format_args!(
                "on route `{route}`, the request handler of `{}` {problem}: add the route's layers with \
                 `Pipeline::builder().layer(…)`, and wrap its innermost service in `Pipeline::end(…)`",
                self.name
            ));
        }
    }

    /// Describes the risk if the handler's position had to be guessed from the service's type.
    fn placement_risk(&self, end: End) -> Option<&'static str> {
        match end {
            End::InsideService => Some(
                "runs inside the inner service, so it is skipped or late if that service responds itself",
            ),
            End::BeforeService if !self.may_authenticate => Some(
                "runs before the inner service, so it bypasses any authentication in that service",
            ),
            End::BeforeService | End::Declared | End::Router | End::Unknown => None,
        }
    }
}
