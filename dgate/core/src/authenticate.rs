//! Building blocks for authentication plugins.
//!
//! A plugin checks the request's credentials and produces a [`AuthenticationResult`]. An [`Access`] policy then
//! accepts or rejects the request and identifies the consumer to the upstream.
//!
//! The `hide*` functions remove credentials from the request so that the upstream does not receive
//! them. The `shown*` functions return the values that the client originally sent, so that later
//! authentication plugins can still check them.
//!
//! ```
//! use dgate_core::authenticate::{Access, AuthenticationResult};
//! use dgate_core::consumer::{Consumer, Consumers, Credential};
//! use dgate_core::{Exchange, exchange::Client};
//! use http::{HeaderMap, HeaderValue};
//!
//! let ann = Consumer::new("ann", vec![Credential::Key("s3cret".into())]);
//! let all = Consumers::new(vec![ann]).unwrap();
//! let access = Access::new(HeaderValue::from_static("Key"));
//! let ctx = Exchange::new(Client::default());
//! let mut headers = HeaderMap::new();
//!
//! let refused = access.admit(&ctx, &mut headers, AuthenticationResult::Missing).unwrap_err();
//! assert_eq!(refused.status(), 401);
//! let proof = all.by_key("s3cret").map_or(AuthenticationResult::Wrong("no such key"), AuthenticationResult::from);
//! access.admit(&ctx, &mut headers, proof).unwrap();
//! assert_eq!(headers["x-consumer-username"], "ann");
//! assert_eq!(ctx.identity().unwrap().name, "ann");
//! ```

use crate::consumer::{Consumers, Found, ScopedConsumers};
use crate::error::{Error, ErrorKind};
use crate::exchange::authentication::HiddenHeaders;
use crate::exchange::features::site_consumers::SiteConsumers;
use crate::exchange::{Authentication, Exchange, Identity};
use crate::{cookie, query};
use http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use serde_json::{Map, Value};
use smallvec::SmallVec;
use std::sync::Arc;

/// `x-consumer-username`: the name of the consumer.
pub const X_CONSUMER_USERNAME: HeaderName = HeaderName::from_static("x-consumer-username");
/// `x-consumer-groups`: the groups of the consumer, separated by commas. Absent if there are none.
pub const X_CONSUMER_GROUPS: HeaderName = HeaderName::from_static("x-consumer-groups");
/// `x-credential-identifier`: distinguishes the credentials of one consumer. Absent if the
/// credential has no identifier.
pub const X_CREDENTIAL_IDENTIFIER: HeaderName = HeaderName::from_static("x-credential-identifier");

/// The result of checking the credentials of a request.
#[derive(Clone, Debug)]
pub enum AuthenticationResult {
    /// The request has no credentials of this kind.
    Missing,
    /// The credentials are invalid. Contains the reason to report to the client.
    Wrong(&'static str),
    /// The credentials belong to a consumer.
    Of {
        /// The authenticated consumer.
        identity: Arc<Identity>,
        /// Identifies the credential without revealing any of it ([`Found::credential_id`]).
        credential: Option<HeaderValue>,
    },
}

/// Updates the credential's last-used time, so the caller must have verified the credential.
impl From<Found<'_>> for AuthenticationResult {
    fn from(found: Found<'_>) -> Self {
        found.record_use();
        Self::Of {
            identity: found.identity(),
            credential: found.credential_id(),
        }
    }
}

/// An authentication plugin's policy: which requests to accept, and which `WWW-Authenticate`
/// challenge to send when rejecting one.
///
/// If a route has several authentication plugins, a request must pass all of them. A plugin with
/// [`anonymous`](Self::anonymous) set also accepts requests without credentials, so one valid
/// credential is enough when every plugin sets it. An authenticated consumer replaces an anonymous
/// one, and the first authenticated consumer takes precedence over later ones.
#[derive(Clone, Debug)]
pub struct Access {
    challenge: HeaderValue,
    anonymous: Option<String>,
    consumers: Option<Arc<Consumers>>,
    scopes: Vec<String>,
}

impl Access {
    /// Creates a policy that accepts only requests with valid credentials. `challenge` is the
    /// `WWW-Authenticate` header for 401 responses (RFC 9110 §11.6.1).
    pub fn new(challenge: HeaderValue) -> Self {
        Self {
            challenge,
            anonymous: None,
            consumers: None,
            scopes: Vec::new(),
        }
    }

