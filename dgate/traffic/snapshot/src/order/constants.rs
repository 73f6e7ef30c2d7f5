//! Constant values that a plugin writes where an authentication plugin reads its credential.
//!
//! Such a value is either meant for the upstream (a provider's API key) or for the authentication
//! plugin (a consumer's key). Telling them apart requires a consumer lookup, which is the only
//! reason why the plugin order depends on consumers.

use super::member::ChainMember;
use dgate_core::consumer::Consumers;
use dgate_core::plugin::{Fact, Recognition, Recognizer};

/// A constant credential value, and whether one authentication plugin accepts it.
pub(super) struct ConstantCredential {
    location: Fact,
    value: String,
    recognizer: Recognizer,
    pub(super) recognition: Recognition,
}

impl ConstantCredential {
    /// Returns whether the authentication result is unchanged with this set of consumers.
    pub(super) fn is_valid_for(&self, consumers: &Consumers) -> bool {
        (self.recognizer)(&self.location, &self.value, consumers) == self.recognition
    }

    pub(super) fn is_accepted(&self) -> bool {
        matches!(self.recognition, Recognition::Accepted(_))
    }

    /// Returns the consumer that owns the credential.
    pub(super) fn consumer(&self) -> Option<&str> {
        match &self.recognition {
            Recognition::Accepted(consumer) => consumer.as_deref(),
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
