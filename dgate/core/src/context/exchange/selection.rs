//! Stores the upstream target or service that a hook selected in place of the route's default. The
//! selection applies to one *call*, which is a single pass through the middleware stack.

use super::{Exchange, ServiceChoice};
use crate::target::Target;
use http::HeaderMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The request headers for the next attempt.
#[derive(Clone)]
pub(crate) struct AttemptHeaders(HeaderMap);

impl AttemptHeaders {
    /// Takes the headers that a `fetch_upstream` hook has set.
    pub(crate) fn take(ctx: &Exchange) -> Option<HeaderMap> {
        ctx.locals().remove::<Self>().map(|set| set.0)
    }
}

/// The service that replaces the route's service.
#[derive(Clone, Default)]
pub(crate) struct ChosenService {
    name: Arc<str>,
    /// `None` if the request stays with the call's own service, or reaches none.
    pub(crate) choice: Option<ServiceChoice>,
}

impl ChosenService {
    pub(crate) fn set(ctx: &Exchange, name: Arc<str>, choice: Option<ServiceChoice>) {
        ctx.report_value(|chosen: &mut Self| chosen.name = name.clone());
        ctx.set_call_var(Self { name, choice });
    }
}

/// # Upstream selection
impl Exchange {
    /// Sets the target of this [call](Self::new_call)'s upstream attempts, including retries. It
    /// takes precedence over `fetch_upstream` hooks of modules and plugins, and over the load
    /// balancer.
    ///
    /// A layer between a cache and the upstream must call this for every request, with `None` for
    /// the default upstream. That tells the cache not to store the response, because a later cache
    /// hit would bypass the layer's selection.
    pub fn set_target(&self, target: Option<Target>) {
        self.report_upstream_selector();
        self.0.call.target.set(target);
    }

    /// Removes and returns the target that was set for this call.
    pub(crate) fn take_target(&self) -> Option<Target> {
        self.0.call.target.take()
    }

    /// Returns the target that was set for this call.
    pub fn target(&self) -> Option<Target> {
        self.0.call.target.cloned()
    }

    pub(crate) fn has_target(&self) -> bool {
        self.0.call.target.is_some()
    }

    /// Tells outer caches that the upstream may depend on the request.
    pub(crate) fn report_upstream_selector(&self) {
        self.report(|results| results.has_selector.store(true, Relaxed));
    }

    /// Whether this call or a descendant has used [`Self::report_upstream_selector`].
    pub(crate) fn has_reported_selector(&self) -> bool {
        self.0.call.results.has_selector.load(Relaxed)
    }

    /// Replaces the request headers for one attempt. Call it in `fetch_upstream`.
    pub fn set_attempt_headers(&self, headers: HeaderMap) {
        self.set_call_var(AttemptHeaders(headers));
    }

    /// Returns the name of the service that a plugin [selected](crate::plugin::ServiceRef::choose)
    /// in place of the route's service, if any.
    pub fn chosen_service(&self) -> Option<Arc<str>> {
        let reported = self.reported::<ChosenService>();
        Some(reported.or_else(|| self.locals().get().cloned())?.name)
    }

    /// Whether the [selected service](Self::chosen_service) has plugins that have not yet run for
    /// this call. If so, a cache must not respond, because that would bypass them.
    pub fn chosen_service_awaits_plugins(&self) -> bool {
        let locals = self.locals();
        let chosen = locals.get::<ChosenService>();
        let choice = chosen.and_then(|chosen| chosen.choice.as_ref());
        choice.is_some_and(|choice| choice.awaits_plugins)
    }

    /// Records that the request will not be sent to any service, so that a cache does not serve a
    /// stored response. The selected service name becomes an empty string.
    pub fn choose_no_service(&self) {
        ChosenService::set(self, "".into(), None);
    }
}
