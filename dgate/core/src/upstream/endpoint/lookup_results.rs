//! Resolves a service's host names and stores their IP addresses and SRV records. A failed or empty
//! lookup keeps the previous result.

use super::dns::{MAX_TTL, PRIVATE_TTL, is_private};
use crate::target::Target;
use crate::upstream::client::{LOOKUP_TIMEOUT, Resolve};
use crate::upstream::srv::SrvRecord;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// Maximum number of addresses per name.
pub(super) const MAX_ENDPOINTS: usize = 256;
/// How many SRV targets are resolved concurrently. Each lookup uses two sockets.
const MAX_CONCURRENT_LOOKUPS: usize = 32;

/// The latest lookup results, by host name.
#[derive(Clone, Default, PartialEq)]
pub(super) struct LookupResults {
    addresses: BTreeMap<Box<str>, Vec<IpAddr>>,
    /// The SRV names that were looked up. `None` if a name has never had records.
    instances: BTreeMap<Box<str>, Option<Vec<SrvInstance>>>,
}

/// An SRV record with its target's IP addresses. Instances sort by priority first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SrvInstance {
    pub(super) priority: u16,
    host: String,
    pub(super) port: u16,
    pub(super) weight: u16,
    pub(super) addresses: Vec<IpAddr>,
}

/// The result of the lookup for one URL.
pub(super) struct LookupOutcome {
    addresses: Option<Vec<IpAddr>>,
    instances: Option<Vec<SrvInstance>>,
    pub(super) ttl: Duration,
    /// Why the result is missing or partly stale.
    pub(super) failure: Option<String>,
}

impl LookupResults {
    pub(super) fn addresses(&self, url: &Target) -> Option<&[IpAddr]> {
        self.addresses.get(url.host()).map(Vec::as_slice)
    }

    pub(super) fn instances(&self, url: &Target) -> Option<&[SrvInstance]> {
        if !url.is_srv() {
            return None;
        }
        self.instances.get(url.host())?.as_deref()
    }

    /// Whether a lookup for this URL has ever had a result.
    pub(super) fn is_resolved(&self, url: &Target) -> bool {
        self.addresses(url).is_some() || self.instances(url).is_some()
    }

    /// Returns whether the URL is an SRV name that has not been looked up yet, so even its port is
    /// unknown.
    pub(super) fn awaits_srv_lookup(&self, url: &Target) -> bool {
        url.is_srv() && !self.instances.contains_key(url.host())
    }

    /// Removes the results for host names that are not in `urls`.
    pub(super) fn retain_hosts<'a>(&mut self, urls: impl Iterator<Item = &'a Target>) {
        let used: std::collections::HashSet<&str> = urls.map(Target::host).collect();
        self.addresses.retain(|host, _| used.contains(&**host));
        self.instances.retain(|host, _| used.contains(&**host));
    }

    /// Moves a lookup's addresses or SRV instances out of `outcome` and stores them.
    pub(super) fn update(&mut self, url: &Target, outcome: &mut LookupOutcome) {
        if let Some(addresses) = outcome.addresses.take() {
            self.addresses.insert(url.host().into(), addresses);
        }
        if url.is_srv() {
            let known = self.instances.entry(url.host().into()).or_default();
            if let Some(instances) = outcome.instances.take() {
                *known = Some(instances);
            }
        }
    }

    /// Resolves the URL's host. An SRV name that has never returned records is resolved as an
    /// ordinary host name if the scheme has a default port.
    pub(super) async fn look_up(&self, url: &Target, resolver: &dyn Resolve) -> LookupOutcome {
        if !url.is_srv() {
            return resolve_host(url.host(), resolver).await;
        }
        let previous = self.instances(url);
        let reason = match timeout(LOOKUP_TIMEOUT, resolver.srv(url.host())).await {
            Ok(Ok(records)) if !records.is_empty() => {
                return instances(records, previous, resolver).await;
            }
            Ok(Ok(_)) => "the name has no SRV records".to_owned(),
            Ok(Err(error)) => format!("SRV: {error}"),
            Err(_) => format!("SRV: {}", timeout_message()),
        };
        if previous.is_some() || url.is_tcp() {
            return LookupOutcome::failed(reason);
        }
        let mut outcome = resolve_host(url.host(), resolver).await;
        outcome.failure = outcome.failure.map(|other| format!("{reason}; {other}"));
        outcome
    }
}

