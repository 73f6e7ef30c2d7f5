//! Removes identity headers from clients' requests. An *identity header* tells an upstream who the
//! client is, like the `Remote-User` of `forward-auth`. An upstream cannot see which route a request
//! took, so a header that one route gives it is removed on all routes to it.
//!
//! The routing table keeps the headers in an [`IdentityHeaders`] index, which the router consults
//! before the route's stack runs. A route's stack therefore does not depend on other routes.

use crate::on_request::on_request;
use dgate_core::authenticate::{claims_identity, drop_all};
use dgate_core::internal::placeholder::replace_original_headers;
use dgate_core::internal::plugin::{Declarations, HeaderPattern, Role};
use dgate_core::internal::trailers::CleanTrailers;
use dgate_core::plugin::{AuthenticationObserver, Behavior, Effect, Fact};
use dgate_core::{Body, PipelineLayer, Request};
use dgate_model::resource::SharedMap;
use http::{HeaderMap, HeaderName, Version};
use http_body::Body as _;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The headers that a plugin sets as the result of authentication.
fn authentication_headers(role: &Role) -> impl Iterator<Item = HeaderPattern> {
    role.outputs.iter().filter_map(move |output| {
        let Fact::Header(name) = &output.fact else {
            return None;
        };
        if role.login.is_none() || output.effect != Effect::Provides {
            return None;
        }
        HeaderPattern::parse(name)
    })
}

/// Returns the identity headers that a chain of plugins gives its upstream.
pub(crate) fn given_by(chain: &[&Role]) -> BTreeSet<HeaderPattern> {
    let mut given: BTreeSet<HeaderPattern> = BTreeSet::new();
    for role in chain {
        given.extend(authentication_headers(role));
        for (_, behavior) in &role.behaviors {
            if let Behavior::ReservesHeader(name) = behavior {
                given.extend(HeaderPattern::parse(name));
            }
        }
    }
    // A separate pass, because a transform may be listed before the authentication that it follows.
    for (_, behavior) in chain.iter().flat_map(|role| &role.behaviors) {
        if let Behavior::CopiesHeader { from, to } = behavior
            && let Ok(from) = from.parse::<HeaderName>()
            && (claims_identity(&from) || given.iter().any(|pattern| pattern.matches(&from)))
        {
            given.extend(HeaderPattern::parse(to));
        }
    }
    given
}

/// Returns the headers for which a plugin needs the client's value: credentials that it verifies,
/// and its own identity headers if it reads them before it replaces them.
pub(crate) fn needed_by(role: &Role) -> Vec<HeaderName> {
    let own = given_by(&[role]);
    let is_own = |name: &HeaderName| own.iter().any(|pattern| pattern.matches(name));
    let header_name = |fact: &Fact| match fact {
        Fact::Header(name) => name.parse::<HeaderName>().ok(),
        _ => None,
    };
    let mut needed = Vec::new();
    if let Some(login) = &role.login {
        let is_replaced =
            |name: &HeaderName| authentication_headers(role).any(|pattern| pattern.matches(name));
        let credentials = login.credentials.iter().filter_map(header_name);
        needed.extend(credentials.filter(|name| !login.is_delegated || is_replaced(name)));
    }
    let inputs = role.inputs.iter();
    let read = inputs.filter_map(|input| header_name(&input.fact));
    needed.extend(read.filter(is_own));
    needed
}

/// Returns layers after which `{request.header.NAME}` has the value that an authentication plugin
/// has set.
pub(crate) fn update_placeholders(role: &Role) -> Option<AuthenticationObserver> {
    let patterns: Vec<_> = authentication_headers(role).collect();
    if patterns.is_empty() {
        return None;
    }
    let after = on_request(move |ctx, req| {
        replace_original_headers(ctx, req.headers(), |name| {
            patterns.iter().any(|pattern| pattern.matches(name))
        });
    });
    Some(AuthenticationObserver::new(on_request(|_, _| {}), after))
}

/// Returns a layer that removes the identity headers of a skipped authentication plugin, because the router leaves
/// those that the plugin [needs](needed_by). Headers that an `earlier` plugin gives are genuine.
pub(crate) fn remove_unverified(
    skipped: &Declarations,
    earlier: &[Arc<Declarations>],
) -> Option<PipelineLayer> {
    let own = given_by(&[&skipped.role]);
    if own.is_empty() || skipped.role.login.is_none() {
        return None;
    }
    let roles = earlier.iter().map(|declared| &declared.role);
    let genuine: Vec<_> = roles.flat_map(authentication_headers).collect();
    Some(on_request(move |ctx, req| {
        let is_unverified = |name: &HeaderName| {
            own.iter().any(|pattern| pattern.matches(name))
                && !genuine.iter().any(|pattern| pattern.matches(name))
        };
        drop_all(req.headers_mut(), is_unverified);
        replace_original_headers(ctx, req.headers(), is_unverified);
    }))
}

