//! Determines which modules of a namespace can run when some of them have errors. A module with an
//! error is left out, and so is every module that imports or binds it.

use super::imports::{PreparedModules, specifiers, with_imports};
use super::loads::LoadResult;
use super::{Fault, Modules, PreparedModule};
use crate::engine::code::{Hook, sibling};
use dgate_typescript::{DefaultExport, ImportKind};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// Up to this many modules are loaded one at a time to find the one that fails.
const MAX_LINEAR_SEARCH: usize = 8;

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
        if names.is_empty() {
            return;
        }
        let mut dependents: HashMap<String, Vec<String>> = HashMap::new();
        for (name, member) in &self.modules {
            for dependency in member.dependencies() {
                dependents.entry(dependency).or_default().push(name.clone());
            }
        }
        while let Some(name) = names.pop_first() {
            self.modules.remove(&name);
            names.extend(dependents.remove(&name).unwrap_or_default());
        }
    }

    /// Returns the errors in `previous` of the modules that have not changed since, together with
    /// their imports. Loading them again could delay an unrelated change for seconds.
    pub(super) fn unchanged_faults(&self, previous: &Modules) -> Vec<Fault> {
        let is_unchanged = |member: &PreparedModule| {
            let before = previous.0.prepared.get(&member.module.name);
            before.is_some_and(|before| std::ptr::eq(&**before, member))
        };
        let faults = previous.0.faults.iter().filter(|fault| {
            let member = self.modules.get(&fault.module);
            member.is_some_and(|member| {
                with_imports(member, &self.modules)
                    .into_iter()
                    .all(is_unchanged)
            })
        });
        faults.cloned().collect()
    }
}

impl PreparedModule {
    /// The names that this module's imports and bindings may refer to.
    fn dependencies(&self) -> Vec<String> {
        let mut names: Vec<String> = self.env.modules().map(str::to_owned).collect();
        for specifier in specifiers(&self.transpiled) {
            let without_extension = sibling(specifier, |key| key != specifier);
            let keys = [specifier].into_iter().chain(without_extension.as_deref());
            names.extend(
                keys.filter_map(|key| key.strip_prefix("./"))
                    .map(str::to_owned),
            );
        }
        names
    }
}

/// Finds the module that keeps a group from loading: the one with the fewest imports that also
/// fails with nothing but them. The group's own error may name another module, because a timeout
/// has no position, and an exception may be thrown in a library that the module calls.
pub(super) fn find_failing_member(
    members: &[Arc<PreparedModule>],
    mut load: impl FnMut(&[Arc<PreparedModule>]) -> Arc<LoadResult>,
) -> Option<Vec<Fault>> {
    let by_name = |member: &Arc<PreparedModule>| (member.module.name.clone(), member.clone());
    let group: PreparedModules = members.iter().map(by_name).collect();
    let mut candidates: Vec<&Arc<PreparedModule>> = members.iter().collect();
    candidates.sort_by_cached_key(|member| with_imports(member, &group).len());
    let mut load_with_imports = |roots: &[&Arc<PreparedModule>]| {
        let mut needed = BTreeSet::new();
        for root in roots.iter().rev() {
            if !needed.contains(&root.module.name) {
                let imports = with_imports(root, &group).into_iter();
                needed.extend(imports.map(|module| module.module.name.clone()));
            }
        }
        let mut subset = members.to_vec();
        subset.retain(|member| needed.contains(&member.module.name));
        load(&subset)
    };
    // Loading each member of a large group would take quadratic time, so bisect first.
    let mut remaining = candidates.as_slice();
    while remaining.len() > MAX_LINEAR_SEARCH {
        let (first, second) = remaining.split_at(remaining.len() / 2);
        let has_failed = load_with_imports(first).result.is_err();
        remaining = if has_failed { first } else { second };
    }
    remaining.iter().find_map(|&member| {
        let name = &member.module.name;
        let loaded = load_with_imports(&[member]);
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
        let detail = match self.position {
            Some(_) => self.to_string(),
            None => self.detail.clone(),
        };
        Self {
            kind: self.kind.clone(),
            ..Self::new(name, None, detail)
        }
    }
}

impl Modules {
    /// The errors of the modules that are left out.
    pub fn faults(&self) -> &[Fault] {
        &self.0.faults
    }

    /// Whether loading has stopped early, because a module of a change exceeded its CPU limit.
    pub fn is_out_of_time(&self) -> bool {
        self.0.is_out_of_time
    }

    /// Whether a module exports `authenticate` here, but does not in `newer`.
    pub fn loses_authenticate(&self, newer: &Self, name: &str) -> bool {
        self.exports_authenticate(name) == Some(true)
            && newer.exports_authenticate(name) == Some(false)
            && !self
                .code_with_imports(name)
                .eq(newer.code_with_imports(name))
    }

    /// For a module that does not load, the `export` statements decide. Returns `None` if they
    /// cannot, because the module has a syntax error or computes its exports.
    fn exports_authenticate(&self, name: &str) -> Option<bool> {
        if let Some(module) = self.get(name) {
            return Some(module.exports_authenticate());
        }
        let hook = Hook::Authenticate.name();
        let member = self.0.prepared.get(name)?;
        let transpiled = &member.transpiled;
        if transpiled.export(hook).is_some() {
            return Some(true);
        }
        let has_computed_default = match &transpiled.default_export {
            Some(DefaultExport::Object { properties, open }) => {
                if properties.iter().any(|property| property.name == hook) {
                    return Some(true);
                }
                *open
            }
            _ => transpiled.export("default").is_some(),
        };
        let mut imports = transpiled.imports.iter();
        if imports.any(|import| import.kind == ImportKind::Star) {
            let mut imported = with_imports(member, &self.0.prepared).into_iter();
            let is_exported = imported.any(|other| other.transpiled.export(hook).is_some());
            return is_exported.then_some(true);
        }
        (!has_computed_default && !transpiled.exports.is_empty()).then_some(false)
    }

    fn code_with_imports<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let all = &self.0.prepared;
        let member = all.get(name).into_iter();
        let imported = member.flat_map(move |member| with_imports(member, all));
        imported.map(|member| member.module.code())
    }

    /// Whether one of `members` has failed here with the same source.
    pub(super) fn has_failed_member(&self, members: &[Arc<PreparedModule>]) -> bool {
        let failed = self
            .0
            .faults
            .iter()
            .filter_map(|fault| self.0.prepared.get(&fault.module));
        let mut failed = failed.map(|member| &member.module);
        failed.any(|old| {
            let mut modules = members.iter().map(|member| &member.module);
            modules.any(|new| new.name == old.name && new.code() == old.code())
        })
    }
}
