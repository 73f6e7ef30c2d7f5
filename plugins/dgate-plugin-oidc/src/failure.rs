//! Errors from the identity provider, and redaction of their descriptions for logging.

use std::fmt;

/// Maximum length of a logged description, in characters.
const MAX_DESCRIPTION: usize = 400;

/// A failed interaction with the provider. Messages never contain tokens.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// The provider does not respond, or does not work with this configuration.
    Unavailable(String),
    /// The provider rejected `client_id` and `client_secret`.
    UnknownClient(ProviderError),
    /// The provider rejected the login or refresh.
    Rejected(ProviderError),
    /// The provider's response or token is invalid.
    Invalid(&'static str),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unavailable(cause) => f.write_str(cause),
            Self::UnknownClient(error) => {
                write!(
                    f,
                    "the provider does not accept `client_id` and `client_secret`: {error}"
                )
            }
            Self::Rejected(error) => error.fmt(f),
            Self::Invalid(reason) => f.write_str(reason),
        }
    }
}

/// An error response of the provider (RFC 6749 §4.1.2.1 and §5.2).
#[derive(Clone, Debug)]
pub(crate) struct ProviderError {
    /// Restricted to letters and `_`, so it is safe to show to users.
    pub(crate) code: String,
    /// Only logged, because anyone can put a description in the callback URL.
    description: String,
}

impl ProviderError {
    /// Creates an error, redacting `secrets` because some descriptions quote the request.
    pub(crate) fn new(code: &str, description: &str, secrets: &[String]) -> Self {
        let is_allowed = |byte: u8| byte.is_ascii_alphabetic() || byte == b'_';
        let is_code = code.len() <= 40 && code.bytes().all(is_allowed);
        let code = if is_code { code } else { "unknown_error" };
        Self {
            code: code.to_owned(),
            description: sanitize_for_log(description, secrets),
        }
    }

    /// Whether the provider reports a temporary failure.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(&*self.code, "server_error" | "temporarily_unavailable")
    }

    /// Whether a callback error is caused by the gateway's request or client registration, which
    /// the user cannot fix.
    pub(crate) fn is_configuration_error(&self) -> bool {
        matches!(
            &*self.code,
            "invalid_client"
                | "invalid_request"
                | "invalid_resource"
                | "invalid_scope"
                | "invalid_target"
                | "unauthorized_client"
                | "unsupported_response_type"
        )
    }

    /// Whether a token endpoint error only affects this login.
    pub(crate) fn is_login_error(&self) -> bool {
        matches!(
            &*self.code,
            "invalid_grant" | "consent_required" | "interaction_required" | "login_required"
        )
    }
}

impl fmt::Display for ProviderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.description.is_empty() {
            return f.write_str(&self.code);
        }
        write!(f, "{} ({})", self.code, self.description)
    }
}

/// Redacts secrets and JWTs, which start with `eyJ`, and shortens the description to one line.
fn sanitize_for_log(description: &str, secrets: &[String]) -> String {
    let mut text = description.to_owned();
    for secret in secrets.iter().filter(|secret| !secret.is_empty()) {
        text = text.replace(secret, "***");
    }
    let words = text
        .split(|c: char| c.is_whitespace() || c.is_control())
        .filter(|word| !word.is_empty());
    let words: Vec<_> = words
        .map(|word| if word.contains("eyJ") { "***" } else { word })
        .collect();
    words.join(" ").chars().take(MAX_DESCRIPTION).collect()
}
