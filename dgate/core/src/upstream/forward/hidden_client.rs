//! `hide_client`: removes the headers that tell an endpoint who the client is, or where the request has been.

use crate::authenticate::{claims_identity, drop_all, retain_values};
use crate::exchange::{Exchange, carries_trace, is_origin_header, is_spelling_of};
use http::{HeaderMap, HeaderName, HeaderValue};

/// Beside the headers for the client's address, its consumer and its trace.
const NAMES: [&str; 14] = [
    "cf-ray",
    "client-cert",
    "client-cert-chain",
    "cookie",
    "from",
    "origin",
    "referer",
    "remote-email",
    "remote-groups",
    "remote-name",
    "remote-user",
    "via",
    "x-correlation-id",
    "x-request-id",
];

/// The starts of further names.
const FAMILIES: [&str; 6] = [
    "cf-access-",
    "cf-ip",
    "cf-region",
    "cloudfront-viewer-",
    "x-amzn-oidc-",
    "x-auth-request-",
];

/// The exceptions to the lists above, in the variables of an exchange.
#[derive(Clone, Default)]
pub struct ClientHeaders {
    /// The client's credentials that a login leaves in the request.
    credentials: Vec<(HeaderName, HeaderValue)>,
    intended: Vec<IntendedHeader>,
}

/// A value that a plugin of a service has set, and that only this service gets.
#[derive(Clone)]
struct IntendedHeader {
    service: Box<str>,
    name: HeaderName,
    value: HeaderValue,
}

impl ClientHeaders {
    /// Records the values of a header as the client's credentials.
    pub fn note_credentials(ctx: &Exchange, headers: &HeaderMap, name: &HeaderName) {
        let values = headers.get_all(name).iter();
        let mut locals = ctx.request_locals();
        let known = locals.get_or_insert_default::<Self>();
        known
            .credentials
            .extend(values.map(|value| (name.clone(), value.clone())));
    }

    /// Lets the present values of a header reach a service.
    pub fn note_intended(ctx: &Exchange, service: &str, headers: &HeaderMap, name: &HeaderName) {
        let mut locals = ctx.request_locals();
        let known = locals.get_or_insert_default::<Self>();
        for value in headers.get_all(name) {
            known.intended.push(IntendedHeader {
                service: service.into(),
                name: name.clone(),
                value: value.clone(),
            });
        }
    }

    /// Removes all that is about the client from the headers whose names are `affected`.
    pub fn remove(
        ctx: &Exchange,
        service: &str,
        headers: &mut HeaderMap,
        affected: impl Fn(&HeaderName) -> bool,
    ) {
        let known: Self = ctx.request_locals().get().cloned().unwrap_or_default();
        // What no login has accepted may be meant for the upstream.
        if ctx.is_personal() {
            for (name, credential) in known.credentials.iter().filter(|(name, _)| affected(name)) {
                retain_values(headers, name, |value| value != credential);
            }
        }
        let mut configured = ctx.id_headers();
        configured.extend_from_slice(ctx.client().ip_headers.as_deref().unwrap_or_default());
        let is_hidden = |name: &HeaderName| {
            affected(name) && (describes_client(name) || configured.contains(name))
        };
        let mut kept = HeaderMap::new();
        for intended in known.intended {
            let is_present = headers
                .get_all(&intended.name)
                .iter()
                .any(|value| *value == intended.value);
            let is_kept = kept
                .get_all(&intended.name)
                .iter()
                .any(|value| *value == intended.value);
            if *intended.service == *service && is_hidden(&intended.name) && is_present && !is_kept
            {
                kept.append(intended.name, intended.value);
            }
        }
        drop_all(headers, is_hidden);
        headers.extend(kept);
    }
}

pub(super) fn describes_client(name: &HeaderName) -> bool {
    is_origin_header(name)
        || claims_identity(name)
        || carries_trace(name)
        || NAMES.iter().any(|known| is_spelling_of(name, known))
        || FAMILIES
            .iter()
            .any(|start| name.as_str().starts_with(start))
}
