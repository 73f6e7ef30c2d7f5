//! Words the errors for an order that the entries must declare. Each shows the line to add.

use super::entry::{Entry, Listed};
use super::problem::{ListField, PluginProblem};
use super::rule::{Ambiguity, AmbiguityReason, Arrangement, Kind, ambiguities, waits};
use dgate_core::HookSet;
use dgate_model::config::EntryPosition;

/// Finds the positions that are missing, or that cannot have their effect.
pub(super) fn position_problems(
    listed: &Listed<'_>,
    arrangement: &Arrangement,
    has_service: bool,
) -> Vec<PluginProblem> {
    let mut found = ambiguities(&listed.items, has_service);
    // One declaration settles both items of a later entry.
    found.dedup_by_key(|it| (it.undeclared, listed.entry_of[it.other], it.reason));
    let mut problems: Vec<_> = found.iter().map(|it| describe(listed, it)).collect();
    problems.extend(listed.entries.iter().filter_map(check_position_field));
    problems.extend(check_overtaking_mocks(listed, arrangement));
    problems.extend(check_unseen_rejections(listed, arrangement));
    problems
}

fn problem(entry: &Entry<'_>, detail: &str) -> PluginProblem {
    let (field, noun) = match entry.member {
        Some(_) => (ListField::Plugins, "plugin"),
        None => (ListField::Modules, "module"),
    };
    let detail = format!("{noun} `{}`: {detail}", entry.name());
    PluginProblem::at(entry.listing, field, detail)
}

/// Says how to declare the first or the second position, each with the case that it is for. An
/// export is preferred, because it applies wherever the module is listed.
fn advice(entry: &Entry<'_>, choices: [(&str, &str); 2], may_export: bool) -> String {
    let [(first, first_case), (second, second_case)] = choices;
    let name = entry.name();
    let member = entry.member;
    let is_shipped = member.is_some_and(|it| it.settings.shipped_name.is_some());
    if may_export && entry.is_module() && !is_shipped && entry.exported_position.is_none() {
        let module = member.and_then(|it| it.module_name()).unwrap_or(&name);
        return format!(
            "in module `{module}`, add `export const position = \"{first}\";` {first_case}, \
             or `export const position = \"{second}\";` {second_case}"
        );
    }
    format!(
        "in the entry of `{name}`, add `position: {first}` {first_case}, or `position: {second}` {second_case}"
    )
}

fn describe(listed: &Listed<'_>, ambiguity: &Ambiguity) -> PluginProblem {
    let undeclared = listed.entry(ambiguity.undeclared);
    let other = listed.entry(ambiguity.other);
    let name = undeclared.name();
    let other_name = other.name();
    let for_handler = || {
        let last = "if it serves content that the other entries must protect";
        let listed = "if it only guards or prepares them";
        advice(undeclared, [("last", last), ("listed", listed)], true)
    };
    let for_hooks = || {
        let before = format!("if it must get each request before `{other_name}` checks it");
        let after = "if it should only get the requests that are admitted";
        // The export `before-auth` would be an error after authentication.
        let mut earlier = listed.items[..ambiguity.undeclared].iter();
        let may_export = !earlier.any(|item| item.kind == Kind::Authentication);
        let choices = [("before-auth", before.as_str()), ("after-auth", after)];
        advice(undeclared, choices, may_export)
    };
    let found = match ambiguity.reason {
        // This belongs to the later entry, so that one more entry on a stored route is a new error.
        AmbiguityReason::RunsAfterHandler => {
            let detail = format!(
                "it may never run, because the request handler of `{name}` runs first and declares no position: {}",
                for_handler()
            );
            problem(other, &detail)
        }
        AmbiguityReason::FollowsLastHandler => {
            let detail = format!(
                "its request handler declares no position, so it is unclear whether it guards `{other_name}`: {}",
                for_handler()
            );
            problem(undeclared, &detail)
        }
        AmbiguityReason::PassesEntry => {
            let mut earlier = 0..ambiguity.undeclared;
            let waiting = earlier.find(|at| waits(&listed.items, *at, ambiguity.other));
            let cause = waiting.map_or_else(String::new, |at| {
                format!(", to precede `{}`", listed.entry(at).name())
            });
            let detail = format!(
                "it declares no position, and `{other_name}` would move in front of it{cause}: {}",
                for_hooks()
            );
            problem(undeclared, &detail)
        }
        AmbiguityReason::FollowsInheritedModifier => {
            let detail = format!(
                "its `requestModifier` declares no position, and precedes `{other_name}` of a later list: {}",
                for_hooks()
            );
            problem(undeclared, &detail)
        }
    };
    found.defeating_protection(true)
}