    /// Accepts requests without credentials and attributes them to the named consumer. Invalid
    /// credentials are still rejected.
    pub fn anonymous(mut self, name: Option<String>) -> Self {
        self.anonymous = name;
        self
    }

    /// Authenticates against the given consumers instead of the route's consumers. Use this in
    /// stacks outside a gateway.
    #[doc(alias = "with_consumers")]
    pub fn among(mut self, consumers: Arc<Consumers>) -> Self {
        self.consumers = Some(consumers);
        self
    }

    /// Accepts the declared consumers in these [scopes](crate::consumer::Consumer::scopes) instead
    /// of the default scope. Look them up with [`Self::scoped_consumers`].
    pub fn consumer_scopes(mut self, scopes: Vec<String>) -> Self {
        self.scopes = scopes;
        self
    }

    /// Returns the consumers in the [accepted scopes](Self::consumer_scopes), if any.
    pub fn scoped_consumers<'a>(&'a self, ctx: &'a Exchange) -> Option<ScopedConsumers<'a>> {
        Some(self.consumers(ctx)?.in_scopes(&self.scopes))
    }

    /// Checks that a credential can be looked up, so that a valid one is not reported as wrong.
    ///
    /// # Errors
    /// [`ErrorKind::Internal`] outside a gateway, unless [`Self::among`] has provided consumers.
    pub fn require_consumers(&self, ctx: &Exchange) -> Result<(), Error> {
        if self.consumers.is_some() || SiteConsumers::has_gateway(ctx) {
            return Ok(());
        }
        let cause = "an authentication layer runs outside a gateway, so it knows no consumers: add it with `DGate::builder().layer(…)` or on a route, or give it consumers with `among`";
        Err(Error::new(ErrorKind::Internal).with_cause(cause))
    }

    /// Returns the consumers to authenticate against, if any.
    pub fn consumers<'a>(&'a self, ctx: &'a Exchange) -> Option<&'a Consumers> {
        self.consumers
            .as_deref()
            .or_else(|| SiteConsumers::find(ctx))
    }

    /// Accepts or rejects a request based on `proof`.
    ///
    /// On success, stores the consumer in the exchange and sets [`X_CONSUMER_USERNAME`],
    /// [`X_CONSUMER_GROUPS`] and [`X_CREDENTIAL_IDENTIFIER`] for the upstream. Any `X-Consumer-*`
    /// and `X-Credential-*` headers sent by the client are removed.
    ///
    /// # Errors
    /// [`ErrorKind::Unauthorized`] with the challenge. [`ErrorKind::Forbidden`] if the consumer is
    /// disabled, or limited to other routes or scopes. [`ErrorKind::Internal`] if the anonymous
    /// consumer does not exist, or if the name or groups of the consumer are not valid in a header.
    pub fn admit(
        &self,
        ctx: &Exchange,
        headers: &mut HeaderMap,
        proof: AuthenticationResult,
    ) -> Result<(), Error> {
        let is_authenticated = matches!(proof, AuthenticationResult::Of { .. });
        let (identity, credential) = match proof {
            AuthenticationResult::Of {
                identity,
                credential,
            } => (identity, credential),
            AuthenticationResult::Wrong(reason) => {
                return Err(unauthorized(&self.challenge).with_detail(reason));
            }
            AuthenticationResult::Missing => match &self.anonymous {
                Some(name) => (self.anonymous_identity(ctx, name)?, None),
                None => return Err(unauthorized(&self.challenge)),
            },
        };
        let route = ctx.route().map_or("", |route| &*route.name);
        let is_in_scope = identity.is_in_scopes(&self.scopes);
        let may_use_route = identity.may_use_route(route) || SiteConsumers::is_route_pending(ctx);
        if identity.is_disabled() || !is_in_scope || !may_use_route {
            if !is_authenticated {
                return Err(unauthorized(&self.challenge));
            }
            let detail = if identity.is_disabled() {
                "the consumer is disabled: contact the operator of this API"
            } else if !is_in_scope {
                "the consumer is for other routes: this route accepts none of the consumer's `scopes`"
            } else {
                "the credential is for other routes: the consumer's `routes` list does not include this route"
            };
            return Err(Error::new(ErrorKind::Forbidden).with_detail(detail));
        }
        let authentication = Authentication {
            identity: Some(identity),
            is_anonymous: !is_authenticated,
            credential_id: credential,
            ..Authentication::default()
        };
        // The first authenticated consumer takes precedence, and replaces an anonymous one.
        let earlier = ctx.primary_authentication();
        let primary = earlier.filter(|earlier| !earlier.is_anonymous || !is_authenticated);
        match primary {
            None => set_identity_headers(&authentication, headers)?,
            Some(_) if headers.contains_key(X_CONSUMER_USERNAME) => {}
            // Ignore the error, because an application may have set an identity that is not a valid
            // header value.
            Some(primary) => drop(set_identity_headers(primary, headers)),
        }
        if is_authenticated || primary.is_none() {
            ctx.record_authentication(authentication);
        }
        Ok(())
    }

