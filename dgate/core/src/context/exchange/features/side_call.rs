//! The exchange of a *side call*: a request that a module's hook sends to a service, apart from the
//! client's request. `upstream/side_call.rs` sends it.
//!
//! A child call would report its authentications, attempts and errors to the client's request, so
//! that a module's own API key could satisfy `require_auth` there. A side call therefore has a
//! separate exchange, which starts with a copy of what the gateway knows about the client.

use super::shadow::Shadow;
use super::{live_trace, redaction};
use crate::exchange::{Client, Exchange, WeakExchange};
use std::sync::atomic::Ordering::Relaxed;

/// Identifies one `module/NAME` entry of a `plugins` list, for as long as the entry exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryId(pub usize);

/// Marks the exchange of a side call, and names the hooks that are waiting for it.
#[derive(Clone)]
pub struct SideCallOrigin {
    caller: WeakExchange,
    /// One item for each nested side call. `None` for a module in a route's `modules`.
    entries: Vec<Option<EntryId>>,
}

impl SideCallOrigin {
    /// Returns `None` unless the exchange belongs to a side call.
    #[inline]
    pub fn of(ctx: &Exchange) -> Option<&Self> {
        ctx.slots().get()
    }

    /// The exchange of the hook that has made the call.
    pub fn caller(&self) -> Option<Exchange> {
        self.caller.upgrade()
    }

    /// Whether this entry has made the call, or an enclosing side call.
    pub fn includes(&self, entry: EntryId) -> bool {
        self.entries.contains(&Some(entry))
    }

    /// The number of nested side calls, including this one.
    pub fn depth(&self) -> usize {
        self.entries.len()
    }

    /// Creates the exchange for a side call by the module `owner`. It has the caller's request ID,
    /// client, route, authentications and limits.
    pub(crate) fn new_exchange(caller: &Exchange, owner: &str, entry: Option<EntryId>) -> Exchange {
        let from = caller.request();
        let client = Client {
            connection: None,
            ..from.client.clone()
        };
        let ctx = Exchange::with_trace(from.id.for_copy(), client, caller.trace_id_bytes());
        let ctx = live_trace::record_as_subrequest(caller, owner, ctx);

        let mut entries = Self::of(caller).map_or_else(Vec::new, |outer| outer.entries.clone());
        entries.push(entry);
        ctx.slots().get_or_init(|| Self {
            caller: caller.downgrade(),
            entries: entries.clone(),
        });

        let authentication = &caller.0.call.authentication;
        ctx.0.call.authentication.copy_from(authentication);
        share_routed_request(caller, &ctx);
        ctx.mark_passed_through_module();
        Shadow::share(caller, &ctx);
        ctx
    }

    /// Gives the caller the two results of a side call that concern it. A response can contain what
    /// the call has learned about a user, so caches must treat both alike.
    pub(crate) fn report(ctx: &Exchange, caller: &Exchange) {
        let has_new_consumer = ctx.is_authenticated() && !caller.is_authenticated()
            || ctx.verified_consumers().count() > caller.verified_consumers().count();
        let is_marked = ctx.request().is_user_specific.load(Relaxed);
        if has_new_consumer || is_marked || ctx.is_user_specific() && !caller.is_user_specific() {
            caller.set_personal();
        }
        if Shadow::is_discarded(ctx) {
            caller.discard_shadow();
        }
    }
}

/// Gives a separate exchange what a service's plugins need to know about the caller's request: its
/// route, limits and state. The exchange must already have the caller's authentications.
pub(crate) fn share_routed_request(caller: &Exchange, ctx: &Exchange) {
    if let Some(route) = caller.route() {
        ctx.set_route(route.clone(), caller.unchecked_params().to_vec());
    }
    if let Some(path) = caller.0.call.original_path.get() {
        let _ = ctx.0.call.original_path.set(path.clone());
    }
    if caller.is_path_checked() {
        ctx.set_path_checked();
    }
    if caller.request().is_user_specific.load(Relaxed)
        || caller.is_user_specific() && !ctx.is_user_specific()
    {
        ctx.set_personal();
    }
    ctx.set_revision(caller.revision());
    ctx.set_max_body(caller.max_body());
    ctx.set_max_buffered_body(caller.max_buffered_body(), true);
    *ctx.state() = caller.state().clone();
    for name in caller.id_headers() {
        ctx.add_id_header(&name);
    }
    redaction::share_credentials(caller, ctx);
}
