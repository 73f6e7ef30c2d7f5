//! Remembers the credentials that a request's modules have declared, so that the log, the console,
//! exceptions and live traces redact them.

use crate::exchange::Exchange;
use crate::secrets::{self, RequestSecrets, Scope};
use http::HeaderValue;
use smallvec::SmallVec;
use std::borrow::Cow;

/// Bounds the memory per request, because a client can repeat a parameter.
const MAX_CREDENTIALS: usize = 32;

/// A credential as the client sent it. Most requests report nothing, so it is parsed on demand.
#[derive(Clone, PartialEq)]
pub(crate) enum RawCredential {
    Header(HeaderValue),
    /// The `name=value` pair of a query parameter or cookie.
    Pair(HeaderValue),
}

#[derive(Clone, Default)]
struct Credentials(SmallVec<[RawCredential; 1]>);

/// Redacts a credential for the rest of the client request.
pub(crate) fn register(ctx: &Exchange, credential: RawCredential) {
    let mut locals = ctx.request_locals();
    let Credentials(known) = locals.get_or_insert_default();
    if known.len() < MAX_CREDENTIALS && !known.contains(&credential) {
        known.push(credential);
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
