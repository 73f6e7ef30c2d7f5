//! Error types for JWT verification.

/// The reason why a token is invalid.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidToken {
    /// The request has several tokens.
    Several,
    /// The token is malformed.
    Malformed,
    /// The token is larger than 16 KiB.
    TooLong,
    /// The token contains a duplicate JSON key, which parsers may interpret differently.
    Duplicate,
    /// The token requires an unsupported critical extension (RFC 7515 §4.1.11).
    Critical,
    /// The algorithm is not accepted.
    Algorithm,
    /// No verification key matches the token.
    Key,
    /// The signature does not match.
    Signature,
    /// The token has no `exp` claim.
    NoExpiry,
    /// The token has expired.
    Expired,
    /// The token is not valid yet (`nbf`).
    NotYet,
    /// The issuer is not accepted (`iss`).
    Issuer,
    /// The token is for another audience (`aud`).
    Audience,
    /// The request has different tokens in its header, query parameters or cookies.
    Conflicting,
}

impl InvalidToken {
    /// Returns the error message for the client. The message never includes key or token data, and
    /// uses only characters that are valid in `error_description` (RFC 6750 §3).
    pub fn text(self) -> &'static str {
        match self {
            Self::Several => "there is more than one Authorization header",
            Self::Conflicting => "the request has several different tokens",
            Self::Malformed => "the token is malformed",
            Self::TooLong => "the token is longer than 16 KiB",
            Self::Duplicate => "the token contains a duplicate claim or header parameter",
            Self::Critical => "the token requires an unsupported extension (crit)",
            Self::Algorithm => "the algorithm of the token is not accepted",
            Self::Key => "no key is known for the token",
            Self::Signature => "the signature of the token does not match",
            Self::NoExpiry => "the token has no exp",
            Self::Expired => "the token has expired",
            Self::NotYet => "the token is not valid yet",
            Self::Issuer => "the issuer of the token is not accepted",
            Self::Audience => "the token is meant for another audience",
        }
    }
}

/// The error returned when a token is invalid or cannot be verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerifyError {
    /// The token is invalid.
    Rejected(InvalidToken),
    /// The key set could not be fetched yet, so the token cannot be verified.
    Unavailable,
}

impl From<InvalidToken> for VerifyError {
    fn from(rejected: InvalidToken) -> Self {
        Self::Rejected(rejected)
    }
}
