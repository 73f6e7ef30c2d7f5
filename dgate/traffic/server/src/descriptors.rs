//! Raises the open file limit, and calculates how much of it client connections may use.
//!
//! The rest is reserved for upstreams, health checks, storage and the Admin API, which must keep
//! working when the proxy is at its connection limit.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The highest soft limit that the gateway sets. Containers often have a hard limit of 2³⁰, and
/// child processes such as `dns_hook` inherit the limit. Some of them close every possible
/// descriptor, which then takes minutes.
const MAX_SOFT_LIMIT: u64 = 1 << 20;
/// `OPEN_MAX` of macOS, which may reject a higher limit although its hard limit is "unlimited".
const OPEN_MAX: u64 = 10_240;
/// Descriptors reserved for standard streams, storage, the Admin API and its clients.
const RESERVED_FOR_PROCESS: usize = 32;
/// Descriptors reserved for each worker's runtime and listeners.
const RESERVED_PER_WORKER: usize = 8;
/// Up to this many clients, one upstream descriptor is reserved per client. Beyond that, most
/// clients are assumed to be idle.
const MAX_PAIRED_CLIENTS: usize = 4096;

/// Whether the gateway manages the open file limit. An embedding application may manage it instead.
static MANAGED: AtomicBool = AtomicBool::new(false);

/// Raises the soft open file limit to the hard limit, and restricts each listener to its share.
/// Call this before starting listeners.
pub fn raise_descriptor_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    MANAGED.store(true, Relaxed);
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let mut target = maximum.map_or(MAX_SOFT_LIMIT, |hard| hard.min(MAX_SOFT_LIMIT));
    while current.is_some_and(|soft| soft < target) {
        let current = Some(target);
        if setrlimit(Resource::Nofile, Rlimit { current, maximum }).is_ok() {
            return;
        }
        // If all attempts fail, the server reports the low limit.
        target = match target / 2 {
            half if target > OPEN_MAX => half.max(OPEN_MAX),
            half => half,
        };
    }
}

/// The soft limit, if there is one and the gateway manages it.
fn limit() -> Option<usize> {
    let soft = rustix::process::getrlimit(rustix::process::Resource::Nofile).current?;
    if !MANAGED.load(Relaxed) {
        return None;
    }
    usize::try_from(soft).ok()
}

/// The number of client connections that the current limit allows.
pub(super) fn for_clients(workers: usize) -> Option<usize> {
    limit().map(|limit| client_share(limit, workers))
}

/// Returns the connection limit for `admin.status_listen`: one sixteenth of the open file limit,
/// but at least 32.
pub fn status_connections() -> Option<usize> {
    limit().map(|limit| (limit / 16).max(32))
}

/// Returns the descriptors available to clients after reserving some for the process, and between a
/// quarter and half of the rest for upstream connections.
fn client_share(limit: usize, workers: usize) -> usize {
    let reserved = RESERVED_FOR_PROCESS + RESERVED_PER_WORKER * workers;
    let free = limit.saturating_sub(reserved).max(limit / 4);
    let for_upstreams = (free / 2).min(MAX_PAIRED_CLIENTS).max(free / 4);
    (free - for_upstreams).max(1)
}

#[cfg(test)]
mod tests {
    use super::client_share;

    #[test]
    fn clients_get_between_half_and_three_quarters() {
        assert_eq!(client_share(1024, 4), 480);
        assert_eq!(client_share(65_536, 4), 49_104);
        assert_eq!(client_share(256, 64), 32);
        assert_eq!(client_share(0, 1), 1);
    }
}