impl LookupOutcome {
    fn failed(reason: String) -> Self {
        Self {
            addresses: None,
            instances: None,
            ttl: MAX_TTL,
            failure: Some(reason),
        }
    }
}

fn timeout_message() -> String {
    format!("no response within {LOOKUP_TIMEOUT:?}")
}

/// Looks up the addresses of a host.
async fn resolve_host(host: &str, resolver: &dyn Resolve) -> LookupOutcome {
    match timeout(LOOKUP_TIMEOUT, resolver.resolve(host)).await {
        Ok(Ok(resolved)) if !resolved.addresses.is_empty() => LookupOutcome {
            addresses: Some(normalize_addresses(resolved.addresses)),
            instances: None,
            ttl: resolved.ttl,
            failure: resolver.lookup_failure(host),
        },
        Ok(Ok(_)) => LookupOutcome::failed("the name has no address".to_owned()),
        Ok(Err(error)) => LookupOutcome::failed(error.to_string()),
        Err(_) => LookupOutcome::failed(timeout_message()),
    }
}

/// Returns the IP addresses of an SRV target, resolving it only if the SRV response did not include
/// them.
async fn resolve_srv_target(
    record: &SrvRecord,
    resolver: &dyn Resolve,
    deadline: Instant,
) -> LookupOutcome {
    if record.addresses.is_empty() {
        let outcome = timeout_at(deadline, resolve_host(&record.host, resolver)).await;
        return outcome.unwrap_or_else(|_| LookupOutcome::failed(timeout_message()));
    }
    LookupOutcome {
        addresses: Some(normalize_addresses(record.addresses.clone())),
        instances: None,
        ttl: if record.addresses.iter().any(is_private) {
            PRIVATE_TTL
        } else {
            MAX_TTL
        },
        failure: None,
    }
}

/// Resolves the targets of SRV records. A target that fails to resolve keeps its addresses from
/// `previous` and does not block the other targets.
async fn instances(
    mut records: Vec<SrvRecord>,
    previous: Option<&[SrvInstance]>,
    resolver: &dyn Resolve,
) -> LookupOutcome {
    records.retain(|record| record.host != "." && record.port != 0);
    if records.is_empty() {
        // Unlike an empty response, a target of "." explicitly declares the service unavailable
        // (RFC 2782).
        let reason = "the SRV record indicates that the service is not available";
        return LookupOutcome {
            instances: Some(Vec::new()),
            ..LookupOutcome::failed(reason.to_owned())
        };
    }
    // Servers shuffle the records, so sort them to make the truncation deterministic.
    records.sort_by(|a, b| (a.priority, &a.host, a.port).cmp(&(b.priority, &b.host, b.port)));
    records.truncate(MAX_ENDPOINTS);
    let mut all = Vec::new();
    let mut ttl = MAX_TTL;
    let mut failure = None;
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    for batch in records.chunks(MAX_CONCURRENT_LOOKUPS) {
        let lookups: Vec<_> = batch
            .iter()
            .map(|r| resolve_srv_target(r, resolver, deadline))
            .collect();
        for (record, outcome) in batch.iter().zip(join_all(lookups).await) {
            ttl = ttl.min(record.ttl).min(outcome.ttl);
            if let Some(reason) = outcome.failure {
                failure = Some(format!("host {} of an SRV record: {reason}", record.host));
            }
            let previous_instance = previous
                .unwrap_or_default()
                .iter()
                .find(|i| i.host == record.host);
            let addresses = outcome
                .addresses
                .or(previous_instance.map(|i| i.addresses.clone()));
            all.extend(addresses.map(|addresses| SrvInstance {
                priority: record.priority,
                host: record.host.clone(),
                port: record.port,
                weight: record.weight,
                addresses,
            }));
        }
    }
    all.sort();
    LookupOutcome {
        addresses: None,
        instances: (!all.is_empty() || previous.is_none()).then_some(all),
        ttl,
        failure,
    }
}

/// Sorts, deduplicates and limits the addresses, so that a reordered response is not treated as a
/// change.
fn normalize_addresses(mut addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    addresses.sort_unstable();
    addresses.dedup();
    addresses.truncate(MAX_ENDPOINTS);
    addresses
}
