//! The consumers for authentication in a layer around the router, which runs before the request has
//! a route.

use crate::consumer::Consumers;
use crate::exchange::Exchange;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The consumers of the namespace that serves the host which the client has sent.
pub struct SiteConsumers {
    /// `None` if no namespace serves the host.
    namespace: Option<Arc<str>>,
    consumers: Option<Arc<Consumers>>,
    is_used: AtomicBool,
}

impl SiteConsumers {
    /// Offers the consumers to the layers around the router.
    pub fn offer(ctx: &Exchange, namespace: Option<&Arc<str>>, consumers: Option<&Arc<Consumers>>) {
        ctx.slots().get_or_init(|| Self {
            namespace: namespace.cloned(),
            consumers: consumers.cloned(),
            is_used: AtomicBool::new(false),
        });
    }

    /// Returns the consumers of the request's route, or else the offered ones.
    pub fn find(ctx: &Exchange) -> Option<&Consumers> {
        let route = ctx.route();
        if let Some(consumers) = route.and_then(|route| route.consumers.as_deref()) {
            return Some(consumers);
        }
        let offered = ctx.slots().get::<Self>()?;
        if route.is_some_and(|route| !offered.belongs_to(&route.namespace)) {
            return None;
        }
        offered.is_used.store(true, Relaxed);
        offered.consumers.as_deref()
    }

    /// Whether the request is in a gateway, which knows consumers even if it has none.
    pub(crate) fn has_gateway(ctx: &Exchange) -> bool {
        ctx.route().is_some() || ctx.slots().get::<Self>().is_some()
    }

    /// Whether the router checks the consumer's `routes` later, with [`Self::allow_route`].
    pub(crate) fn is_route_pending(ctx: &Exchange) -> bool {
        ctx.route().is_none() && Self::used(ctx).is_some()
    }

    /// Whether the consumers that a layer has found may use the request's route. A layer may have
    /// changed the host, and so the namespace.
    pub fn allow_route(ctx: &Exchange) -> bool {
        let (Some(used), Some(route)) = (Self::used(ctx), ctx.route()) else {
            return true;
        };
        ctx.identity().is_none()
            || used.belongs_to(&route.namespace) && ctx.consumers_may_use_route(&route.name)
    }

    fn used(ctx: &Exchange) -> Option<&Self> {
        let offered = ctx.slots().get::<Self>();
        offered.filter(|offered| offered.is_used.load(Relaxed))
    }

    fn belongs_to(&self, namespace: &str) -> bool {
        self.namespace.as_deref() == Some(namespace)
    }
}
