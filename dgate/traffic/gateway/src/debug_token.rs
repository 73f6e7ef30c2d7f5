//! Debug tokens, which enable `Server-Timing` and logging for individual requests.
//!
//! A token consists of its expiry as a Unix timestamp, a dot and an HMAC signature. The key is
//! derived from the replicated state, so every cluster node accepts the token without storing it. A
//! namespace-scoped token lists its namespaces after the expiry, as in `1767225600:shop:blog`.
//! Nodes on older releases ignore such tokens.

use data_encoding::BASE64URL_NOPAD;
use dgate_core::Exchange;
use dgate_core::layer::trace::policy::client_field;
use dgate_core::log_limit::NamespaceRateLimit;
use dgate_model::resource::State;
use hmac::{Hmac, KeyInit, Mac};
use http::{HeaderName, HeaderValue};
use sha2::Sha256;
use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

const LOG_TARGET: &str = "dgate::gateway::debug_token";

/// The request header with the token.
pub const HEADER: HeaderName = HeaderName::from_static("x-dgate-debug");

/// The maximum token length in bytes, which is enough for a hundred namespaces.
const MAX_LENGTH: usize = 8 << 10;

/// The requests for which a token is valid.
#[derive(Clone, Copy)]
pub(super) enum TokenScope {
    Gateway,
    Namespaces,
}

/// Creates a token that expires at the Unix time `expiry`, optionally restricted to `namespaces`.
pub fn issue(state: &State, expiry: u64, namespaces: Option<BTreeSet<String>>) -> String {
    let claims = match namespaces {
        Some(namespaces) => format!("{expiry}:{}", Vec::from_iter(namespaces).join(":")),
        None => expiry.to_string(),
    };
    let signature = signer(state, &claims).finalize().into_bytes();
    format!("{claims}.{}", BASE64URL_NOPAD.encode(&signature))
}

/// Verifies a token for a request to `namespace`. The error is a reason for the log.
pub(super) fn check(
    state: &State,
    token: &HeaderValue,
    namespace: Option<&str>,
) -> Result<TokenScope, &'static str> {
    const MALFORMED: &str = "it is not a token";
    let text = token.to_str().ok().filter(|text| text.len() <= MAX_LENGTH);
    let (claims, signature) = text.and_then(|it| it.rsplit_once('.')).ok_or(MALFORMED)?;
    let mut parts = claims.split(':');
    let expiry = parts.next().unwrap_or_default();
    let expires_at: u64 = expiry.parse().map_err(|_| MALFORMED)?;
    let signature = BASE64URL_NOPAD.decode(signature.as_bytes());
    // This comparison takes constant time.
    signer(state, claims)
        .verify_slice(&signature.map_err(|_| MALFORMED)?)
        .map_err(|_| "it is not from this gateway or its cluster")?;
    let now = dgate_core::clock::now().duration_since(UNIX_EPOCH);
    if !now.is_ok_and(|now| now.as_secs() < expires_at) {
        return Err("it has expired");
    }
    if expiry == claims {
        return Ok(TokenScope::Gateway);
    }
    if parts.any(|allowed| Some(allowed) == namespace) {
        return Ok(TokenScope::Namespaces);
    }
    Err("it is for the hosts of other namespaces")
}

/// Logs why a token was ignored, without logging the token itself.
pub(super) fn report(ctx: &Exchange, namespace: Option<&str>, reason: &'static str) {
    static RATE: NamespaceRateLimit<1> = NamespaceRateLimit::new();
    if let Some(suppressed) = RATE.admit(namespace) {
        tracing::event!(
            target: LOG_TARGET,
            tracing::Level::WARN,
            exchange.id = ctx.id(),
            trace_id = ctx.trace_id(),
            client = ctx.client_ip().and_then(client_field),
            namespace,
            reason,
            suppressed = (suppressed > 0).then_some(suppressed),
            "debug token ignored: get a new one with POST /api/v1/explain/token"
        );
    }
}

fn signer(state: &State, claims: &str) -> Hmac<Sha256> {
    let key = state.derive_key(&[b"debug token"]);
    let mut mac = <Hmac<Sha256>>::new_from_slice(&key).expect("HMAC takes keys of any length");
    mac.update(claims.as_bytes());
    mac
}
