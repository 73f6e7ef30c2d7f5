//! Reorders plugins that cannot work in their listed position, such as an `acl` listed before
//! `key-auth`.
//!
//! A plugin only moves later, to directly after the plugin that it depends on. Authentication
//! plugins never move, so a plugin listed after one always runs after it. No plugin moves past one
//! that always responds, because it would never run.
//!
//! `repair` calls `misplacement` for each plugin to find a later plugin that must run first, either
//! because it provides an input or because this plugin would break its authentication. `MovePlan`
//! then determines which dependent plugins must move too, or that moving is unsafe.
//!
//! Explanations omit header and parameter names, because these come from settings that may be
//! secret.

use super::credential_effect::{CredentialEffect, credential_effect};
use super::member::{ChainMember, ListPosition};
use crate::entry_condition::FixedResponse;
use dgate_core::authenticate::{X_CONSUMER_GROUPS, X_CONSUMER_USERNAME, X_CREDENTIAL_IDENTIFIER};
use dgate_core::internal::plugin::{FactDependency, Input};
use dgate_core::plugin::{Behavior, Effect, Fact, Login};
use dgate_model::resource::Kind;

/// Why a plugin has to run after a later one.
pub(super) struct Misplacement {
    /// The position of the plugin that must run first.
    pub(super) after: usize,
    /// A clause that follows "because" in messages.
    pub(super) reason: String,
    /// Whether the listed order may be intentional. If so, the plugin causes a warning and is not
    /// moved.
    may_be_intentional: bool,
    /// Whether the listed order lets every client pass authentication.
    pub(super) admits_everyone: bool,
}

/// Fixes the order where that is safe. Returns the moved plugins, each with an explanation.
pub(super) fn repair(members: &mut Vec<ChainMember<'_>>) -> Vec<(ListPosition, String)> {
    let mut moves = Vec::new();
    // Iterate backwards, so that plugins that move past the same plugin keep their relative order.
    for listed_at in (0..members.len()).rev() {
        let guard = members[..listed_at]
            .iter()
            .rfind(|member| member.is_guard())
            .map(ChainMember::name);
        let position = match misplacement(members, listed_at) {
            Some(found) => move_later(members, listed_at, &found, &mut moves),
            None => Some(listed_at),
        };
        if let Some(position) = position
            && let Some(guard) = guard
            && let Some(found) = follow_guard(members, position, guard)
        {
            move_later(members, position, &found, &mut moves);
        }
    }
    moves
}

/// Moves the plugin at `position` with its dependents, and records them in `moves`. Returns the
/// plugin's new position, or `None` if it must stay.
fn move_later(
    members: &mut Vec<ChainMember<'_>>,
    position: usize,
    misplacement: &Misplacement,
    moves: &mut Vec<(ListPosition, String)>,
) -> Option<usize> {
    if misplacement.may_be_intentional {
        return None;
    }
    let span = position..=misplacement.after;
    let MovePlan { moving, staying } =
        MovePlan::plan(&members[..position], &members[span.clone()])?;
    let misplaced = members[position];
    let target = members[misplacement.after].name();
    for member in &moving {
        let reason = if member.listing == misplaced.listing {
            misplacement.reason.clone()
        } else {
            format!("it must run after `{}`", misplaced.name())
        };
        moves.retain(|(listing, _)| *listing != member.listing);
        moves.push((
            member.listing,
            format!("runs after `{target}`, because {reason}"),
        ));
    }
    let new_position = position + staying.len();
    members.splice(span, staying.into_iter().chain(moving));
    Some(new_position)
}

/// Moves a transform together with the earlier `guard`, whose request handler runs after the access
/// control. The guard would otherwise take the transform's values for the client's. A conditional
/// `mock` or `redirect` moves too, because the guard runs before it, and may serve protected content.
///
/// The transform stays if an entry in between may read its values, because adding a handler must
/// not change what that entry sees. No order satisfies both, so `overtaken_guards` rejects the route.
fn follow_guard(members: &[ChainMember<'_>], position: usize, guard: &str) -> Option<Misplacement> {
    let condition = members[position].condition;
    let responds = condition.is_some_and(|own| own.response == Some(FixedResponse::Early));
    if !responds && !members[position].declares(&Behavior::WritesForUpstream) {
        return None;
    }
    let mut later = position + 1..reachable_end(members, position);
    let after = later.rfind(|at| members[*at].precedes_handlers())?;
    let mut passed = members[position + 1..=after].iter();
    if !responds && passed.any(ChainMember::has_undeclared_inputs) {
        return None;
    }
    Some(Misplacement {
        after,
        reason: format!("it follows the request handler of `{guard}`"),
        may_be_intentional: false,
        admits_everyone: false,
    })
}

/// The plugins that move together, and the plugins that they move past.
struct MovePlan<'a> {
    moving: Vec<ChainMember<'a>>,
    staying: Vec<ChainMember<'a>>,
}

