//! Tracks clients that poll `/readyz`, such as load balancers. They keep sending traffic until they
//! receive a 503, so graceful shutdown waits for their next poll.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// A client counts as a poller if it received two 200 responses within this window.
const WINDOW: Duration = Duration::from_secs(15);
/// Polls closer together than this count as one, to exclude scripts that wait for startup.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of tracked IP addresses, because the endpoint is public.
const MAX_CLIENTS: usize = 1024;

#[derive(Default)]
pub(super) struct ReadinessPollers(Mutex<HashMap<IpAddr, Client>>);

struct Client {
    /// When the client's most recent counted 200 response was sent.
    last: Instant,
    previous: Option<Instant>,
    /// Whether the client's last response was 200.
    sends_traffic: bool,
}

impl Client {
    fn is_polling(&self, at: Instant) -> bool {
        self.previous
            .is_some_and(|previous| at - previous <= WINDOW)
    }
}

impl ReadinessPollers {
    /// Records a `/readyz` response.
    pub(super) fn record(&self, address: IpAddr, is_ready: bool, now: Instant) {
        let address = address.to_canonical();
        let mut clients = self.0.lock();
        if let Some(client) = clients.get_mut(&address) {
            client.sends_traffic = is_ready;
            if is_ready && now - client.last >= MIN_POLL_INTERVAL {
                client.previous = Some(client.last);
                client.last = now;
            }
            return;
        }
        if !is_ready {
            return;
        }
        if clients.len() >= MAX_CLIENTS {
            let inactive = clients.iter().filter(|(_, client)| !client.is_polling(now));
            let oldest = inactive.min_by_key(|(_, client)| client.last);
            let Some(oldest) = oldest.map(|(address, _)| *address) else {
                return;
            };
            clients.remove(&oldest);
        }
        let client = Client {
            last: now,
            previous: None,
            sends_traffic: true,
        };
        clients.insert(address, client);
    }

    /// Counts the pollers that were active at `at` and still consider the gateway ready.
    pub(super) fn count_sending_traffic(&self, at: Instant) -> usize {
        let clients = self.0.lock();
        clients
            .values()
            .filter(|client| client.sends_traffic && client.is_polling(at))
            .count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_only_regular_pollers() {
        let start = Instant::now();
        let address = IpAddr::from([10, 0, 0, 1]);
        let at = |millis| start + Duration::from_millis(millis);
        for (poll_times, end, expected) in [
            (&[0][..], 1000, 0),
            (&[0, 200, 400], 1000, 0),
            (&[0, 200, 400, 600], 1000, 1),
            (&[0, 10_000], 14_000, 1),
            (&[0, 10_000], 16_000, 0),
            (&[0, 30_000, 60_000], 60_001, 0),
        ] {
            let pollers = ReadinessPollers::default();
            for time in poll_times {
                pollers.record(address, true, at(*time));
            }
            assert_eq!(
                pollers.count_sending_traffic(at(end)),
                expected,
                "{poll_times:?}"
            );
            pollers.record(address, false, at(end));
            assert_eq!(pollers.count_sending_traffic(at(end)), 0);
        }
    }

    #[test]
    fn many_addresses_do_not_displace_a_poller() {
        let start = Instant::now();
        let pollers = ReadinessPollers::default();
        let balancer = IpAddr::from([10, 0, 0, 1]);
        let now = start + MIN_POLL_INTERVAL;
        pollers.record(balancer, true, start);
        pollers.record(balancer, true, now);
        for number in 0..2 * MAX_CLIENTS as u32 {
            pollers.record(
                IpAddr::from(number.to_be_bytes()),
                true,
                now + MIN_POLL_INTERVAL,
            );
        }
        assert_eq!(pollers.0.lock().len(), MAX_CLIENTS);
        assert_eq!(pollers.count_sending_traffic(now), 1);
    }
}
