//! Parses the `X-Forwarded-*` and `Forwarded` headers, which describe the scheme, host and port
//! that the client originally requested.

use dgate_core::exchange::PublicAddress;
pub(super) use dgate_core::internal::exchange::{
    has_nonstandard_separator, is_origin_header, is_variant_of,
};
use http::header::{FORWARDED, ORIGIN};
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue};

pub(super) const FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub(super) const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub(super) const HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub(super) const PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
pub(super) const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// Returns whether a header is `X-DGate-Shadow` in any spelling. Upstreams may skip side effects
/// when it is present.
pub(super) fn is_shadow_header(name: &HeaderName) -> bool {
    is_variant_of(name, "x-dgate-shadow")
}

/// Normalises the scheme from a trusted proxy to `http` or `https` in [`PROTO`], as applications
/// expect it. Returns `false` if there is no known scheme.
pub(super) fn normalize_scheme(headers: &mut HeaderMap) -> bool {
    let mut lines = headers.get_all(PROTO).iter();
    let scheme = match (lines.next(), lines.next()) {
        (Some(only), None) if only == "https" || only == "http" => return true,
        (Some(first), _) => scheme(first.as_bytes()),
        (None, _) => scheme_from_other_headers(headers),
    };
    if let Some(scheme) = scheme {
        headers.insert(PROTO, HeaderValue::from_static(scheme));
    }
    scheme.is_some()
}

/// Parses a scheme header. A list has one entry per proxy, and the first entry describes the
/// client.
fn scheme(value: &[u8]) -> Option<&'static str> {
    let mut hops = value.split(|b| *b == b',').map(<[u8]>::trim_ascii);
    let first = hops.find(|hop| !hop.is_empty())?;
    let one_of = |known: [&str; 3]| {
        known
            .iter()
            .any(|k| first.eq_ignore_ascii_case(k.as_bytes()))
    };
    // Traefik sends `wss` for WebSockets, and headers such as `X-Forwarded-Ssl` use `on`.
    if one_of(["https", "wss", "on"]) {
        Some("https")
    } else if one_of(["http", "ws", "off"]) {
        Some("http")
    } else {
        None
    }
}

/// The scheme from headers that proxies without [`PROTO`] use.
fn scheme_from_other_headers(headers: &HeaderMap) -> Option<&'static str> {
    let names = [
        "x-forwarded-scheme",
        "x-forwarded-protocol",
        "x-forwarded-ssl",
        "front-end-https",
    ];
    let mut values = names.iter().filter_map(|name| headers.get(*name));
    if let Some(scheme) = values.find_map(|value| scheme(value.as_bytes())) {
        return Some(scheme);
    }
    // RFC 7239 §4: `for=192.0.2.60;proto=https, for=…`.
    let first = headers.get(FORWARDED)?.to_str().ok()?.split(',').next()?;
    first.split(';').find_map(|pair| {
        let (name, value) = pair.split_once('=')?;
        if !name.trim().eq_ignore_ascii_case("proto") {
            return None;
        }
        scheme(value.trim().trim_matches('"').as_bytes())
    })
}

/// The client's port according to [`HOST`] and [`PROTO`].
pub(super) fn reported_port(headers: &HeaderMap) -> HeaderValue {
    // In a list, the first entry is the host that the client requested.
    let hosts = headers.get(HOST);
    let host = hosts.and_then(|hosts| hosts.as_bytes().split(|b| *b == b',').next());
    let digits = host.and_then(|host| port_digits(host.trim_ascii()));
    let is_https = headers.get(PROTO).is_some_and(|proto| proto == "https");
    port_or_default(digits, is_https)
}

/// The digits after the colon in `HOST:PORT`.
#[inline]
pub(super) fn port_digits(host: &[u8]) -> Option<&[u8]> {
    let last_other = host.iter().rposition(|byte| !byte.is_ascii_digit())?;
    host[last_other..].strip_prefix(b":")
}

