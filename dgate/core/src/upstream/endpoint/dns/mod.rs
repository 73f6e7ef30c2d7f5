//! A DNS resolver that follows the system configuration, with one cache for all upstreams and for
//! `fetch` in modules.
//!
//! IPv4 and IPv6 addresses are requested at the same time. If one family has arrived, the other
//! gets only a short additional time ([RFC 8305
//! §3](https://www.rfc-editor.org/rfc/rfc8305#section-3)). If a family cannot be resolved, its
//! previous addresses stay in use. Concurrent requests for a name share one lookup.

mod files;
mod lookup;
mod resolvers;
mod servers;

pub use resolvers::Resolvers;

use crate::body::{BoxError, BoxFuture};
use crate::upstream::client::{LOOKUP_TIMEOUT, Resolve, Resolved};
use crate::upstream::srv::SrvRecord;
use crate::values::backoff::ExponentialBackoff;
use files::{FileStamp, SystemFiles};
use hickory_resolver::proto::rr::Name;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Lower bound for the lifetime of a DNS response.
pub(super) const MIN_TTL: Duration = Duration::from_secs(1);
/// Upper bound for the lifetime of a DNS response. Docker's DNS server returns 600 s for
/// containers, although a recreated container may have a new address at any time.
pub(super) const MAX_TTL: Duration = Duration::from_secs(60);
/// The delay before a failed lookup is retried.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How long to wait for the second address family after the first has resolved (RFC 8305 §8).
const RESOLUTION_DELAY: Duration = Duration::from_millis(50);
/// How long a caller waits for a refresh before it uses stale addresses.
const STALE_AFTER: Duration = Duration::from_secs(2);
/// The maximum TTL reported to callers. It is short so that changes to `/etc/hosts` and
/// `/etc/resolv.conf` are detected. Most repeated lookups are cache hits.
const MAX_REPORTED_TTL: Duration = Duration::from_secs(5);
/// The maximum TTL of a negative result. Negative caching matters because each failed lookup takes
/// ten queries in a Kubernetes pod.
const MAX_NEGATIVE_TTL: Duration = Duration::from_secs(5);
const NEGATIVE_TTL_BACKOFF: ExponentialBackoff =
    ExponentialBackoff::new(RETRY_DELAY, MAX_NEGATIVE_TTL);
/// The maximum TTL of private IP addresses. Two restarted containers can swap addresses without any
/// connection failure that would trigger a lookup.
pub(super) const PRIVATE_TTL: Duration = Duration::from_secs(5);
/// Maximum number of names in the cache, because modules may request any name.
const MAX_NAMES: usize = 1024;

/// The default caching resolver.
#[derive(Default)]
pub(crate) struct SystemResolver {
    entries: Mutex<HashMap<Box<str>, Arc<CacheEntry>>>,
    files: SystemFiles,
}

impl SystemResolver {
    /// Returns the process-wide resolver.
    pub(crate) fn shared() -> Arc<dyn Resolve> {
        static SHARED: LazyLock<Arc<SystemResolver>> = LazyLock::new(Arc::default);
        SHARED.clone()
    }

    /// Creates a resolver with its own cache that queries `servers` and ignores `/etc/resolv.conf`.
    fn with_servers(servers: &[SocketAddr]) -> Self {
        Self {
            entries: Mutex::default(),
            files: SystemFiles::with_servers(servers),
        }
    }

    fn entry(&self, host: &str) -> Arc<CacheEntry> {
        let mut entries = self.entries.lock();
        if let Some(cached) = entries.get(host) {
            return cached.clone();
        }
        if entries.len() >= MAX_NAMES {
            let now = Instant::now();
            entries.retain(|_, entry| entry.state.lock().is_needed(now));
            // All entries are in use, so evict an arbitrary one. It is looked up again when needed.
            if entries.len() >= MAX_NAMES
                && let Some(evicted) = entries.keys().next().cloned()
            {
                entries.remove(&evicted);
            }
        }
        let entry = Arc::<CacheEntry>::default();
        entries.insert(host.into(), entry.clone());
        entry
    }
}

