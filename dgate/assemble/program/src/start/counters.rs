//! Connects to the Redis server configured in `counters`, which gateways use to share rate limits.

use dgate_core::quota::Quota;
use dgate_model::StartError;
use dgate_model::config::CountersConfig;
use std::path::Path;

/// Validates the settings and, if `quota` is given, connects it to Redis. `source` is the
/// configuration file's path, for error messages.
#[cfg(feature = "redis")]
pub(crate) fn set_up(
    config: &CountersConfig,
    base_dir: &Path,
    source: Option<&Path>,
    quota: Option<&Quota>,
) -> Result<(), StartError> {
    let server = dgate_counters::Server::from_config(config, base_dir, source)?;
    if let Some(quota) = quota {
        let store = dgate_counters::RedisStore::start(server);
        let store = store.map_err(StartError::io("counters"))?;
        let _ = quota.metering().remote.set(Box::new(store.clone()));
        quota.set_store(store);
    }
    Ok(())
}

#[cfg(not(feature = "redis"))]
pub(crate) fn set_up(
    _: &CountersConfig,
    _: &Path,
    source: Option<&Path>,
    _: Option<&Quota>,
) -> Result<(), StartError> {
    let detail =
        "`counters` needs the cargo feature `redis` of dgate: add it, or remove `counters`";
    Err(dgate_model::config::ConfigError::at(source, "/counters", detail).into())
}
