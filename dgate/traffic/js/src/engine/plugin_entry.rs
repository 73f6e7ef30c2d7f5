//! Per-entry settings for a module that is listed as a `module/NAME` plugin. A module can be listed
//! several times with different configurations, and all its entries share the same engines.
//!
//! Each engine creates one `ctx` prototype per entry and stores `config` on it. This avoids copying
//! the configuration for every hook call, and modules that do not run as plugins can still define
//! their own `ctx.config`.

use super::glue::Glue;
use crate::engine::invoke::Invoke;
use dgate_core::internal::exchange::EntryId;
use dgate_core::internal::plugin::{CredentialLocation, DeclaredCredential, HeaderPattern};
use http::HeaderName;
use rquickjs::{JsLifetime, Object, Result};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// The settings of one plugin entry.
pub(crate) struct PluginEntry {
    /// `module/NAME`
    pub(crate) name: String,
    /// The configuration as JSON, with its defaults and secrets.
    pub(crate) config: String,
    /// Whether the module exports `authenticate`.
    pub(crate) authenticates: bool,
    /// Where `authenticate` reads the credential, if the module declares that.
    pub(crate) credentials: Vec<DeclaredCredential>,
    /// The valid items of the `identityHeaders` export.
    pub(crate) identity_headers: Vec<HeaderPattern>,
    /// Whether the entry is a tower layer, so that no router removes a client's identity headers.
    pub(crate) is_layer: bool,
}

impl PluginEntry {
    pub(crate) fn is_identity_header(&self, name: &HeaderName) -> bool {
        let mut patterns = self.identity_headers.iter();
        patterns.any(|pattern| pattern.matches(name))
    }

    pub(crate) fn is_credential_header(&self, name: &HeaderName) -> bool {
        self.credentials.iter().any(|credential| {
            matches!(&credential.location, CredentialLocation::Header(own) if own == name)
        })
    }

    pub(crate) fn id(this: &Arc<Self>) -> EntryId {
        EntryId(Arc::as_ptr(this).addr())
    }
}

/// The prototypes of `ctx` in one engine, by the address of their entry.
#[derive(Default, JsLifetime)]
pub(crate) struct EntryPrototypes<'js> {
    by_address: RefCell<BTreeMap<usize, EntryPrototype<'js>>>,
}

#[derive(JsLifetime)]
struct EntryPrototype<'js> {
    /// Detects when the entry is dropped. It also keeps the allocation alive, so no other entry can
    /// get the same address.
    entry: Weak<PluginEntry>,
    object: Object<'js>,
    /// An empty object with this prototype. It keeps the shape (hidden class) cached, which QuickJS
    /// would otherwise free and rebuild between requests.
    _shape: Object<'js>,
}

impl<'js> EntryPrototypes<'js> {
    /// The prototype of an entry. It stays the same while the entry exists, so modules can use
    /// `ctx.config` as a cache key.
    pub(crate) fn get(&self, entry: &Arc<PluginEntry>, glue: &Glue<'js>) -> Result<Object<'js>> {
        let address = Arc::as_ptr(entry) as usize;
        if let Some(cached) = self.by_address.borrow().get(&address) {
            return Ok(cached.object.clone());
        }
        let object: Object<'js> = glue
            .with_config
            .invoke((glue.context.clone(), entry.config.as_str()))?;
        let shape = Object::new_proto(object.ctx().clone(), Some(&object))?;
        let mut prototypes = self.by_address.borrow_mut();
        // Prune dropped entries only occasionally, because scanning on every insertion would take
        // quadratic time.
        if prototypes.len().is_power_of_two() {
            prototypes.retain(|_, cached| cached.entry.strong_count() > 0);
        }
        let prototype = EntryPrototype {
            entry: Arc::downgrade(entry),
            object: object.clone(),
            _shape: shape,
        };
        prototypes.insert(address, prototype);
        Ok(object)
    }
}