impl Resolve for SystemResolver {
    fn resolve(&self, host: &str) -> BoxFuture<Result<Resolved, BoxError>> {
        let entry = self.entry(host);
        let stamp = self.files.stamp();
        let begun = entry.state.lock().begin_if_due(stamp);
        if let Some(since) = begun {
            let running = RunningLookup {
                entry: entry.clone(),
                since,
            };
            let files = self.files.clone();
            let host = host.to_owned();
            // The lookup runs in its own task, so that its result is kept even if the caller is
            // dropped.
            tokio::spawn(async move {
                let system_config = files.load(stamp).await;
                lookup::look_up(&system_config, &host, &running.entry).await;
            });
        }
        Box::pin(async move {
            loop {
                let mut updated = std::pin::pin!(entry.updated.notified());
                updated.as_mut().enable();
                let wait = match entry.state.lock().try_result() {
                    Ok(result) => return result,
                    Err(until) => until,
                };
                tokio::select! {
                    () = updated => {}
                    () = tokio::time::sleep_until(wait) => {}
                }
            }
        })
    }

    fn outdated(&self, host: &str) {
        let cached = self.entries.lock().get(host).cloned();
        if let Some(cached) = cached {
            cached.state.lock().expire();
        }
    }

    fn lookup_failure(&self, host: &str) -> Option<String> {
        let cached = self.entries.lock().get(host).cloned()?;
        let state = cached.state.lock();
        if !state.is_stale {
            return None;
        }
        state.error.clone()
    }

    fn txt(&self, name: &str) -> BoxFuture<Result<Vec<Vec<String>>, BoxError>> {
        let files = self.files.clone();
        let name = name.to_owned();
        Box::pin(async move {
            let system_config = files.load(files.stamp()).await;
            lookup::txt(&system_config, &name).await
        })
    }

    // There is no cache, because services and database drivers keep the records themselves.
    fn srv(&self, name: &str) -> BoxFuture<Result<Vec<SrvRecord>, BoxError>> {
        let files = self.files.clone();
        let name = name.to_owned();
        Box::pin(async move {
            let system_config = files.load(files.stamp()).await;
            lookup::srv(&system_config, &name).await
        })
    }
}

pub(super) fn is_private(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private() || address.is_loopback(),
        IpAddr::V6(address) => address.is_unique_local() || address.is_loopback(),
    }
}

/// The address family as an index.
#[derive(Clone, Copy)]
enum Family {
    V4,
    V6,
}

/// The lookup result for one address family.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Records {
    /// Addresses and their lifetime.
    Addresses(Vec<IpAddr>, Duration),
    /// The name has no addresses of this family.
    Empty,
    Failed(String),
}

/// The cache entry of a name.
#[derive(Default)]
struct CacheEntry {
    state: Mutex<LookupState>,
    updated: Notify,
}

#[derive(Default)]
struct LookupState {
    /// The most recent IP addresses, indexed by `Family`.
    cached: [Vec<IpAddr>; 2],
    /// The fully qualified name for which DNS returned `cached`. `None` for other sources, such as
    /// the hosts file.
    source: Option<Name>,
    /// The start of the current lookup, if there is one.
    running_since: Option<Instant>,
    /// The time at which this lookup found its first addresses.
    first_found: Option<Instant>,
    last_lookup: Option<FinishedLookup>,
    stamp: FileStamp,
    error: Option<String>,
    /// Whether the last lookup has failed for a family that has earlier addresses.
    is_stale: bool,
    /// The number of consecutive lookups that returned no address.
    misses: u32,
}

#[derive(Clone, Copy)]
struct FinishedLookup {
    begun: Instant,
    valid_until: Instant,
}

impl CacheEntry {
    /// Whether the lookup has failed for a family that has earlier addresses.
    fn keeps_addresses(&self, records: &[Records; 2]) -> bool {
        let state = self.state.lock();
        let mut families = state.cached.iter().zip(records);
        families
            .any(|(cached, records)| !cached.is_empty() && matches!(records, Records::Failed(_)))
    }

