//! Records the authentication checks that a request has passed. `require_auth`, access control, the
//! cache, the identity headers and the access log all read this record.
//!
//! Each *call* (one pass through the middleware stack) has its own record. A request handler starts
//! a child call whenever it forwards a request. The child inherits the parent's authentications,
//! and reports new ones to its ancestors so that outer layers can see them.

use super::append_list::AppendList;
use super::{Exchange, Identity, MAX_RECORDED_ENTRIES};
use http::{HeaderName, HeaderValue};
use smallvec::SmallVec;
use std::sync::Arc;

/// One check that a request has passed.
#[derive(Clone, Default)]
pub(crate) struct Authentication {
    /// `None` for a check that identifies no consumer, such as an IP allowlist.
    pub(crate) identity: Option<Arc<Identity>>,
    /// Whether the request had no credential, and was attributed to an anonymous consumer.
    pub(crate) is_anonymous: bool,
    /// The value of `X-Credential-Identifier`.
    pub(crate) credential_id: Option<HeaderValue>,
    /// Set if a plugin has supplied the credential instead of the client.
    pub(crate) supplied: Option<Arc<SuppliedCredential>>,
}

/// The credential headers that plugins have removed. Each call stores its own list. A second list,
/// shared by the whole client request, collects the headers removed in request handlers' child
/// calls.
#[derive(Clone, Default)]
pub(crate) struct HiddenHeaders(pub(crate) SmallVec<(HeaderName, HeaderValue), 1>);

/// A credential that the client did not send.
pub struct SuppliedCredential {
    /// The authentication plugin that checked the credential.
    pub plugin: String,
    /// The name of the header, query parameter or cookie.
    pub field: String,
}

impl Authentication {
    fn describe(&self, consumer: &str) -> String {
        if self.is_anonymous {
            return format!("no credential: using the anonymous consumer {consumer}");
        }
        match &self.supplied {
            Some(supplied) => format!(
                "authenticated {consumer} with the `{}` that a plugin supplied",
                supplied.field
            ),
            None => format!("authenticated {consumer}"),
        }
    }

    fn consumer(&self) -> Option<&Arc<Identity>> {
        self.identity.as_ref().filter(|_| !self.is_anonymous)
    }

    fn verifies_client(&self) -> bool {
        !self.is_anonymous && self.supplied.is_none()
    }
}

/// A call's authentications, in the order in which they happened.
#[derive(Default)]
pub(super) struct AuthenticationRecord(AppendList<Entry>);

#[derive(Clone)]
struct Entry {
    authentication: Authentication,
    provenance: Provenance,
}

#[derive(Clone, Copy, PartialEq)]
enum Provenance {
    /// The check ran in this call, or was inherited from its parent.
    Direct,
    /// The check ran in a descendant call.
    Reported,
    /// Like `Reported`, but the descendant already had a consumer, which takes precedence.
    ReportedAdditional,
}

impl AuthenticationRecord {
    /// The record that a new call starts with.
    pub(super) fn inherit(&self) -> Self {
        let inherited = Self::default();
        inherited.copy_from(self);
        inherited
    }

    pub(super) fn copy_from(&self, other: &Self) {
        for authentication in other.with_provenance(Provenance::Direct) {
            self.push(authentication.clone(), Provenance::Direct);
        }
    }

    fn push(&self, authentication: Authentication, provenance: Provenance) {
        self.0.push(Entry {
            authentication,
            provenance,
        });
    }

    #[inline]
    fn all(&self) -> impl Iterator<Item = &Authentication> {
        self.0.iter().map(|entry| &entry.authentication)
    }

    fn with_provenance(&self, provenance: Provenance) -> impl Iterator<Item = &Authentication> {
        let entries = self
            .0
            .iter()
            .filter(move |entry| entry.provenance == provenance);
        entries.map(|entry| &entry.authentication)
    }

    /// Returns the first matching direct authentication, falling back to the most recent match that
    /// a descendant reported.
    fn find(&self, matches: impl Fn(&&Authentication) -> bool) -> Option<&Authentication> {
        let direct_entries = self.with_provenance(Provenance::Direct).find(&matches);
        direct_entries.or_else(|| {
            self.with_provenance(Provenance::Reported)
                .filter(matches)
                .last()
        })
    }
}

/// The supplied credentials that running authentication plugins are checking, innermost last.
#[derive(Clone, Default)]
struct PendingCredentials(Vec<Arc<SuppliedCredential>>);

/// # Authentication
impl Exchange {
    /// Returns the authenticated consumer, falling back to the anonymous consumer if one is set.
    pub fn identity(&self) -> Option<&Identity> {
        let record = self.authentications();
        record.all().next()?;
        match self.verified_consumer() {
            Some(consumer) => Some(consumer),
            None => record.find(|auth| auth.is_anonymous)?.identity.as_deref(),
        }
    }

