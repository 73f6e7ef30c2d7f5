//! Implements `zone`, which lets plugin entries in a namespace share one [`Limiter`] if their
//! settings match. The old configuration stays alive while a new one is compiled, so counts survive
//! any change that keeps an entry in the zone.

use crate::{Limiter, RateLimitConfig, Scope};
use dgate_core::handover::Handover;
use dgate_core::{FieldError, Setup};
use http::StatusCode;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// This node's zone limiters, keyed by namespace and zone identifier. Only configuration changes
/// take the lock.
#[derive(Debug, Default)]
pub(crate) struct Zones(Mutex<HashMap<(String, String), Weak<Limiter>>>);

/// Returns a zone's limiter, creating it if necessary.
pub(crate) fn limiter(
    zone: &str,
    config: &RateLimitConfig,
    status: StatusCode,
    setup: &Setup,
) -> Result<Arc<Limiter>, FieldError> {
    let zones = setup
        .shared(|| Ok(Zones::default()))
        .map_err(|error| FieldError::new("/zone", error.to_string()))?;
    let mut setup = setup.clone();
    setup.place = place(zone, config);
    // Do not link the rollout's versions, because other routes may keep using the live limiter
    // afterwards.
    setup.handover = Handover::default();
    let key = (setup.namespace.clone(), setup.place.clone());
    let mut limiters = zones.0.lock();
    if let Some(known) = limiters.get(&key).and_then(Weak::upgrade) {
        return Ok(known);
    }
    if limiters.len() == limiters.capacity() {
        limiters.retain(|_, limiter| limiter.strong_count() > 0);
    }
    let limiter = Limiter::new(config, status, &setup, Some(zones.clone()))?;
    limiters.insert(key, Arc::downgrade(&limiter));
    Ok(limiter)
}

/// Identifies a zone and its settings. The result is part of cluster bucket names, so it must not
/// change between releases.
pub(crate) fn place(zone: &str, config: &RateLimitConfig) -> String {
    let RateLimitConfig {
        by,
        limit,
        status,
        legacy_headers,
        ..
    } = config;
    let burst = config.burst.unwrap_or(*limit);
    let window = config.window.as_nanos();
    let in_cluster = config.scope == Scope::Cluster;
    let limit_from = config.limit_from.as_deref().unwrap_or_default();
    let trial = config.unenforced_suffix();
    format!(
        "zone/{zone} {by} {limit} {burst} {window} {in_cluster} {status} {legacy_headers} {limit_from}{trial}"
    )
}
