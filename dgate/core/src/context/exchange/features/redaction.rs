//! Remembers the values of a request's credentials, so that the log, the console, exceptions and
//! live traces redact them.
//!
//! The values are collected when a module receives the request, so routes without modules do no
//! work. The names come from the list that all authentication plugins feed.

use crate::exchange::Exchange;
use crate::exchange::authentication::HiddenHeaders;
use crate::secrets::{self, CredentialNames, Location, RequestSecrets, Scope};
use crate::{cookie, query};
use http::header::COOKIE;
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use smallvec::SmallVec;
use std::borrow::Cow;

/// Bounds the memory per request, because a client can repeat a parameter.
const MAX_CREDENTIALS: usize = 32;

/// Some declared headers also carry ordinary values, such as a language or a tenant, which modules
/// log on purpose. In these headers, only a value that is as long as a session ID is redacted.
const MIN_TOKEN_BYTES: usize = 16;

/// A credential as the client sent it. Most requests report nothing, so it is parsed on demand.
#[derive(Clone, PartialEq)]
pub(crate) enum RawCredential {
    Header(HeaderValue),
    /// The `name=value` pair of a query parameter or cookie.
    Pair(HeaderValue),
    /// A `Cookie` line, in which any cookie may be a session.
    Cookies(HeaderValue),
}

#[derive(Clone, Default)]
struct Credentials(SmallVec<RawCredential, 1>);

/// Redacts a credential for the rest of the client request.
pub(crate) fn register(ctx: &Exchange, credential: RawCredential) {
    let mut locals = ctx.request_locals();
    let Credentials(known) = locals.get_or_insert_default();
    if known.len() < MAX_CREDENTIALS && !known.contains(&credential) {
        known.push(credential);
    }
}

/// Redacts the credentials in a request head that any authentication plugin of the namespace reads.
pub fn redact_credentials(ctx: &Exchange, namespace: &str, target: &Uri, headers: &HeaderMap) {
    let register_pair = |pair: &[u8]| {
        if let Ok(pair) = HeaderValue::from_bytes(pair) {
            register(ctx, RawCredential::Pair(pair));
        }
    };
    // A plugin marks the credentials that it adds, such as the token that `oidc` forwards.
    for value in headers.values().filter(|value| value.is_sensitive()) {
        register(ctx, RawCredential::Header(value.clone()));
    }
    CredentialNames::for_each_declared(namespace, |pattern| match pattern.location {
        Location::Header | Location::DelegatedHeader => {
            for name in headers.keys().filter(|name| pattern.matches(name.as_ref())) {
                for value in headers.get_all(name) {
                    register_header(ctx, pattern.location, name, value);
                }
            }
        }
        Location::Query => query::parameters(target.query().unwrap_or_default())
            .filter(|parameter| pattern.matches(parameter.name().as_bytes()))
            .for_each(|parameter| register_pair(parameter.raw.as_bytes())),
        Location::Cookie => cookie::in_headers(headers)
            .filter(|cookie| pattern.matches(cookie.name))
            .for_each(|cookie| register_pair(cookie.raw)),
    });
}

fn register_header(ctx: &Exchange, location: Location, name: &HeaderName, value: &HeaderValue) {
    if name == COOKIE {
        return register(ctx, RawCredential::Cookies(value.clone()));
    }
    let is_credential = location == Location::Header
        || value.len() >= MIN_TOKEN_BYTES
        || secrets::is_credential_header(name.as_str());
    if is_credential {
        register(ctx, RawCredential::Header(value.clone()));
    }
}

/// Redacts the credentials of `from` in a side call's exchange too.
pub(super) fn share_credentials(from: &Exchange, to: &Exchange) {
    to.share_request_local::<Credentials>(from);
}

/// Returns the values of the registered credentials.
pub(crate) fn request_secrets(ctx: &Exchange) -> RequestSecrets {
    let credentials = ctx.request_locals().get::<Credentials>().cloned();
    let mut values = RequestSecrets::default();
    for credential in credentials.unwrap_or_default().0 {
        match credential {
            RawCredential::Header(value) => values.add_header(value.as_bytes()),
            RawCredential::Pair(pair) => {
                if let Some((_, value)) = String::from_utf8_lossy(pair.as_bytes()).split_once('=') {
                    values.add(value);
                }
            }
            RawCredential::Cookies(line) => cookie::in_line(&line)
                .filter_map(|cookie| cookie.value)
                .filter(|value| value.len() >= MIN_TOKEN_BYTES)
                .for_each(|value| values.add(&String::from_utf8_lossy(value))),
        }
    }
    // A transform may have copied a credential before an authentication plugin removed it.
    if let Some(HiddenHeaders(hidden)) = ctx.locals().get() {
        for (_, value) in hidden {
            values.add_header(value.as_bytes());
        }
    }
    values
}

/// Replaces a scope's secrets and the request's credentials with `<hidden>`.
pub fn redact<'t>(ctx: &Exchange, text: &'t str, scope: Scope<'_>) -> Cow<'t, str> {
    let credentials = request_secrets(ctx);
    if credentials.is_empty() {
        return secrets::hide(text, scope);
    }
    secrets::redact(text, scope, &credentials, &|_| Vec::new())
}
