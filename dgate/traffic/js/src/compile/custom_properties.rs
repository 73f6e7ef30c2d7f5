//! Detects custom `ctx` properties whose names collide with newer built-in properties.
//!
//! Modules may add properties to `ctx`, and a later release may add a built-in property with the
//! same name. `ctx.log = []` keeps working, because all newer properties are writable. However,
//! `ctx.log ??= []` relies on the property being undefined, so the built-in property is hidden from
//! such a module.
//!
//! The analysis tracks the context from each hook's parameter. Accesses to an unidentified object
//! are considered only if nothing in the code could be using the built-in property.

use super::imports::specifiers;
use super::{PreparedModule, engine_name};
use crate::engine::code::sibling;
use crate::engine::module_info::CustomProperties;
use dgate_typescript::usage::{Action, Owner, Parameter};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The properties added to `ctx` after the first release. Each new property must be listed here and
/// in `usage.rs`, which `tests/modules/context.test.ts` checks.
const NEWER_PROPERTIES: [(&str, PropertyKind); 6] = [
    ("endpoints", PropertyKind::Values),
    ("env", PropertyKind::Values),
    ("log", PropertyKind::Fields),
    ("next", PropertyKind::Method),
    ("passThroughOnException", PropertyKind::OptionalMethod),
    ("setPersonal", PropertyKind::OptionalMethod),
];

/// How a built-in property is normally used.
#[derive(Clone, Copy, PartialEq)]
enum PropertyKind {
    /// An object that modules read.
    Values,
    /// An object without methods, in which modules set fields.
    Fields,
    Method,
    /// A method for which portable modules define a no-op fallback. They still get the built-in
    /// method.
    OptionalMethod,
}

/// Returns the colliding properties that a module defines. Its imports are inspected too, because
/// they may receive its `ctx`.
pub(super) fn for_module(
    member: &PreparedModule,
    group: &[Arc<PreparedModule>],
) -> CustomProperties {
    find(&with_imports(member, group))
}

/// A module and the members of `group` that it imports, directly or indirectly.
pub(super) fn with_imports<'a>(
    member: &'a PreparedModule,
    group: &'a [Arc<PreparedModule>],
) -> Vec<&'a PreparedModule> {
    let mut reachable = vec![member];
    let mut next = 0;
    while let Some(&importer) = reachable.get(next) {
        next += 1;
        for other in group {
            let name = engine_name(&other.module.name);
            let mut imports = specifiers(&importer.transpiled);
            if imports.any(|import| sibling(import, |found| found == name).is_some())
                && !reachable
                    .iter()
                    .any(|visited| std::ptr::eq(*visited, &**other))
            {
                reachable.push(other);
            }
        }
    }
    reachable
}

fn find(modules: &[&PreparedModule]) -> CustomProperties {
    let mut properties = CustomProperties::default();
    for (name, kind) in NEWER_PROPERTIES {
        let accesses = accesses(modules, name);
        if !is_custom_property(&accesses, kind) {
            continue;
        }
        // `ctx.log ??= {}; ctx.log.plan = "free"` could refer to either a custom or the built-in
        // property.
        let is_ambiguous = kind == PropertyKind::Fields
            && accesses
                .iter()
                .any(|access| access.action == Action::DefaultToEmptyObject)
            && accesses.iter().any(|access| sets_field(access.action));
        if is_ambiguous {
            properties.shares_log = true;
        } else {
            properties.hidden.push(name);
        }
    }
    properties
}

/// An access to a property of an object that is, or may be, a context.
struct Access<'a> {
    object: &'a str,
    is_on_context: bool,
    action: Action,
}

fn accesses<'a>(modules: &[&'a PreparedModule], name: &'static str) -> Vec<Access<'a>> {
    let mut accesses = Vec::new();
    for &module in modules {
        for found in module.uses(name) {
            let is_on_context = match &found.owner {
                Owner::Context => true,
                Owner::Parameter(parameter) => receives_context(module, parameter, modules),
                Owner::UnknownObject => false,
                Owner::OtherObject | Owner::GlobalScope | Owner::LocalScope | Owner::Literal => {
                    continue;
                }
            };
            accesses.push(Access {
                object: &found.object,
                is_on_context,
                action: found.action,
            });
        }
    }
    accesses
}

/// Whether one of the modules passes its context to a function that `exporter` exports.
fn receives_context(
    exporter: &PreparedModule,
    parameter: &Parameter,
    modules: &[&PreparedModule],
) -> bool {
    let mut usages = modules.iter().map(|module| &module.transpiled.usage);
    exporter.transpiled.export(&parameter.function).is_some()
        && usages.any(|usage| usage.context_arguments.contains(parameter))
}

/// Returns whether the code expects the property to be initially undefined: it tests for the
/// property and then assigns a default, or uses `log` as an optional logger.
fn is_custom_property(accesses: &[Access<'_>], kind: PropertyKind) -> bool {
    let is_called = accesses
        .iter()
        .any(|access| matches!(access.action, Action::Call(_)));
    if kind == PropertyKind::OptionalMethod && is_called {
        return false;
    }
    let context_has = |action: Action| {
        accesses
            .iter()
            .any(|access| access.is_on_context && access.action == action)
    };
    if context_has(Action::Test) && context_has(Action::Assign) {
        return true;
    }
    let tested_objects = objects(accesses, |action| action == Action::Test);
    let with_default = &tested_objects & &objects(accesses, |action| action == Action::Assign);
    let expects_logger = kind == PropertyKind::Fields
        && !tested_objects.is_disjoint(&objects(accesses, is_use_as_logger));
    let may_use_built_in = |access: &Access<'_>| match (kind, access.action) {
        (_, Action::Assign) | (PropertyKind::Fields, Action::Test) => false,
        (PropertyKind::Fields, action) if is_use_as_logger(action) => false,
        (PropertyKind::Fields, action) if sets_field(action) => true,
        (PropertyKind::Method, Action::Call(_)) => true,
        _ => access.object.is_empty() || !with_default.contains(access.object),
    };
    if !expects_logger && with_default.is_empty() {
        return false;
    }
    // A custom `log` that is initialized to `{}` is compatible with the built-in one.
    let can_share = kind == PropertyKind::Fields
        && accesses
            .iter()
            .any(|access| access.action == Action::DefaultToEmptyObject);
    if can_share {
        return accesses.iter().any(|access| sets_field(access.action));
    }
    !accesses.iter().any(may_use_built_in)
}

/// The names of the objects that have a matching access.
fn objects<'a>(accesses: &[Access<'a>], is_match: fn(Action) -> bool) -> BTreeSet<&'a str> {
    let matching = accesses.iter().filter(|access| is_match(access.action));
    matching.map(|access| access.object).collect()
}

/// `log(…)`, `log.info(…)` or `log ?? console`.
fn is_use_as_logger(action: Action) -> bool {
    matches!(
        action,
        Action::Call(_) | Action::CallMember | Action::DefaultToConsole
    )
}

/// `log.plan = …`, or `log[name]`.
fn sets_field(action: Action) -> bool {
    matches!(action, Action::AssignMember | Action::Index)
}
