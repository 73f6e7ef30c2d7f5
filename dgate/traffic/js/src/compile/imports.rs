//! Checks the imports and exports of the modules in a namespace. The engine would report errors
//! only when it links a module.

use super::{Fault, PreparedModule};
use crate::builtins;
use crate::engine::code::HOOKS;
use crate::engine::code::sibling;
use dgate_model::input::DiagnosticKind;
use dgate_typescript::{DefaultExport, ExportFrom, Import, ImportKind, Imported, Transpiled};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// Similarity scores, from 0 to 1, above which a name is offered in a "did you mean" hint.
const MODULE_SIMILARITY_THRESHOLD: f64 = 0.85;
const HOOK_SIMILARITY_THRESHOLD: f64 = 0.75;

/// The hint appended to diagnostics about legacy modules that do not set `api: v1`.
pub(super) const V1_HINT: &str = "set `api: v1` if the module was written for DGate 1 or 2";

pub(super) fn specifiers(transpiled: &Transpiled) -> impl Iterator<Item = &str> {
    let dynamic = transpiled
        .dynamic_imports
        .iter()
        .filter_map(|d| d.specifier.as_deref());
    transpiled
        .imports
        .iter()
        .map(|i| i.specifier.as_str())
        .chain(dynamic)
}

pub(super) type PreparedModules = BTreeMap<String, Arc<PreparedModule>>;

/// The module that a specifier refers to.
pub(super) fn find_module<'a>(
    specifier: &str,
    modules: &'a PreparedModules,
) -> Option<&'a Arc<PreparedModule>> {
    let exists = |key: &str| {
        key.strip_prefix("./")
            .is_some_and(|n| modules.contains_key(n))
    };
    let key = sibling(specifier, exists)?;
    modules.get(key.strip_prefix("./")?)
}

/// A module and those of `modules` that it imports, directly or indirectly.
pub(super) fn with_imports<'a>(
    member: &'a PreparedModule,
    modules: &'a PreparedModules,
) -> Vec<&'a PreparedModule> {
    let mut reachable = vec![member];
    let mut visited = HashSet::from([member.module.name.as_str()]);
    let mut next = 0;
    while let Some(&importer) = reachable.get(next) {
        next += 1;
        for imported in specifiers(&importer.transpiled).filter_map(|s| find_module(s, modules)) {
            if visited.insert(imported.module.name.as_str()) {
                reachable.push(imported);
            }
        }
    }
    reachable
}

/// Reports unresolved imports and imports that involve a private module. `test` allows
/// `dgate/test`.
pub(super) fn check_imports(
    prepared: &PreparedModule,
    modules: &PreparedModules,
    test: bool,
    faults: &mut Vec<Fault>,
) {
    for import in &prepared.transpiled.imports {
        let specifier = import.specifier.as_str();
        if let Some(detail) = private_import_message(prepared, specifier, modules) {
            faults.push(prepared.fault(import.position, detail));
            continue;
        }
        let legacy_exports = if prepared.is_v1() {
            builtins::v1_exports(specifier)
        } else {
            None
        };
        let exported = match legacy_exports.or_else(|| builtins::exports(specifier, test)) {
            Some(names) => Some(names.clone()),
            // `export *` names nothing, and its target may re-export a long chain of modules.
            None if import.names.is_empty() => {
                find_module(specifier, modules).map(|_| BTreeSet::new())
            }
            None => find_module(specifier, modules).map(|to| exported_names(to, modules)),
        };
        let Some(exported) = exported else {
            let mut fault = prepared.fault(import.position, not_found_message(specifier, modules));
            if !is_runtime_import(specifier) {
                fault.kind = DiagnosticKind::MissingImport;
            }
            faults.push(fault);
            continue;
        };
        report_missing_names(prepared, import, &exported, faults);
    }
    // A dynamic import also places both modules in the same engine, so it must not involve a
    // private module. Computed specifiers need no check, because they can only resolve to modules
    // that already share the engine.
    for import in &prepared.transpiled.dynamic_imports {
        if let Some(specifier) = &import.specifier
            && let Some(detail) = private_import_message(prepared, specifier, modules)
        {
            faults.push(prepared.fault(import.position, detail));
        }
    }
}

/// Returns an error if either side of an import is private. This ensures that a private module
/// never shares an engine.
fn private_import_message(
    importer: &PreparedModule,
    specifier: &str,
    modules: &PreparedModules,
) -> Option<String> {
    // The message is the same for a missing module, so that it does not reveal which ones exist.
    if importer.module.private && specifier.starts_with("./") {
        return Some(format!(
            "a private module cannot import `{specifier}`: bundle that code into this module, or remove `private`"
        ));
    }
    let imported = &find_module(specifier, modules)?.module;
    if !imported.private {
        return None;
    }
    let name = &imported.name;
    Some(format!(
        "module `{name}` is private and cannot be imported: remove this import, or remove `private` from `{name}`"
    ))
}

fn report_missing_names(
    prepared: &PreparedModule,
    import: &Import,
    exported: &BTreeSet<String>,
    faults: &mut Vec<Fault>,
) {
    for name in &import.names {
        let Imported::Name(imported_name) = &name.imported else {
            continue;
        };
        if !exported.contains(imported_name) {
            let names: Vec<_> = exported.iter().map(String::as_str).collect();
            let names = if names.is_empty() {
                "nothing".to_owned()
            } else {
                names.join(", ")
            };
            let from = &import.specifier;
            let detail = if builtins::v1_exports(from)
                .is_some_and(|legacy_exports| legacy_exports.contains(imported_name))
            {
                format!("`{from}` does not export `{imported_name}`: {V1_HINT}")
            } else {
                format!("`{from}` does not export `{imported_name}`: it exports {names}")
            };
            faults.push(prepared.fault(name.position, detail));
        }
    }
}

