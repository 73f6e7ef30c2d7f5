//! Rejects service bindings to private modules. `imports.rs` rejects imports of private modules.

use super::{Fault, Source};
use dgate_model::resource::EnvValue;
use std::collections::BTreeSet;

/// An `env` entry that is invalid because it binds a private module.
pub struct PrivateBinding<'a> {
    /// The module that declares the binding.
    pub module: &'a str,
    /// The binding's name in `env`.
    pub name: &'a str,
    pub detail: String,
}

/// Finds all bindings to private modules in a namespace.
pub fn private_bindings<'a>(sources: &[Source<'a>]) -> Vec<PrivateBinding<'a>> {
    let modules = || sources.iter().map(|source| source.module);
    let private = modules().filter(|module| module.private);
    let private: BTreeSet<_> = private.map(|module| &module.name).collect();
    let mut found = Vec::new();
    for module in modules() {
        for (name, value) in &module.env {
            if let EnvValue::Module(bound) = value
                && private.contains(bound)
            {
                found.push(PrivateBinding {
                    module: &module.name,
                    name,
                    detail: format!(
                        "module `{bound}` is private and cannot be bound: remove `{name}` from `env`, or remove `private` from `{bound}`"
                    ),
                });
            }
        }
    }
    found
}

impl PrivateBinding<'_> {
    pub(super) fn into_fault(self) -> Fault {
        Fault::new(self.module, None, self.detail)
    }
}
