//! The interface between the module engine, which compiles code, and the storage, which keeps that
//! code across restarts.

/// A digest of everything that a piece of compiled code depends on, except for the build of DGate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CodeKey(pub [u8; 32]);

/// A cache of compiled code. Any entry may disappear, so no method reports an error. All methods
/// block the thread.
pub trait CodeStore: Send + Sync {
    /// Returns exactly the bytes that this node and this build have stored under `key`. The engine
    /// trusts them like native code.
    fn get(&self, key: &CodeKey) -> Option<Vec<u8>>;

    /// Whether there is an entry, which [`get`](Self::get) may still find to be damaged.
    fn contains(&self, key: &CodeKey) -> bool;

    /// Stores `code` if there is room. From time to time, this removes the entries that
    /// `keys_in_use` does not return.
    fn put(&self, key: &CodeKey, code: &[u8], keys_in_use: &dyn Fn() -> Vec<CodeKey>);
}
