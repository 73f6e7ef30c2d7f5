//! The `consumer` resource: a user or application that sends requests.

mod entry;
mod new_credential;
mod revert;
mod revoked;

pub(crate) use entry::{CredentialTimes, Entry};

use super::declared::Declared;
use super::{default_namespace, is_default};
use crate::input::{Diagnostic, NAME, Node};
use dgate_core::consumer::{Credential, CredentialId};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value as Json};
use std::collections::BTreeMap;
use std::fmt;
use std::time::SystemTime;

/// A user or application that sends requests. Authentication plugins identify a consumer by its
/// credentials.
#[non_exhaustive]
#[derive(Clone, PartialEq, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Consumer {
    /// The consumer's namespace. Default: `default`.
    #[serde(default = "default_namespace")]
    #[schemars(regex(pattern = NAME))]
    pub namespace: String,
    /// The consumer's name.
    #[schemars(regex(pattern = NAME))]
    pub name: String,
    /// The consumer's credentials, which cannot be read back. An update that omits this field keeps
    /// the stored credentials, and an empty list removes them.
    #[serde(default, skip_serializing)]
    #[schemars(with = "Option<Vec<Entry>>")]
    pub credentials: Option<Vec<Credential>>,
    /// The credentials' timestamps, sorted by ID and omitting empty entries. A map would take 800
    /// bytes for one entry.
    #[serde(skip)]
    times: Box<[(CredentialId, CredentialTimes)]>,
    /// The groups that the consumer belongs to, for use by plugins and upstreams.
    #[schemars(extend("items" = {
        "type": "string",
        "pattern": r"^[^,\x00-\x1f\x7f]+$",
        "x-expect": "a group's name without commas and control characters",
    }))]
    #[serde(default, skip_serializing_if = "is_default")]
    pub groups: Vec<String>,
    /// Restricts the consumer's credentials to the routes with these names. Default: all routes in
    /// its namespace.
    // An empty list is invalid, because it would read as "no route" and allow all.
    #[schemars(length(min = 1), inner(regex(pattern = NAME)))]
    #[serde(default, skip_serializing_if = "is_default")]
    pub routes: Vec<String>,
    /// The scopes that the consumer belongs to. Only plugins that list one of them in
    /// `consumer_scopes` accept the consumer, and its credentials must be unique only within them.
    /// Default `[default]`.
    #[schemars(length(min = 1, max = 16), inner(regex(pattern = NAME)))]
    #[serde(default, skip_serializing_if = "is_default")]
    pub scopes: Vec<String>,
    /// Suspends the consumer: its credentials stay stored, and requests that use them get 403.
    /// Default false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub disabled: bool,
    /// Values for plugins and modules, such as the quota that `limit_from` reads.
    #[serde(default, skip_serializing_if = "is_default")]
    pub metadata: Map<String, Json>,
    /// Labels for filtering lists. Modules can also read them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tags: Vec<String>,
    /// The user's original form of the fields that serde would serialize differently.
    #[serde(skip)]
    pub(super) declared: Declared,
    #[serde(skip)]
    pub(super) copied_version: CopiedVersion,
}

/// The `updated_at` of the input, which identifies the version that an export has copied. It is not
/// part of the consumer, so comparisons ignore it.
#[derive(Clone, Default)]
pub(super) struct CopiedVersion(pub(super) Option<Box<str>>);

impl PartialEq for CopiedVersion {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<'de> Deserialize<'de> for Consumer {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        /// The JSON representation of a consumer, in which each credential includes its timestamps.
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct ConsumerJson {
            #[serde(default = "default_namespace")]
            namespace: String,
            name: String,
            #[serde(default)]
            credentials: Option<Vec<Entry>>,
            #[serde(default)]
            groups: Vec<String>,
            #[serde(default)]
            routes: Vec<String>,
            #[serde(default)]
            scopes: Vec<String>,
            #[serde(default)]
            disabled: bool,
            #[serde(default)]
            metadata: Map<String, Json>,
            #[serde(default)]
            tags: Vec<String>,
        }
        let fields = ConsumerJson::deserialize(input)?;
        let mut consumer = Self {
            namespace: fields.namespace,
            name: fields.name,
            credentials: None,
            times: Box::default(),
            groups: fields.groups,
            routes: fields.routes,
            scopes: fields.scopes,
            disabled: fields.disabled,
            metadata: fields.metadata,
            tags: fields.tags,
            declared: Declared::default(),
            copied_version: CopiedVersion::default(),
        };
        if let Some(entries) = fields.credentials {
            consumer.set_entries(entries);
        }
        Ok(consumer)
    }
}

