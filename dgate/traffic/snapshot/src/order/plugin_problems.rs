//! Finds the plugin configuration problems that remain on a route after
//! [reordering](super::rule), such as an `acl` without any authentication. The compiler reports
//! them as warnings, or as errors in new input if they defeat a protection.
//!
//! The checks compare the inputs and outputs that each plugin (`ChainMember`) declares. A `Fact` is
//! one such value, for example a header or the authenticated consumer. The *responder* is the first
//! plugin that responds to every request, so the plugins after it never run.

use super::dependencies::misplacement;
use super::member::ChainMember;
use super::plan::Plan;
use super::problem::{PluginProblem, Usage};
use dgate_core::hook::HookSet;
use dgate_core::internal::plugin::{FactDependency, Input};
use dgate_core::plugin::{Behavior, Effect, Fact};

/// Checks `members`, which must be in execution order. Application layers are assumed to provide
/// any missing input other than usage.
pub(crate) fn find_plugin_problems(
    members: &[ChainMember<'_>],
    plan: &Plan,
    has_app_layers: bool,
) -> Vec<PluginProblem> {
    let responder = plan.responder().filter(|at| *at < members.len());
    let (active_plugins, skipped) = members.split_at(responder.map_or(members.len(), |at| at + 1));
    let may_be_provided = |input: &Input| {
        // A module sets the consumer only through `authenticate`.
        let may_provide = |member: &ChainMember<'_>| {
            member.is_opaque && !(member.is_module() && input.fact == Fact::Consumer)
        };
        has_app_layers || active_plugins.iter().any(may_provide)
    };
    let mut problems = plan.problems.to_vec();
    for (position, member) in active_plugins.iter().enumerate() {
        if let Some(found) = misplacement(active_plugins, position) {
            let detail = format!(
                "it runs too early, because {}: list it after `{}`, and keep only the changes that this plugin depends on before it",
                found.reason,
                active_plugins[found.after].name()
            );
            let problem = PluginProblem::new(member, "", &detail);
            let admits_denied_groups =
                denies_groups(member) && !active_plugins[found.after..].iter().any(denies_groups);
            let misses_groups = member.has_groups_condition() && member.protects();
            let is_error = found.admits_everyone || admits_denied_groups || misses_groups;
            problems.push(problem.defeating_protection(is_error));
        }
        let earlier = &active_plugins[..position];
        problems.extend(check_override_by_groups(earlier, member));
        if !has_app_layers {
            problems.extend(check_unknown_groups(active_plugins, member));
        }
        problems.extend(
            member
                .inputs()
                .find_map(|input| check_stripped_credential(earlier, member, input)),
        );
        problems.extend(check_early_placeholder(&active_plugins[position..], member));
        problems.extend(check_public_accounts(active_plugins, member));
        let mut inputs = member
            .role
            .inputs
            .iter()
            .filter(|input| !may_be_provided(input));
        problems
            .extend(inputs.find_map(|input| check_missing_input(active_plugins, member, input)));
        let mut inputs = member.role.inputs.iter();
        problems
            .extend(inputs.find_map(|input| check_unmeasured_usage(active_plugins, member, input)));
        if let Some((pointer, detail)) = &member.role.warning_if_authenticated
            && active_plugins.iter().any(ChainMember::requires_credential)
        {
            problems.push(PluginProblem {
                is_acceptable_on_some_routes: true,
                ..PluginProblem::new(member, pointer, detail)
            });
        }
    }
    if let Some(responder) = active_plugins.last() {
        for member in skipped {
            problems.extend(check_skipped_guard(responder, member));
            problems.extend(check_skipped_transform(responder, member));
        }
    }
    problems
}

