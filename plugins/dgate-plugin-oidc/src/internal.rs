//! Implements `internal_url`, for providers that the gateway reaches at a different URL than
//! browsers do.

use crate::config::OidcConfig;
use http::{HeaderMap, HeaderValue, header};

/// Translates between the provider's public and internal URLs.
pub(crate) struct InternalAddress {
    /// Equivalent URL prefixes, longest first.
    prefixes: [UrlPair; 2],
    /// Headers with the public host and scheme, from which many providers derive the issuer in
    /// their tokens.
    headers: HeaderMap,
}

struct UrlPair {
    public: String,
    internal: String,
}

impl InternalAddress {
    pub(crate) fn from_config(config: &OidcConfig) -> Option<Self> {
        let internal = config.internal_url.as_deref()?;
        let origins = UrlPair {
            public: origin(&config.issuer).to_owned(),
            internal: origin(internal).to_owned(),
        };
        // If `internal_url` has no path, reuse the public issuer's path.
        let internal_issuer = if internal == origins.internal {
            replace_prefix(&config.issuer, &origins.public, internal)?
        } else {
            internal.to_owned()
        };
        let issuers = UrlPair {
            public: config.issuer.clone(),
            internal: internal_issuer,
        };
        let (scheme, host) = origins.public.split_once("://")?;
        let host = HeaderValue::from_str(host).ok()?;
        let mut headers = HeaderMap::new();
        headers.insert(header::HOST, host.clone());
        headers.insert("x-forwarded-host", host);
        headers.insert("x-forwarded-proto", HeaderValue::from_str(scheme).ok()?);
        Some(Self {
            prefixes: [issuers, origins],
            headers,
        })
    }

    /// Rewrites a URL for use by the gateway. URLs on other hosts are unchanged.
    pub(crate) fn make_internal(&self, url: &mut String) {
        let replace = |pair: &UrlPair| replace_prefix(url, &pair.public, &pair.internal);
        if let Some(internal) = self.prefixes.iter().find_map(replace) {
            *url = internal;
        }
    }

    /// Rewrites a URL for use by browsers.
    pub(crate) fn make_public(&self, url: &mut String) {
        let replace = |pair: &UrlPair| replace_prefix(url, &pair.internal, &pair.public);
        if let Some(public) = self.prefixes.iter().find_map(replace) {
            *url = public;
        }
    }

    pub(crate) fn contains(&self, url: &str) -> bool {
        let [_, origins] = &self.prefixes;
        origin(url) == origins.internal
    }

    /// Returns the extra headers to send with a request to `url`.
    pub(crate) fn headers_for(&self, url: &str) -> HeaderMap {
        if self.contains(url) {
            self.headers.clone()
        } else {
            HeaderMap::new()
        }
    }
}

/// The scheme, the host and the port of a URL.
fn origin(url: &str) -> &str {
    let host_start = url.find("://").map_or(0, |at| at + 3);
    match url[host_start..].find(['/', '?']) {
        Some(length) => &url[..host_start + length],
        None => url,
    }
}

/// Replaces the prefix `old` with `new`. Returns `None` unless the prefix ends at a segment
/// boundary.
fn replace_prefix(url: &str, old: &str, new: &str) -> Option<String> {
    let rest = url.strip_prefix(old)?;
    if !rest.is_empty() && !rest.starts_with(['/', '?']) {
        return None;
    }
    Some(format!("{new}{rest}"))
}