    fn anonymous_identity(&self, ctx: &Exchange, name: &str) -> Result<Arc<Identity>, Error> {
        let found = self.consumers(ctx).and_then(|all| all.by_name(name));
        found.cloned().ok_or_else(|| {
            let cause = format!("the anonymous consumer `{name}` does not exist");
            Error::new(ErrorKind::Internal).with_cause(cause)
        })
    }
}

/// Replaces all identity headers with the authenticated consumer's values.
pub(crate) fn set_identity_headers(
    authentication: &Authentication,
    headers: &mut HeaderMap,
) -> Result<(), Error> {
    let Some(identity) = &authentication.identity else {
        return Ok(());
    };
    let Some((name, groups)) = header_values(identity) else {
        let name = &identity.name;
        let cause =
            format!("the name or the groups of consumer `{name}` are not valid in a header");
        return Err(Error::new(ErrorKind::Internal).with_cause(cause));
    };
    drop_all(headers, claims_identity);
    headers.insert(X_CONSUMER_USERNAME, name.clone());
    if let Some(groups) = groups {
        headers.insert(X_CONSUMER_GROUPS, groups.clone());
    }
    if let Some(credential_id) = &authentication.credential_id {
        headers.insert(X_CREDENTIAL_IDENTIFIER, credential_id.clone());
    }
    Ok(())
}

/// The name and the groups of a consumer as header values. `None` if they are not valid in a
/// header.
fn header_values(identity: &Identity) -> Option<&(HeaderValue, Option<HeaderValue>)> {
    let value = |text: String| HeaderValue::from_maybe_shared(bytes::Bytes::from_owner(text)).ok();
    let values = identity.headers.0.get_or_init(|| {
        let groups = if identity.groups.is_empty() {
            None
        } else {
            Some(value(join_groups(&identity.groups))?)
        };
        Some((value(identity.name.clone())?, groups))
    });
    values.as_ref()
}

/// Joins groups into a comma-separated list. Commas, control characters and leading or trailing
/// whitespace are percent-encoded, so that a parser cannot split or trim a group name.
pub(crate) fn join_groups(groups: &[String]) -> String {
    let mut list = String::with_capacity(groups.iter().map(|group| group.len() + 1).sum());
    for group in groups {
        if !list.is_empty() {
            list.push(',');
        }
        // Fast path: most names need no encoding.
        if group.bytes().all(|b| b.is_ascii_graphic() && b != b',') {
            list.push_str(group);
            continue;
        }
        for (index, c) in group.char_indices() {
            let is_at_an_end = index == 0 || index + c.len_utf8() == group.len();
            if c == ',' || c.is_control() || c.is_whitespace() && is_at_an_end {
                for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                    list.push_str(&format!("%{byte:02X}"));
                }
            } else {
                list.push(c);
            }
        }
    }
    list
}

/// Returns whether the issuer omitted a claim from the token because its value was too large. Such
/// a token refers to the value instead (OpenID Connect Core 1.0 §5.6.2). Entra ID does this for
/// users with more than 200 groups.
pub fn omits_claim(claims: &Map<String, Value>, name: &str) -> bool {
    if claims.contains_key(name) {
        return false;
    }
    let is_distributed = claims
        .get("_claim_names")
        .is_some_and(|names| names.get(name).is_some());
    is_distributed || name == "groups" && claims.contains_key("hasgroups")
}

/// Credential cookies (`name=value`) that plugins have removed from the request. They are saved so
/// that inner authentication plugins can still read them.
#[derive(Clone, Default)]
struct HiddenCookies(SmallVec<HeaderValue, 1>);

