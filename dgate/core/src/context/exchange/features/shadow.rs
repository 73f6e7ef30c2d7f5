//! Exchange support for shadow requests: copies of client requests, sent by rollouts and the
//! `mirror` plugin, whose responses never reach a client.

use crate::exchange::{Client, ClientRequest, Exchange};
use http::{HeaderMap, HeaderName, HeaderValue};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;
use tokio::sync::watch;

const X_DGATE_SHADOW: HeaderName = HeaderName::from_static("x-dgate-shadow");

/// The state of a shadow request.
pub struct Shadow {
    /// The value of [`X_DGATE_SHADOW`].
    header_value: HeaderValue,
    /// Whether the copy goes to another service, instead of passing the original's route again.
    is_mirrored: bool,
    discarded: AtomicBool,
    /// Each [`Background`] holds a receiver of this channel.
    background: watch::Sender<()>,
}

/// A guard for work that continues after a shadow request's response. The result is not final until
/// the guard is dropped.
pub struct Background {
    _running: watch::Receiver<()>,
}

/// # Shadow requests
impl Exchange {
    /// Returns whether this is a shadow request: a copy whose response is never sent to a client,
    /// as in a rollout's `shadow` step.
    ///
    /// The original request has already been processed, so a plugin must not count, store or report
    /// the copy.
    ///
    /// ```
    /// use dgate_core::Exchange;
    /// let ctx = Exchange::new(Default::default());
    /// let mut billed = 0;
    /// if !ctx.is_shadow() {
    ///     billed += 1;
    /// }
    /// assert_eq!(billed, 1);
    /// ```
    #[inline]
    pub fn is_shadow(&self) -> bool {
        self.slots().get::<Shadow>().is_some()
    }

    /// Discards a shadow request's result, so that it counts as neither a success nor a failure.
    /// Call this when a plugin rejects a shadow request to avoid a side effect. Has no effect on
    /// other requests.
    pub fn discard_shadow(&self) {
        if let Some(shadow) = self.slots().get::<Shadow>() {
            shadow.discarded.store(true, Relaxed);
        }
    }
}

impl Shadow {
    /// Whether this is a shadow request with a discarded result.
    pub fn is_discarded(ctx: &Exchange) -> bool {
        let shadow = ctx.slots().get::<Self>();
        shadow.is_some_and(|shadow| shadow.discarded.load(Relaxed))
    }

    /// Whether this is a copy for another service, as the `mirror` plugin sends it.
    pub fn is_mirrored(ctx: &Exchange) -> bool {
        let shadow = ctx.slots().get::<Self>();
        shadow.is_some_and(|shadow| shadow.is_mirrored)
    }

    /// Sets `X-DGate-Shadow` if this is a shadow request.
    #[inline]
    pub fn mark(ctx: &Exchange, headers: &mut HeaderMap) {
        if let Some(shadow) = ctx.slots().get::<Self>() {
            // Fails only if the map is full.
            let _ = headers.try_insert(X_DGATE_SHADOW, shadow.header_value.clone());
        }
    }

    /// Makes `to` a part of the shadow request `from`. Has no effect for other requests.
    pub(super) fn share(from: &Exchange, to: &Exchange) {
        if let Some(shadow) = from.slots().get::<Self>() {
            to.slots().get_or_init(|| Self {
                header_value: shadow.header_value.clone(),
                is_mirrored: shadow.is_mirrored,
                discarded: AtomicBool::new(false),
                background: shadow.background.clone(),
            });
        }
    }

    /// Registers work that continues after the response, if this is a shadow request.
    pub fn background(ctx: &Exchange) -> Option<Background> {
        let _running = ctx.slots().get::<Self>()?.background.subscribe();
        Some(Background { _running })
    }

    /// Waits until every [`Background`] has been dropped.
    pub(crate) async fn background_ended(ctx: &Exchange) {
        if let Some(shadow) = ctx.slots().get::<Self>() {
            shadow.background.closed().await;
        }
    }

    /// Creates an exchange for a shadow copy of this request, without the client connection or any
    /// registered hooks.
    pub(crate) fn bare_copy(
        ctx: &Exchange,
        header_value: HeaderValue,
        is_mirrored: bool,
    ) -> Exchange {
        let client = Client {
            connection: None,
            ..ctx.request().client.clone()
        };
        let copy = Exchange::with_trace(ctx.request().id.for_copy(), client, ctx.trace_id_bytes());
        copy.0
            .call
            .authentication
            .copy_from(&ctx.0.call.authentication);
        if ctx.is_verified() {
            copy.set_verified();
        }
        copy.slots().get_or_init(|| Self {
            header_value: header_value.clone(),
            is_mirrored,
            discarded: AtomicBool::new(false),
            background: watch::Sender::default(),
        });
        copy
    }

    /// Like [`Self::bare_copy`], but also copies the state that layers stored before
    /// routing.
    pub(crate) fn copy(ctx: &Exchange, header_value: HeaderValue) -> Exchange {
        let mut copy = Self::bare_copy(ctx, header_value, false);
        copy.0.call.target.set(ctx.target());
        *copy.locals() = ctx.locals().clone();
        let from = ctx.request();
        let to = unique_request_mut(&mut copy);
        to.revision = from.revision.load(Relaxed).into();
        to.has_deferred_hook = from.has_deferred_hook.load(Relaxed).into();
        to.max_buffered_body = from.max_buffered_body.load(Relaxed).into();
        to.buffer_limit_is_fixed = from.buffer_limit_is_fixed.load(Relaxed).into();
        to.max_body = from.max_body.load(Relaxed).into();
        to.is_user_specific = from.is_user_specific.load(Relaxed).into();
        to.vars = from.vars.lock().clone().into();
        to.locals = from.locals.lock().clone().into();
        to.state = from.state.lock().clone().into();
        copy
    }

    /// Resets the start time of a new [copy](Self::copy) to now.
    pub(crate) fn reset_start_time(ctx: &mut Exchange) {
        unique_request_mut(ctx).started = Instant::now();
    }
}

fn unique_request_mut(copy: &mut Exchange) -> &mut ClientRequest {
    copy.request_mut()
        .expect("a copy is not cloned before it starts")
}
