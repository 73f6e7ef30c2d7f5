//! The record of a call's authentications. `require_auth`, access control, the cache, the identity
//! headers and the log all read it through the methods here.

use super::append_list::AppendList;
use super::{Exchange, Identity, MAX_REPORTS};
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

/// The credential headers that plugins have removed. A call has its own list. The client request
/// has another one, with the headers that were removed in the calls of request handlers.
#[derive(Clone, Default)]
pub(crate) struct HiddenHeaders(pub(crate) SmallVec<[(HeaderName, HeaderValue); 1]>);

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
    role: Role,
}

#[derive(Clone, Copy, PartialEq)]
enum Role {
    /// The call has made or inherited the authentication.
    Own,
    /// A descendant has made the authentication.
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
        for authentication in other.with_role(Role::Own) {
            self.push(authentication.clone(), Role::Own);
        }
    }

    fn push(&self, authentication: Authentication, role: Role) {
        self.0.push(Entry {
            authentication,
            role,
        });
    }

    #[inline]
    fn all(&self) -> impl Iterator<Item = &Authentication> {
        self.0.iter().map(|entry| &entry.authentication)
    }

    fn with_role(&self, role: Role) -> impl Iterator<Item = &Authentication> {
        let entries = self.0.iter().filter(move |entry| entry.role == role);
        entries.map(|entry| &entry.authentication)
    }

    /// The call's own first match, or else the match of its latest descendant.
    fn find(&self, matches: impl Fn(&&Authentication) -> bool) -> Option<&Authentication> {
        let own = self.with_role(Role::Own).find(&matches);
        own.or_else(|| self.with_role(Role::Reported).filter(matches).last())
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
        if self.has_own_consumer() {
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
        let mut own = self.authentications().with_role(Role::Own);
        if !own.any(Authentication::verifies_client) {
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
        let role = if self.has_own_consumer() {
            Role::ReportedAdditional
        } else {
            Role::Reported
        };
        for ancestor in self.ancestors() {
            let record = ancestor.authentications();
            if record.all().count() < MAX_REPORTS {
                record.push(authentication.clone(), role);
            } else {
                // An outer cache cannot see this authentication.
                self.set_personal();
            }
        }
        self.authentications().push(authentication, Role::Own);
    }

    /// The authentication that identifies this call's consumer to the upstream: the first with a
    /// credential, or else the first anonymous one.
    pub(crate) fn primary_authentication(&self) -> Option<&Authentication> {
        let own = || self.authentications().with_role(Role::Own);
        own()
            .find(|auth| auth.consumer().is_some())
            .or_else(|| own().find(|auth| auth.is_anonymous))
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
            .with_role(Role::Own)
            .find_map(|auth| auth.supplied.as_ref())
    }

    fn has_own_consumer(&self) -> bool {
        self.primary_authentication()
            .is_some_and(|primary| !primary.is_anonymous)
    }

    #[inline]
    fn authentications(&self) -> &AuthenticationRecord {
        &self.0.call.authentication
    }
}
