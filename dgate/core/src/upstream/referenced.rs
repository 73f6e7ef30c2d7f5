//! Resolves a `ServiceRef`, a service named in a plugin's configuration, to its upstream client at
//! request time.
//!
//! The client is stored in the matched route rather than in the plugin. The plugin therefore need
//! not be rebuilt when the service changes, and each side of a rollout uses its own version of the
//! service.

use super::Upstream;
use crate::exchange::Exchange;
use crate::exchange::selection::ChosenService;
use crate::pipeline::Pipeline;
use crate::plugin::ServiceRef;
use std::collections::BTreeMap;

/// Returns the service's upstream without (index 0) and with (index 1) the route's settings
/// applied.
fn upstream_variants<'a>(service: &ServiceRef, ctx: &'a Exchange) -> Option<&'a [Upstream; 2]> {
    let all = ctx.route()?.internals.referenced_services.as_ref()?;
    all.downcast_ref::<BTreeMap<String, [Upstream; 2]>>()?
        .get(&*service.name)
}

impl ServiceRef {
    /// Returns the service's upstream client from the namespace and revision that serve this
    /// request. The service's plugins and fallback service are not included. Returns `None` outside
    /// a gateway, or if no route matched.
    pub fn upstream<'a>(&self, ctx: &'a Exchange) -> Option<&'a Upstream> {
        Some(&upstream_variants(self, ctx)?[0])
    }

    /// Like [`Self::upstream`], but applies the route's `strip_path`, `preserve_host` and
    /// `timeouts`, so that this service can replace the route's own. Outside a gateway, returns the
    /// service registered with [`Setup::with_service`](crate::Setup::with_service).
    pub fn for_route(&self, ctx: &Exchange) -> Option<Pipeline> {
        self.given
            .clone()
            .or_else(|| Some(upstream_variants(self, ctx)?[1].clone().pipeline()))
    }

    /// The name of the service.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Records that this service will handle the request, so that its responses are cached
    /// separately. Call this before the request handlers run, then use
    /// [`Next::with_service`](crate::Next::with_service) to send the request.
    pub fn choose(&self, ctx: &Exchange) {
        ChosenService::set(ctx, self.name.clone());
    }
}