impl Consumer {
    /// Iterates over the consumer's credentials and their timestamps.
    pub fn entries(&self) -> impl Iterator<Item = Entry> + '_ {
        let all = self.credentials.iter().flatten();
        all.map(|credential| Entry {
            times: self.times_of(credential),
            credential: credential.clone(),
        })
    }

    fn times_of(&self, credential: &Credential) -> CredentialTimes {
        if self.times.is_empty() {
            return CredentialTimes::default();
        }
        let id = credential.id();
        match self.times.binary_search_by_key(&&id, |(known, _)| known) {
            Ok(at) => self.times[at].1,
            Err(_) => CredentialTimes::default(),
        }
    }

    /// Serializes `credentials`. Backups store creation times in their `Identity` instead, because
    /// older releases reject that field in a bundle.
    pub(super) fn credentials_json(&self, for_backup: bool) -> Option<Json> {
        self.credentials.as_ref()?;
        let entries = self.entries().map(|mut entry| {
            if for_backup {
                entry.times.created_at = None;
            }
            entry.to_json()
        });
        Some(entries.collect())
    }

    /// The expiry times of the credentials that have one.
    pub fn expiries(&self) -> impl Iterator<Item = (CredentialId, SystemTime)> + '_ {
        let all = self.times.iter();
        all.filter_map(|(id, times)| Some((id.clone(), times.expires_at?.into())))
    }

    /// Replaces all credentials.
    pub fn set_entries(&mut self, entries: impl IntoIterator<Item = Entry>) {
        let mut times_by_id = BTreeMap::new();
        let mut credentials = Vec::new();
        for Entry { credential, times } in entries {
            if times != CredentialTimes::default() {
                times_by_id.insert(credential.id(), times);
            }
            credentials.push(credential);
        }
        credentials.shrink_to_fit();
        self.credentials = Some(credentials);
        self.times = times_by_id.into_iter().collect();
    }

    /// Copies the credentials of another version of the consumer.
    pub(super) fn keep_credentials(&mut self, previous: &Self) {
        self.credentials.clone_from(&previous.credentials);
        self.times.clone_from(&previous.times);
    }

    /// Finds invalid credentials that the schema does not detect.
    pub(super) fn check(&self, node: &Node, prefix: &str) -> Vec<Diagnostic> {
        let all = self.credentials.iter().flatten().enumerate();
        let errors = all.filter_map(|(at, credential)| {
            let (field, detail) = credential_error(credential)?;
            let pointer = format!("/credentials/{at}{field}");
            let detail = format!("consumer {}/{}: {detail}", self.namespace, self.name);
            Some(node.diagnose(&pointer, detail).below(prefix))
        });
        errors.collect()
    }
}

/// Checks a credential beyond its schema. Returns a pointer to the invalid field and an error
/// message.
fn credential_error(credential: &Credential) -> Option<(String, String)> {
    match credential {
        Credential::Basic(basic) => {
            let detail = match (&basic.password, &basic.password_hash) {
                (Some(_), None) | (None, Some(_)) => return None,
                (Some(_), Some(_)) => "`password` and `password_hash` are mutually exclusive",
                (None, None) => "expected `password` or `password_hash`",
            };
            Some(("/basic".to_owned(), detail.to_owned()))
        }
        #[cfg(feature = "jwt")]
        Credential::Jwt(jwt) => {
            let error = dgate_core::jwt::check(jwt).err()?;
            Some((format!("/jwt{}", error.pointer()), error.to_string()))
        }
        _ => None,
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hidden = self.credentials.as_ref().map(|all| vec!["…"; all.len()]);
        f.debug_struct("Consumer")
            .field("namespace", &self.namespace)
            .field("name", &self.name)
            .field("credentials", &hidden)
            .field("groups", &self.groups)
            .field("routes", &self.routes)
            .field("scopes", &self.scopes)
            .field("disabled", &self.disabled)
            .field("metadata", &self.metadata)
            .field("tags", &self.tags)
            .finish()
    }
}
