//! Finds the names of `ctx` that a module uses for values of its own.
//!
//! Modules may add properties to `ctx`, and a later release may give `ctx` the same name. `ctx.log = []` still works then,
//! because each later name accepts an assignment. But `ctx.log ??= []` expects that the name is free, so the `ctx` of such a
//! module lacks it.
//!
//! The compiler follows the context from the parameter of each hook. An object that it cannot identify counts only if nothing
//! in the code can be a use of the built-in property.

use super::imports::specifiers;
use super::{Prepared, engine_name};
use crate::engine::code::sibling;
use crate::engine::meta::OwnNames;
use dgate_typescript::usage::{Action, Owner, Parameter};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The names that `ctx` has got since its first release. Each new one needs a row, here and in `usage.rs`,
/// which `tests/modules/context.test.ts` checks.
const LATER_NAMES: [(&str, Kind); 6] = [
    ("endpoints", Kind::Values),
    ("env", Kind::Values),
    ("log", Kind::Fields),
    ("next", Kind::Method),
    ("passThroughOnException", Kind::OptionalMethod),
    ("setPersonal", Kind::OptionalMethod),
];

/// What a built-in property is.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// An object that modules read.
    Values,
    /// An object without methods, in which modules set fields.
    Fields,
    Method,
    /// A method for which portable modules define a stand-in that does nothing. They still get the built-in one.
    OptionalMethod,
}

/// The own names of a member of a group. The modules that it imports may get its `ctx`, so their code counts too.
pub(super) fn for_module(member: &Prepared, group: &[Arc<Prepared>]) -> OwnNames {
    find(&with_imports(member, group))
}

/// A module and the members of `group` that it imports, directly or indirectly.
pub(super) fn with_imports<'a>(
    member: &'a Prepared,
    group: &'a [Arc<Prepared>],
) -> Vec<&'a Prepared> {
    let mut reached = vec![member];
    let mut next = 0;
    while let Some(&importer) = reached.get(next) {
        next += 1;
        for other in group {
            let name = engine_name(&other.module.name);
            let mut imports = specifiers(&importer.transpiled);
            if imports.any(|import| sibling(import, |found| found == name).is_some())
                && !reached.iter().any(|known| std::ptr::eq(*known, &**other))
            {
                reached.push(other);
            }
        }
    }
    reached
}

fn find(modules: &[&Prepared]) -> OwnNames {
    let mut own = OwnNames::default();
    for (name, kind) in LATER_NAMES {
        let accesses = accesses(modules, name);
        if !is_own(&accesses, kind) {
            continue;
        }
        // `ctx.log ??= {}; ctx.log.plan = "free"` makes sense in both ways.
        let is_ambiguous = kind == Kind::Fields
            && accesses
                .iter()
                .any(|one| one.action == Action::DefaultToEmptyObject)
            && accesses.iter().any(|one| sets_field(one.action));
        if is_ambiguous {
            own.shares_log = true;
        } else {
            own.hidden.push(name);
        }
    }
    own
}

/// An access to a property of an object that is, or may be, a context.
struct Access<'a> {
    object: &'a str,
    is_on_context: bool,
    action: Action,
}

fn accesses<'a>(modules: &[&'a Prepared], name: &'static str) -> Vec<Access<'a>> {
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
fn receives_context(exporter: &Prepared, parameter: &Parameter, modules: &[&Prepared]) -> bool {
    let mut usages = modules.iter().map(|module| &module.transpiled.usage);
    exporter.transpiled.export(&parameter.function).is_some()
        && usages.any(|usage| usage.context_arguments.contains(parameter))
}

fn is_own(accesses: &[Access<'_>], kind: Kind) -> bool {
    let is_called = accesses
        .iter()
        .any(|one| matches!(one.action, Action::Call(_)));
    if kind == Kind::OptionalMethod && is_called {
        return false;
    }
    let context_has = |action: Action| {
        accesses
            .iter()
            .any(|one| one.is_on_context && one.action == action)
    };
    if context_has(Action::Test) && context_has(Action::Assign) {
        return true;
    }
    let tested = objects(accesses, |action| action == Action::Test);
    let with_default = &tested & &objects(accesses, |action| action == Action::Assign);
    let expects_logger =
        kind == Kind::Fields && !tested.is_disjoint(&objects(accesses, is_use_as_logger));
    let may_use_built_in = |access: &Access<'_>| match (kind, access.action) {
        (_, Action::Assign) | (Kind::Fields, Action::Test) => false,
        (Kind::Fields, action) if is_use_as_logger(action) => false,
        (Kind::Fields, action) if sets_field(action) => true,
        (Kind::Method, Action::Call(_)) => true,
        _ => access.object.is_empty() || !with_default.contains(access.object),
    };
    if !expects_logger && with_default.is_empty() {
        return false;
    }
    // An own `log` that starts as `{}` also works as the built-in one.
    let can_share = kind == Kind::Fields
        && accesses
            .iter()
            .any(|one| one.action == Action::DefaultToEmptyObject);
    if can_share {
        return accesses.iter().any(|one| sets_field(one.action));
    }
    !accesses.iter().any(may_use_built_in)
}

/// The names of the objects that have a matching access.
fn objects<'a>(accesses: &[Access<'a>], is_match: fn(Action) -> bool) -> BTreeSet<&'a str> {
    let matching = accesses.iter().filter(|one| is_match(one.action));
    matching.map(|one| one.object).collect()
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