/// Detects the mocks that move in front of a guard, where each of their responses would fail.
fn check_overtaking_mocks(listed: &Listed<'_>, arrangement: &Arrangement) -> Vec<PluginProblem> {
    let mut problems = Vec::new();
    let mut running: Vec<_> = arrangement.running().collect();
    running.retain(|at| listed.items[*at].kind == Kind::Mock || listed.items[*at].may_guard());
    for (rank, &at) in running.iter().enumerate() {
        let mut later = running[rank..].iter();
        if listed.items[at].kind == Kind::Mock
            && let Some(&guard) = later.find(|it| **it < at && listed.items[**it].may_guard())
        {
            let detail = format!(
                "with its `position`, it would respond before the request handler of `{}` has admitted the request: \
                 remove the `position`, and exempt its requests with `unless` on the access control",
                listed.entry(guard).name()
            );
            problems.push(problem(listed.entry(at), &detail).defeating_protection(true));
        }
    }
    problems
}

/// Detects a `position` field that the entry cannot have.
fn check_position_field(entry: &Entry<'_>) -> Option<PluginProblem> {
    let detail = match entry.position? {
        EntryPosition::Last if !entry.has_handler() => {
            "`position: last` moves only a request handler, and this entry has none: remove it, and list the entry where it should run"
        }
        EntryPosition::Listed if entry.is_built_in() && entry.is_always_last() => {
            "it always runs directly before the service: remove `position: listed`"
        }
        EntryPosition::BeforeAuth if entry.has_handler() && !entry.has_other_hooks() => {
            "`position: before-auth` has no effect, because a request handler always follows the access control: remove it, and exempt the requests with `unless` on that access control"
        }
        _ => return None,
    };
    Some(problem(entry, detail).defeating_protection(true))
}

/// Detects the modules that must see rejections, such as `ip-ban`, but run after authentication.
fn check_unseen_rejections(listed: &Listed<'_>, arrangement: &Arrangement) -> Vec<PluginProblem> {
    let mut problems = Vec::new();
    let mut authentication = None;
    for at in arrangement.running() {
        let entry = listed.entry(at);
        let is_cancelled = matches!(
            entry.position,
            Some(EntryPosition::Listed | EntryPosition::AfterAuth)
        );
        if let Some(authentication) = authentication
            && entry.exported_position == Some(EntryPosition::BeforeAuth)
            && listed.items[at].kind != Kind::Handler
            && !is_cancelled
        {
            problems.push(describe_unseen_rejections(entry, authentication));
        }
        if entry.member.is_some_and(|it| it.requires_credential()) {
            authentication.get_or_insert(entry);
        }
    }
    problems
}

fn describe_unseen_rejections(entry: &Entry<'_>, authentication: &Entry<'_>) -> PluginProblem {
    let name = authentication.name();
    let advice = match authentication.listing.owner {
        owner if owner == entry.listing.owner && entry.member.is_some() => {
            format!("list it before `{name}`")
        }
        Some(kind) => format!("list it before `{name}` in the {kind}'s `plugins`"),
        None => format!("move `{name}` from `proxy.plugins` to the namespace, after this plugin"),
    };
    let detail = format!(
        "it never sees the requests that `{name}` rejects: {advice}, or add `position: listed` to its entry if that is intended"
    );
    let may_reject = match entry.member {
        Some(member) => member.protects(),
        None => entry.exported.contains(HookSet::REQUEST_MODIFIER),
    };
    problem(entry, &detail).defeating_protection(may_reject)
}
