//! Finds constant credentials: fixed values that a plugin writes to a header or query parameter
//! from which a later authentication plugin reads its credential. An example is `request-transform`
//! setting `Authorization`.
//!
//! Such a value is meant either for the upstream (a provider's API key) or for the authentication
//! plugin (a consumer's key). To tell them apart, an authentication plugin declares a `CredentialMatcher`,
//! a callback that reports whether the plugin would accept, reject or ignore a value. The callback
//! looks the value up among the consumers, which is the only reason why the plugin order depends on
//! consumers.

use super::member::ChainMember;
use dgate_core::consumer::Consumers;
use dgate_core::plugin::{CredentialMatch, CredentialMatcher, Fact};

/// A constant credential value, and whether one authentication plugin accepts it.
pub(super) struct ConstantCredential {
    /// The header or query parameter that contains the value.
    location: Fact,
    value: String,
    recognizer: CredentialMatcher,
    /// The result of `recognizer` when the route was compiled.
    pub(super) recognition: CredentialMatch,
}

impl ConstantCredential {
    /// Returns whether the authentication result is unchanged with this set of consumers.
    pub(super) fn is_valid_for(&self, consumers: &Consumers) -> bool {
        (self.recognizer)(&self.location, &self.value, consumers) == self.recognition
    }

    pub(super) fn is_accepted(&self) -> bool {
        matches!(self.recognition, CredentialMatch::Accepted(_))
    }

    /// Returns the consumer that owns the credential.
    pub(super) fn consumer(&self) -> Option<&str> {
        match &self.recognition {
            CredentialMatch::Accepted(consumer) => consumer.as_deref(),
            _ => None,
        }
    }
}

/// Returns the constants that `setters` write to the credential locations of `authenticator`. The
/// result is empty if that plugin declares no recognizer.
pub(super) fn constants_for(
    setters: &[ChainMember<'_>],
    authenticator: &ChainMember<'_>,
) -> Vec<ConstantCredential> {
    let mut constants = Vec::new();
    let Some(recognizer) = &authenticator.role.recognizer else {
        return constants;
    };
    for output in setters.iter().flat_map(|setter| &setter.role.outputs) {
        if let Some(value) = &output.constant
            && authenticator.has_credential(&output.fact)
        {
            constants.push(ConstantCredential {
                location: output.fact.clone(),
                value: value.clone(),
                recognizer: recognizer.clone(),
                recognition: recognizer(&output.fact, value, authenticator.consumers),
            });
        }
    }
    constants
}