/// A call's URI before a plugin removed credentials from it.
struct UriWithCredentials(Uri);

/// The query parameters that plugins have removed as credentials, as the client has encoded them.
#[derive(Clone, Default)]
struct HiddenParameters(Vec<String>);

/// Lets the authentication plugins of a side call read the credentials that were hidden in `from`.
pub(crate) fn share_hidden_credentials(from: &Exchange, to: &Exchange) {
    to.share_local::<HiddenHeaders>(from);
    to.share_local::<HiddenCookies>(from);
    to.share_local::<UriWithCredentials>(from);
    to.share_request_local::<HiddenHeaders>(from);
    to.share_request_local::<HiddenCookies>(from);
    to.share_request_local::<HiddenParameters>(from);
}

/// Returns the values that the client sent in a credentials header, even if an outer plugin has
/// removed the header.
pub fn original_header_values(
    ctx: &Exchange,
    headers: &HeaderMap,
    name: &HeaderName,
) -> SmallVec<HeaderValue, 1> {
    let locals = ctx.locals();
    let hidden = locals.get::<HiddenHeaders>().map_or(&[][..], |all| &all.0);
    let matching = hidden.iter().filter(|(hidden, _)| hidden == name);
    let mut shown: SmallVec<HeaderValue, 1> = matching.map(|(_, value)| value.clone()).collect();
    if shown.is_empty() {
        shown.extend(headers.get_all(name).iter().cloned());
    }
    if name == header::COOKIE
        && let Some(HiddenCookies(pairs)) = locals.get()
    {
        let restored = || pairs.iter().flat_map(cookie::in_line);
        let others = shown
            .iter()
            .flat_map(cookie::in_line)
            .filter(|other| restored().all(|hidden| hidden.name != other.name));
        return cookie::join(others.chain(restored())).into_iter().collect();
    }
    shown
}

/// Removes a credentials header from a request. Inner authentication plugins can still read the
/// client's original values with [`original_header_values`].
pub fn hide(ctx: &Exchange, headers: &mut HeaderMap, name: &HeaderName) {
    let Ok(header::Entry::Occupied(entry)) = headers.try_entry(name) else {
        return;
    };
    let mut locals = ctx.locals();
    let HiddenHeaders(hidden) = locals.get_or_insert_default();
    // The client's values were already removed, so the current values are meant for the upstream.
    if hidden.iter().any(|(hidden, _)| hidden == name) {
        return;
    }
    let (name, values) = entry.remove_entry_mult();
    hidden.extend(values.map(|value| (name.clone(), value)));
    if ctx.handler_depth() > 0 {
        let mut request_locals = ctx.request_locals();
        let HiddenHeaders(in_any_call) = request_locals.get_or_insert_default();
        in_any_call.retain(|existing| !hidden.contains(existing));
        in_any_call.extend(hidden.iter().cloned());
    }
}

/// Removes the named cookies from a request. Inner authentication plugins can still read them
/// with [`original_header_values`].
pub fn hide_cookies(ctx: &Exchange, headers: &mut HeaderMap, names: &[String]) {
    // A cookie that replaces a hidden one is meant for the upstream, so `original_header_values` omits it.
    let lines = original_header_values(ctx, headers, &header::COOKIE);
    let pairs: SmallVec<HeaderValue, 1> = lines
        .iter()
        .flat_map(cookie::in_line)
        .filter(|cookie| names.iter().any(|name| name.as_bytes() == cookie.name))
        .filter_map(|cookie| HeaderValue::from_bytes(cookie.raw).ok())
        .collect();
    if !pairs.is_empty() {
        remove_cookies(headers, &pairs);
        record_hidden_cookies(ctx, &pairs);
    }
}

/// Records cookies that the caller has removed, so that [`original_header_values`] still includes them.
pub(crate) fn record_hidden_cookies(ctx: &Exchange, pairs: &[HeaderValue]) {
    let record = |HiddenCookies(hidden): &mut HiddenCookies| {
        hidden.retain(|existing| !pairs.contains(existing));
        hidden.extend(pairs.iter().cloned());
    };
    record(ctx.locals().get_or_insert_default());
    if ctx.handler_depth() > 0 {
        record(ctx.request_locals().get_or_insert_default());
    }
}