    /// Whether DNS returned the cached addresses for `fqdn`.
    fn has_source(&self, fqdn: &Name) -> bool {
        self.state.lock().source.as_ref() == Some(fqdn)
    }

    /// Discards the cached addresses if they came from DNS.
    fn discard_dns_addresses(&self) {
        self.state.lock().set_source(None);
    }

    /// Stores the addresses of one family of `fqdn`. The other one may take longer.
    fn add(&self, fqdn: &Name, family: Family, addresses: Vec<IpAddr>) {
        let mut state = self.state.lock();
        state.set_source(Some(fqdn));
        state.cached[family as usize] = addresses;
        state.first_found.get_or_insert_with(Instant::now);
        drop(state);
        self.updated.notify_waiters();
    }

    /// Completes a lookup with the results of both families.
    fn complete_lookup(&self, records: [Records; 2]) {
        let is_stale = self.keeps_addresses(&records);
        let mut state = self.state.lock();
        state.is_stale = is_stale;
        let mut ttl = MAX_TTL;
        let mut error = None;
        let has_addresses = records
            .iter()
            .any(|records| matches!(records, Records::Addresses(..)));
        for (cached, records) in state.cached.iter_mut().zip(records) {
            match records {
                Records::Addresses(addresses, lifetime) => {
                    if addresses.iter().any(is_private) {
                        ttl = ttl.min(PRIVATE_TTL);
                    }
                    *cached = addresses;
                    ttl = ttl.min(lifetime);
                }
                Records::Empty => cached.clear(),
                Records::Failed(reason) => {
                    ttl = ttl.min(RETRY_DELAY);
                    error = Some(reason);
                }
            }
        }
        if has_addresses {
            state.misses = 0;
        } else {
            ttl = NEGATIVE_TTL_BACKOFF.delay(state.misses);
            state.misses += 1;
        }
        state.error = error;
        let now = Instant::now();
        let begun = state.running_since.take().unwrap_or(now);
        let valid_until = now + ttl.max(MIN_TTL);
        state.last_lookup = Some(FinishedLookup { begun, valid_until });
        drop(state);
        self.updated.notify_waiters();
    }
}

impl LookupState {
    /// Discards the addresses of any other source, because they may belong to a different server.
    fn set_source(&mut self, source: Option<&Name>) {
        if self.source.as_ref() != source {
            self.source = source.cloned();
            self.cached = Default::default();
        }
    }

    /// Marks a lookup as running if one is due and returns its start time. The caller must then
    /// perform the lookup.
    fn begin_if_due(&mut self, stamp: FileStamp) -> Option<Instant> {
        let now = Instant::now();
        let is_valid = self.is_fresh(now) && self.stamp == stamp;
        if is_valid || self.running_since.is_some() {
            return None;
        }
        self.running_since = Some(now);
        self.first_found = None;
        self.stamp = stamp;
        Some(now)
    }

    /// Returns the result if it is ready, or `Err` with the deadline until which the caller should
    /// wait for an update.
    fn try_result(&self) -> Result<Result<Resolved, BoxError>, Instant> {
        let now = Instant::now();
        // List IPv6 first, as RFC 6724 does when both families are routable. If one is not, the
        // other is tried immediately.
        let addresses: Vec<IpAddr> = self.cached.iter().rev().flatten().copied().collect();
        // Callers do not wait repeatedly for a name that was missing a moment ago.
        let missing = self.misses > 0
            && self
                .last_lookup
                .is_some_and(|last| now < last.valid_until + MAX_NEGATIVE_TTL);
        let lifetime = match (self.running_since, self.last_lookup) {
            (Some(since), _) => {
                let until = match self.first_found {
                    Some(first_found) => first_found + RESOLUTION_DELAY,
                    None if missing => now,
                    None if addresses.is_empty() => since + LOOKUP_TIMEOUT,
                    None => since + STALE_AFTER,
                };
                if now < until {
                    return Err(until);
                }
                MIN_TTL
            }
            (None, Some(last)) => last
                .valid_until
                .saturating_duration_since(now)
                .min(MAX_REPORTED_TTL),
            (None, None) => MIN_TTL,
        };
        if !addresses.is_empty() {
            return Ok(Ok(Resolved {
                addresses,
                ttl: lifetime,
            }));
        }
        Ok(Err(match &self.error {
            _ if self.running_since.is_some() && !missing => {
                format!("no response from DNS within {LOOKUP_TIMEOUT:?}").into()
            }
            Some(error) => error.clone().into(),
            None => "the name has no address".into(),
        }))
    }

