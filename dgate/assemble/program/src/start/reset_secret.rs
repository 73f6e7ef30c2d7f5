//! Derives the secret for QUIC stateless resets (RFC 9000 §10.3), which tell HTTP/3 clients that
//! their connection was lost in a restart. The secret must therefore be the same before and after
//! the restart.
//!
//! The key stored with the resources (`State::derive_key`) is unsuitable, because it is random
//! or shared with other replicas without storage, and is replaced when a node joins a cluster.

use aws_lc_rs::hmac::{self, HMAC_SHA256, Key};
use dgate_model::config::{Config, Environment, StorageConfig};
use dgate_model::resource::{Kind, Spec, State};
use dgate_server::ResetSecret;
#[cfg(feature = "seal")]
use dgate_store::seal::KEY_FILE;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Derives the secret from the storage key, falling back to a certificate's private key.
pub(super) fn find(config: &Config, base_dir: &Path, state: &State) -> Option<ResetSecret> {
    let tls = config.proxy.tls.as_ref().filter(|tls| tls.http3)?;
    #[cfg(feature = "seal")]
    if let Some(storage) = &config.storage
        && let Some(secret) = from_storage(storage, base_dir)
    {
        return Some(secret);
    }
    if let Some(file) = &tls.key_file
        && let Some(key) = read_key_file(&base_dir.join(file))
    {
        return derive(&key, "certificate");
    }
    state
        .of_kind(Kind::Domain)
        .find_map(|(_, stored)| match &stored.spec {
            Spec::Domain(domain) => derive(domain.key.as_ref()?.as_bytes(), "certificate"),
            _ => None,
        })
}

/// Derives the secret from the storage's encryption key.
#[cfg(feature = "seal")]
fn from_storage(storage: &StorageConfig, base_dir: &Path) -> Option<ResetSecret> {
    let folder = base_dir.join(&storage.path);
    let variable = Environment::from_env().value("DGATE_SECRET_KEY").ok()?;
    let key = match (variable, &storage.secret_key_file) {
        (Some(key), _) if !key.trim().is_empty() => key.into_bytes(),
        (_, Some(file)) => read_key_file(&base_dir.join(file))?,
        (_, None) => read_key_file(&folder.join(KEY_FILE))?,
    };
    // The inode makes the secret unique to this gateway: only one process can open the folder, and
    // a copy has a different inode.
    let inode = folder.metadata().ok()?.ino();
    derive(&key, &format!("storage {inode}"))
}

/// Rereads a file that startup has already validated. Pipes are skipped, because a second read
/// would block.
fn read_key_file(path: &Path) -> Option<Vec<u8>> {
    if !path.is_file() {
        return None;
    }
    std::fs::read(path).ok().filter(|bytes| !bytes.is_empty())
}

fn derive(key: &[u8], source: &str) -> Option<ResetSecret> {
    let purpose = format!("dgate stateless reset, {source}");
    let secret = hmac::sign(&Key::new(HMAC_SHA256, key), purpose.as_bytes());
    secret.as_ref().try_into().ok()
}
