//! A `module/NAME` entry in a list of plugins. All entries of a module share its engines.
//!
//! `ctx.config` lives on a prototype that each engine creates once per entry. A hook therefore
//! copies nothing, and the name stays free in modules that do not run as plugins.

use super::glue::Glue;
use dgate_core::internal::plugin::DeclaredCredential;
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
}

/// The prototypes of `ctx` in one engine, by the address of their entry.
#[derive(Default, JsLifetime)]
pub(crate) struct EntryPrototypes<'js> {
    by_address: RefCell<BTreeMap<usize, EntryPrototype<'js>>>,
}

#[derive(JsLifetime)]
struct EntryPrototype<'js> {
    /// Also prevents the address from being reused.
    entry: Weak<PluginEntry>,
    object: Object<'js>,
    /// An empty object with this prototype, because the engine drops a shape with its last object.
    _shape: Object<'js>,
}

impl<'js> EntryPrototypes<'js> {
    /// The prototype of an entry. It stays the same while the entry exists, so modules can use
    /// `ctx.config` as a cache key.
    pub(crate) fn get(&self, entry: &Arc<PluginEntry>, glue: &Glue<'js>) -> Result<Object<'js>> {
        let address = Arc::as_ptr(entry) as usize;
        if let Some(known) = self.by_address.borrow().get(&address) {
            return Ok(known.object.clone());
        }
        let object: Object<'js> = glue
            .with_config
            .call((glue.context.clone(), entry.config.as_str()))?;
        let shape = Object::new_proto(object.ctx().clone(), Some(&object))?;
        let mut all = self.by_address.borrow_mut();
        // Scanning on every insertion would take quadratic time for thousands of entries.
        if all.len().is_power_of_two() {
            all.retain(|_, known| known.entry.strong_count() > 0);
        }
        let prototype = EntryPrototype {
            entry: Arc::downgrade(entry),
            object: object.clone(),
            _shape: shape,
        };
        all.insert(address, prototype);
        Ok(object)
    }
}
