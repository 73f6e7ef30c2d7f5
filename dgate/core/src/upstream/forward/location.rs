//! Rewrites response header URLs that point to the endpoint's internal address, which clients
//! usually cannot reach.
//!
//! With the route `/app/**`, `strip_path` and the endpoint `http://10.0.0.7/base`, a redirect to
//! `http://10.0.0.7/base/login` becomes one to `https://example.com/app/login`.
//!
//! An application that ignores `X-Forwarded-Proto` redirects to the public host with `http://`. For
//! HTTPS clients, such URLs are upgraded to `https://`.

use crate::exchange::PublicAddress;
use crate::target::Target;
use http::header::{CONTENT_LOCATION, LOCATION, REFRESH};
use http::{HeaderMap, HeaderValue, Uri};

/// Rewrites `Location`, `Content-Location` and `Refresh`. `stripped` is the prefix that
/// `strip_path` has removed.
pub(super) fn rewrite(
    headers: &mut HeaderMap,
    endpoint: &Target,
    public: &PublicAddress,
    stripped: &str,
) {
    for (name, value) in headers.iter_mut() {
        let text = value.as_bytes();
        let start = match *name {
            LOCATION | CONTENT_LOCATION => 0,
            REFRESH => refresh_url_offset(text),
            _ => continue,
        };
        let (before, mut url) = text.split_at(start);
        if matches!(before.last(), Some(b'"' | b'\'')) && url.last() == before.last() {
            url = &url[..url.len() - 1];
        }
        let after = &text[start + url.len()..];
        let Some(url) = UrlParts::parse(url) else {
            continue;
        };
        let rewritten =
            public_url(&url, endpoint, public, stripped).or_else(|| https_url(&url, public));
        if let Some(url) = rewritten
            && let Ok(new) = HeaderValue::from_bytes(&[before, &url[..], after].concat())
        {
            *value = new;
        }
    }
}

/// Whether `Location` is the absolute URL that the client requested.
pub(super) fn is_requested_url(headers: &HeaderMap, public: &PublicAddress, target: &Uri) -> bool {
    let Some(url) = headers
        .get(LOCATION)
        .and_then(|value| UrlParts::parse(value.as_bytes()))
    else {
        return false;
    };
    let host = without_default_port(public.host.as_bytes());
    let prefix = public.prefix.as_deref().unwrap_or("").trim_end_matches('/');
    let target = target
        .path_and_query()
        .map_or("/", |target| target.as_str());
    url.scheme
        .eq_ignore_ascii_case(scheme_prefix(public.https).as_bytes())
        && without_default_port(url.authority).eq_ignore_ascii_case(host)
        && url.rest.strip_prefix(prefix.as_bytes()) == Some(target.as_bytes())
}

/// Returns the URL's offset in a `Refresh` value such as `3; url='…'`. `url=` and the quotes are
/// optional.
fn refresh_url_offset(value: &[u8]) -> usize {
    let skip = |from: usize, bytes: &[u8]| {
        from + value[from..]
            .iter()
            .take_while(|b| bytes.contains(b))
            .count()
    };
    let at = skip(0, b"0123456789.;, \t");
    let has_name = value
        .get(at..at + 3)
        .is_some_and(|name| name.eq_ignore_ascii_case(b"url"));
    skip(if has_name { at + 3 } else { at }, b"= \t'\"")
}

/// An absolute or scheme-relative URL.
struct UrlParts<'a> {
    /// Includes the colon. Empty if the URL starts with `//`.
    scheme: &'a [u8],
    authority: &'a [u8],
    /// The path, the query and the fragment.
    rest: &'a [u8],
}

impl<'a> UrlParts<'a> {
    fn parse(url: &'a [u8]) -> Option<Self> {
        let (scheme, rest) = url.split_at(url.iter().position(|b| *b == b'/')?);
        let rest = rest.strip_prefix(b"//")?;
        let authority_end = rest.iter().position(is_url_delimiter).unwrap_or(rest.len());
        let (authority, rest) = rest.split_at(authority_end);
        Some(Self {
            scheme,
            authority,
            rest,
        })
    }
}

fn is_url_delimiter(byte: &u8) -> bool {
    b"/?#".contains(byte)
}

/// Upgrades an `http://` URL for the public host to `https://` if the client uses HTTPS. Otherwise
/// returns `None`.
fn https_url(url: &UrlParts<'_>, public: &PublicAddress) -> Option<Vec<u8>> {
    if !public.https || !url.scheme.eq_ignore_ascii_case(b"http:") {
        return None;
    }
    let host = public.host.as_bytes();
    if !without_default_port(url.authority).eq_ignore_ascii_case(without_default_port(host)) {
        return None;
    }
    Some([b"https://", host, url.rest].concat())
}

/// Strips `:80` and `:443`, which applications derive from their own scheme or from
/// `X-Forwarded-Port`. Other ports are kept because they may identify a different server.
fn without_default_port(authority: &[u8]) -> &[u8] {
    authority
        .strip_suffix(b":80")
        .or_else(|| authority.strip_suffix(b":443"))
        .unwrap_or(authority)
}

/// Maps a URL under the endpoint's base URL to its public equivalent. Returns `None` for other
/// URLs.
fn public_url(
    url: &UrlParts<'_>,
    endpoint: &Target,
    public: &PublicAddress,
    stripped: &str,
) -> Option<Vec<u8>> {
    let UrlParts {
        scheme,
        authority,
        rest,
    } = *url;
    // If the endpoint has the same authority as the gateway, the URL is already public.
    if authority.eq_ignore_ascii_case(public.host.as_bytes()) {
        return None;
    }
    let scheme = match scheme {
        [] => scheme_prefix(endpoint.https()),
        explicit => std::str::from_utf8(explicit).ok()?,
    };
    let authority = std::str::from_utf8(authority).ok()?;
    let origin: Target = format!("{scheme}//{authority}").parse().ok()?;
    if !is_same_server(&origin, endpoint) {
        return None;
    }
    let rest = rest.strip_prefix(endpoint.base_path().as_bytes())?;
    if !rest.first().is_none_or(is_url_delimiter) {
        return None;
    }
    let proxy_prefix = public.prefix.as_deref().unwrap_or("").trim_end_matches('/');
    let scheme = scheme_prefix(public.https);
    let host = public.host.to_str().ok()?;
    let base = format!("{scheme}//{host}{proxy_prefix}{stripped}");
    Some([base.as_bytes(), rest].concat())
}

/// Compares hosts and ports. The scheme may differ, because applications take it from
/// `X-Forwarded-Proto`.
fn is_same_server(origin: &Target, endpoint: &Target) -> bool {
    let is_same_address = endpoint
        .addresses()
        .is_some_and(|(ip, _)| origin.host().parse() == Ok(ip));
    let host = if endpoint.is_unix() {
        endpoint.authority()
    } else {
        endpoint.host()
    };
    let is_same_host = is_same_address || origin.host().eq_ignore_ascii_case(host);
    is_same_host && origin.port() == endpoint.port()
}

fn scheme_prefix(https: bool) -> &'static str {
    if https { "https:" } else { "http:" }
}
