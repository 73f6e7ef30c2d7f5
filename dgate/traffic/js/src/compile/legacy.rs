//! Support for legacy modules written for DGate 1 or 2. Modules with `api: v1` are rewritten for
//! the adapter in `builtins/v1`. Modules that use the legacy API without that setting get warnings.

use super::imports::{PreparedModules, V1_HINT, find_module, specifiers};
use super::usage::is_access;
use super::{Fault, Modules, PreparedModule};
use crate::builtins::v1::{DECLARED_HOOKS_EXPORT, lowercase_sibling};
use crate::engine::code::{HOOKS, Hook, LegacyUsage};
use dgate_model::resource::ModuleApi;
use dgate_typescript::usage::{Action, Use};
use dgate_typescript::{DefaultExport, Transpiled};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The methods of `ctx` in DGate 1. Calling one of the first three without `api: v1` causes a
/// warning.
const V1_CONTEXT_METHODS: [&str; 6] = [
    "request",
    "response",
    "upstream",
    "route",
    "service",
    "namespace",
];

fn hook_names() -> impl Iterator<Item = &'static str> {
    HOOKS.into_iter().flatten().copied()
}

impl PreparedModule {
    pub(super) fn is_v1(&self) -> bool {
        self.module.api == ModuleApi::V1
    }
}

pub(super) fn with_lowercase_imports(mut transpiled: Transpiled) -> Transpiled {
    for import in &mut transpiled.imports {
        if let Some(lower) = lowercase_sibling(&import.specifier) {
            import.specifier = lower;
        }
    }
    transpiled
}

/// Returns the code to append that exports the hooks which are declared without `export`.
pub(super) fn export_of_hooks(transpiled: &Transpiled) -> String {
    let imported = || transpiled.imports.iter().flat_map(|import| &import.names);
    let hooks: Vec<_> = hook_names()
        .filter(|hook| imported().all(|name| name.local != *hook))
        .map(|hook| format!("{hook}: typeof {hook} === 'function' && {hook}"))
        .collect();
    format!(
        "\n;export const {DECLARED_HOOKS_EXPORT} = {{ {} }};",
        hooks.join(", ")
    )
}

/// Detects which legacy features a module uses. The whole group is inspected, because a hook can
/// pass `ctx` to any member.
pub(super) fn detect_usage(
    prepared: &PreparedModule,
    members: &[Arc<PreparedModule>],
) -> LegacyUsage {
    let group_accesses = |name: &'static str| members.iter().any(|member| member.accesses(name));
    let group_uses = |name: &'static str, is_match: fn(&Use) -> bool| {
        members.iter().any(|member| member.uses(name).any(is_match))
    };
    // Passing the whole request to a function may read its body, as `JSON.stringify(ctx.request)`
    // does.
    let passes_request = group_uses("request", |occurrence| {
        is_access(occurrence) && occurrence.action == Action::Pass
    });
    let mut functions = prepared.transpiled.functions.iter();
    let modifier = functions.find(|function| function.name == Hook::ResponseModifier.name());
    let used_properties = modifier.and_then(|modifier| modifier.second.as_ref());
    LegacyUsage {
        // Look for the access and the call separately, so that `const { request } = ctx; request()`
        // is detected too.
        has_version_1_calls: V1_CONTEXT_METHODS.into_iter().any(|name| {
            group_accesses(name)
                && group_uses(name, |occurrence| occurrence.action == Action::Call(0))
        }),
        reads_request: passes_request
            || ["body", "readBody", "readJson"]
                .into_iter()
                .any(group_accesses),
        reads_response: group_accesses("body")
            && used_properties
                .is_none_or(|used_properties| used_properties.iter().any(|name| name == "body")),
    }
}

/// Warns about unexported hooks, and about the first legacy API call in each hook.
pub(super) fn warn_about_legacy_api(prepared: &PreparedModule, warnings: &mut Vec<Fault>) {
    if prepared.is_v1() {
        return;
    }
    let is_method = |name: &str| match &prepared.transpiled.default_export {
        Some(DefaultExport::Object { properties, .. }) => properties.iter().any(|p| p.name == name),
        _ => false,
    };
    for function in &prepared.transpiled.functions {
        let name = function.name.as_str();
        if hook_names().all(|hook| hook != name) {
            continue;
        }
        if !function.is_used && prepared.transpiled.export(name).is_none() && !is_method(name) {
            let detail = format!("the hook `{name}` is never called: add `export`, or {V1_HINT}");
            warnings.push(prepared.fault(function.position, detail));
        }
        let mut calls = function.calls.iter();
        if let Some((call, at)) =
            calls.find(|(call, _)| V1_CONTEXT_METHODS[..3].contains(&call.as_str()))
        {
            warnings
                .push(prepared.fault(*at, format!("`ctx.{call}` is not a function: {V1_HINT}")));
        }
    }
}

/// Whether a module imports another one, directly or through others.
fn imports_transitively(from: &PreparedModule, to: &str, all: &PreparedModules) -> bool {
    let mut pending = vec![from];
    let mut seen = BTreeSet::new();
    while let Some(prepared) = pending.pop() {
        let imported =
            specifiers(&prepared.transpiled).filter_map(|specifier| find_module(specifier, all));
        let new = imported.filter(|next| seen.insert(next.module.name.as_str()));
        pending.extend(new.map(Arc::as_ref));
    }
    seen.contains(to)
}

impl Modules {
    /// Returns whether a legacy module should run only through another legacy module in `listed`
    /// that imports it. Modules in an import cycle all run directly. Used by `dgate-snapshot`.
    pub fn runs_through_import(&self, name: &str, listed: &[String]) -> bool {
        let all = &self.0.prepared;
        let find_legacy = |name: &str| all.get(name).filter(|prepared| prepared.is_v1());
        find_legacy(name).is_some_and(|module| {
            let mut others = listed.iter().filter_map(|other| find_legacy(other));
            others.any(|other| {
                imports_transitively(other, name, all)
                    && !imports_transitively(module, &other.module.name, all)
            })
        })
    }
}