fn remove_cookies(headers: &mut HeaderMap, pairs: &[HeaderValue]) {
    let is_listed = |raw: &[u8]| pairs.iter().any(|pair| pair.as_bytes() == raw);
    if !cookie::in_headers(headers).any(|cookie| is_listed(cookie.raw)) {
        return;
    }
    let others = cookie::join(cookie::in_headers(headers).filter(|cookie| !is_listed(cookie.raw)));
    match others {
        Some(line) => headers.insert(header::COOKIE, line),
        None => headers.remove(header::COOKIE),
    };
}

/// Removes the credentials that an authentication plugin hid from another copy of the client's
/// request.
// Used by `dgate-snapshot`.
#[doc(hidden)]
pub fn hide_again(ctx: &Exchange, headers: &mut HeaderMap) {
    if let Some(HiddenCookies(pairs)) = ctx.locals().get() {
        remove_cookies(headers, pairs);
    }
    if let Some(HiddenHeaders(all)) = ctx.locals().get() {
        for (name, hidden) in all {
            retain_values(headers, name, |value| value != hidden);
        }
    }
}

impl Exchange {
    /// Removes credentials that plugins stripped from other requests sent by the same handler. If a
    /// handler calls two services, the API key for the first must not leak to the second.
    pub(crate) fn remove_credentials_of_other_calls(&self, headers: &mut HeaderMap) {
        let cookies = self.request_locals().get::<HiddenCookies>().cloned();
        if let Some(HiddenCookies(mut others)) = cookies {
            if let Some(HiddenCookies(current_call)) = self.locals().get() {
                others.retain(|pair| !current_call.contains(pair));
            }
            remove_cookies(headers, &others);
        }
        let Some(HiddenHeaders(mut others)) = self.request_locals().get().cloned() else {
            return;
        };
        if let Some(HiddenHeaders(current_call)) = self.locals().get() {
            others.retain(|credential| !current_call.contains(credential));
        }
        for (name, hidden) in &others {
            retain_values(headers, name, |value| value != hidden);
        }
    }
}

/// Keeps only the header values for which `keep` returns true.
// Used by `dgate-snapshot`.
#[doc(hidden)]
pub fn retain_values(
    headers: &mut HeaderMap,
    name: &HeaderName,
    keep: impl Fn(&HeaderValue) -> bool,
) {
    let Ok(header::Entry::Occupied(entry)) = headers.try_entry(name) else {
        return;
    };
    let (name, values) = entry.remove_entry_mult();
    let retained_values: SmallVec<HeaderValue, 1> = values.filter(keep).collect();
    for value in retained_values {
        headers.append(&name, value);
    }
}

/// Returns the original request URI if a plugin has removed credentials from it.
pub fn original_uri(ctx: &Exchange) -> Option<Uri> {
    Some(ctx.locals().get::<UriWithCredentials>()?.0.clone())
}

/// Returns the path as the client sent it, which is also the form that the upstream receives.
/// `path` is the request's current path, in which the gateway has resolved dot segments.
pub fn original_path<'a>(ctx: &'a Exchange, path: &'a str) -> &'a str {
    ctx.original_path()
        .and_then(|original| original.as_sent(path, ""))
        .unwrap_or(path)
}

/// Replaces the request URI with `stripped_uri`, a copy that omits the credentials.
/// [`original_uri`] still returns the original URI.
pub fn hide_in_target(ctx: &Exchange, target: &mut Uri, stripped_uri: Uri) {
    let original_uri = std::mem::replace(target, stripped_uri);
    let remaining: Vec<_> = raw_parameters(target).collect();
    let removed = raw_parameters(&original_uri).filter(|raw| !remaining.contains(raw));
    ctx.request_locals()
        .get_or_insert_default::<HiddenParameters>()
        .0
        .extend(removed.map(str::to_owned));
    if ctx.call_var::<UriWithCredentials>().is_none() {
        ctx.set_call_var(UriWithCredentials(original_uri));
    }
}

fn raw_parameters(uri: &Uri) -> impl Iterator<Item = &str> {
    query::parameters(uri.query().unwrap_or_default()).map(|parameter| parameter.raw)
}

