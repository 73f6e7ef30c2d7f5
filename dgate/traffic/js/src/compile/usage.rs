//! Detects which optional runtime features a module needs from its syntax tree. Comments and local
//! variables have no effect.
//!
//! These features are enabled selectively because they would slow down other modules or change
//! their behaviour. `legacy` uses the same analysis.

use super::PreparedModule;
use crate::builtins;
use dgate_model::resource::{ModuleApi, WasmFiles};
use dgate_typescript::usage::{Action, Owner, Query, Use};
use std::sync::Arc;

/// The names that can be passed to [`PreparedModule::uses`].
#[rustfmt::skip]
pub(super) const QUERY: Query = Query {
    names: &[
        // For this file.
        "addEventListener", "cf", "Promise", "then", "waitUntil", "WebAssembly", "webSocket",
        "next", "passThroughOnException", "setPersonal",
        // For `legacy`.
        "body", "namespace", "readBody", "readJson", "request", "response", "route", "service", "upstream",
        // `RegExp` and its static properties.
        "RegExp", "$1", "$2", "$3", "$4", "$5", "$6", "$7", "$8", "$9", "$_",
        "input", "lastMatch", "lastParen", "leftContext", "rightContext",
    ],
    is_mention: builtins::is_hint,
};

/// `@opentelemetry/api` registers itself under a symbol with this prefix, which survives minifying.
const TRACER_SYMBOL: &str = "opentelemetry.js.api.";

/// Whether a use may access a property of an existing object.
pub(super) fn is_access(occurrence: &Use) -> bool {
    !matches!(occurrence.owner, Owner::GlobalScope | Owner::LocalScope)
        && occurrence.action != Action::Define
}

/// Returns the `ctx` methods that must be bound because the code may call them without `this`, as
/// in `({ next }) => next()`. Other methods stay unbound, because binding allocates a closure on
/// every access.
pub(super) fn bound_methods(members: &[Arc<PreparedModule>]) -> Vec<&'static str> {
    let mut methods = vec!["next", "passThroughOnException", "setPersonal", "waitUntil"];
    methods.retain(|&name| {
        let mut uses = members.iter().flat_map(|member| member.uses(name));
        uses.any(|occurrence| {
            is_access(occurrence) && !matches!(occurrence.action, Action::Call(_))
        })
    });
    methods
}

impl PreparedModule {
    /// The uses of a name in the module's code.
    pub(super) fn uses(&self, name: &'static str) -> impl Iterator<Item = &Use> {
        debug_assert!(QUERY.names.contains(&name), "add `{name}` to the query");
        let all = self.transpiled.usage.uses.iter();
        all.filter(move |occurrence| occurrence.name == name)
    }

    /// Whether the module may access this property of any object.
    pub(super) fn accesses(&self, name: &'static str) -> bool {
        self.uses(name).any(is_access)
    }

    /// Whether the module may register a global event listener.
    pub(super) fn adds_listeners(&self) -> bool {
        self.uses("addEventListener")
            .any(|occurrence| occurrence.owner != Owner::LocalScope)
    }

    /// Whether the module contains the package `@opentelemetry/api`.
    pub(super) fn has_tracer(&self) -> bool {
        let mut symbols = self.transpiled.usage.symbols.iter();
        symbols.any(|symbol| symbol.starts_with(TRACER_SYMBOL))
    }

    /// Whether the module may define its own `then`. A false positive only makes its promises
    /// slower.
    pub(super) fn defines_then(&self) -> bool {
        let is_definition = |occurrence: &Use| {
            // The string "then" may be used with `defineProperty` or in a `Proxy` trap.
            occurrence.owner == Owner::Literal
                || matches!(occurrence.action, Action::Define | Action::Assign)
        };
        self.uses("then").any(is_definition)
            || self
                .uses("Promise")
                .any(|occurrence| occurrence.action == Action::Extend)
    }

    /// Whether the module is a bundle of release 4.0 that tests for the global `WebAssembly`. That
    /// release hid the global and left the bundle's `.wasm` imports empty, so only the bundle's
    /// JavaScript fallback works. Later bundles have a list of files.
    pub(super) fn is_bundled_without_webassembly(&self) -> bool {
        let is_test = |occurrence: &Use| {
            is_access(occurrence)
                || occurrence.owner == Owner::GlobalScope && occurrence.action == Action::Test
        };
        self.module.api != ModuleApi::Workers
            && self.uses("WebAssembly").any(is_test)
            && dgate_typescript::is_bundle(&self.module.source)
            && WasmFiles::listed_in(&self.module.source).is_none()
    }

