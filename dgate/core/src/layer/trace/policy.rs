//! Which requests get an access record, and how much of a client's address the log shows.
//!
//! The log belongs to the process, so these settings do too. The binary sets them from `log.access` and `log.client`.
//!
//! This module is public for the package `dgate` only.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering::Relaxed};

/// The target of the records that a debug token causes. The binary writes them at every level.
pub const DEBUG_TARGET: &str = "dgate::debug";

/// A sampling rate of 100%, in hundredths of a percent.
pub const ALL: u32 = 10_000;
/// The value of [`SHARE`] without an access log.
const OFF: u32 = u32::MAX;

static SHARE: AtomicU32 = AtomicU32::new(ALL);
static ADDRESSES: AtomicU8 = AtomicU8::new(Addresses::Full as u8);

/// How much of a client's IP address is logged.
#[derive(Clone, Copy, Debug)]
pub enum Addresses {
    /// Logs the full IP address.
    Full,
    /// The first 24 bits of IPv4, and the first 48 bits of IPv6.
    Network,
    /// Omits the IP address.
    Hidden,
}

/// Configures access logging. `share` is the sampling rate for successful requests, up to [`ALL`].
/// `None` disables the access log, even for failed requests.
pub fn set(share: Option<u32>, addresses: Addresses) {
    SHARE.store(share.unwrap_or(OFF), Relaxed);
    ADDRESSES.store(addresses as u8, Relaxed);
}

/// Whether there is an access log.
#[inline]
pub(crate) fn is_on() -> bool {
    SHARE.load(Relaxed) != OFF
}

/// Whether a request that has ended gets a record.
#[inline]
pub(crate) fn should_log(failed: impl FnOnce() -> bool) -> bool {
    match SHARE.load(Relaxed) {
        ALL => true,
        OFF => false,
        share => failed() || fastrand::u32(..ALL) < share,
    }
}

#[inline]
fn shows_all() -> bool {
    ADDRESSES.load(Relaxed) == Addresses::Full as u8
}

/// The address as the log may show it.
#[inline]
pub(super) fn address(ip: IpAddr) -> Option<IpAddr> {
    if shows_all() { Some(ip) } else { network(ip) }
}

fn network(ip: IpAddr) -> Option<IpAddr> {
    if ADDRESSES.load(Relaxed) == Addresses::Hidden as u8 {
        return None;
    }
    Some(match ip.to_canonical() {
        IpAddr::V4(ip) => Ipv4Addr::from_bits(ip.to_bits() & (u32::MAX << 8)).into(),
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 80)).into(),
    })
}

/// A text about a request, without more of the client's address than the log may show.
pub(super) fn text(text: &str, client: Option<IpAddr>) -> Cow<'_, str> {
    if shows_all() {
        return text.into();
    }
    let Some(ip) = client else {
        return text.into();
    };
    let shown = network(ip).map_or_else(|| "-".to_owned(), |ip| ip.to_string());
    let address = ip.to_string();
    let mut out = String::new();
    let mut copied = 0;
    // `10.0.0.1` is also a part of `10.0.0.15` and of `110.0.0.1`.
    let is_digit = |c: char| c.is_digit(if ip.is_ipv4() { 10 } else { 16 });
    for (start, _) in text.match_indices(&address) {
        let end = start + address.len();
        if !text[..start].ends_with(is_digit) && !text[end..].starts_with(is_digit) {
            out.extend([&text[copied..start], &shown]);
            copied = end;
        }
    }
    (out + &text[copied..]).into()
}

/// Whether a field of an event has to pass [`field`]. The peers of the cluster are nodes, and not clients.
pub fn restricts(target: &str, name: &str) -> bool {
    matches!(name, "client" | "peer" | "ip")
        && !shows_all()
        && !target.starts_with("dgate::cluster")
}

/// The value of a field with an address, which may have a port or a prefix length. `None`: leave the field out.
pub fn field(value: &str) -> Option<String> {
    let bare = value.split('/').next().unwrap_or(value);
    let ip = bare
        .parse()
        .ok()
        .or_else(|| bare.parse().ok().map(|at: SocketAddr| at.ip()));
    match ip {
        Some(ip) => network(ip).map(|ip| ip.to_string()),
        None => Some(value.to_owned()),
    }
}