/// Removes the credentials that plugins have hidden in the query, from a URI that a module has
/// received before that.
pub(crate) fn hide_parameters_again(ctx: &Exchange, target: &mut Uri) {
    let Some(HiddenParameters(hidden)) = ctx.request_locals().get().cloned() else {
        return;
    };
    let is_hidden = |raw: &str| hidden.iter().any(|parameter| parameter == raw);
    if !raw_parameters(target).any(is_hidden) {
        return;
    }
    let rest: Vec<_> = raw_parameters(target)
        .filter(|raw| !is_hidden(raw))
        .collect();
    // Removing parameters keeps a URI valid.
    if let Ok(stripped_uri) = query::replace(target, &rest.join("&")) {
        *target = stripped_uri;
    }
}

/// Removes the query parameters with these decoded names, and keeps the others byte for byte.
/// [`original_uri`] still returns the original URI.
///
/// # Errors
/// The remaining URI is invalid.
pub fn hide_parameters(ctx: &Exchange, target: &mut Uri, names: &[String]) -> Result<(), Error> {
    let is_listed = |parameter: &query::Parameter<'_>| {
        let name = parameter.name();
        names.iter().any(|listed| *listed == name)
    };
    let all = target.query().unwrap_or_default();
    if names.is_empty() || !query::parameters(all).any(|parameter| is_listed(&parameter)) {
        return Ok(());
    }
    let rest: Vec<_> = query::parameters_with_empty(all)
        .filter(|parameter| !is_listed(parameter))
        .map(|parameter| parameter.raw)
        .collect();
    let stripped_uri = query::replace(target, &rest.join("&"))
        .map_err(|error| Error::new(ErrorKind::BadRequest).with_cause(error.to_string()))?;
    hide_in_target(ctx, target, stripped_uri);
    Ok(())
}

/// Creates a 401 error with the given `WWW-Authenticate` challenge.
pub fn unauthorized(challenge: &HeaderValue) -> Error {
    Error::new(ErrorKind::Unauthorized).with_header(header::WWW_AUTHENTICATE, challenge.clone())
}

/// Whether a header identifies a consumer: `X-Consumer-*` or `X-Credential-*`, including
/// [variants](is_of_family) such as `X_Consumer_Id`.
pub fn claims_identity(name: &HeaderName) -> bool {
    is_of_family(name, &["consumer", "credential"])
}

/// Returns whether a header name has the form `X-WORD-…` for any of `words`. Any separator matches,
/// because CGI and similar interfaces replace every non-alphanumeric character with `_`.
pub fn is_of_family(name: &HeaderName, words: &[&str]) -> bool {
    let starts_with_separator =
        |text: &[u8]| matches!(text, [mark, ..] if !mark.is_ascii_alphanumeric());
    let [b'x', rest @ ..] = name.as_str().as_bytes() else {
        return false;
    };
    let continues_with = |word: &&str| {
        rest[1..]
            .strip_prefix(word.as_bytes())
            .is_some_and(starts_with_separator)
    };
    starts_with_separator(rest) && words.iter().any(continues_with)
}

/// Returns whether an upstream application might treat two lowercase header names as equal, such as
/// `remote_user` and `remote-user`. CGI, WSGI, PHP and Rack replace every non-alphanumeric
/// character with `_`.
#[inline]
pub fn is_same_name(name: &str, other: &str) -> bool {
    let is_same =
        |(a, b): (u8, u8)| a == b || !(a.is_ascii_alphanumeric() || b.is_ascii_alphanumeric());
    name.len() == other.len() && name.bytes().zip(other.bytes()).all(is_same)
}