impl<'a> MovePlan<'a> {
    /// Plans to move the first plugin of `span` after the last one. Returns `None` if that could
    /// break another plugin.
    fn plan(earlier: &[ChainMember<'a>], span: &[ChainMember<'a>]) -> Option<Self> {
        let (first, others) = span.split_first()?;
        if first.auth.is_some() || first.is_exclusive {
            return None;
        }
        let target = others.last()?.listing;
        let mut moving = vec![*first];
        let mut staying = Vec::new();
        for other in others {
            let has_to_stay = |member: &ChainMember<'_>| {
                may_prepare_request_for(earlier, member, other)
                    || must_precede_auth(earlier, member, other, others)
            };
            if moving.iter().any(has_to_stay) {
                return None;
            }
            let is_dependent = moving
                .iter()
                .any(|member| member.affects(other) || other.affects(member));
            if is_dependent && other.auth.is_none() && other.listing != target {
                moving.push(*other);
            } else {
                staying.push(*other);
            }
        }
        Some(Self { moving, staying })
    }
}

/// Returns whether `member` may prepare the request for a later plugin that cannot move with it.
fn may_prepare_request_for(
    earlier: &[ChainMember<'_>],
    member: &ChainMember<'_>,
    later: &ChainMember<'_>,
) -> bool {
    let Some(auth) = later.auth else {
        return later.is_opaque && member.changes_requests();
    };
    if auth.is_delegated || auth.credentials.is_empty() {
        return member.changes_requests();
    }
    if credential_effect(earlier, member, later) == Some(CredentialEffect::RejectedDefault) {
        return false;
    }
    auth.credentials.iter().any(|credential| {
        matches!(
            member.effect_on(credential),
            Some(Effect::Provides | Effect::SetsDefault)
        )
    })
}

/// Returns whether moving `member` after `authenticator`, one of the `later` plugins, would change
/// the behaviour of a working route.
fn must_precede_auth(
    earlier: &[ChainMember<'_>],
    member: &ChainMember<'_>,
    authenticator: &ChainMember<'_>,
    later: &[ChainMember<'_>],
) -> bool {
    let position_matters = match credential_effect(earlier, member, authenticator) {
        Some(CredentialEffect::SuppliesDefault | CredentialEffect::Impersonates) => return true,
        Some(CredentialEffect::RemovesFromPrimary | CredentialEffect::RemovesFromSecondary) => true,
        _ => erases_identity(member, authenticator),
    };
    // If the listed order already makes authentication impossible, there is no working behaviour to
    // preserve.
    position_matters
        && !later.iter().any(|other| {
            credential_effect(earlier, member, other).is_some_and(CredentialEffect::is_fatal)
        })
}

/// Returns whether `member` would overwrite an identity header if it ran after `authenticator`.
/// When it runs first, it only removes forged values.
fn erases_identity(member: &ChainMember<'_>, authenticator: &ChainMember<'_>) -> bool {
    if authenticator.auth.is_none() {
        return false;
    }
    let identity_headers = [
        X_CONSUMER_USERNAME,
        X_CONSUMER_GROUPS,
        X_CREDENTIAL_IDENTIFIER,
    ]
    .map(Fact::header);
    let declared = authenticator.role.outputs.iter().map(|output| &output.fact);
    declared.chain(&identity_headers).any(|fact| {
        let is_erased = matches!(
            member.effect_on(fact),
            Some(Effect::Overwrites | Effect::SetsConstant)
        );
        // A plugin that renames the header expects the authenticated value.
        let is_read = member.inputs().any(|input| input.fact.overlaps(fact));
        authenticator.sets(fact) && is_erased && !is_read
    })
}

/// Returns the index of the first plugin after `position` that always responds, or the number of
/// plugins if there is none.
fn reachable_end(members: &[ChainMember<'_>], position: usize) -> usize {
    let mut later = position + 1..members.len();
    later
        .find(|&at| members[at].role.always_responds)
        .unwrap_or(members.len())
}

/// Returns why the plugin at `position` cannot work there. A possibly intentional misplacement
/// takes precedence, followed by the one that requires the longest move.
pub(super) fn misplacement(members: &[ChainMember<'_>], position: usize) -> Option<Misplacement> {
    let members = &members[..reachable_end(members, position)];
    let inputs = members[position].inputs();
    let missing = inputs.filter_map(|input| find_later_provider(members, position, input));
    let later = position + 1..members.len();
    let broken = later.filter_map(|at| find_auth_conflict(members, position, at));
    missing.chain(broken).max_by_key(|conflict| {
        (
            conflict.admits_everyone,
            conflict.may_be_intentional,
            conflict.after,
        )
    })
}

/// Finds the later plugin that provides an input.
fn find_later_provider(
    members: &[ChainMember<'_>],
    position: usize,
    input: &Input,
) -> Option<Misplacement> {
    let fact = &input.fact;
    let is_optional_auth = |member: &ChainMember<'_>| {
        member.auth.is_some() && (!member.requires_credential() || member.condition.is_some())
    };
    let earlier: Vec<_> = members[..position]
        .iter()
        .filter(|member| member.sets(fact))
        .collect();
    if !earlier.iter().all(|member| is_optional_auth(member)) {
        return None;
    }
    let mut provider = None;
    for (at, member) in members.iter().enumerate().skip(position + 1) {
        // An optional input justifies a move only if authentication produces it. For any other
        // value, the plugin may be meant to read the client's original.
        let is_only_source = member.auth.is_some() && !member.has_credential(fact);
        if member.sets(fact) && (is_only_source || input.dependence == FactDependency::Needs) {
            provider = Some(at);
            // After optional authentication, a later plugin may still identify the consumer.
            if !is_optional_auth(member) {
                break;
            }
        }
    }
    let after = provider?;
    let input_name = if fact.is_about_consumer() {
        "the consumer"
    } else {
        "a value"
    };
    Some(Misplacement {
        after,
        reason: format!(
            "it needs {input_name} that `{}` provides",
            members[after].name()
        ),
        // The plugin already works for consumers that were authenticated earlier, and moving it
        // might admit additional ones.
        may_be_intentional: !earlier.is_empty(),
        admits_everyone: false,
    })
}

/// Checks whether the plugin at `position` interferes with the authentication plugin at `after`.
fn find_auth_conflict(
    members: &[ChainMember<'_>],
    position: usize,
    after: usize,
) -> Option<Misplacement> {
    let member = &members[position];
    let auth = members[after].auth?;
    if member.auth.is_some() || !member.changes_requests() {
        return None;
    }
    let name = members[after].name();
    let is_same_list = member.listing.owner == members[after].listing.owner;
    let conflict = |reason: String, may_be_intentional| {
        Some(Misplacement {
            after,
            reason,
            may_be_intentional,
            admits_everyone: false,
        })
    };
    if breaks_signature(member, auth, is_same_list) {
        return conflict(
            format!("it changes what the signature of `{name}` covers"),
            false,
        );
    }
    // There is no conflict if a plugin in between provides the credential.
    let is_available = |credential: &Fact| {
        members[position..after]
            .iter()
            .any(|other| other.effect_on(credential) == Some(Effect::Provides))
    };
    if auth.credentials.iter().any(is_available) {
        return None;
    }
    // A service's plugins are meant for its upstream, not for the authentication on its routes.
    let is_for_upstream = member.listing.owner == Some(Kind::Service) && !is_same_list;
    if auth.is_delegated && !is_for_upstream {
        return None;
    }
    match credential_effect(&members[..position], member, &members[after])? {
        CredentialEffect::Replaces => conflict(
            format!("it replaces the credential that `{name}` checks"),
            is_same_list,
        ),
        CredentialEffect::Removes | CredentialEffect::RemovesFromPrimary => conflict(
            format!("it removes the credential that `{name}` checks"),
            false,
        ),
        // Someone who reads only the list with the authentication plugin would assume that the route
        // is protected.
        CredentialEffect::SuppliesDefault | CredentialEffect::Impersonates if !is_same_list => {
            Some(Misplacement {
                after,
                reason: format!(
                    "it sets a credential that lets every client pass `{name}` (if this is intended, use `anonymous` instead)"
                ),
                may_be_intentional: true,
                admits_everyone: true,
            })
        }
        CredentialEffect::RejectedDefault if is_for_upstream => conflict(
            format!("it adds the upstream's key where `{name}` looks for a credential"),
            false,
        ),
        CredentialEffect::IneffectiveDefault if is_for_upstream => conflict(
            format!(
                "it adds a value where `{name}` looks for a credential, and the upstream never gets it"
            ),
            true,
        ),
        _ => None,
    }
}

/// Returns whether `member` modifies a part of the request that the client's signature covers.
fn breaks_signature(member: &ChainMember<'_>, auth: &Login, is_same_list: bool) -> bool {
    member.role.outputs.iter().any(|output| {
        // The plugin may undo a downstream proxy's change, such as a rewritten `Host` or an added
        // parameter.
        let may_restore = match output.fact {
            Fact::Header(_) => true,
            Fact::Query(_) => output.effect == Effect::Overwrites,
            _ => false,
        };
        let is_intended = is_same_list && may_restore;
        !is_intended && auth.signed.iter().any(|signed| output.affects(signed))
    })
}
