//! Implements `hide_client`, which removes request headers that identify the client or reveal
//! intermediate proxies.

use crate::authenticate::{claims_identity, drop_all, retain_values};
pub use crate::exchange::features::client_headers::ClientHeaders;
use crate::exchange::features::client_headers::ExemptHeader;
use crate::exchange::{Exchange, carries_trace, is_origin_header, is_variant_of};
use http::{HeaderMap, HeaderName};

/// Headers to remove in addition to the client IP, consumer and trace headers.
const HIDDEN_NAMES: [&str; 14] = [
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

/// Headers that start with one of these prefixes are removed too.
const HIDDEN_PREFIXES: [&str; 6] = [
    "cf-access-",
    "cf-ip",
    "cf-region",
    "cloudfront-viewer-",
    "x-amzn-oidc-",
    "x-auth-request-",
];

impl ClientHeaders {
    /// Records the values of a header as the client's credentials.
    pub fn record_client_credentials(ctx: &Exchange, headers: &HeaderMap, name: &HeaderName) {
        let values = headers.get_all(name).iter();
        let mut locals = ctx.request_locals();
        let overrides = locals.get_or_insert_default::<Self>();
        overrides
            .credentials
            .extend(values.map(|value| (name.clone(), value.clone())));
    }

    /// Exempts the header's current values from removal in requests to `service`.
    pub fn exempt_from_removal(
        ctx: &Exchange,
        service: &str,
        headers: &HeaderMap,
        name: &HeaderName,
    ) {
        let mut locals = ctx.request_locals();
        let overrides = locals.get_or_insert_default::<Self>();
        for value in headers.get_all(name) {
            overrides.exempt.push(ExemptHeader {
                service: service.into(),
                name: name.clone(),
                value: value.clone(),
            });
        }
    }

    /// Removes client-identifying headers, considering only names for which `affected` returns
    /// true.
    pub fn remove(
        ctx: &Exchange,
        service: &str,
        headers: &mut HeaderMap,
        affected: impl Fn(&HeaderName) -> bool,
    ) {
        let overrides: Self = ctx.request_locals().get().cloned().unwrap_or_default();
        // Remove credentials only if an authentication plugin accepted the request. Otherwise they
        // may be intended for the upstream.
        if ctx.is_user_specific() {
            for (name, credential) in overrides
                .credentials
                .iter()
                .filter(|(name, _)| affected(name))
            {
                retain_values(headers, name, |value| value != credential);
            }
        }
        let mut configured_names = ctx.id_headers();
        configured_names.extend_from_slice(ctx.client().ip_headers.as_deref().unwrap_or_default());
        let is_hidden = |name: &HeaderName| {
            affected(name) && (describes_client(name) || configured_names.contains(name))
        };
        let mut preserved_headers = HeaderMap::new();
        for exempt in overrides.exempt {
            let is_present = headers
                .get_all(&exempt.name)
                .iter()
                .any(|value| *value == exempt.value);
            let is_duplicate = preserved_headers
                .get_all(&exempt.name)
                .iter()
                .any(|value| *value == exempt.value);
            if *exempt.service == *service && is_hidden(&exempt.name) && is_present && !is_duplicate
            {
                preserved_headers.append(exempt.name, exempt.value);
            }
        }
        drop_all(headers, is_hidden);
        headers.extend(preserved_headers);
    }
}

/// Returns whether the header can reveal the client's IP address, identity or trace context.
pub(super) fn describes_client(name: &HeaderName) -> bool {
    is_origin_header(name)
        || claims_identity(name)
        || carries_trace(name)
        || HIDDEN_NAMES.iter().any(|entry| is_variant_of(name, entry))
        || HIDDEN_PREFIXES
            .iter()
            .any(|start| name.as_str().starts_with(start))
}
