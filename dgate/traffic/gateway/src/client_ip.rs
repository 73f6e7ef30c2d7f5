//! Reads the client's IP address from headers set by a trusted proxy.

use super::Settings;
use http::header::FORWARDED;
use http::{HeaderMap, HeaderName};
use std::net::{IpAddr, SocketAddr};

/// Returns the first of `names` that has a non-empty value.
pub(super) fn first_present<'n>(
    headers: &HeaderMap,
    names: &'n [HeaderName],
) -> Option<&'n HeaderName> {
    names
        .iter()
        .find(|name| headers.get_all(*name).iter().any(|value| !value.is_empty()))
}

/// Returns the rightmost address in the header that is not a trusted proxy. Returns `None` on
/// reaching a malformed entry, because the client may have forged everything to its left.
pub(super) fn from_header(
    headers: &HeaderMap,
    name: &HeaderName,
    peer: Option<IpAddr>,
    settings: &Settings,
) -> Option<IpAddr> {
    let lines = headers.get_all(name).iter().rev();
    let hops = lines.flat_map(|line| split_from_right(line.as_bytes(), b','));
    let mut ip = peer;
    for hop in hops.map(<[u8]>::trim_ascii).filter(|hop| !hop.is_empty()) {
        let hop = if *name == FORWARDED {
            parameter_for(hop)?
        } else {
            hop
        };
        let hop = parse_ip(std::str::from_utf8(hop).ok()?)?.to_canonical();
        ip = Some(hop);
        if !settings.trusts(hop) {
            break;
        }
    }
    ip
}

/// Splits a list at unquoted separators. It starts from the right, so that quotes sent by the
/// client cannot affect entries added by proxies.
fn split_from_right(list: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    let mut quoted = false;
    list.rsplit(move |byte| {
        quoted ^= *byte == b'"';
        *byte == separator && !quoted
    })
}

/// Returns the `for` parameter of a `Forwarded` element (RFC 7239 §4), or `None` if the client may
/// have injected one.
fn parameter_for(element: &[u8]) -> Option<&[u8]> {
    let mut values = split_from_right(element, b';').filter_map(|pair| {
        let (name, value) = pair.trim_ascii().split_at_checked(4)?;
        name.eq_ignore_ascii_case(b"for=").then_some(value)
    });
    let value = values.next()?;
    if values.next().is_some() || element.contains(&b'\\') {
        return None;
    }
    match value {
        [b'"', unquoted @ .., b'"'] => Some(unquoted),
        _ => Some(value),
    }
}

/// Parses an address as proxies write it: with or without a port, and IPv6 with or without
/// brackets.
fn parse_ip(hop: &str) -> Option<IpAddr> {
    let unbracketed = hop.strip_prefix('[').and_then(|hop| hop.strip_suffix(']'));
    unbracketed
        .unwrap_or(hop)
        .parse()
        .ok()
        .or_else(|| hop.parse().ok().map(|address: SocketAddr| address.ip()))
}
