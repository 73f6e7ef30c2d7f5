//! Marks an exchange as the copy of a request, as rollouts and the plugin `mirror` send them. No client gets its response.

use super::{Client, Exchange};
use http::{HeaderMap, HeaderName, HeaderValue};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;
use tokio::sync::watch;

const X_DGATE_SHADOW: HeaderName = HeaderName::from_static("x-dgate-shadow");

pub(super) struct Shadow {
    /// The value of [`X_DGATE_SHADOW`].
    mark: HeaderValue,
    discarded: AtomicBool,
    /// Has a receiver for each [`Background`].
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
        self.request().shadow.get().is_some()
    }

    /// Discards a shadow request's result, so that it counts as neither a success nor a failure.
    /// Call this when a plugin rejects a shadow request to avoid a side effect. Has no effect on
    /// other requests.
    pub fn discard_shadow(&self) {
        if let Some(shadow) = self.request().shadow.get() {
            shadow.discarded.store(true, Relaxed);
        }
    }

    /// Whether this is a copy whose result was discarded.
    pub(crate) fn is_discarded(&self) -> bool {
        let shadow = self.request().shadow.get();
        shadow.is_some_and(|shadow| shadow.discarded.load(Relaxed))
    }

    /// Sets `X-DGate-Shadow` if this is a copy.
    #[inline]
    pub(crate) fn mark_shadow(&self, headers: &mut HeaderMap) {
        if let Some(shadow) = self.request().shadow.get() {
            // Fails only if the map is full.
            let _ = headers.try_insert(X_DGATE_SHADOW, shadow.mark.clone());
        }
    }

    /// Registers work that continues after the response, if this is a copy.
    pub(crate) fn shadow_background(&self) -> Option<Background> {
        let _running = self.request().shadow.get()?.background.subscribe();
        Some(Background { _running })
    }

    /// Waits until no [`Background`] is left.
    pub(crate) async fn background_ended(&self) {
        if let Some(shadow) = self.request().shadow.get() {
            shadow.background.closed().await;
        }
    }

    /// The exchange for a copy of this request. It has no access to the client's connection, and no hooks.
    pub(crate) fn bare_copy(&self, mark: HeaderValue) -> Self {
        let client = Client {
            connection: None,
            ..self.request().client.clone()
        };
        let mut copy =
            Self::with_trace(self.request().id.for_copy(), client, self.trace_id_bytes());
        copy.0
            .call
            .authentication
            .copy_from(&self.0.call.authentication);
        if self.is_verified() {
            copy.set_verified();
        }
        let to = copy.unshared();
        to.shadow = Box::new(Shadow {
            mark,
            discarded: AtomicBool::new(false),
            background: watch::Sender::default(),
        })
        .into();
        copy
    }

    /// Like [`Self::bare_copy`], with what layers in front of the router have stored.
    pub(crate) fn copy(&self, mark: HeaderValue) -> Self {
        let mut copy = self.bare_copy(mark);
        copy.0.call.target.set(self.target());
        *copy.locals() = self.locals().clone();
        let from = self.request();
        let to = copy.unshared();
        to.revision = from.revision.load(Relaxed).into();
        to.hooked = from.hooked.load(Relaxed).into();
        to.max_buffered_body = from.max_buffered_body.load(Relaxed).into();
        to.buffer_limit_is_fixed = from.buffer_limit_is_fixed.load(Relaxed).into();
        to.max_body = from.max_body.load(Relaxed).into();
        to.is_personal = from.is_personal.load(Relaxed).into();
        to.vars = from.vars.lock().clone().into();
        to.locals = from.locals.lock().clone().into();
        to.state = from.state.lock().clone().into();
        copy
    }

    /// Starts the time of a new [copy](Self::copy).
    pub(crate) fn start_copy(&mut self) {
        self.unshared().started = Instant::now();
    }

    fn unshared(&mut self) -> &mut super::ClientRequest {
        self.request_mut()
            .expect("a copy is not cloned before it starts")
    }
}