/// The port in `digits` if it is valid, or else the scheme's default port.
#[inline]
pub(super) fn port_or_default(digits: Option<&[u8]>, is_https: bool) -> HeaderValue {
    let port = digits.and_then(|digits| std::str::from_utf8(digits).ok()?.parse::<u16>().ok());
    match port {
        Some(port) => port.into(),
        None if is_https => const { HeaderValue::from_static("443") },
        None => const { HeaderValue::from_static("80") },
    }
}

/// Returns the address that the client requested, according to a trusted proxy. `has_port` means
/// that the proxy set [`PORT`].
pub(super) fn reported_address(headers: &HeaderMap, has_port: bool) -> Option<PublicAddress> {
    let https = headers.get(PROTO).is_some_and(|proto| proto == "https");
    let host = headers.get(HOST)?.to_str().ok()?.split(',').next()?.trim();
    let port = if has_port { headers.get(PORT) } else { None };
    let port = port.and_then(|port| port.to_str().ok()?.parse::<u16>().ok());
    let host = match port.filter(|port| ![80, 443].contains(port)) {
        Some(port) if Authority::try_from(host).is_ok_and(|host| host.port().is_none()) => {
            HeaderValue::try_from(format!("{host}:{port}"))
        }
        _ => HeaderValue::from_str(host),
    };
    let mut address = PublicAddress::new(https, host.ok()?);
    let prefix = headers
        .get("x-forwarded-prefix")
        .and_then(|p| p.to_str().ok());
    address.prefix = prefix
        .filter(|p| p.starts_with('/') && !p.contains(','))
        .map(Into::into);
    Some(address)
}

/// Returns whether the `Origin` header names `host`.
pub(super) fn is_same_origin(headers: &HeaderMap, host: &HeaderValue) -> bool {
    let origin = headers
        .get(ORIGIN)
        .and_then(|o| o.to_str().ok()?.split_once("://"));
    origin.is_some_and(|(_, origin_host)| {
        origin_host.as_bytes().eq_ignore_ascii_case(host.as_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognises_origin_headers_in_all_spellings() {
        for (name, expected) in [
            ("x-forwarded-for", true),
            ("x_forwarded_for", true),
            ("x.forwarded-anything", true),
            ("x-forwarded", true),
            ("x-forward", false),
            ("x-forwardedness", false),
            ("xforwarded-for", false),
            ("forwarded", true),
            ("x-real-ip", true),
            ("x_real-ip", true),
            ("x-real-ips", false),
            ("true_client_ip", true),
            ("cf-connecting-ip", true),
            ("cookie", false),
            ("content-type", false),
            ("te", false),
            ("x", false),
        ] {
            let header = HeaderName::from_static(name);
            assert_eq!(is_origin_header(&header), expected, "{name}");
        }
        assert!(has_nonstandard_separator(&HeaderName::from_static(
            "x-real_ip"
        )));
        assert!(!has_nonstandard_separator(&REAL_IP));
    }

    #[test]
    fn parses_all_usual_forms_of_the_scheme() {
        for (name, value, expected) in [
            ("x-forwarded-proto", "https", Some("https")),
            ("x-forwarded-proto", "HTTPS", Some("https")),
            ("x-forwarded-proto", "wss", Some("https")),
            ("x-forwarded-proto", "ws", Some("http")),
            ("x-forwarded-proto", "https, http", Some("https")),
            ("x-forwarded-proto", "http,https", Some("http")),
            ("x-forwarded-ssl", "on", Some("https")),
            ("front-end-https", "On", Some("https")),
            ("x-forwarded-scheme", "http", Some("http")),
            (
                "forwarded",
                "for=192.0.2.1;Proto=\"https\", proto=http",
                Some("https"),
            ),
            ("forwarded", "for=192.0.2.1", None),
            ("x-forwarded-for", "192.0.2.1", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(name, HeaderValue::from_static(value));
            assert_eq!(
                normalize_scheme(&mut headers),
                expected.is_some(),
                "{value}"
            );
            let seen = headers.get(PROTO).map(|value| value.to_str().unwrap());
            assert_eq!(seen, expected, "{name}: {value}");
        }
    }
}
