//! Finds what a plugin depends on, from the inputs and outputs that the plugins declare. The
//! [rule](super::rule) then moves the access control that an earlier plugin depends on, such as a
//! `key-auth` that is listed after `acl`.
//!
//! Explanations omit header and parameter names, because these come from settings that may be
//! secret.

use super::credential_effect::{CredentialEffect, credential_effect};
use super::member::ChainMember;
use dgate_core::authenticate::{X_CONSUMER_GROUPS, X_CONSUMER_USERNAME, X_CREDENTIAL_IDENTIFIER};
use dgate_core::internal::plugin::{FactDependency, Input};
use dgate_core::plugin::{Effect, Fact, Login};
use dgate_model::resource::Kind;

/// Why a plugin has to run after a later one.
pub(super) struct Misplacement {
    /// The position of the plugin that must run first.
    pub(super) after: usize,
    /// A clause that follows "because" in messages.
    pub(super) reason: String,
    /// Whether the listed order may be intentional. If so, it causes a warning, and nothing moves.
    may_be_intentional: bool,
    /// Whether the listed order lets every client pass authentication.
    pub(super) admits_everyone: bool,
}

/// Returns the later plugins that must move in front of the plugin at `position`, in the listed
/// order. `moves_along` tells which other plugins would move with them.
///
/// Authentication waits for nothing. Neither does a plugin that may also prepare the request for a
/// plugin that would pass it.
pub(super) fn needs(
    members: &[ChainMember<'_>],
    position: usize,
    moves_along: impl Fn(usize) -> bool,
) -> Vec<Misplacement> {
    let member = &members[position];
    if member.auth.is_some() || member.is_exclusive {
        return Vec::new();
    }
    let mut found: Vec<_> = conflicts(members, position).collect();
    found.sort_by_key(|conflict| conflict.after);
    let Some(end) = found.last().map(|conflict| conflict.after) else {
        return found;
    };
    let mut passing = (position + 1..=end).filter(|at| *at == end || moves_along(*at));
    if found.iter().any(|conflict| conflict.may_be_intentional)
        || passing.any(|at| must_precede(&members[..=end], position, at))
    {
        found.clear();
    }
    found
}

/// Returns whether the plugin at `position` may have to run before the one at `later`.
pub(super) fn prepares(members: &[ChainMember<'_>], position: usize, later: usize) -> bool {
    let member = &members[position];
    let other = &members[later];
    let provides_input = |input: &Input| member.effect_on(&input.fact).is_some();
    member.observes_completion()
        || member.is_opaque && !member.is_module() && other.auth.is_some()
        || other.auth.is_none() && other.role.inputs.iter().any(provides_input)
        || must_precede(members, position, later)
}

fn must_precede(members: &[ChainMember<'_>], position: usize, later: usize) -> bool {
    let earlier = &members[..position];
    let member = &members[position];
    let other = &members[later];
    may_prepare_request_for(earlier, member, other)
        || must_precede_auth(earlier, member, other, &members[position + 1..])
}

/// Returns whether `member` may prepare the request for a later plugin.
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

/// Returns whether moving `authenticator`, one of the `later` plugins, in front of `member` would
/// change the behaviour of a working route.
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

/// Returns why the plugin at `position` cannot work there. A possibly intentional misplacement
/// takes precedence, followed by the most distant one.
pub(super) fn misplacement(members: &[ChainMember<'_>], position: usize) -> Option<Misplacement> {
    conflicts(members, position).max_by_key(|conflict| {
        (
            conflict.admits_everyone,
            conflict.may_be_intentional,
            conflict.after,
        )
    })
}

fn conflicts(members: &[ChainMember<'_>], position: usize) -> impl Iterator<Item = Misplacement> {
    let inputs = members[position].inputs();
    let missing = inputs.filter_map(move |input| find_later_provider(members, position, input));
    let later = position + 1..members.len();
    missing.chain(later.filter_map(move |at| find_auth_conflict(members, position, at)))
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
        // The plugin already works for consumers that were authenticated earlier, and a move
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
