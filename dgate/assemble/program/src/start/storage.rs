//! Opens a gateway's on-disk or in-memory storage from its configuration.

use dgate_control::Ledger;
use dgate_model::StartError;
use dgate_model::config::{Environment, StorageConfig};
use std::path::Path;
use std::sync::Arc;

const LOG_TARGET: &str = "dgate::gateway::storage";

/// Opens the configured storage, relative to `base_dir`. Without a configuration, everything is in
/// memory.
pub(crate) fn open(
    config: Option<&StorageConfig>,
    base_dir: &Path,
) -> Result<Arc<Ledger>, StartError> {
    let ledger = match config {
        None => in_memory()?,
        Some(config) => on_disk(config, base_dir)?,
    };
    Ok(Arc::new(ledger))
}

/// Opens a scratch copy of the storage that another process is using. Returns `None` if none is.
#[cfg(all(feature = "cli", feature = "sled"))]
pub(super) fn open_scratch(
    config: &StorageConfig,
    base_dir: &Path,
) -> Result<Option<Arc<Ledger>>, StartError> {
    let store = dgate_store::open_scratch(&base_dir.join(&config.path));
    let Some(store) = store.map_err(|error| StartError::Storage(error.to_string()))? else {
        return Ok(None);
    };
    let ledger = load_ledger(store, config, base_dir, key_from_environment()?)?;
    Ok(Some(Arc::new(ledger)))
}

#[cfg(all(feature = "cli", not(feature = "sled")))]
pub(super) fn open_scratch(
    config: &StorageConfig,
    base_dir: &Path,
) -> Result<Option<Arc<Ledger>>, StartError> {
    on_disk(config, base_dir).map(|ledger| Some(Arc::new(ledger)))
}

fn in_memory() -> Result<Ledger, StartError> {
    let ledger = match state_key_from_environment().map_err(StartError::Storage)? {
        Some(key) => Ledger::in_memory_with_key(key),
        None => Ledger::in_memory(),
    };
    ledger.map_err(|e| StartError::Storage(e.to_string()))
}

/// Returns the key that replicas without storage share.
fn state_key_from_environment() -> Result<Option<[u8; 32]>, String> {
    let variable = Environment::from_env().value("DGATE_SECRET_KEY");
    let variable = variable.map_err(|error| error.to_string())?;
    let variable = variable.filter(|text| !text.trim().is_empty());
    variable.as_deref().map(derive_state_key).transpose()
}

#[cfg(feature = "seal")]
fn derive_state_key(variable: &str) -> Result<[u8; 32], String> {
    dgate_store::seal::derive_state_key(variable).map_err(|e| e.to_string())
}

#[cfg(not(feature = "seal"))]
fn derive_state_key(_: &str) -> Result<[u8; 32], String> {
    Err("this build cannot derive keys: build with feature `seal`".to_owned())
}

#[cfg(feature = "sled")]
fn on_disk(config: &StorageConfig, base_dir: &Path) -> Result<Ledger, StartError> {
    let path = base_dir.join(&config.path);
    let env_key = key_from_environment()?;
    let quota = config.quota.map(u64::from);
    let store =
        dgate_store::open_or_defer(&path, config.lock_timeout.get(), quota).map_err(|error| {
            let message = if error.is_write_rejection() && !path.join("state").exists() {
                format!("{error}; `storage: none` or DGATE_STORAGE=none keeps the state in memory")
            } else {
                error.to_string()
            };
            open_error(&path, message)
        })?;
    let ledger = load_ledger(store, config, base_dir, env_key)?;
    tracing::info!(target: LOG_TARGET, path = %path.display(), revision = ledger.published().revision(), "storage opened");
    // Called for its side effect of logging an unwritable disk.
    ledger.storage().0.disk();
    Ok(ledger.with_unsaved_files(path))
}

#[cfg(feature = "sled")]
fn key_from_environment() -> Result<Option<String>, StartError> {
    let key = Environment::from_env().value("DGATE_SECRET_KEY");
    let key = key.map_err(|error| StartError::Storage(error.to_string()))?;
    Ok(key.filter(|text| !text.trim().is_empty()))
}

#[cfg(feature = "sled")]
fn open_error(path: &Path, error: String) -> StartError {
    StartError::Storage(match dgate_store::ownership_advice(path) {
        Some(advice) => format!("{error}; {advice}"),
        None => error,
    })
}

/// Finds the encryption key, and reads the state from an open store.
#[cfg(feature = "sled")]
fn load_ledger(
    store: Arc<dyn dgate_store::Store>,
    config: &StorageConfig,
    base_dir: &Path,
    env_key: Option<String>,
) -> Result<Ledger, StartError> {
    use dgate_control::Codec;
    use dgate_store::seal::{CompiledFiles, KEY_FILE};
    use dgate_store::{Sealer, StoreError};

    let path = base_dir.join(&config.path);
    let storage_error = |error: String| StartError::Storage(error);
    let key_file = config
        .secret_key_file
        .as_ref()
        .map(|file| base_dir.join(file));
    let file = key_file.clone().unwrap_or_else(|| path.join(KEY_FILE));
    // Do not generate a key to replace a lost one, because it could not decrypt the stored values.
    if env_key.is_none()
        && !file.exists()
        && Ledger::exists_in(&*store)
            .map_err(|error: StoreError| storage_error(error.to_string()))?
    {
        return Err(storage_error(format!(
            "storage {}: its key file {} is missing: put it back, or set DGATE_SECRET_KEY; without the key, start \
             with another storage.path and restore a backup",
            path.display(),
            file.display()
        )));
    }
    let sealer = Sealer::load(key_file.as_deref(), env_key.as_deref(), &path)
        .map_err(|e| open_error(&path, e.to_string()))?;
    if let Some(new_key_file) = sealer.created_key_file() {
        dgate_core::content::keep_private(new_key_file);
        tracing::info!(target: LOG_TARGET, path = %new_key_file.display(), "created an encryption key for sensitive fields: keep a copy of it elsewhere");
    }
    let compiled = CompiledFiles::new(&path, &sealer);
    let ledger = Ledger::open(store, Codec::sealed(sealer), config.history)
        .map_err(|e| storage_error(format!("storage {}: {e}", path.display())))?;
    let Some(compiled) = compiled else {
        return Ok(ledger);
    };
    // Only now is the key known to be the right one.
    compiled.remove_foreign_files();
    Ok(ledger.with_code_store(Arc::new(compiled)))
}

#[cfg(not(feature = "sled"))]
fn on_disk(_: &StorageConfig, _: &Path) -> Result<Ledger, StartError> {
    Err(StartError::Storage(
        "this build does not support storage on disk: build with feature `sled`, or remove `storage`"
            .to_owned(),
    ))
}
