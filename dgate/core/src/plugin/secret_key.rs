//! [`SecretKey`], which gives a plugin cluster-wide cryptographic keys without any configuration.

use super::records::RecordStore;
use std::fmt;
use std::sync::Arc;

/// A master secret from which a plugin derives cryptographic keys. Returned by
/// [`Setup::secret_key`](super::Setup::secret_key).
///
/// The gateway generates the secret when it initializes its storage, and stores it encrypted. The
/// secret is shared by all cluster nodes and included in backups. Without persistent storage, it is
/// derived from `DGATE_SECRET_KEY` if that is set, and otherwise generated at every startup.
#[derive(Clone)]
pub struct SecretKey {
    pub(super) plugin: &'static str,
    pub(super) store: Option<Arc<dyn RecordStore>>,
}

impl SecretKey {
    /// Derives a key for the given purpose with one HMAC operation, or returns `None` outside a
    /// gateway. Do not cache the result, because it changes when the node joins a cluster or
    /// restores a backup.
    pub fn derive(&self, purpose: &[u8]) -> Option<[u8; 32]> {
        Some(self.store.as_ref()?.key(self.plugin, purpose))
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SecretKey").field(&self.plugin).finish()
    }
}
