//! The Admin API in the configuration file: its listener and its authentication.
//!
//! Secrets are [`SecretText`]s, which appear neither in `{:?}` nor in a serialized configuration.

use super::grants::{AdminGrant, AdminRole, GrantedPermissions, HOST, HOST_EXPECTED, with_rights};
use super::{Diagnostic, Limit, ListenAddr, Node, Size, Value, join};
use crate::input::{NAME, address};
use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Admin API settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct AdminConfig {
    /// Listen address of the Admin API, or `none` to disable it. Non-loopback addresses require
    /// authentication.
    pub listen: Limit<ListenAddr>,
    /// An additional listen address that serves only `/healthz`, `/readyz` and `/metrics`, without
    /// authentication or TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status_listen: Option<ListenAddr>,
    /// External URL of the dashboard when it is behind a proxy, such as
    /// `https://ops.example.com/dgate/`. The Admin API accepts this host and origin.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend(
        "pattern" = r"^https?://([A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?(/[^\s?#]*)?$",
        "x-expect" = "an http:// or https:// URL without a user name or query"
    ))]
    pub public_url: Option<String>,
    /// Authentication method.
    pub auth: AdminAuth,
    /// IP allowlist: the networks that may use the Admin API. An empty list allows all networks.
    #[serde(deserialize_with = "address::networks")]
    #[schemars(schema_with = "address::networks_schema")]
    pub allow: Vec<IpNet>,
    /// Makes the Admin API read-only: every write is rejected with 403.
    pub watch_only: bool,
    /// Maximum request body size. Larger requests get 413.
    pub max_body: Size,
    /// Certificate for serving the Admin API over HTTPS.
    pub tls: Option<AdminTlsConfig>,
}

impl AdminConfig {
    /// The address of the Admin API, if it is enabled without authentication.
    pub fn unauthenticated_address(&self) -> Option<std::net::SocketAddr> {
        let address = self.listen.get()?.get();
        (self.auth == AdminAuth::None).then_some(address)
    }
}

impl Default for AdminConfig {
    fn default() -> Self {
        Self {
            listen: Limit::Of(ListenAddr::loopback(9080)),
            status_listen: None,
            public_url: None,
            auth: AdminAuth::default(),
            allow: Vec::new(),
            watch_only: false,
            max_body: Size::mib(64),
            tls: None,
        }
    }
}

/// The certificate of the Admin API.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AdminTlsConfig {
    /// PEM file with the certificate chain, relative to the configuration file.
    pub cert_file: PathBuf,
    /// PEM file with the private key, relative to the configuration file.
    pub key_file: PathBuf,
}

impl AdminTlsConfig {
    pub fn new(cert_file: PathBuf, key_file: PathBuf) -> Self {
        Self {
            cert_file,
            key_file,
        }
    }
}

/// Authentication method of the Admin API.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum AdminAuth {
    /// No authentication. Only possible on a loopback address.
    #[default]
    None,
    /// A username and password, sent in `Authorization: Basic`.
    Basic {
        /// The users who may access the Admin API.
        #[schemars(length(min = 1))]
        users: Vec<AdminUser>,
    },
    /// An API key, sent in `X-DGate-Key` or `Authorization: Bearer`.
    Key {
        /// The keys that grant access to the Admin API.
        #[schemars(length(min = 1))]
        keys: Vec<AdminKey>,
    },
    /// A JSON Web Token, sent in `Authorization: Bearer`. The `exp` claim is required, and `sub` is
    /// the username.
    Jwt(Jwt),
}

// Internal API, used by `dgate-admin`.
#[doc(hidden)]
impl AdminAuth {
    /// Returns the permissions of each user, key or grant, in declaration order.
    pub fn rights(&self) -> Vec<GrantedPermissions<'_>> {
        match self {
            Self::None => Vec::new(),
            Self::Basic { users } => users.iter().map(AdminUser::rights).collect(),
            Self::Key { keys } => keys.iter().map(AdminKey::rights).collect(),
            Self::Jwt(jwt) => jwt
                .grants
                .iter()
                .flatten()
                .map(AdminGrant::rights)
                .collect(),
        }
    }

    /// The JSON pointer of the list of users, keys or grants.
    fn list_pointer(&self) -> &'static str {
        match self {
            Self::None => "/admin/auth",
            Self::Basic { .. } => "/admin/auth/users",
            Self::Key { .. } => "/admin/auth/keys",
            Self::Jwt(_) => "/admin/auth/grants",
        }
    }

    /// Returns a JSON pointer and an error message for each entry with contradictory permissions.
    pub fn conflicting_rights(&self) -> Vec<(String, &'static str)> {
        let list = self.list_pointer();
        let mut conflicts = Vec::new();
        for (index, rights) in self.rights().iter().enumerate() {
            if let Some((field, detail)) = rights.conflict() {
                conflicts.push((format!("{list}/{index}/{field}"), detail));
            }
        }
        conflicts
    }
}

