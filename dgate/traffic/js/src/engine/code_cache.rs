//! Caches compiled code by a digest of its input, so that a new setting, secret or gateway compiles
//! nothing.
//!
//! Compiled code is immutable, so all gateways of a process share it for as long as one uses it. A
//! gateway with storage also keeps it in a [`CodeStore`] for its next start.

use crate::engine::raw::Bytecode;
use aws_lc_rs::digest::{Context, SHA256};
use dgate_model::code_store::{CodeKey, CodeStore};
use dgate_model::input::source_map::InlineMap;
use dgate_typescript::Transpiled;
use parking_lot::Mutex;
use std::any::Any;
use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Weak};

type AnyCode = dyn Any + Send + Sync;

static IN_USE: LazyLock<Mutex<HashMap<CodeKey, Weak<AnyCode>>>> = LazyLock::new(Mutex::default);

/// Returns the key for a list of inputs. The first names the kind of result.
pub(crate) fn key(inputs: &[&[u8]]) -> CodeKey {
    let mut digest = Context::new(&SHA256);
    for input in inputs {
        digest.update(&input.len().to_le_bytes());
        digest.update(input);
    }
    let mut key = [0; 32];
    key.copy_from_slice(digest.finish().as_ref());
    CodeKey(key)
}

/// A result of a compiler, with its form in a [`CodeStore`].
pub(crate) trait Cacheable: Any + Send + Sync + Sized {
    fn encode(&self) -> Option<Cow<'_, [u8]>>;
    fn decode(bytes: Vec<u8>) -> Option<Self>;
}

impl Cacheable for Bytecode {
    fn encode(&self) -> Option<Cow<'_, [u8]>> {
        Some(self.as_bytes().into())
    }

    fn decode(bytes: Vec<u8>) -> Option<Self> {
        Some(Self::from_store(bytes))
    }
}

impl Cacheable for Transpiled {
    fn encode(&self) -> Option<Cow<'_, [u8]>> {
        postcard::to_vec(self).ok().map(Cow::Owned)
    }

    fn decode(bytes: Vec<u8>) -> Option<Self> {
        postcard::from_bytes(&bytes).ok()
    }
}

impl Cacheable for InlineMap {
    fn encode(&self) -> Option<Cow<'_, [u8]>> {
        postcard::to_vec(self).ok().map(Cow::Owned)
    }

    fn decode(bytes: Vec<u8>) -> Option<Self> {
        postcard::from_bytes(&bytes).ok()
    }
}

/// A gateway's access to the cache. The default has no store.
#[derive(Clone, Default)]
pub(crate) struct CodeCache {
    pub(crate) store: Option<Arc<dyn CodeStore>>,
}

impl CodeCache {
    /// Returns the code for `key` from memory or the store, or else from `compile`. Errors are not
    /// cached.
    pub(crate) fn get_or_compile<T: Cacheable, E>(
        &self,
        key: CodeKey,
        compile: impl FnOnce() -> Result<T, E>,
    ) -> Result<Arc<T>, E> {
        if let Some(code) = find_in_use::<T>(&key) {
            // A command, or another gateway, may have compiled it.
            if self
                .store
                .as_ref()
                .is_some_and(|store| !store.contains(&key))
            {
                self.save(&key, &*code);
            }
            return Ok(code);
        }
        let stored = self.store.as_ref().and_then(|store| store.get(&key));
        if let Some(code) = stored.and_then(T::decode) {
            return Ok(share(key, code));
        }
        let code = share(key, compile()?);
        self.save(&key, &*code);
        Ok(code)
    }

    fn save(&self, key: &CodeKey, code: &impl Cacheable) {
        if let Some(store) = &self.store
            && let Some(bytes) = code.encode()
        {
            store.put(key, &bytes, &|| all_in_use().into_keys().collect());
        }
    }
}

/// Returns the code for `key` if it is in memory.
pub(crate) fn find_in_use<T: Cacheable>(key: &CodeKey) -> Option<Arc<T>> {
    let code = IN_USE.lock().get(key)?.upgrade()?;
    code.downcast().ok()
}

fn all_in_use() -> HashMap<CodeKey, Arc<AnyCode>> {
    let in_use = IN_USE.lock();
    let entries = in_use.iter();
    entries
        .filter_map(|(key, code)| Some((*key, code.upgrade()?)))
        .collect()
}

fn share<T: Cacheable>(key: CodeKey, code: T) -> Arc<T> {
    let code = Arc::new(code);
    let mut in_use = IN_USE.lock();
    if in_use.len() == in_use.capacity() {
        in_use.retain(|_, code| code.strong_count() > 0);
    }
    in_use.insert(key, Arc::<T>::downgrade(&code));
    code
}

/// Keeps compiled code in memory for later gateways, such as those of the next tests.
#[derive(Default)]
pub struct RetainedCode(Mutex<HashMap<CodeKey, Arc<AnyCode>>>);

impl RetainedCode {
    /// Adds all code that the process is using.
    pub fn add_code_in_use(&self) {
        self.0.lock().extend(all_in_use());
    }
}