    /// Whether the module reads `RegExp.$1` or a related property.
    pub(super) fn reads_last_match(&self) -> bool {
        let mut all = self.transpiled.usage.uses.iter();
        all.any(|occurrence| occurrence.object == "RegExp")
            || self
                .uses("RegExp")
                .any(|occurrence| occurrence.action == Action::Index)
    }

    /// Returns the nonexistent members of built-in modules that the module accesses through
    /// `import * as`.
    pub(super) fn missing_members(&self) -> Vec<String> {
        // For legacy modules, the same specifiers resolve to different built-in modules.
        if self.module.api == ModuleApi::V1 {
            return Vec::new();
        }
        let all = self.transpiled.usage.namespace_members.iter();
        all.filter(|member| builtins::lacks_export(&member.specifier, &member.name))
            .map(|member| {
                format!(
                    "{}.{}",
                    member.specifier.trim_start_matches("node:"),
                    member.name
                )
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::{CodeCache, PreparedModule, Source, prepare};
    use dgate_model::resource::{Language, Module};

    /// Checks that a feature is on for `with`, and off for `without` and for comments that quote
    /// `with`.
    fn check(feature: fn(&PreparedModule) -> bool, with: &[&str], without: &[&str]) {
        let is_on = |code: &str| {
            let module = &Module::new("default", "m", Language::JavaScript, code);
            let source = Source {
                module,
                revision: 0,
            };
            feature(&prepare(&source, &CodeCache::default(), None, &[], &|_| None, 0).unwrap())
        };
        for code in with {
            assert!(is_on(code), "{code}");
            assert!(!is_on(&format!("/* {code} */ log({code:?});")), "{code}");
        }
        for code in without {
            assert!(!is_on(code), "{code}");
        }
    }

    #[test]
    fn finds_definitions_of_then_and_not_its_calls() {
        let with = [
            "class Query { then(resolve) {} }",
            "class Query { then = (resolve) => {}; }",
            "const query = { a, then: (resolve) => {} };",
            "const thenable = (then) => ({ then });",
            "Query.prototype.then = function () {};",
            "new Proxy({}, { get: (_, name) => name === 'then' });",
            "class Query extends Promise {}",
        ];
        let without = [
            "load().then(use).then(show);",
            "typeof value.then === 'function' && value?.then",
        ];
        check(PreparedModule::defines_then, &with, &without);
    }

    #[test]
    fn finds_properties_and_not_variables() {
        let with = ["a.webSocket", "a?.['webSocket']", "({ webSocket }) => 1"];
        let without = ["const webSocket = 1; use(webSocket)", "a.webSocketUrl"];
        check(|module| module.accesses("webSocket"), &with, &without);
    }

    #[test]
    fn finds_the_symbol_of_the_tracer() {
        let with = [
            "Symbol.for('opentelemetry.js.api.' + major)",
            "Symbol.for(`opentelemetry.js.api.${major}`)",
        ];
        check(PreparedModule::has_tracer, &with, &["Symbol.for('other')"]);
    }

    #[test]
    fn hides_webassembly_only_from_older_bundles_that_test_for_it() {
        let bundle = |code: &str| format!("{}\n{code}", dgate_typescript::BUNDLE);
        let mut current = bundle("typeof WebAssembly");
        dgate_model::resource::WasmFiles::default().add_list(&mut current);
        check(
            PreparedModule::is_bundled_without_webassembly,
            &[
                &bundle("typeof WebAssembly"),
                &bundle("globalThis.WebAssembly"),
            ],
            &[
                "typeof WebAssembly",
                &bundle("WebAssembly.compile(bytes)"),
                &current,
            ],
        );
    }

    #[test]
    fn finds_scripts() {
        let with = ["addEventListener('fetch', f) // import.meta"];
        let without = ["addEventListener('fetch', import.meta.f)"];
        check(|module| module.transpiled.is_script, &with, &without);
    }
}
