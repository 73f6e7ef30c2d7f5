//! Expands a service's URLs into weighted targets by dividing each URL's weight among its IP
//! addresses or SRV records.

use super::lookup_results::{LookupResults, MAX_ENDPOINTS, SrvInstance};
use crate::metrics::SrvStatus;
use crate::target::Target;
use std::collections::HashSet;
use std::net::IpAddr;

/// All weights are multiplied by this number, which has many small divisors, so that they can be
/// divided evenly among addresses.
const WEIGHT_SCALE: u32 = 720;
/// The scale used with SRV records, which need more precision because they have weights of their
/// own.
const SRV_WEIGHT_SCALE: u32 = 720_720;

/// The first backup tier, which ranks after every possible SRV priority tier.
pub(super) const BACKUP_TIER: usize = MAX_ENDPOINTS;

/// A configured service URL with its weight and backup flag.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct EndpointUrl {
    pub(crate) target: Target,
    pub(crate) weight: u32,
    pub(crate) is_backup: bool,
}

impl EndpointUrl {
    fn first_tier(&self) -> usize {
        if self.is_backup { BACKUP_TIER } else { 0 }
    }
}

/// One endpoint's target, load balancing weight and priority tier.
pub(super) struct WeightedTarget<'a> {
    /// The configured URL from which the target was resolved.
    pub(super) url: &'a Target,
    pub(super) target: Target,
    pub(super) weight: u32,
    /// The weight of its URL or SRV record, before scaling.
    pub(super) declared_weight: u32,
    /// 0 for the first priority of an SRV name and for other URLs, 1 for the second priority, and
    /// so on. Backups count from [`BACKUP_TIER`].
    pub(super) tier: usize,
    pub(super) record: Option<SrvStatus>,
}

impl WeightedTarget<'_> {
    pub(super) fn is_backup(&self) -> bool {
        self.tier >= BACKUP_TIER
    }
}

/// Returns one weighted target per resolved IP address, or one for the URL itself if it is
/// unresolved.
pub(super) fn distribute<'a>(
    urls: &'a [EndpointUrl],
    lookup_results: &LookupResults,
) -> Vec<WeightedTarget<'a>> {
    let max_weight = urls.iter().map(|url| url.weight).fold(1, u32::max);
    let scale = if urls
        .iter()
        .any(|url| lookup_results.instances(&url.target).is_some())
    {
        SRV_WEIGHT_SCALE.min(u32::MAX / max_weight)
    } else if urls
        .iter()
        .any(|url| lookup_results.is_resolved(&url.target))
    {
        WEIGHT_SCALE
    } else {
        1
    };
    let mut weighted_targets = Vec::with_capacity(urls.len());
    for entry in urls
        .iter()
        .filter(|url| !lookup_results.awaits_srv_lookup(&url.target))
    {
        let url = &entry.target;
        let weight = entry.weight.saturating_mul(scale);
        let tier = entry.first_tier();
        let weighted_target = |target: Target, weight: u32| WeightedTarget {
            url,
            target,
            weight,
            tier,
            declared_weight: entry.weight,
            record: None,
        };
        match (lookup_results.instances(url), lookup_results.addresses(url)) {
            (Some(instances), _) => {
                weighted_targets.extend(distribute_among_records(url, weight, tier, instances));
            }
            // A TCP URL has no default port, so it is unusable without SRV records.
            (None, _) if url.is_tcp() && url.is_srv() => {}
            (None, Some(ips)) => {
                let weight_per_ip = scale_weight(weight, 1, ips.len() as u64);
                weighted_targets.extend(
                    targets_per_ip(url, ips)
                        .into_iter()
                        .map(|t| weighted_target(t, weight_per_ip)),
                );
            }
            (None, None) => weighted_targets.push(weighted_target(url.clone(), weight)),
        }
    }
    weighted_targets
}

/// Divides the URL's full weight among the records of each priority. A record with weight 0 gets a
/// minimal share unless all records of its priority have weight 0 (RFC 2782).
fn distribute_among_records<'a>(
    url: &'a Target,
    weight: u32,
    first_tier: usize,
    instances: &[SrvInstance],
) -> Vec<WeightedTarget<'a>> {
    // Consul lists an instance twice if it is registered twice.
    let mut seen_instances = HashSet::new();
    let instances: Vec<&SrvInstance> = instances
        .iter()
        .filter(|i| seen_instances.insert((i.port, i.addresses.clone())))
        .collect();
    let mut weighted_targets = Vec::new();
    let tiers = instances.chunk_by(|a, b| a.priority == b.priority);
    for (tier, peers) in (first_tier..).zip(tiers) {
        let sum: u64 = peers.iter().map(|i| u64::from(i.weight)).sum();
        for instance in peers {
            let (numerator, sum) = match sum {
                0 => (1, peers.len() as u64),
                _ => (u64::from(instance.weight), sum),
            };
            let targets = targets_per_ip(&url.for_srv_record(instance.port), &instance.addresses);
            let weight = scale_weight(weight, numerator, sum * targets.len() as u64);
            let remaining_slots = MAX_ENDPOINTS - weighted_targets.len();
            weighted_targets.extend(targets.into_iter().take(remaining_slots).map(|target| {
                WeightedTarget {
                    url,
                    target,
                    weight,
                    tier,
                    declared_weight: instance.weight.into(),
                    record: Some(SrvStatus {
                        name: url.host().into(),
                        priority: instance.priority,
                        weight: instance.weight,
                    }),
                }
            }));
        }
    }
    weighted_targets
}

/// Scales a weight by a fraction, without rounding a nonzero weight down to 0.
fn scale_weight(weight: u32, numerator: u64, denominator: u64) -> u32 {
    let scaled = u64::from(weight) * numerator / denominator.max(1);
    (scaled as u32).max(u32::from(weight > 0))
}

/// Creates one target per IP address, each with an address of the other family as its fallback.
fn targets_per_ip(url: &Target, ips: &[IpAddr]) -> Vec<Target> {
    let target = |(index, ip): (usize, &IpAddr)| {
        let fallback_ips: Vec<_> = ips
            .iter()
            .filter(|o| o.is_ipv4() != ip.is_ipv4())
            .copied()
            .collect();
        url.pinned(
            *ip,
            fallback_ips.get(index % fallback_ips.len().max(1)).copied(),
        )
    };
    ips.iter().enumerate().map(target).collect()
}