/// Removes all headers whose names match the predicate.
pub fn drop_all(headers: &mut HeaderMap, predicate: impl Fn(&HeaderName) -> bool) {
    let names: Vec<_> = headers
        .keys()
        .filter(|name| predicate(name))
        .cloned()
        .collect();
    for name in names {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::{Consumer, Credential};
    use crate::exchange::Client;

    fn access() -> Access {
        let mut ann = Consumer::new("ann", vec![Credential::Key("k-ann".into())]);
        ann.groups = vec!["staff".into(), "gold".into()];
        let bob = Consumer::new("bob", vec![Credential::Key("k-bob".into())]);
        let guest = Consumer::new("guest", Vec::new());
        let all = Consumers::new(vec![ann, bob, guest]).unwrap();
        Access::new(HeaderValue::from_static("Key")).among(Arc::new(all))
    }

    fn proof(access: &Access, key: &str) -> AuthenticationResult {
        let all = access.consumers.as_ref().unwrap();
        all.by_key(key).map_or(
            AuthenticationResult::Wrong("no"),
            AuthenticationResult::from,
        )
    }

    fn empty_request() -> (Exchange, HeaderMap) {
        (Exchange::new(Client::default()), HeaderMap::new())
    }

    #[test]
    fn sets_consumer_headers_and_removes_forged_ones() {
        let access = access();
        let (ctx, mut headers) = empty_request();
        for forged in ["x-consumer-username", "x-consumer-id", "x_credential_x"] {
            headers.append(forged, HeaderValue::from_static("root"));
            headers.append(forged, HeaderValue::from_static("root2"));
        }
        headers.insert("x-customer", HeaderValue::from_static("kept"));
        access
            .admit(&ctx, &mut headers, proof(&access, "k-ann"))
            .unwrap();
        assert_eq!(headers.len(), 4, "{headers:?}");
        assert_eq!(headers[X_CONSUMER_USERNAME], "ann");
        assert_eq!(headers[X_CONSUMER_GROUPS], "staff,gold");
        assert_eq!(headers[X_CREDENTIAL_IDENTIFIER].len(), 12);
        assert_eq!(ctx.identity().unwrap().groups, ["staff", "gold"]);
    }

    #[test]
    fn challenges_missing_and_invalid_credentials() {
        let access = access();
        for key in [None, Some("k-eve")] {
            let (ctx, mut headers) = empty_request();
            let proof = key.map_or(AuthenticationResult::Missing, |key| proof(&access, key));
            let error = access.admit(&ctx, &mut headers, proof).unwrap_err();
            assert_eq!(error.code(), "unauthorized");
            let (name, value) = &error.headers()[0];
            assert_eq!(
                (name.as_str(), value),
                ("www-authenticate", &HeaderValue::from_static("Key"))
            );
            assert!(ctx.identity().is_none());
        }
    }

    #[test]
    fn anonymous_passes_without_credentials_but_not_with_invalid_ones() {
        let access = access().anonymous(Some("guest".into()));
        let (ctx, mut headers) = empty_request();
        access
            .admit(&ctx, &mut headers, AuthenticationResult::Wrong("no"))
            .unwrap_err();
        access
            .admit(&ctx, &mut headers, AuthenticationResult::Missing)
            .unwrap();
        assert_eq!(headers[X_CONSUMER_USERNAME], "guest");
        assert!(!headers.contains_key(X_CREDENTIAL_IDENTIFIER));
        // A consumer that a later plugin recognises replaces the anonymous one.
        let found = proof(&access, "k-ann");
        access.admit(&ctx, &mut headers, found).unwrap();
        assert_eq!(headers[X_CONSUMER_USERNAME], "ann");
        assert_eq!(ctx.identity().unwrap().name, "ann");
        // The first authenticated consumer takes precedence.
        for later in [AuthenticationResult::Missing, proof(&access, "k-bob")] {
            access.admit(&ctx, &mut headers, later).unwrap();
            assert_eq!(headers[X_CONSUMER_USERNAME], "ann");
            assert_eq!(ctx.identity().unwrap().name, "ann");
        }
        let nobody = access.anonymous(Some("nobody".into()));
        let (ctx, mut headers) = empty_request();
        let error = nobody
            .admit(&ctx, &mut headers, AuthenticationResult::Missing)
            .unwrap_err();
        assert_eq!(error.status(), 500);
    }

    #[test]
    fn anonymous_consumer_does_not_satisfy_a_strict_plugin() {
        let strict = access();
        let (ctx, mut headers) = empty_request();
        let lax = strict.clone().anonymous(Some("guest".into()));
        lax.admit(&ctx, &mut headers, AuthenticationResult::Missing)
            .unwrap();
        let error = strict
            .admit(&ctx, &mut headers, AuthenticationResult::Missing)
            .unwrap_err();
        assert_eq!(error.status(), 401);
    }

    #[test]
    fn recognises_identity_headers_in_all_spellings() {
        for (name, claims) in [
            ("x-consumer-username", true),
            ("x_consumer_groups", true),
            ("x-consumer_id", true),
            ("x.consumer.id", true),
            ("x-credential-identifier", true),
            ("x-consumer", false),
            ("x-consumers-id", false),
            ("xconsumer-id", false),
            ("consumer-id", false),
            ("x-", false),
            ("x", false),
        ] {
            assert_eq!(
                claims_identity(&HeaderName::from_static(name)),
                claims,
                "{name}"
            );
        }
    }
}
