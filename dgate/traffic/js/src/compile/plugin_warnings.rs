//! Static checks for likely mistakes in a module that runs as a plugin. They produce only warnings,
//! because static analysis can be wrong about what the code does.

use super::imports::{specifiers, with_imports};
use super::{Modules, PreparedModule};
use crate::engine::code::Hook;

impl Modules {
    /// Whether the module's `requestModifier` appears to read `ctx.consumer`.
    pub fn modifier_reads_consumer(&self, module: &str) -> bool {
        match self.properties_used_by_modifier(module) {
            Some(used_properties) => used_properties.iter().any(|name| name == "consumer"),
            None => self.any_reachable_module(module, |code| code.accesses("consumer")),
        }
    }

    /// The properties of `ctx` that `requestModifier` uses, or `None` if it may use any.
    fn properties_used_by_modifier(&self, module: &str) -> Option<&[String]> {
        let mut functions = self.0.prepared.get(module)?.transpiled.functions.iter();
        let modifier = functions.find(|function| function.name == Hook::RequestModifier.name())?;
        modifier.first.as_deref()
    }

    /// Returns whether `predicate` is true for the module or any of its transitive imports.
    pub(super) fn any_reachable_module(
        &self,
        module: &str,
        predicate: impl Fn(&PreparedModule) -> bool,
    ) -> bool {
        let Some(member) = self.0.prepared.get(module) else {
            return false;
        };
        if specifiers(&member.transpiled).all(|import| !import.starts_with("./")) {
            return predicate(member);
        }
        with_imports(member, &self.0.prepared)
            .into_iter()
            .any(predicate)
    }
}