with_rights! {
    /// A user of the Admin API.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(deny_unknown_fields)]
    #[non_exhaustive]
    pub struct AdminUser {
        /// The username, which revisions record as their author.
        #[schemars(extend(
            "pattern" = r"^[^:\x00-\x1f\x7f]{1,256}$",
            "x-expect" = "a name without colons and control characters"
        ))]
        pub username: String,
        /// Hash of the password: argon2id or bcrypt.
        #[schemars(extend(
            "pattern" = r"^(\$argon2id\$v=19\$m=[0-9]+,t=[0-9]+,p=[0-9]+\$[A-Za-z0-9+/]+\$[A-Za-z0-9+/]+|\$2[aby]\$[0-9]{2}\$[./A-Za-z0-9]{53})$",
            "x-expect" = "an argon2id (`$argon2id$…`) or bcrypt (`$2b$…`) hash",
            "writeOnly" = true
        ))]
        pub password_hash: SecretText,
    }
}

with_rights! {
    /// An Admin API key.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(deny_unknown_fields)]
    #[non_exhaustive]
    pub struct AdminKey {
        /// The key's name, which revisions record as their author.
        #[schemars(extend(
            "pattern" = r"^[^\x00-\x1f\x7f]{1,256}$",
            "x-expect" = "a name without control characters"
        ))]
        pub name: String,
        /// The key: at least 16 ASCII characters without spaces. `openssl rand -hex 16` creates
        /// one.
        #[schemars(extend(
            "pattern" = "^[!-~]{16,}$",
            "x-expect" = "16 characters of ASCII or more, without spaces",
            "writeOnly" = true
        ))]
        pub key: SecretText,
    }
}

impl AdminKey {
    /// Creates an Admin API key for the named user.
    pub fn new(name: impl Into<String>, key: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            key: SecretText::new(key),
            role: None,
            namespaces: None,
            hosts: Vec::new(),
        }
    }
}

/// How the Admin API verifies JSON Web Tokens. Set one of `secret`, `public_key` or `jwks_url`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
#[non_exhaustive]
pub struct Jwt {
    /// Signature algorithm of the tokens.
    pub algorithm: JwtAlgorithm,
    /// Shared secret for `HS256`, `HS384` and `HS512`: at least 32 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("minLength" = 32, "writeOnly" = true))]
    pub secret: Option<SecretText>,
    /// PEM-encoded public key, for asymmetric algorithms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("pattern" = "-----BEGIN ", "x-expect" = "a public key in PEM"))]
    pub public_key: Option<String>,
    /// URL of the issuer's JSON Web Key Set (JWKS). The set is fetched again when a token refers to
    /// an unknown key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("pattern" = "^https?://", "x-expect" = "an http:// or https:// URL"))]
    pub jwks_url: Option<String>,
    /// Required value of the `aud` claim. Optional only with `secret`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audience: Option<String>,
    /// Required value of the `iss` claim. By default, any issuer is accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer: Option<String>,
    /// Maps claims to roles. A token receives every matching grant, and gets 403 if none matches.
    /// Optional only with `secret`, where every token has the `admin` role by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1))]
    pub grants: Option<Vec<AdminGrant>>,
}

/// Signature algorithm of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(inline)]
#[allow(missing_docs, reason = "the names come from RFC 7518")]
pub enum JwtAlgorithm {
    HS256,
    HS384,
    HS512,
    RS256,
    RS384,
    RS512,
    PS256,
    PS384,
    PS512,
    ES256,
    ES384,
    #[serde(rename = "EdDSA")]
    EdDsa,
}

impl JwtAlgorithm {
    /// Whether the algorithm uses one shared secret.
    pub fn is_symmetric(self) -> bool {
        matches!(self, Self::HS256 | Self::HS384 | Self::HS512)
    }
}

/// A secret string. `{:?}` and serialization print `[redacted]` instead of its value.
#[derive(Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub struct SecretText(String);