/// Whether only the runtime could provide an import, so that bundling would not help.
fn is_runtime_import(specifier: &str) -> bool {
    specifier == builtins::TEST
        || specifier.starts_with("cloudflare:")
        || specifier.starts_with("node:")
}

fn not_found_message(specifier: &str, modules: &PreparedModules) -> String {
    match specifier.strip_prefix("./") {
        Some(name) => {
            let closest = modules
                .iter()
                .filter(|(_, candidate)| !candidate.module.private)
                .map(|(candidate, _)| (strsim::jaro_winkler(candidate, name), candidate))
                .filter(|(score, _)| *score > MODULE_SIMILARITY_THRESHOLD)
                .max_by(|(a, _), (b, _)| a.total_cmp(b));
            let closest = closest.map_or(String::new(), |(_, candidate)| {
                format!(": did you mean `./{candidate}`?")
            });
            // Without its `./`, a path would read as `NAMESPACE/NAME`.
            let name = if name.contains('/') { specifier } else { name };
            format!("module `{name}` not found in this namespace{closest}")
        }
        None if builtins::v1::import(specifier).is_some() => {
            format!("unknown import `{specifier}`: {V1_HINT}")
        }
        None if specifier.starts_with("cloudflare:") => {
            format!("`{specifier}` does not exist in DGate: did you mean `cloudflare:workers`?")
        }
        None if specifier == builtins::TEST => {
            "`dgate/test` can only be imported by *.test.ts files run with `dgate module test`"
                .to_owned()
        }
        None => {
            let mut names: Vec<_> = builtins::public().collect();
            let last = names.pop().unwrap_or_default();
            let names = names.join(", ");
            if specifier.starts_with("node:") {
                let supported = builtins::node_modules().collect::<Vec<_>>().join(", ");
                return format!(
                    "`{specifier}` does not exist in DGate: the supported Node.js modules are {supported}"
                );
            }
            format!(
                "unknown import `{specifier}`: bundle packages with `dgate module build`, and use `./name` for modules of the namespace, or {names} or {last}"
            )
        }
    }
}

/// Returns a module's exported names, including names re-exported with `export *`.
fn exported_names(prepared: &PreparedModule, modules: &PreparedModules) -> BTreeSet<String> {
    let exports = prepared.transpiled.exports.iter();
    let mut names: BTreeSet<String> = exports.map(|export| export.name.clone()).collect();
    let mut visited = HashSet::from([prepared.module.name.as_str()]);
    let mut pending = vec![prepared];
    while let Some(exporter) = pending.pop() {
        for import in &exporter.transpiled.imports {
            if import.kind == ImportKind::Star
                && let Some(target) = find_module(&import.specifier, modules)
                && visited.insert(target.module.name.as_str())
            {
                let reexported = target.transpiled.exports.iter().map(|export| &export.name);
                names.extend(reexported.filter(|name| *name != "default").cloned());
                pending.push(target);
            }
        }
    }
    names
}

/// Groups of modules that are connected by static or dynamic imports.
pub(super) fn groups(modules: &PreparedModules) -> Vec<Vec<String>> {
    // Union-find: the modules of a group have the same root.
    let mut parents: HashMap<&str, &str> =
        modules.keys().map(|n| (n.as_str(), n.as_str())).collect();
    fn root<'a>(parents: &mut HashMap<&'a str, &'a str>, mut name: &'a str) -> &'a str {
        while let Some(&parent) = parents.get(name)
            && parent != name
        {
            // Halve the path, so that a long chain of imports is not followed again.
            let grandparent = parents.get(parent).copied().unwrap_or(parent);
            parents.insert(name, grandparent);
            name = grandparent;
        }
        name
    }
    for (name, prepared) in modules {
        for target in specifiers(&prepared.transpiled).filter_map(|s| find_module(s, modules)) {
            let a = root(&mut parents, name);
            let b = root(&mut parents, target.module.name.as_str());
            parents.insert(a, b);
        }
    }
    let mut groups: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for name in modules.keys() {
        groups
            .entry(root(&mut parents, name))
            .or_default()
            .push(name.clone());
    }
    groups.into_values().collect()
}

/// Reports exports that look like misspelt hooks, or like one of the names in `extra_names`.
pub(super) fn warn_about_misspelt_hooks(
    prepared: &PreparedModule,
    extra_names: &[&str],
    warnings: &mut Vec<Fault>,
) {
    let mut check = |name: &str, position: dgate_typescript::Position| {
        let completion = "requestComplete";
        if name == completion || HOOKS.iter().any(|names| names.contains(&name)) {
            return;
        }
        let closest = HOOKS
            .iter()
            .flat_map(|names| names.iter())
            .chain([&completion])
            .chain(extra_names.iter().filter(|other| **other != name))
            .map(|hook| {
                let score = strsim::normalized_damerau_levenshtein(
                    &hook.to_lowercase(),
                    &name.to_lowercase().replace('_', ""),
                );
                (score, *hook)
            })
            .max_by(|(a, _), (b, _)| a.total_cmp(b));
        if let Some((score, hook)) = closest
            && score > HOOK_SIMILARITY_THRESHOLD
        {
            let detail = format!("the export `{name}` is not a hook: did you mean `{hook}`?");
            warnings.push(prepared.fault(position, detail));
        }
    };
    for export in &prepared.transpiled.exports {
        if matches!(export.from, ExportFrom::Local) {
            check(&export.name, export.position);
        }
    }
    if let Some(DefaultExport::Object { properties, .. }) = &prepared.transpiled.default_export {
        for property in properties {
            check(&property.name, property.position);
        }
    }
}
