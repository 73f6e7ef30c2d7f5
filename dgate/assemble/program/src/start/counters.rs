//! Connects to the Redis server configured in `counters`, which gateways use to share rate limits
//! and broadcasts.

use dgate_model::StartError;
use dgate_model::config::CountersConfig;
use dgate_snapshot::Compiler;
use std::path::Path;

/// Validates the settings and, if `compiler` is given, connects its gateway to Redis. `source` is
/// the configuration file's path, for error messages.
#[cfg(feature = "redis")]
pub(crate) fn set_up(
    config: &CountersConfig,
    base_dir: &Path,
    source: Option<&Path>,
    compiler: Option<&Compiler>,
) -> Result<(), StartError> {
    let read_server = || dgate_counters::Server::from_config(config, base_dir, source);
    let server = read_server()?;
    if let Some(compiler) = compiler {
        // A cluster sets its own link later.
        let failing = compiler.plugin_host.conditions.flag();
        dgate_counters::link_broadcasts(compiler.broadcasts(), read_server()?, failing);
        let quota = &compiler.quota;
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
    _: Option<&Compiler>,
) -> Result<(), StartError> {
    let detail =
        "`counters` needs the cargo feature `redis` of dgate: add it, or remove `counters`";
    Err(dgate_model::config::ConfigError::at(source, "/counters", detail).into())
}
