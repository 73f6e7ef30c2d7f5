//! Recognises headers that describe a request's origin, such as `X-Forwarded-For`. The gateway
//! strips them from untrusted requests, and never sends them to a service that sets `hide_client`.

use http::HeaderName;

/// Returns whether applications may read the client's IP address, scheme or host from this header.
/// Any separator matches, because CGI and similar interfaces replace every non-alphanumeric
/// character with `_`.
#[inline]
pub fn is_origin_header(name: &HeaderName) -> bool {
    let name = name.as_str().as_bytes();
    // Dispatch on the first letter, because this runs for every header of every request.
    let known: &[&str] = match name {
        [b'x', separator, b'f', ..] if !separator.is_ascii_alphanumeric() => {
            let family = "x-forwarded";
            let same = name.len() >= family.len()
                && equals_ignoring_separators(&name[..family.len()], family);
            return same && name.get(family.len()).is_none_or(is_separator);
        }
        [b'x', ..] => &[
            "x-real-ip",
            "x-client-ip",
            "x-cluster-client-ip",
            "x-remote-ip",
            "x-remote-addr",
            "x-originating-ip",
            "x-original-forwarded-for",
            "x-envoy-external-address",
            "x-appengine-user-ip",
            "x-azure-clientip",
            "x-azure-socketip",
            "x-true-client-ip",
            "x-proxyuser-ip",
            "x-original-for",
            "x-original-proto",
            "x-nf-client-connection-ip",
            "x-vercel-forwarded-for",
            "x-arr-ssl",
            "x-scheme",
            "x-url-scheme",
        ],
        [b'f', ..] => &[
            "forwarded",
            "forwarded-for",
            "fastly-client-ip",
            "fly-client-ip",
            "front-end-https",
        ],
        [b'c', ..] => &[
            "client-ip",
            "cf-connecting-ip",
            "cf-connecting-ipv6",
            "cf-pseudo-ipv4",
            "cf-visitor",
            "cloudfront-forwarded-proto",
            "cloudfront-viewer-address",
        ],
        [b't', ..] => &["true-client-ip"],
        [b'd', ..] => &["do-connecting-ip"],
        [b'p', ..] => &["proxy-client-ip"],
        [b'r', ..] => &["remote-addr"],
        [b'w', ..] => &["wl-proxy-client-ip"],
        _ => return false,
    };
    known
        .iter()
        .any(|known| equals_ignoring_separators(name, known))
}

/// Returns whether a header name uses separators other than hyphens. Proxies forward such client
/// headers unchanged.
#[inline]
pub fn has_nonstandard_separator(name: &HeaderName) -> bool {
    let name = name.as_str().as_bytes();
    name.iter().any(|b| is_separator(b) && *b != b'-')
}

/// Returns whether `name` equals `known` when any separator is treated as a hyphen.
#[inline]
pub fn is_variant_of(name: &HeaderName, known: impl AsRef<str>) -> bool {
    equals_ignoring_separators(name.as_str().as_bytes(), known.as_ref())
}

#[inline]
fn is_separator(byte: &u8) -> bool {
    !byte.is_ascii_alphanumeric()
}

#[inline]
fn equals_ignoring_separators(name: &[u8], known: &str) -> bool {
    name.len() == known.len()
        && name
            .iter()
            .zip(known.bytes())
            .all(|(a, b)| *a == b || (b == b'-' && is_separator(a)))
}