    /// Reduces the lifetime of the addresses to its minimum.
    fn expire(&mut self) {
        if self.cached.iter().any(|cached| !cached.is_empty())
            && let Some(last) = &mut self.last_lookup
        {
            last.valid_until = last.valid_until.min(last.begun + MIN_TTL);
        }
    }

    fn is_needed(&self, now: Instant) -> bool {
        self.running_since.is_some() || self.is_fresh(now)
    }

    fn is_fresh(&self, now: Instant) -> bool {
        self.last_lookup.is_some_and(|last| now < last.valid_until)
    }
}

/// Clears the running state on drop, so that the next caller starts a new lookup if a runtime
/// shutdown cancels this one.
struct RunningLookup {
    entry: Arc<CacheEntry>,
    since: Instant,
}

impl Drop for RunningLookup {
    fn drop(&mut self) {
        let mut state = self.entry.state.lock();
        if state.running_since == Some(self.since) {
            state.running_since = None;
            drop(state);
            self.entry.updated.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    const V4: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    const V6: IpAddr = IpAddr::V6(std::net::Ipv6Addr::LOCALHOST);
    const HOUR: Duration = Duration::from_secs(3600);

    /// A name with a running lookup.
    fn running_lookup() -> CacheEntry {
        let entry = CacheEntry::default();
        assert!(
            entry
                .state
                .lock()
                .begin_if_due(FileStamp::default())
                .is_some()
        );
        entry
    }

    /// The addresses that a caller gets now. `None` if it should wait.
    fn current_addresses(entry: &CacheEntry) -> Option<Vec<IpAddr>> {
        let result = entry.state.lock().try_result().ok()?;
        Some(result.map(|found| found.addresses).unwrap_or_default())
    }

    fn failed() -> Records {
        Records::Failed("SERVFAIL".to_owned())
    }

    #[tokio::test(start_paused = true)]
    async fn one_address_family_waits_briefly_for_the_other() {
        let entry = running_lookup();
        let fqdn = Name::from_str_relaxed("shop.test.").unwrap();
        assert_eq!(current_addresses(&entry), None);
        entry.add(&fqdn, Family::V4, vec![V4]);
        assert_eq!(current_addresses(&entry), None);
        advance(RESOLUTION_DELAY).await;
        assert_eq!(current_addresses(&entry), Some(vec![V4]));
        entry.add(&fqdn, Family::V6, vec![V6]);
        assert_eq!(current_addresses(&entry), Some(vec![V6, V4]));
    }

    #[tokio::test(start_paused = true)]
    async fn each_address_family_keeps_its_last_addresses_on_failure() {
        let entry = running_lookup();
        let found = |ip| Records::Addresses(vec![ip], HOUR);
        entry.complete_lookup([found(V4), found(V6)]);
        advance(PRIVATE_TTL - Duration::from_secs(1)).await;
        assert!(
            entry
                .state
                .lock()
                .begin_if_due(FileStamp::default())
                .is_none()
        );
        advance(Duration::from_secs(1)).await;
        assert!(
            entry
                .state
                .lock()
                .begin_if_due(FileStamp::default())
                .is_some()
        );
        entry.complete_lookup([failed(), found(V6)]);
        assert_eq!(current_addresses(&entry), Some(vec![V6, V4]));
        // The family that failed is requested again soon.
        advance(RETRY_DELAY).await;
        assert!(
            entry
                .state
                .lock()
                .begin_if_due(FileStamp::default())
                .is_some()
        );
        entry.complete_lookup([found(V4), Records::Empty]);
        assert_eq!(current_addresses(&entry), Some(vec![V4]));
    }

    #[tokio::test(start_paused = true)]
    async fn keeps_public_addresses_for_a_minute_and_private_ones_for_seconds() {
        for (address, seconds) in [("203.0.113.7", 60), ("172.18.0.2", 5), ("fd00::2", 5)] {
            let entry = running_lookup();
            let addresses = address.parse().into_iter().collect();
            entry.complete_lookup([Records::Addresses(addresses, HOUR), Records::Empty]);
            advance(Duration::from_secs(seconds - 1)).await;
            assert!(
                entry
                    .state
                    .lock()
                    .begin_if_due(FileStamp::default())
                    .is_none()
            );
            advance(Duration::from_secs(1)).await;
            assert!(
                entry
                    .state
                    .lock()
                    .begin_if_due(FileStamp::default())
                    .is_some()
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_of_the_unused_family_does_not_end_the_search() {
        let entry = running_lookup();
        entry.complete_lookup([Records::Addresses(vec![V4], HOUR), failed()]);
        assert!(!entry.keeps_addresses(&[Records::Empty, failed()]));
        assert!(entry.keeps_addresses(&[failed(), Records::Empty]));
    }

    #[tokio::test(start_paused = true)]
    async fn uses_old_addresses_while_dns_does_not_respond() {
        let entry = running_lookup();
        entry.complete_lookup([Records::Addresses(vec![V4], HOUR), Records::Empty]);
        entry.state.lock().expire();
        advance(MIN_TTL).await;
        assert!(
            entry
                .state
                .lock()
                .begin_if_due(FileStamp::default())
                .is_some()
        );
        assert_eq!(current_addresses(&entry), None);
        advance(STALE_AFTER).await;
        assert_eq!(current_addresses(&entry), Some(vec![V4]));
    }

    #[tokio::test(start_paused = true)]
    async fn limits_lookups_of_missing_names() {
        let entry = running_lookup();
        entry.complete_lookup([Records::Empty, Records::Empty]);
        for _ in 0..10 {
            entry.state.lock().expire();
            assert_eq!(current_addresses(&entry), Some(Vec::new()));
            assert!(
                entry
                    .state
                    .lock()
                    .begin_if_due(FileStamp::default())
                    .is_none()
            );
        }
        for wait in [
            RETRY_DELAY,
            2 * RETRY_DELAY,
            MAX_NEGATIVE_TTL,
            MAX_NEGATIVE_TTL,
        ] {
            advance(wait - Duration::from_millis(1)).await;
            assert!(
                entry
                    .state
                    .lock()
                    .begin_if_due(FileStamp::default())
                    .is_none()
            );
            advance(Duration::from_millis(1)).await;
            assert!(
                entry
                    .state
                    .lock()
                    .begin_if_due(FileStamp::default())
                    .is_some()
            );
            // Callers get the cached negative result without waiting for the lookup.
            assert_eq!(current_addresses(&entry), Some(Vec::new()));
            entry.complete_lookup([Records::Empty, Records::Empty]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn changed_files_trigger_a_new_lookup() {
        let entry = running_lookup();
        entry.complete_lookup([Records::Addresses(vec![V4], HOUR), Records::Empty]);
        let other = [Some((std::time::SystemTime::UNIX_EPOCH, 7)), None];
        assert!(entry.state.lock().begin_if_due(other).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn an_aborted_lookup_lets_others_start_one() {
        let entry = Arc::<CacheEntry>::default();
        let since = entry.state.lock().begin_if_due(FileStamp::default());
        drop(RunningLookup {
            entry: entry.clone(),
            since: since.expect("no lookup is running"),
        });
        assert!(
            entry
                .state
                .lock()
                .begin_if_due(FileStamp::default())
                .is_some()
        );
    }

    #[tokio::test]
    async fn resolves_localhost() {
        let found = SystemResolver::shared().resolve("localhost").await;
        let found = found.expect("an answer").addresses;
        assert!(found.iter().all(IpAddr::is_loopback) && !found.is_empty());
    }
}
