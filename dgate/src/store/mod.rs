//! The storage of the control plane. A [`Store`] is an ordered map of bytes with atomic batches and an
//! explicit [`sync`](Store::sync). The callers define the meaning of the bytes. [`MemoryStore`] is in memory, and
//! `SledStore` is on disk. `Sealer` encrypts sensitive fields before they reach a store.
//!
//! ```
//! use dgate::store::{Batch, MemoryStore, Store};
//!
//! let store = MemoryStore::new();
//! let mut batch = Batch::new();
//! batch.put("route/default/a", "{}");
//! batch.put("revision", "1");
//! store.write(batch)?;
//! store.sync()?;
//! assert_eq!(store.get(b"revision")?, Some(b"1".to_vec()));
//! # Ok::<(), dgate::store::StoreError>(())
//! ```

#[cfg(feature = "seal")]
pub mod seal;

#[cfg(feature = "sled")]
pub use dgate_store::SledStore;
pub use dgate_store::{Batch, MAX_KEY, MAX_VALUE, MemoryStore, Store, StoreError, Visit};
#[cfg(feature = "seal")]
pub use seal::{SealError, Sealer};
