//! `dgate storage`: works directly on the storage of a gateway on disk.

use super::{ConfigFile, client, complain, refused};
use crate::config::{self, Environment, StorageConfig};
use crate::gateway::{StartError, open_storage};
use crate::store::Sealer;
use crate::store::seal::{KEY_FILE, SealError};
use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

/// How long to wait for the storage. Only long enough for a gateway that is already stopping.
const PATIENCE: Duration = Duration::from_secs(2);

/// The commands under `dgate storage`.
#[derive(clap::Subcommand)]
pub(super) enum Storage {
    /// Add a new key for the encryption of sensitive fields
    ///
    /// The gateway can be running. It uses the new key from its next start on, and then encrypts everything again. The
    /// old keys stay in the key file.
    ///
    /// --finish removes the old keys, without adding a new one. Stop the gateway first. Fields that still use an old
    /// key are encrypted again.
    RotateKey(RotateKey),
}

/// Arguments of `dgate storage rotate-key`.
#[derive(clap::Args)]
pub(super) struct RotateKey {
    #[command(flatten)]
    file: ConfigFile,
    /// Remove the old keys, while the gateway is stopped
    #[arg(long)]
    finish: bool,
}

impl Storage {
    pub(super) fn run(self) -> ExitCode {
        match self {
            Self::RotateKey(rotate) => rotate.run(),
        }
    }
}

impl RotateKey {
    fn run(self) -> ExitCode {
        let environment = Environment::of_process();
        let loaded = config::load(self.file.config.as_deref(), &environment, Path::new(""));
        let loaded = match loaded {
            Ok(loaded) => loaded,
            Err(error) => return refused(&error.into()),
        };
        let Some(storage) = loaded.config.storage else {
            let what =
                "this configuration has no `storage`: everything is in memory, and so is the key";
            return failed(
                what,
                "use -c FILE to select the configuration of the gateway",
            );
        };
        if std::env::var("DGATE_SECRET_KEY").is_ok_and(|text| !text.trim().is_empty()) {
            return failed(
                "the key is in DGATE_SECRET_KEY, which this command cannot change",
                "put a new one (`openssl rand -base64 32`) and a space before it, start the gateway again, and take \
                 the old one out once its log says `sealed with the new key`",
            );
        }
        let base = loaded.base_dir;
        let path = match &storage.secret_key_file {
            Some(file) => base.join(file),
            None => base.join(&storage.path).join(KEY_FILE),
        };
        match self.finish {
            true => finish(storage, &base, &path),
            false => rotate(&path),
        }
    }
}

fn rotate(path: &Path) -> ExitCode {
    match Sealer::rotate_file(path) {
        Ok(id) => {
            let done = format!("key {id} is now the first in {}\n", path.display());
            let printed = client::print(&done);
            eprintln!(
                "hint: start the gateway again, which re-encrypts all values; then stop it and run `dgate storage rotate-key \
                 --finish` to remove the old keys"
            );
            printed
        }
        Err(error) => unusable(&error),
    }
}

fn finish(mut storage: StorageConfig, base: &Path, path: &Path) -> ExitCode {
    // Opening the storage would create a missing key, which is not intended here.
    if let Err(error) = path.metadata() {
        let path = path.to_owned();
        return unusable(&SealError::Io {
            path,
            source: error,
        });
    }
    storage.lock_timeout = PATIENCE.into();
    // Loading the state encrypts it with the new key, and fails if a value cannot be decrypted. In that case, no key is
    // removed.
    let closed = open_storage(Some(&storage), base).and_then(|ledger| {
        ledger
            .close()
            .map_err(|e| StartError::Storage(e.to_string()))
    });
    if let Err(error) = closed {
        let hint = "no key was removed; the gateway must be stopped";
        return failed(&error.to_string(), hint);
    }
    let done = match Sealer::retire_file(path) {
        Ok(0) => format!(
            "{} has only one key, and all values are encrypted with it",
            path.display()
        ),
        Ok(1) => format!("removed one old key from {}", path.display()),
        Ok(n) => format!("removed {n} old keys from {}", path.display()),
        Err(error) => return unusable(&error),
    };
    client::print(&(done + "\n"))
}

fn unusable(error: &SealError) -> ExitCode {
    let hint = match error {
        SealError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => {
            "the gateway creates it at its first start; use -c FILE to select its configuration"
        }
        _ => {
            "nothing was changed; `storage.secret_key_file` or `storage.path` in the configuration sets its location"
        }
    };
    failed(&error.to_string(), hint)
}

fn failed(what: &str, hint: &str) -> ExitCode {
    complain(&format!("storage rotate-key: {what}"), Some(hint));
    ExitCode::FAILURE
}
