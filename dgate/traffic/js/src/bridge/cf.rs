//! `request.cf` and `ctx.client.cf`: the client's location, network and protocol, in the Cloudflare
//! Workers format.

use dgate_core::Exchange;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::placeholder::GeoLocator;
use http::{HeaderName, Version};
use rquickjs::{Ctx, Object, Result};
use std::net::IpAddr;
use std::sync::Arc;

/// The header that gives a `fetch` handler the client's IP address.
pub(crate) const CONNECTING_IP: HeaderName = HeaderName::from_static("cf-connecting-ip");

pub(super) fn object<'js>(ctx: &Ctx<'js>, exchange: &Exchange) -> Result<Object<'js>> {
    let object = Object::new(ctx.clone())?;
    let client = exchange.client();
    let locator = exchange
        .request_locals()
        .get::<Arc<dyn GeoLocator>>()
        .cloned();
    if let Some(locator) = locator
        && let Some(ip) = client.ip
    {
        let country = locator.country(ip).map(|country| ("country", country));
        for (name, text) in country.into_iter().chain(locator.details(ip)) {
            object.set(name, text)?;
        }
        if let Some(asn) = locator.asn(ip) {
            object.set("asn", asn)?;
        }
    }
    let protocol = match client
        .connection
        .as_ref()
        .map(|connection| connection.version())
    {
        Some(Version::HTTP_10) => "HTTP/1.0",
        Some(Version::HTTP_2) => "HTTP/2",
        Some(Version::HTTP_3) => "HTTP/3",
        _ => "HTTP/1.1",
    };
    object.set("httpProtocol", protocol)?;
    object.set(
        "tlsVersion",
        client.tls.as_ref().map_or("", |tls| tls.version),
    )?;
    Ok(object)
}

/// Like `ip.to_string()`, but several times faster for IPv4.
pub(crate) fn format_ip(ip: IpAddr) -> String {
    let IpAddr::V4(ip) = ip else {
        return ip.to_string();
    };
    let mut text = String::with_capacity("255.255.255.255".len());
    for octet in ip.octets() {
        if !text.is_empty() {
            text.push('.');
        }
        text.push_str(itoa::Buffer::new().format(octet));
    }
    text
}