/// A key of the index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Recipient {
    /// A hash of a service's name, or one of the [keys](crate::destination::Destination::keys) of a
    /// destination. Services that share a server thus share their identity headers.
    Known(u64),
    /// Whichever service a module selects. Its headers are removed on all routes.
    Chosen,
    /// Has the headers of all recipients, for the routes whose modules select a service.
    All,
}

/// Identity headers, each with one of its recipients.
pub(crate) type GivenHeaders = Arc<[(Recipient, HeaderPattern)]>;

/// What one route adds to the index, and what it reads from it.
pub(crate) struct RouteIdentity {
    pub(crate) given: Box<[(Recipient, HeaderPattern)]>,
    /// What the plugins of the services that a module can select give. Routes share this list.
    pub(crate) given_by_services: Option<GivenHeaders>,
    /// The recipients whose headers the route removes.
    pub(crate) recipients: Box<[Recipient]>,
    /// The headers that the route's plugins [need](needed_by).
    pub(crate) needed: Box<[HeaderName]>,
}

/// Each header, with the number of times that routes give it.
type Counts = Arc<BTreeMap<HeaderPattern, usize>>;

fn has_match(counts: &Counts, name: &HeaderName) -> bool {
    counts.keys().any(|pattern| pattern.matches(name))
}

/// The identity headers of one namespace. An updated index shares its unchanged parts with the
/// previous one.
#[derive(Clone, Default)]
pub(crate) struct IdentityHeaders {
    by_recipient: SharedMap<Recipient, Counts>,
    /// The lists that routes share, each with the number of its routes. A list is counted once.
    shared: Vec<(GivenHeaders, usize)>,
}

impl IdentityHeaders {
    /// Replaces a version of a route.
    pub(crate) fn update(&mut self, old: Option<&RouteIdentity>, new: Option<&RouteIdentity>) {
        for (route, change) in [(old, -1), (new, 1)] {
            let Some(route) = route else { continue };
            self.count_all(&route.given, change);
            if let Some(given) = &route.given_by_services {
                self.count_shared(given, change);
            }
        }
    }

    fn count_shared(&mut self, given: &GivenHeaders, change: isize) {
        let mut lists = self.shared.iter();
        let Some(index) = lists.position(|(known, _)| Arc::ptr_eq(known, given)) else {
            self.shared.push((given.clone(), 1));
            self.count_all(given, 1);
            return;
        };
        let (_, routes) = &mut self.shared[index];
        *routes = routes.saturating_add_signed(change);
        if *routes == 0 {
            self.shared.swap_remove(index);
            self.count_all(given, -1);
        }
    }

    fn count_all(&mut self, given: &[(Recipient, HeaderPattern)], change: isize) {
        for (recipient, pattern) in given {
            self.count(*recipient, pattern, change);
            self.count(Recipient::All, pattern, change);
        }
    }

    fn count(&mut self, recipient: Recipient, pattern: &HeaderPattern, change: isize) {
        let mut is_empty = false;
        self.by_recipient.update(&recipient, |counts| {
            let counts = Arc::make_mut(counts);
            let count = counts.entry(pattern.clone()).or_default();
            *count = count.saturating_add_signed(change);
            if *count == 0 {
                counts.remove(pattern);
            }
            is_empty = counts.is_empty();
        });
        if is_empty {
            self.by_recipient.remove(&recipient);
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_recipient.is_empty()
    }

    /// Removes the identity headers of the route's upstreams from a request, and from its trailers,
    /// which some servers treat as headers.
    #[inline(never)]
    pub(crate) fn remove(&self, route: &RouteIdentity, req: &mut Request) {
        let mut found: SmallVec<&Counts, 4> = SmallVec::new();
        for recipient in &route.recipients {
            if let Some(counts) = self.by_recipient.get(recipient)
                && !found.iter().any(|known| known.keys().eq(counts.keys()))
            {
                found.push(counts);
            }
        }
        if found.is_empty() {
            return;
        }
        drop_all(req.headers_mut(), |name| {
            found.iter().any(|counts| has_match(counts, name)) && !route.needed.contains(name)
        });
        let is_chunked =
            req.version() >= Version::HTTP_2 || req.body().size_hint().exact().is_none();
        if is_chunked && !req.body().is_end_stream() {
            let found: Vec<Counts> = found.into_iter().cloned().collect();
            let remove = move |trailers: &mut HeaderMap| {
                drop_all(trailers, |name| {
                    found.iter().any(|counts| has_match(counts, name))
                });
            };
            let body = std::mem::take(req.body_mut());
            *req.body_mut() = Body::new(CleanTrailers::new(body, Vec::new()).and(remove));
        }
    }
}