impl SecretText {
    /// The placeholder that is serialized instead of the secret.
    pub(super) const REDACTED: &str = "[redacted]";

    /// Wraps a secret string.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the unredacted secret, for example to compare it.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for SecretText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(Self::REDACTED)
    }
}

impl Serialize for SecretText {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(Self::REDACTED)
    }
}

impl AdminConfig {
    /// Checks rules that involve several fields. `node` is the tree of the whole file.
    pub(super) fn check(&self, node: &Node, errors: &mut Vec<Diagnostic>) {
        for (pointer, detail) in self.auth.conflicting_rights() {
            errors.push(node.diagnose(&pointer, detail));
        }
        self.check_empty_fields(node, errors);
        self.check_auth(node, errors);
    }

    /// Rejects null access control fields. Otherwise, commenting out a field's items would select
    /// its default and grant admin or unrestricted access.
    fn check_empty_fields(&self, node: &Node, errors: &mut Vec<Diagnostic>) {
        let list = self.auth.list_pointer();
        let mut pointers = Vec::new();
        for index in 0..self.auth.rights().len() {
            pointers.push(format!("{list}/{index}/role"));
            pointers.push(format!("{list}/{index}/namespaces"));
        }
        pointers.extend(["/admin/allow", "/admin/auth", "/admin/auth/grants"].map(str::to_owned));
        for pointer in pointers {
            if let Some(field) = node.at(&pointer)
                && field.value == Value::Null
            {
                let detail = "this field is empty: give it a value, or remove it for its default";
                errors.push(node.diagnose(&pointer, detail));
            }
        }
    }

    fn check_auth(&self, node: &Node, errors: &mut Vec<Diagnostic>) {
        let auth = "/admin/auth";
        let mut report =
            |pointer: String, detail: &str| errors.push(node.diagnose(&pointer, detail));
        match &self.auth {
            AdminAuth::None => {
                if let Some(address) = self.listen.get().filter(|a| !a.is_loopback()) {
                    let detail = format!(
                        "the Admin API on `{address}`, beyond loopback, needs authentication: set \
                         `admin.auth`, or listen on `127.0.0.1:9080`, or `none` to turn it off"
                    );
                    report("/admin/listen".to_owned(), &detail);
                }
            }
            AdminAuth::Basic { users } => {
                let names = users.iter().map(|u| u.username.as_str());
                for at in duplicates(names) {
                    report(
                        format!("{auth}/users/{at}/username"),
                        "another user has this name",
                    );
                }
            }
            AdminAuth::Key { keys } => {
                for at in duplicates(keys.iter().map(|k| k.name.as_str())) {
                    report(
                        format!("{auth}/keys/{at}/name"),
                        "another key has this name",
                    );
                }
                for at in duplicates(keys.iter().map(|k| k.key.reveal())) {
                    report(
                        format!("{auth}/keys/{at}/key"),
                        "this key is already used by another entry",
                    );
                }
            }
            AdminAuth::Jwt(jwt) => errors.extend(jwt.key_error(node)),
        }
    }
}

impl Jwt {
    /// Checks that exactly one key source is set, and that it matches the algorithm.
    fn key_error(&self, node: &Node) -> Option<Diagnostic> {
        let auth = "/admin/auth";
        let fields = [
            ("secret", self.secret.is_some()),
            ("public_key", self.public_key.is_some()),
            ("jwks_url", self.jwks_url.is_some()),
        ];
        let mut set_fields = fields
            .into_iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(name, _)| name);
        let needs_secret = self.algorithm.is_symmetric();
        let expected = if needs_secret {
            "a `secret`"
        } else {
            "a `public_key` or a `jwks_url`"
        };
        let Some(first) = set_fields.next() else {
            return Some(node.diagnose(auth, format!("this algorithm needs {expected}")));
        };
        if let Some(second) = set_fields.next() {
            let detail = "set only one of `secret`, `public_key` and `jwks_url`";
            return Some(node.diagnose(&join(auth, second), detail));
        }
        if self.secret.is_some() != needs_secret {
            let detail = format!("this algorithm takes {expected}");
            return Some(node.diagnose(&join(auth, first), detail));
        }
        None
    }
}

/// Returns the index of each string that repeats an earlier one.
fn duplicates<'a>(all: impl Iterator<Item = &'a str>) -> Vec<usize> {
    let mut seen = std::collections::HashSet::new();
    let repeated = all.enumerate().filter(|(_, text)| !seen.insert(*text));
    repeated.map(|(at, _)| at).collect()
}