    /// Whether the credentials of a consumer were verified. False for an anonymous consumer.
    pub fn is_authenticated(&self) -> bool {
        self.verified_consumers().next().is_some()
    }

    /// Sets the authenticated consumer. If one is already set, keeps that consumer and returns
    /// `false`.
    pub fn set_identity(&self, identity: impl Into<Arc<Identity>>) -> bool {
        if self.has_direct_consumer() {
            self.set_verified();
            return false;
        }
        self.record_authentication(Authentication {
            identity: Some(identity.into()),
            ..Authentication::default()
        });
        true
    }

    /// Whether the request satisfies [`require_auth`](crate::layer::RequireAuthLayer): it was
    /// authenticated, or it passed a required client certificate or an IP allowlist. Unlike
    /// [`Self::is_authenticated`], this needs no consumer.
    #[inline]
    pub fn is_verified(&self) -> bool {
        self.authentications()
            .all()
            .any(Authentication::verifies_client)
            || self
                .route()
                .is_some_and(|route| route.internals.has_allowlist)
    }

    /// Lets the request satisfy [`require_auth`](crate::layer::RequireAuthLayer). Call it after a
    /// successful check that identifies no consumer, such as an IP allowlist.
    /// [`Self::set_identity`] implies it.
    pub fn set_verified(&self) {
        let mut direct_entries = self.authentications().with_provenance(Provenance::Direct);
        if !direct_entries.any(Authentication::verifies_client) {
            self.record_authentication(Authentication::default());
        }
    }

    pub(crate) fn record_authentication(&self, mut authentication: Authentication) {
        if let Some(PendingCredentials(pending)) = self.locals().get() {
            authentication.supplied = pending.last().cloned();
        }
        if let Some(identity) = &authentication.identity {
            self.trace_note(|| authentication.describe(&identity.name));
        }
        let provenance = if self.has_direct_consumer() {
            Provenance::ReportedAdditional
        } else {
            Provenance::Reported
        };
        for ancestor in self.ancestors() {
            let record = ancestor.authentications();
            if record.all().count() < MAX_RECORDED_ENTRIES {
                record.push(authentication.clone(), provenance);
            } else {
                // The ancestor's record is full, so an outer cache cannot see this authentication.
                // Mark the response as personal to keep the cache from sharing it with other
                // clients.
                self.set_personal();
            }
        }
        self.authentications()
            .push(authentication, Provenance::Direct);
    }

    /// The authentication that identifies this call's consumer to the upstream: the first with a
    /// credential, or else the first anonymous one.
    pub(crate) fn primary_authentication(&self) -> Option<&Authentication> {
        let direct_entries = || self.authentications().with_provenance(Provenance::Direct);
        direct_entries()
            .find(|auth| auth.consumer().is_some())
            .or_else(|| direct_entries().find(|auth| auth.is_anonymous))
    }

    /// The consumer whose credentials were verified.
    pub(crate) fn verified_consumer(&self) -> Option<&Arc<Identity>> {
        self.authentications()
            .find(|auth| auth.consumer().is_some())?
            .consumer()
    }

    /// All consumers whose credentials were verified.
    pub(super) fn verified_consumers(&self) -> impl Iterator<Item = &Arc<Identity>> {
        self.authentications()
            .all()
            .filter_map(Authentication::consumer)
    }

    /// Whether the `routes` list of each of the request's consumers allows the named route.
    pub(crate) fn consumers_may_use_route(&self, name: &str) -> bool {
        self.identity()
            .is_none_or(|first| first.may_use_route(name))
            && self
                .verified_consumers()
                .all(|auth| auth.may_use_route(name))
    }

    /// Keeps authentications from satisfying `require_auth` until [`Self::resume_verification`].
    pub(crate) fn suspend_verification(&self, credential: Arc<SuppliedCredential>) {
        let mut locals = self.locals();
        let PendingCredentials(pending) = locals.get_or_insert_default();
        pending.push(credential);
    }

    pub(crate) fn resume_verification(&self) {
        if let Some(PendingCredentials(pending)) = self.locals().get_mut() {
            pending.pop();
        }
    }

    /// Returns the plugin-supplied credential that prevented one of this call's authentications
    /// from satisfying `require_auth`.
    pub(crate) fn supplied_credential(&self) -> Option<&Arc<SuppliedCredential>> {
        self.authentications()
            .with_provenance(Provenance::Direct)
            .find_map(|auth| auth.supplied.as_ref())
    }

    fn has_direct_consumer(&self) -> bool {
        self.primary_authentication()
            .is_some_and(|primary| !primary.is_anonymous)
    }

    #[inline]
    fn authentications(&self) -> &AuthenticationRecord {
        &self.0.call.authentication
    }
}
