//! Resolves a `ServiceRef`, a service named in a plugin's configuration, to its upstream client at
//! request time.
//!
//! The client is stored in the matched route rather than in the plugin. The plugin therefore need
//! not be rebuilt when the service changes, and each side of a rollout uses its own version of the
//! service.

use super::Upstream;
use crate::exchange::features::choice::ServiceHistory;
use crate::exchange::selection::ChosenService;
use crate::exchange::{Exchange, ServiceChoice};
use crate::pipeline::Pipeline;
use crate::plugin::ServiceRef;
use std::collections::BTreeMap;

/// A service that a route's plugins name. The route compiler stores a map of them in
/// `RouteInternals::referenced_services`.
pub struct ReferencedService {
    /// See [`ServiceRef::upstream`].
    pub upstream: Upstream,
    /// See [`ServiceRef::for_route`].
    pub stack: Pipeline,
    /// `None` if no plugin can forward requests to the service.
    pub choice: Option<ServiceChoice>,
}

fn find<'a>(service: &ServiceRef, ctx: &'a Exchange) -> Option<&'a ReferencedService> {
    let all = ctx.route()?.internals.referenced_services.as_ref()?;
    all.downcast_ref::<BTreeMap<String, ReferencedService>>()?
        .get(&*service.name)
}

impl ServiceRef {
    /// Returns the service's upstream client from the namespace and revision that serve this
    /// request. The service's plugins and fallback service are not included. Returns `None` outside
    /// a gateway, or if no route matched.
    pub fn upstream<'a>(&self, ctx: &'a Exchange) -> Option<&'a Upstream> {
        Some(&find(self, ctx)?.upstream)
    }

    /// Returns a stack with which a request handler can replace the route's service. It reverts the
    /// headers and query parameters that the plugins of the previous service have set, runs this
    /// service's plugins, and applies the route's `strip_path`, `preserve_host` and `timeouts`.
    /// Outside a gateway, returns the service registered with
    /// [`Setup::with_service`](crate::Setup::with_service).
    pub fn for_route(&self, ctx: &Exchange) -> Option<Pipeline> {
        self.given
            .clone()
            .or_else(|| Some(find(self, ctx)?.stack.clone()))
    }

    /// Whether the request reaches this service without being sent elsewhere. That is the route's
    /// service or, for the plugins of a selected service, that service.
    pub fn is_current(&self, ctx: &Exchange) -> bool {
        let history = ctx.call_var::<ServiceHistory>();
        let entered = history.as_ref().and_then(|history| history.entered.last());
        let current = match entered {
            Some(service) => Some(&service.name),
            None => ctx.route().and_then(|route| route.service.as_ref()),
        };
        current == Some(&self.name)
    }

    /// The name of the service.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Records that this service will handle the request, so that its responses are cached
    /// separately. Call this before the request handlers run, then use
    /// [`Next::with_service`](crate::Next::with_service) to send the request.
    pub fn choose(&self, ctx: &Exchange) {
        let other = find(self, ctx).filter(|_| !self.is_current(ctx));
        let choice = other.and_then(|service| service.choice.clone());
        ChosenService::set(ctx, self.name.clone(), choice);
    }
}
