//! Tracks whether a response may be specific to one user, so that a cache can decide whether to
//! share it with other clients.

use super::{Connection, Exchange};
use http::HeaderName;
use std::hash::{Hash, Hasher};

use std::sync::atomic::Ordering::Relaxed;

/// See [`Exchange::id_headers`].
#[derive(Clone, Default)]
struct IdHeaders(Vec<HeaderName>);

/// See [`Exchange::consumer_key`].
struct ConsumerKey<'a>(&'a Exchange);

impl Hash for ConsumerKey<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let ctx = self.0;
        let certificate = ctx.client().tls.as_ref().and_then(|tls| tls.cert.as_ref());
        certificate.map(|cert| &cert.sha256).hash(state);
        ctx.verified_consumers().count().hash(state);
        for identity in ctx.verified_consumers() {
            identity.serial.hash(state);
            identity.name.hash(state);
            identity.groups.hash(state);
            // For a token, the metadata contains all claims, including the issuer.
            identity.metadata.hash(state);
        }
    }
}

/// # Personal and shared responses
impl Exchange {
    /// Returns whether the response may be specific to one user, even if the credentials have been
    /// removed from the headers.
    ///
    /// This is true if the request has an authenticated consumer, a client certificate or
    /// connection-based authentication, or if [`Self::set_personal`] was called.
    pub fn is_user_specific(&self) -> bool {
        let client = self.client();
        // Check the root call too: once any of a handler's requests has authenticated, the handler
        // may include that user's data in its other requests.
        self.root().is_authenticated()
            || self.is_authenticated()
            || client.tls.as_ref().is_some_and(|tls| tls.cert.is_some())
            || client
                .connection
                .as_ref()
                .is_some_and(Connection::had_connection_state)
            || self.request().is_user_specific.load(Relaxed)
    }

    /// Marks the response as potentially specific to one user. Call this when a plugin
    /// authenticates a request without setting a consumer.
    ///
    /// The `cache` plugin then treats the request as if it had an `Authorization` header. The
    /// equivalent for modules is `ctx.setPersonal()`.
    pub fn set_personal(&self) {
        self.request().is_user_specific.store(true, Relaxed);
    }

    /// Returns a hashable key that covers the authenticated consumer's full identity. Returns
    /// `None` if there is no consumer, or if another authentication method might distinguish
    /// between users who share the consumer.
    pub fn consumer_key(&self) -> Option<impl Hash> {
        self.verified_consumer()?;
        let connection = self.client().connection.as_ref();
        if connection.is_some_and(Connection::had_connection_state)
            || self.request().is_user_specific.load(Relaxed)
        {
            return None;
        }
        Some(ConsumerKey(self))
    }

    /// Returns a hashable key that covers the client certificate and all of the request's
    /// consumers, including their groups and claims.
    pub fn identity_key(&self) -> impl Hash {
        ConsumerKey(self)
    }

    /// Returns the names of the headers that plugins use to forward the request ID. These headers
    /// do not identify the client.
    pub fn id_headers(&self) -> Vec<HeaderName> {
        let IdHeaders(names) = self.locals().get().cloned().unwrap_or_default();
        names
    }

    /// Adds a header name to [`Self::id_headers`]. Has no effect unless the route has a cache or
    /// may hide client details from the upstream.
    #[inline]
    pub fn add_id_header(&self, name: &HeaderName) {
        let needs_id_headers = self.route().is_some_and(|route| {
            route.internals.cache_scope.get().is_some() || route.internals.may_hide_client
        });
        if !needs_id_headers || name == "x-request-id" {
            return;
        }
        let mut locals = self.locals();
        let IdHeaders(names) = locals.get_or_insert_default();
        names.push(name.clone());
    }

    /// Records that the request passed through a module's hook, which may have authenticated it
    /// without telling the gateway.
    #[inline]
    pub(crate) fn mark_passed_through_module(&self) {
        self.request()
            .has_passed_through_module
            .store(true, Relaxed);
    }

    pub(crate) fn has_passed_through_module(&self) -> bool {
        self.request().has_passed_through_module.load(Relaxed)
    }

    /// Returns the rollout's ID if a rollout's candidate configuration serves this request.
    pub(crate) fn candidate_id(&self) -> Option<u64> {
        Some(self.observer()?.candidate()?.0)
    }

    /// Marks this call's upstream requests as background work, so that their interim (1xx)
    /// responses are not forwarded to the client.
    pub fn detach_client(&self) {
        self.0.call.is_detached.store(true, Relaxed);
    }

    /// Whether this call is background work, such as a cache refresh.
    #[inline]
    pub(crate) fn is_detached(&self) -> bool {
        self.lineage().any(|call| call.is_detached.load(Relaxed))
    }

    /// Returns the client connection, unless this call is background work.
    #[inline]
    pub(crate) fn waiting_client(&self) -> Option<&Connection> {
        let connection = self.request().client.connection.as_ref()?;
        if self.is_detached() {
            return None;
        }
        Some(connection)
    }
}
