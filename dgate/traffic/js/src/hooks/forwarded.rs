//! Saves the head of the request that a module forwards, so that its response modifier and error
//! handler can later read it as `ctx.request`.
//!
//! Each module saves a separate copy each time a request passes through it, so the copy is
//! unaffected by later modules and by concurrent `ctx.next` calls.

use super::JsModule;
use super::arguments::incoming;
use crate::bridge::incoming::Incoming;
use crate::bridge::message::{Negotiation, SpecialHeaderFlags};
use dgate_core::internal::ExchangeInternals;
use dgate_core::{Exchange, Request};
use http_body::Body as _;
use smallvec::SmallVec;
use std::sync::Arc;

#[derive(Clone, Default)]
pub(super) struct ForwardedHead {
    /// The request without its body. `None` if the module's later hooks never read it, because
    /// copying it would add about a third to the cost of a hook call.
    pub(super) request: Option<Incoming>,
    pub(super) negotiation: Negotiation,
}

/// The saved request heads of a call, keyed by module pointer.
#[derive(Clone, Default)]
struct ForwardedHeads(SmallVec<(usize, ForwardedHead), 2>);

impl JsModule {
    /// Saves the request head for later hooks. `needs_request` is true if they may access
    /// `ctx.request`.
    pub(super) fn save_head(
        &self,
        ctx: &Exchange,
        req: &Request,
        notable: SpecialHeaderFlags,
        needs_request: bool,
    ) {
        let mut head = ForwardedHead {
            request: None,
            negotiation: Negotiation::new(req.method(), req.headers(), notable),
        };
        // A response with a `webSocket` needs the headers of the handshake.
        if needs_request || notable.has_upgrade {
            let mut copy = incoming(ctx, req.method(), req.uri(), req.headers().clone(), None);
            copy.is_body_unavailable = !req.body().is_end_stream();
            head.request = Some(copy);
        }
        let mut locals = ctx.locals();
        let ForwardedHeads(heads) = locals.get_or_insert_default();
        match heads
            .iter_mut()
            .find(|(module, _)| *module == self.address())
        {
            Some((_, existing)) => *existing = head,
            None => heads.push((self.address(), head)),
        }
    }

    #[inline]
    pub(super) fn saved_head(&self, ctx: &Exchange) -> ForwardedHead {
        let locals = ctx.locals();
        let Some(ForwardedHeads(heads)) = locals.get() else {
            return ForwardedHead::default();
        };
        let entry = heads.iter().find(|(module, _)| *module == self.address());
        entry.map(|(_, head)| head.clone()).unwrap_or_default()
    }

    /// Returns a copy with a separate identity, so that one module can appear twice in a stack and
    /// save a head for each.
    pub(super) fn with_new_identity(&self) -> Self {
        Self(Arc::new(super::Inner::clone(&self.0)))
    }

    fn address(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }
}
