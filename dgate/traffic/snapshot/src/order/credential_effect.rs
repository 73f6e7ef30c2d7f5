//! Classifies how a plugin affects the credential that a later authentication plugin reads.
//! `dependencies.rs` uses the result to decide whether to reorder the two.
//!
//! A *location* is a header, cookie or query parameter in which the authentication plugin looks for
//! a credential. Other plugins declare an `Effect` on each location that they write: `SetsConstant`
//! always writes a fixed value, `SetsDefault` writes one only if the location is empty, and
//! `Overwrites` discards the client's value. `CredentialMatch` describes how the authentication plugin
//! would treat a fixed value.

use super::constants::{ConstantCredential, constants_for};
use super::member::ChainMember;
use dgate_core::plugin::{CredentialMatch, Effect, Fact};

/// A plugin's effect on the credential of a later authentication plugin.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CredentialEffect {
    /// Adds a valid credential to requests that have none.
    SuppliesDefault,
    /// Replaces the client's credential with a valid one.
    Impersonates,
    /// Replaces the client's credential with a value that fails authentication.
    Replaces,
    /// Removes a required credential from every location.
    Removes,
    /// Removes the credential from its primary locations. Anonymous clients, or clients that use
    /// another location, still pass.
    RemovesFromPrimary,
    /// Removes the credential only from a secondary location, such as the query string.
    RemovesFromSecondary,
    /// Sets a default value that never reaches the upstream, because authentication rejects or
    /// strips it.
    IneffectiveDefault,
    /// Like `IneffectiveDefault`, but both the default value and a missing credential are rejected,
    /// so reordering cannot admit unauthenticated clients.
    RejectedDefault,
}

impl CredentialEffect {
    /// Returns whether no client can authenticate with the plugins in this order.
    pub(super) fn is_fatal(self) -> bool {
        matches!(self, Self::Replaces | Self::Removes)
    }
}

/// Returns the effect of `member` on the credential of `authenticator`, if `authenticator` is an
/// authentication plugin. `earlier` contains the plugins that run before both.
pub(super) fn credential_effect(
    earlier: &[ChainMember<'_>],
    member: &ChainMember<'_>,
    authenticator: &ChainMember<'_>,
) -> Option<CredentialEffect> {
    let auth = authenticator.auth?;
    let locations = &auth.credentials;
    let has_effect = |location: &Fact, effect| {
        // A credential that an earlier authentication plugin has hidden is saved outside the
        // request, where `member` cannot change it.
        let is_saved = earlier
            .iter()
            .any(|other| other.requires_credential() && other.hides(location));
        !is_saved && member.effect_on(location) == Some(effect)
    };
    let has_effect_anywhere = |effect| {
        locations
            .iter()
            .any(|location| has_effect(location, effect))
    };
    let constants = constants_for(&[*member], authenticator);
    let has_constant = |recognition| {
        constants
            .iter()
            .any(|constant| constant.recognition == recognition)
    };
    let is_accepted = constants.iter().any(ConstantCredential::is_accepted);
    let is_rejected = has_constant(CredentialMatch::Refused);
    let is_ignored = has_constant(CredentialMatch::Ignored) && !is_rejected;

    if has_effect_anywhere(Effect::SetsConstant) {
        if is_accepted {
            return Some(CredentialEffect::Impersonates);
        }
        if is_ignored && !authenticator.requires_credential() {
            return Some(CredentialEffect::RemovesFromPrimary);
        }
        return Some(CredentialEffect::Replaces);
    }
    if is_accepted {
        return Some(CredentialEffect::SuppliesDefault);
    }
    if has_effect_anywhere(Effect::Overwrites) {
        let is_removed = |location: &Fact| has_effect(location, Effect::Overwrites);
        if authenticator.requires_credential() && locations.iter().all(is_removed) {
            return Some(CredentialEffect::Removes);
        }
        if primary_locations(locations).all(is_removed) {
            return Some(CredentialEffect::RemovesFromPrimary);
        }
        return Some(CredentialEffect::RemovesFromSecondary);
    }
    // The remaining case is a default value. If the authentication plugin strips credentials, the
    // default is lost when it is rejected or occupies the only location of a required credential.
    let is_always_consumed = authenticator.requires_credential() && locations.len() == 1;
    let is_lost = auth.hides_credentials && (is_rejected || is_always_consumed);
    if !is_lost || !has_effect_anywhere(Effect::SetsDefault) {
        return None;
    }
    if is_rejected && authenticator.requires_credential() {
        return Some(CredentialEffect::RejectedDefault);
    }
    Some(CredentialEffect::IneffectiveDefault)
}

/// Returns the header locations of a credential, or all of its locations if none is a header.
fn primary_locations(locations: &[Fact]) -> impl Iterator<Item = &Fact> {
    let is_header = |fact: &Fact| matches!(fact, Fact::Header(_));
    let has_header = locations.iter().any(is_header);
    locations
        .iter()
        .filter(move |location| is_header(location) || !has_header)
}
