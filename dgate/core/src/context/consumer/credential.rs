//! Consumer credentials, and IDs that identify a credential without revealing its secret.

use data_encoding::HEXLOWER;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fmt;

/// A credential that authenticates a consumer.
#[non_exhaustive]
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Credential {
    /// An API key.
    Key(
        #[schemars(length(min = 1), extend("writeOnly" = true, "description" = "The API key."))]
        String,
    ),
    /// A username and password (RFC 7617).
    Basic(BasicCredential),
    /// A key that verifies the consumer's JSON Web Tokens.
    Jwt(JwtCredential),
    /// The secret for signed requests.
    Hmac(HmacCredential),
}

/// A username with a password or password hash.
#[non_exhaustive]
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BasicCredential {
    /// The username. It must not contain colons or control characters.
    #[schemars(regex(pattern = r"^[^:\x00-\x1f\x7f]+$"), extend("x-expect" = "a user name without colons and control characters"))]
    pub username: String,
    /// The password. Only its argon2id hash is stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024), extend("writeOnly" = true))]
    pub password: Option<String>,
    /// A hash to use instead of `password`: argon2 as a PHC string
    /// (`$argon2id$v=19$m=19456,t=2,p=1$…`), bcrypt (`$2b$12$…`), or the weak `htpasswd` formats
    /// `$apr1$…` and `{SHA}…`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    // The cost is bounded: 1 GB of memory and 99 rounds for argon2, 2^15 rounds for bcrypt.
    #[schemars(extend(
        "writeOnly" = true,
        "pattern" = r"^(\$argon2(id|i|d)\$v=19\$m=[1-9][0-9]{0,5},t=[1-9][0-9]?,p=[1-9][0-9]?\$[A-Za-z0-9+/]{11,}\$[A-Za-z0-9+/]{16,}|\$2[abxy]\$(0[4-9]|1[0-5])\$[./A-Za-z0-9]{53}|\$(apr)?1\$[^$:]{0,8}\$[./A-Za-z0-9]{22}|\{SHA\}[A-Za-z0-9+/]{27}=)$",
        "x-expect" = "a hash of argon2 (`$argon2id$v=19$m=…,t=…,p=…$…$…`), bcrypt (`$2b$12$…`) or htpasswd (`$apr1$…`, `{SHA}…`)"
    ))]
    pub password_hash: Option<String>,
}

impl BasicCredential {
    /// Creates a credential from a user name and a plaintext password.
    pub fn new(username: impl Into<String>, password: impl Into<String>) -> Self {
        Self {
            username: username.into(),
            password: Some(password.into()),
            password_hash: None,
        }
    }

    /// Creates a credential from a user name and a password hash.
    pub fn hashed(username: impl Into<String>, password_hash: impl Into<String>) -> Self {
        Self {
            username: username.into(),
            password: None,
            password_hash: Some(password_hash.into()),
        }
    }
}

/// A key that verifies a consumer's JSON Web Tokens.
#[non_exhaustive]
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JwtCredential {
    /// The value that identifies this credential in a token's `iss` claim, or in the claim selected
    /// by the plugin's `key_claim` setting.
    pub key: String,
    /// The algorithm, such as `HS256`, `RS256` or `ES256` (RFC 7518). Default `HS256`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub algorithm: Option<String>,
    /// The shared secret: at least 32 bytes for `HS256`, 48 for `HS384` and 64 for `HS512` (RFC
    /// 7518 §3.2).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("writeOnly" = true))]
    pub secret: Option<String>,
    /// The PEM-encoded public key, for algorithms other than `HS…`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-multiline" = true))]
    pub public_key: Option<String>,
}

/// The secret that signs requests, for `hmac-auth`.
#[non_exhaustive]
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HmacCredential {
    /// The key ID that signed requests use to identify this secret.
    #[schemars(length(min = 1))]
    pub id: String,
    /// The shared secret.
    #[schemars(length(min = 1), extend("writeOnly" = true))]
    pub secret: String,
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Key(_) => "Key(…)",
            Self::Basic(_) => "Basic(…)",
            Self::Jwt(_) => "Jwt(…)",
            Self::Hmac(_) => "Hmac(…)",
        })
    }
}

/// Identifies a consumer's credential without revealing the secret.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CredentialId {
    /// The credential type: `key`, `basic`, `jwt` or `hmac`.
    pub kind: &'static str,
    /// The identifier: a user name, a JWT issuer, an HMAC key ID, or the first 12 hex digits of an
    /// API key's SHA-256 hash.
    pub text: String,
}

impl Credential {
    /// Returns the credential's ID, whose `text` is sent to upstreams in `X-Credential-Identifier`.
    ///
    /// ```
    /// use dgate_core::consumer::Credential;
    /// let id = Credential::Key("hush".into()).id();
    /// assert_eq!((id.kind, &*id.text), ("key", "dc8331bcb228"));
    /// ```
    pub fn id(&self) -> CredentialId {
        let (kind, text) = match self {
            Self::Key(key) => ("key", HEXLOWER.encode(&Sha256::digest(key)[..6])),
            Self::Basic(basic) => ("basic", basic.username.clone()),
            Self::Jwt(jwt) => ("jwt", jwt.key.clone()),
            Self::Hmac(hmac) => ("hmac", hmac.id.clone()),
        };
        CredentialId { kind, text }
    }
}
