//! `dgate storage`: key rotation and compaction, performed directly on a gateway's on-disk storage.

use super::{ConfigFile, print_error, report_start_error};
use crate::start::open_storage;
use dgate_cli::commands as client;
use dgate_model::StartError;
use dgate_model::config::{self, Environment, StorageConfig};
use dgate_store::seal::{KEY_FILE, SealError};
use dgate_store::{Sealer, SledStore, StoreError};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// How long to wait for the storage lock. This only needs to cover a gateway that is already
/// stopping.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

const MIB: f64 = (1 << 20) as f64;

const SELECT_CONFIG_HINT: &str = "use -c FILE to select the configuration of the gateway";

/// The commands under `dgate storage`.
#[derive(clap::Subcommand)]
pub(super) enum Storage {
    /// Add a new key for encrypting sensitive fields
    ///
    /// You can run this while the gateway is running. At its next startup, the gateway re-encrypts
    /// everything with the new key. The old keys remain in the key file.
    ///
    /// --finish removes the old keys, without adding a new one. Stop the gateway first. Fields that
    /// still use an old key are encrypted again.
    RotateKey(RotateKey),
    /// Reclaim unused disk space, for example after a large deletion
    ///
    /// Stop the gateway first; in a cluster, compact one node at a time. The disk needs enough free
    /// space for a copy of the live data. You can interrupt the command at any time without losing
    /// data.
    Compact(ConfigFile),
}

/// Arguments of `dgate storage rotate-key`.
#[derive(clap::Args)]
pub(super) struct RotateKey {
    #[command(flatten)]
    file: ConfigFile,
    /// Remove the old keys; the gateway must be stopped
    #[arg(long)]
    finish: bool,
}

impl Storage {
    pub(super) fn run(self) -> ExitCode {
        match self {
            Self::RotateKey(rotate) => rotate.run(),
            Self::Compact(file) => compact(&file),
        }
    }
}

/// Loads the storage settings and the base directory for their relative paths.
fn load_storage_config(
    command: &str,
    file: &ConfigFile,
) -> Result<(StorageConfig, PathBuf), ExitCode> {
    let environment = Environment::from_env();
    let loaded = config::load(file.config.as_deref(), &environment, Path::new(""));
    let loaded = loaded.map_err(|error| report_start_error(&error.into()))?;
    let message = "this configuration has no `storage`: everything is in memory, and so is the key";
    let storage = loaded.config.storage;
    let storage = storage.ok_or_else(|| report_failure(command, message, SELECT_CONFIG_HINT))?;
    Ok((storage, loaded.base_dir))
}

fn compact(file: &ConfigFile) -> ExitCode {
    let path = match load_storage_config("compact", file) {
        Ok((storage, base)) => base.join(storage.path),
        Err(code) => return code,
    };
    if !SledStore::is_in(&path) {
        let message = format!("there is no storage in {}", path.display());
        return report_failure("compact", &message, SELECT_CONFIG_HINT);
    }
    match SledStore::compact(&path, LOCK_TIMEOUT) {
        Ok(sizes) => {
            let before = sizes.before as f64 / MIB;
            let after = sizes.after as f64 / MIB;
            let path = path.display();
            client::print(&format!(
                "compacted {path}: {before:.1} MiB before, {after:.1} MiB after\n"
            ))
        }
        Err(StoreError::Locked { holder, .. }) => {
            let holder = holder.as_deref().unwrap_or("another process");
            let message = format!("storage {} is in use by {holder}", path.display());
            report_failure(
                "compact",
                &message,
                "stop the gateway first; nothing was changed",
            )
        }
        Err(error) => {
            let hint = match error {
                StoreError::Full { .. } => {
                    "no data is lost; the disk needs room for a copy of the data that is in use"
                }
                StoreError::Io { .. } => {
                    "no data is lost; check the disk, and run the command again"
                }
                _ => "the storage was not compacted",
            };
            report_failure("compact", &error.to_string(), hint)
        }
    }
}

impl RotateKey {
    fn run(self) -> ExitCode {
        let (storage, base) = match load_storage_config("rotate-key", &self.file) {
            Ok(found) => found,
            Err(code) => return code,
        };
        let is_set = |name| std::env::var(name).is_ok_and(|text| !text.trim().is_empty());
        if is_set("DGATE_SECRET_KEY") || is_set("DGATE_SECRET_KEY_FILE") {
            return report_rotation_failure(
                "the key is in DGATE_SECRET_KEY or DGATE_SECRET_KEY_FILE, which this command cannot change",
                "prepend a new key (`openssl rand -base64 32`) and a space, restart the gateway, and take \
                 the old one out once its log says `sealed with the new key`",
            );
        }
        let path = match &storage.secret_key_file {
            Some(file) => base.join(file),
            None => base.join(&storage.path).join(KEY_FILE),
        };
        if self.finish {
            finish(storage, &base, &path)
        } else {
            rotate(&path)
        }
    }
}

fn rotate(path: &Path) -> ExitCode {
    match Sealer::rotate_file(path) {
        Ok(id) => {
            let message = format!("key {id} is now the first in {}\n", path.display());
            let printed = client::print(&message);
            eprintln!(
                "hint: start the gateway again, which re-encrypts all values; then stop it and run `dgate storage rotate-key \
                 --finish` to remove the old keys"
            );
            printed
        }
        Err(error) => report_key_file_error(&error),
    }
}

fn finish(mut storage: StorageConfig, base: &Path, path: &Path) -> ExitCode {
    // Opening the storage would create a missing key, which is not intended here.
    if let Err(error) = path.metadata() {
        let path = path.to_owned();
        return report_key_file_error(&SealError::Io {
            path,
            source: error,
        });
    }
    storage.lock_timeout = LOCK_TIMEOUT.into();
    // Loading the state encrypts it with the new key, and fails if a value cannot be decrypted. In
    // that case, no key is removed.
    let closed = open_storage(Some(&storage), base).and_then(|ledger| {
        if ledger.needs_old_keys() {
            let why = "the disk is full or read-only, so values still need the old key";
            return Err(StartError::Storage(why.to_owned()));
        }
        ledger
            .close()
            .map_err(|e| StartError::Storage(e.to_string()))
    });
    if let Err(error) = closed {
        let hint = "no key was removed; the gateway must be stopped";
        return report_rotation_failure(&error.to_string(), hint);
    }
    let message = match Sealer::retire_file(path) {
        Ok(0) => format!(
            "{} has only one key, and all values are encrypted with it",
            path.display()
        ),
        Ok(1) => format!("removed one old key from {}", path.display()),
        Ok(n) => format!("removed {n} old keys from {}", path.display()),
        Err(error) => return report_key_file_error(&error),
    };
    client::print(&(message + "\n"))
}

fn report_key_file_error(error: &SealError) -> ExitCode {
    let hint = match error {
        SealError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => {
            "the gateway creates it at its first start; use -c FILE to select its configuration"
        }
        _ => {
            "nothing was changed; `storage.secret_key_file` or `storage.path` in the configuration sets its location"
        }
    };
    report_rotation_failure(&error.to_string(), hint)
}

fn report_rotation_failure(message: &str, hint: &str) -> ExitCode {
    report_failure("rotate-key", message, hint)
}

fn report_failure(command: &str, message: &str, hint: &str) -> ExitCode {
    print_error(&format!("storage {command}: {message}"), Some(hint));
    ExitCode::FAILURE
}
