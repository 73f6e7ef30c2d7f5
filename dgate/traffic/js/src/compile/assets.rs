//! Compiles the assets of a module, and adds them to its `env` and its hooks.

use super::{Fault, PreparedModule};
use crate::assets::Site;
use crate::engine::env::Binding;
use crate::hooks::ModuleAssets;
use dgate_core::hook::HookSet;
use dgate_model::resource::Module;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Compiles the assets, or reuses them from `previous` if they are unchanged, and adds their
/// binding to `values`.
pub(super) fn prepare(
    module: &Module,
    previous: Option<&Arc<PreparedModule>>,
    values: &mut BTreeMap<String, Binding>,
) -> Option<Arc<Site>> {
    let assets = module.assets.as_ref()?;
    let unchanged = previous.filter(|previous| previous.module.assets == module.assets);
    let cached_site = unchanged.and_then(|previous| previous.site.clone());
    let site = cached_site.unwrap_or_else(|| Arc::new(Site::new(assets)));
    if let Some(name) = &assets.binding {
        values.insert(name.clone(), Binding::Assets(site.clone()));
    }
    Some(site)
}

impl PreparedModule {
    /// Pairs the module's assets with the hooks that its code exports.
    pub(super) fn assets(&self, hooks: HookSet) -> Option<ModuleAssets> {
        Some(ModuleAssets {
            site: self.site.clone()?,
            javascript_hooks: hooks,
        })
    }

    /// Adds `REQUEST_HANDLER` if the module has assets, which serve requests even if the code
    /// exports no handler.
    pub(super) fn hooks_with_assets(&self, hooks: HookSet) -> HookSet {
        match self.site {
            Some(_) => hooks | HookSet::REQUEST_HANDLER,
            None => hooks,
        }
    }

    /// The warnings about hidden files, and about the rules in `_headers` and `_redirects`.
    pub(super) fn asset_warnings(&self) -> impl Iterator<Item = Fault> {
        let details = self.site.iter().flat_map(|site| &site.warnings);
        details.map(|detail| Fault::new(&self.module.name, None, detail))
    }
}
