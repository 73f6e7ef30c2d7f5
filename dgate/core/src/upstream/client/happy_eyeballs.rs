//! Happy Eyeballs ([RFC 8305](https://www.rfc-editor.org/rfc/rfc8305)): connects to several
//! addresses in parallel, so that an unreachable address family causes a short delay rather than a
//! connect timeout.

use futures_util::stream::{FuturesUnordered, StreamExt};
use std::io;
use std::net::IpAddr;
use std::time::Duration;
use tokio::net::TcpStream;

/// The delay between the starts of connection attempts (RFC 8305 §5).
const DELAY: Duration = Duration::from_millis(250);

/// Alternates IPv4 and IPv6 addresses, starting with the first address's family (RFC 8305 §4).
pub(super) fn interleaved(addresses: impl Iterator<Item = IpAddr>) -> Vec<IpAddr> {
    let all: Vec<IpAddr> = addresses.collect();
    let Some(first) = all.first() else {
        return all;
    };
    let (mut first_family, mut other_family): (Vec<_>, Vec<_>) =
        all.iter().partition(|ip| ip.is_ipv4() == first.is_ipv4());
    first_family.dedup();
    other_family.dedup();
    let longest = first_family.len().max(other_family.len());
    let turns = (0..longest).flat_map(|at| [first_family.get(at), other_family.get(at)]);
    turns.flatten().copied().collect()
}

/// Returns the first successful connection. Each attempt starts when an earlier one fails, or after
/// a short delay.
///
/// # Errors
/// The last error, if all addresses have failed.
pub(super) async fn race(
    addresses: impl IntoIterator<Item = IpAddr>,
    port: u16,
) -> io::Result<TcpStream> {
    let mut untried = addresses.into_iter();
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    let mut connecting = FuturesUnordered::new();
    loop {
        let next = untried.next();
        connecting.extend(next.map(|ip| TcpStream::connect((ip, port))));
        let delay = async {
            if next.is_some() && untried.size_hint().1 != Some(0) {
                tokio::time::sleep(DELAY).await
            } else {
                std::future::pending().await
            }
        };
        tokio::select! {
            result = connecting.next() => match result {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(error)) => last_error = error,
                None => return Err(last_error),
            },
            () = delay => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{Ipv4Addr, Ipv6Addr};

    #[test]
    fn alternates_address_families() {
        let v4 = |n| IpAddr::from([10, 0, 0, n]);
        let v6 = |n| IpAddr::from(Ipv6Addr::from(n));
        let all = [v6(1), v6(2), v6(3), v4(1)];
        assert_eq!(interleaved(all.into_iter()), [v6(1), v4(1), v6(2), v6(3)]);
        assert!(interleaved(std::iter::empty()).is_empty());
    }

    #[tokio::test]
    async fn tries_the_next_address_after_a_refusal() {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let port = listener.local_addr().expect("just bound").port();
        // 127.0.0.2 is also a loopback address, and nothing listens there.
        let refusing = IpAddr::from([127, 0, 0, 2]);
        let good = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let stream = race([refusing, good], port).await.expect("a connection");
        assert_eq!(stream.peer_addr().expect("connected").ip(), good);
        assert!(race([refusing], port).await.is_err());
        assert!(race([], port).await.is_err());
    }
}
