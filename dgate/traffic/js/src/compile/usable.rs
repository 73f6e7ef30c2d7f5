//! Determines which modules of a namespace can run when some of them have errors. A module with an
//! error is left out, and so is every module that imports or binds it.

use super::imports::{PreparedModules, specifiers, with_imports};
use super::loads::LoadResult;
use super::{Fault, Modules, PreparedModule};
use crate::engine::code::sibling;
use dgate_typescript::DefaultExport;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The modules for which no error has been found so far.
pub(super) struct UsableModules {
    pub(super) modules: PreparedModules,
    pub(super) faults: Vec<Fault>,
}

impl UsableModules {
    pub(super) fn new(modules: PreparedModules) -> Self {
        Self {
            modules,
            faults: Vec::new(),
        }
    }

    /// Records errors, and removes their modules.
    pub(super) fn fail(&mut self, faults: Vec<Fault>) {
        self.remove(faults.iter().map(|fault| fault.module.clone()).collect());
        self.faults.extend(faults);
    }

    /// Removes modules, and all modules that depend on them.
    pub(super) fn remove(&mut self, mut names: BTreeSet<String>) {
        while !names.is_empty() {
            self.modules.retain(|name, _| !names.contains(name));
            let remaining = self.modules.values();
            let dependents = remaining.filter(|member| member.depends_on_any(&names));
            names = dependents
                .map(|member| member.module.name.clone())
                .collect();
        }
    }

    /// Returns the errors in `previous` of the modules that have not changed since, together with
    /// their imports. Loading them again could delay an unrelated change for seconds.
    pub(super) fn unchanged_faults(&self, previous: &Modules) -> Vec<Fault> {
        let is_unchanged = |member: &PreparedModule| {
            let before = previous.0.prepared.get(&member.module.name);
            before.is_some_and(|before| std::ptr::eq(&**before, member))
        };
        let all: Vec<_> = self.modules.values().cloned().collect();
        let faults = previous.0.faults.iter().filter(|fault| {
            let member = self.modules.get(&fault.module);
            member.is_some_and(|member| with_imports(member, &all).into_iter().all(is_unchanged))
        });
        faults.cloned().collect()
    }
}

impl PreparedModule {
    fn depends_on_any(&self, names: &BTreeSet<String>) -> bool {
        let is_listed = |key: &str| key.strip_prefix("./").is_some_and(|n| names.contains(n));
        specifiers(&self.transpiled).any(|specifier| sibling(specifier, is_listed).is_some())
            || self.env.modules().any(|name| names.contains(name))
    }
}

/// Finds the module that keeps a group from loading: the one with the fewest imports that also
/// fails with nothing but them. The group's own error may name another module, because a timeout
/// has no position, and an exception may be thrown in a library that the module calls.
pub(super) fn find_failing_member(
    members: &[Arc<PreparedModule>],
    mut load: impl FnMut(&[Arc<PreparedModule>]) -> Arc<LoadResult>,
) -> Option<Vec<Fault>> {
    let mut subsets = Vec::new();
    for member in members {
        let needed = with_imports(member, members);
        let mut subset = members.to_vec();
        subset.retain(|other| needed.iter().any(|module| std::ptr::eq(*module, &**other)));
        subsets.push((&member.module.name, subset));
    }
    subsets.sort_by_key(|(_, subset)| subset.len());
    subsets.into_iter().find_map(|(name, subset)| {
        let loaded = load(&subset);
        let faults = &loaded.result.as_ref().err()?.faults;
        Some(faults.iter().map(|fault| fault.moved_to(name)).collect())
    })
}

impl Fault {
    /// Returns this error as one of the module `name`. A position in another module becomes part of
    /// the message.
    fn moved_to(&self, name: &str) -> Self {
        if self.module == name {
            return self.clone();
        }
        match self.position {
            Some(_) => Self::new(name, None, self.to_string()),
            None => Self::new(name, None, &*self.detail),
        }
    }
}

// Used by `dgate-snapshot`.
#[doc(hidden)]
impl Modules {
    /// The errors of the modules that are left out.
    pub fn faults(&self) -> &[Fault] {
        &self.0.faults
    }

    /// Whether loading has stopped early, because a module of a change exceeded its CPU limit.
    pub fn is_out_of_time(&self) -> bool {
        self.0.is_out_of_time
    }

    /// Whether a module exports `authenticate`. For a module that is left out, its declarations
    /// decide.
    pub fn exports_authenticate(&self, name: &str) -> bool {
        const HOOK: &str = "authenticate";
        if let Some(module) = self.get(name) {
            return module.exports_authenticate();
        }
        let Some(member) = self.0.prepared.get(name) else {
            return false;
        };
        let transpiled = &member.transpiled;
        if let Some(DefaultExport::Object { properties, .. }) = &transpiled.default_export
            && properties.iter().any(|property| property.name == HOOK)
        {
            return true;
        }
        transpiled.exports.iter().any(|export| export.name == HOOK)
    }
}
