//! Access log sampling and client IP address masking.
//!
//! These settings are process-wide, like the log itself. The binary sets them from `log.access` and
//! `log.client`. A route's `access_log` overrides the sampling.
//!
//! This module is public only for DGate's own crates.

pub use crate::recording::route_sampling::RouteSampling;
use std::borrow::Cow;
use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering::Relaxed};
use tracing::field::{DisplayValue, display};

/// The `tracing` target for records enabled by a debug token. The binary writes them regardless of
/// the log level.
pub const DEBUG_TARGET: &str = "dgate::debug";

/// A sampling rate of 100%, in hundredths of a percent.
pub const ALL: u32 = 10_000;
/// The value of [`SAMPLE_RATE`] when the access log is disabled.
const OFF: u32 = u32::MAX;

static SAMPLE_RATE: AtomicU32 = AtomicU32::new(ALL);
static IP_LOGGING_MODE: AtomicU8 = AtomicU8::new(Addresses::Full as u8);

/// How much of a client's IP address is logged. Each variant is stricter than the previous one.
#[derive(Clone, Copy, Debug)]
pub enum Addresses {
    /// Logs the full IP address.
    Full,
    /// The first 24 bits of IPv4, and the first 48 bits of IPv6.
    Network,
    /// Omits the IP address.
    Hidden,
}

/// Sets the sampling rate for successful requests, up to [`ALL`]. `None` disables the access log,
/// even for failed requests.
pub fn set_sample_rate(sample_rate: Option<u32>) {
    SAMPLE_RATE.store(sample_rate.unwrap_or(OFF), Relaxed);
}

/// Sets how much of a client's IP address is logged.
pub fn set_addresses(addresses: Addresses) {
    IP_LOGGING_MODE.store(addresses as u8, Relaxed);
}

/// Like [`set_addresses`], but keeps a stricter setting of another gateway in the process.
pub fn restrict_addresses(addresses: Addresses) {
    IP_LOGGING_MODE.fetch_max(addresses as u8, Relaxed);
}

/// Returns whether the access log is enabled, for all requests or for any route.
#[inline]
pub(crate) fn is_on() -> bool {
    SAMPLE_RATE.load(Relaxed) != OFF || RouteSampling::any_logs()
}

/// Makes the sampling decision for a finished request. Failed requests bypass sampling.
#[inline]
pub(crate) fn should_log(route: Option<&RouteSampling>, failed: impl FnOnce() -> bool) -> bool {
    match route.map_or_else(
        || SAMPLE_RATE.load(Relaxed),
        |route| route.rate().unwrap_or(OFF),
    ) {
        ALL => true,
        OFF => false,
        sample_rate => failed() || fastrand::u32(..ALL) < sample_rate,
    }
}

#[inline]
fn logs_full_addresses() -> bool {
    IP_LOGGING_MODE.load(Relaxed) == Addresses::Full as u8
}

/// Masks an IP address as configured. Returns `None` if it must be omitted.
#[inline]
pub(crate) fn mask_ip(ip: IpAddr) -> Option<IpAddr> {
    if logs_full_addresses() {
        Some(ip)
    } else {
        truncate_or_omit(ip)
    }
}

fn truncate_or_omit(ip: IpAddr) -> Option<IpAddr> {
    if IP_LOGGING_MODE.load(Relaxed) == Addresses::Hidden as u8 {
        return None;
    }
    Some(match ip.to_canonical() {
        IpAddr::V4(ip) => Ipv4Addr::from_bits(ip.to_bits() & (u32::MAX << 8)).into(),
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 80)).into(),
    })
}

/// Masks every occurrence of the client's IP address in a message.
pub(super) fn mask_ip_in_message(text: &str, client: Option<IpAddr>) -> Cow<'_, str> {
    if logs_full_addresses() {
        return text.into();
    }
    let Some(ip) = client else {
        return text.into();
    };
    let masked_ip = truncate_or_omit(ip).map_or_else(|| "-".to_owned(), |ip| ip.to_string());
    let address = ip.to_string();
    let mut out = String::new();
    let mut copied = 0;
    // Match whole addresses only, because `10.0.0.1` is a substring of `10.0.0.15` and `110.0.0.1`.
    let is_digit = |c: char| c.is_digit(if ip.is_ipv4() { 10 } else { 16 });
    for (start, _) in text.match_indices(&address) {
        let end = start + address.len();
        if !text[..start].ends_with(is_digit) && !text[end..].starts_with(is_digit) {
            out.extend([&text[copied..start], &masked_ip]);
            copied = end;
        }
    }
    (out + &text[copied..]).into()
}

/// Returns the log field for a client's IP address with an optional port, masked as configured. An
/// event must mask its own fields, because the application's subscriber does not.
pub fn client_field(address: impl Display) -> Option<DisplayValue<String>> {
    let address = address.to_string();
    if logs_full_addresses() {
        return Some(display(address));
    }
    mask_field(&address).map(display)
}

/// Returns whether a log field must be masked with [`mask_field`]. Cluster events are exempt because
/// their peers are nodes rather than clients.
pub fn needs_masking(target: &str, name: &str) -> bool {
    matches!(name, "client" | "peer" | "ip")
        && !logs_full_addresses()
        && !target.starts_with("dgate::cluster")
}

/// Masks a field that contains an IP address with an optional port or prefix length. Returns `None`
/// if the field must be omitted.
pub fn mask_field(value: &str) -> Option<String> {
    let bare = value.split('/').next().unwrap_or(value);
    let ip = bare
        .parse()
        .ok()
        .or_else(|| bare.parse().ok().map(|at: SocketAddr| at.ip()));
    match ip {
        Some(ip) => truncate_or_omit(ip).map(|ip| ip.to_string()),
        None => Some(value.to_owned()),
    }
}