/// Detects a condition with `groups` on a route where no other plugin identifies the consumer.
fn check_unknown_groups(
    active_plugins: &[ChainMember<'_>],
    member: &ChainMember<'_>,
) -> Option<PluginProblem> {
    let may_identify = |other: &ChainMember<'_>| {
        other.listing != member.listing
            && (other.sets_consumer || other.is_opaque && !other.is_module())
    };
    if !member.has_groups_condition() || active_plugins.iter().any(may_identify) {
        return None;
    }
    let detail = "`groups` never matches, because no other plugin identifies the consumer: add a plugin such as `key-auth` or `jwt` before it";
    let is_error = member.auth.is_some();
    Some(PluginProblem {
        is_acceptable_on_some_routes: !is_error,
        ..PluginProblem::new(member, "", detail).defeating_protection(is_error)
    })
}

/// Detects `groups` on an entry that replaces an earlier one, as a second `cache` does. Its outer
/// layer takes over the request before the consumer is known, and its guard hook continues that work.
fn check_override_by_groups(
    earlier: &[ChainMember<'_>],
    member: &ChainMember<'_>,
) -> Option<PluginProblem> {
    let replaces_earlier = member.is_built_in
        && !member.declared.outer.is_empty()
        && member.plugged.hooks.points().contains(HookSet::GUARD)
        && earlier.iter().any(|other| other.name() == member.name());
    if !replaces_earlier || !member.has_groups_condition() {
        return None;
    }
    let detail = "it replaces another entry of this plugin before the consumer is known, so it cannot depend on `groups`: keep only one of the entries, or remove `groups`";
    Some(PluginProblem::new(member, "", detail).defeating_protection(true))
}

fn denies_groups(member: &ChainMember<'_>) -> bool {
    let rule = member.role.group_rule.as_ref();
    rule.is_some_and(|rule| !rule.deny.is_empty())
}

/// Returns the top-level configuration field that requires `input`, as the subject of a warning.
fn format_field_name(input: &Input) -> String {
    match input.pointer.split('/').nth(1) {
        Some(field) => format!("`{field}`"),
        None => "it".to_owned(),
    }
}

/// Detects a placeholder for a header that one of the `later` authentication plugins sets.
fn check_early_placeholder(
    later: &[ChainMember<'_>],
    member: &ChainMember<'_>,
) -> Option<PluginProblem> {
    member.role.sent_headers.iter().find_map(|(pointer, name)| {
        let header = Fact::header(name);
        let auth = later.iter().find(|other| {
            other.auth.is_some()
                && other.listing != member.listing
                && other.effect_on(&header) == Some(Effect::Provides)
                && !other.has_credential(&header)
        })?;
        let detail = format!(
            "`{{request.header.{name}}}` gets its value from `{}`, which runs later: list this plugin after it",
            auth.name()
        );
        Some(PluginProblem::new(member, pointer, &detail).defeating_protection(true))
    })
}

/// Detects a plugin that authenticates accounts that anyone can create, on a route that admits all
/// of them.
fn check_public_accounts(
    active_plugins: &[ChainMember<'_>],
    member: &ChainMember<'_>,
) -> Option<PluginProblem> {
    let restricts_accounts = |other: &ChainMember<'_>| {
        let rule = other.role.group_rule.as_ref();
        let allows_groups = rule.is_some_and(|rule| !rule.allow.is_empty());
        // The rule must cover every request that the plugin authenticates.
        let digest = |entry: &ChainMember<'_>| entry.condition.map(|own| own.digest);
        let covers = other.condition.is_none() || digest(other) == digest(member);
        other.role.always_rejects || allows_groups && covers
    };
    if !member.declares(&Behavior::AdmitsPublicAccounts)
        || active_plugins.iter().any(restricts_accounts)
    {
        return None;
    }
    let detail = "anyone can create an account at this provider and sign in: list the allowed addresses in `emails`, \
                  add an `acl` with `allow`, or set `emails: [\"*\"]` to admit every account";
    Some(PluginProblem::new(member, "", detail).defeating_protection(true))
}

/// Detects a plugin that reads a credential after an authentication plugin has stripped it.
fn check_stripped_credential(
    earlier: &[ChainMember<'_>],
    member: &ChainMember<'_>,
    input: &Input,
) -> Option<PluginProblem> {
    let fact = &input.fact;
    let last = earlier
        .iter()
        .rfind(|other| other.hides(fact) || other.effect_on(fact).is_some())?;
    if !last.hides(fact)
        || !last.requires_credential()
        || input.dependence == FactDependency::ReadsEvenIfHidden
    {
        return None;
    }
    let setting = if last.is_module() {
        "hide"
    } else {
        "hide_credentials"
    };
    let detail = format!(
        "{} never finds the credential, because `{}` has removed it: set `{setting}: false` there",
        format_field_name(input),
        last.name()
    );
    Some(PluginProblem::new(member, &input.pointer, &detail))
}

/// Detects a required input, or a use of the consumer, that no plugin provides.
fn check_missing_input(
    active_plugins: &[ChainMember<'_>],
    member: &ChainMember<'_>,
    input: &Input,
) -> Option<PluginProblem> {
    if active_plugins.iter().any(|other| other.sets(&input.fact)) {
        return None;
    }
    if input.fact.is_about_consumer() && member.declares(&Behavior::WorksWithoutConsumer) {
        return None;
    }
    let is_needed = input.dependence == FactDependency::Needs;
    let missing = if input.fact.is_about_consumer() {
        "the consumer, but no plugin identifies one: add a plugin such as `key-auth` or `jwt`"
    } else if is_needed {
        "a value that no plugin provides: add the plugin that sets it"
    } else {
        return None;
    };
    let detail = format!("{} needs {missing}", format_field_name(input));
    Some(PluginProblem {
        is_acceptable_on_some_routes: !is_needed,
        ..PluginProblem::new(member, &input.pointer, &detail)
    })
}

/// Detects a token or cost quota on a route where no plugin measures that usage.
fn check_unmeasured_usage(
    active_plugins: &[ChainMember<'_>],
    member: &ChainMember<'_>,
    input: &Input,
) -> Option<PluginProblem> {
    let (usage, problem) = match input.fact {
        Fact::TokenUsage => (
            Usage::Tokens,
            "it never rejects a request, because no plugin reports tokens: add `token-usage`",
        ),
        Fact::TokenCost => (
            Usage::Cost,
            "calls can be free, because no plugin has a price for every model: add `token-usage` with `prices`, which also cover the calls that `price_with` does not price",
        ),
        _ => return None,
    };
    if active_plugins.iter().any(|other| other.sets(&input.fact)) {
        return None;
    }
    let detail = format!("{problem}, or remove this limit");
    Some(PluginProblem {
        is_acceptable_on_some_routes: true,
        missing_usage: Some(usage),
        defeats_protection: true,
        ..PluginProblem::new(member, &input.pointer, &detail)
    })
}

/// Detects a guard that never runs, because an earlier plugin in the same list always responds.
fn check_skipped_guard(
    responder: &ChainMember<'_>,
    skipped: &ChainMember<'_>,
) -> Option<PluginProblem> {
    // A request handler moves behind the guard, and a rejection is stricter than any guard.
    if !responder.has_request_hook
        || responder.role.always_rejects
        || skipped.listing.owner != responder.listing.owner
        || !skipped.protects()
    {
        return None;
    }
    let name = responder.name();
    let detail = format!(
        "it never runs, because `{name}` responds to every request first: list it before `{name}`, or remove it"
    );
    Some(PluginProblem::new(skipped, "", &detail).defeating_protection(true))
}

/// Detects a response transform that misses the responses from an earlier plugin in the same list.
fn check_skipped_transform(
    responder: &ChainMember<'_>,
    skipped: &ChainMember<'_>,
) -> Option<PluginProblem> {
    // A plugin that blocks a route, such as a maintenance page, is meant to skip everything after
    // it.
    if !skipped.declares(&Behavior::TransformsResponses)
        || skipped.listing.owner != responder.listing.owner
        || responder.role.always_rejects
    {
        return None;
    }
    let name = responder.name();
    let detail =
        format!("it has no effect on the responses from `{name}`: list it before `{name}`");
    Some(PluginProblem::new(skipped, "", &detail))
}
