//! A gateway's *identity*: the metadata that a backup stores alongside the resources. It consists
//! of the gateway's secret keys, and the owner and last author of each resource. An owner is the
//! configuration file or deployment pipeline that manages the resource.
//!
//! A decrypted backup starts with a JSON bundle whose first member is `"documents": IDENTITY`. The
//! actual documents follow in a second member with the same name. This keeps backups readable by
//! earlier releases, which reject unknown keys but use the last of two duplicate keys. In a
//! streamed backup, each document carries its ownership and authorship in read-only fields, which
//! earlier releases also ignore.

use super::rollout::Rollout;
use super::{Authorship, FileDigest, Key, KeyRing, Kind, Ownership, Spec, State};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use time::OffsetDateTime;

/// The prefix of a decrypted backup that contains an identity. An ordinary bundle cannot match,
/// because its `documents` member is an array.
const BACKUP_PREFIX: &str = r#"{"documents":{"#;

/// A gateway's secret keys and resource metadata. The maps are indexed by the `Display` form of
/// [`Key`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Identity {
    /// The gateway's master keys, from which digests and signing keys are derived.
    pub keys: KeyRing,
    /// The ownership of each owned resource.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub resources: BTreeMap<String, Ownership>,
    /// The ownership of each owned document.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub documents: BTreeMap<String, Ownership>,
    /// Keys that the configuration file declares but that were deleted manually, encoded as in
    /// ledger entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deleted: Vec<String>,
    /// The creation times of each consumer's credentials, in credential order. Earlier releases
    /// would reject them inside the bundle.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub credentials: BTreeMap<String, Vec<CreationTime>>,
    /// The authorship and rollout history.
    #[serde(default, skip_serializing_if = "History::is_empty")]
    pub past: History,
    /// The current stage, if this request is part of a multi-stage restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stage: Option<RestoreStage>,
    /// The server settings of the backed-up gateway, without secrets. Only the command line reads
    /// them. They are plain JSON, so that a later format cannot make a backup unreadable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<serde_json::Value>,
    /// In a restore request, the hosts of the backup's `serve --domain` site.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub site_hosts: Vec<String>,
    /// Whether `request_handlers` defaults to `listed` in the backup, as it does since release 4.0.
    /// Only the command line reads this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_listed_order: bool,
    /// Whether the backup's plugin entries have their `position: migrated`, as they do since
    /// release 5.0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_entry_positions: bool,
}

/// Change history other than revisions. Earlier releases ignore it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// The authorship of resources and documents.
    pub authors: BTreeMap<String, Authorship>,
    /// Rollouts without their candidates and webhooks. Their version digests prevent the
    /// configuration file from reapplying a rejected change.
    pub rollouts: Vec<Rollout>,
    /// The configuration file's digests for the keys in [`Identity::deleted`].
    pub deleted_declarations: BTreeMap<String, FileDigest>,
}

impl History {
    fn is_empty(&self) -> bool {
        self.authors.is_empty() && self.rollouts.is_empty() && self.deleted_declarations.is_empty()
    }
}

/// A stage of a large restore. Documents are uploaded between the two stages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreStage {
    /// Creates the namespaces and collections that hold the documents. Routes must not change yet.
    Containers,
    /// Restores all resources.
    Resources,
}

/// When a credential was added, or `None` if it was created with its consumer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct CreationTime(#[serde(with = "time::serde::rfc3339::option")] Option<OffsetDateTime>);

impl Identity {
    /// The bundle member that carries the identity in a request with `restore=true`.
    pub const FIELD: &str = "x-identity";

    /// Creates an identity that contains only keys.
    pub fn new(keys: KeyRing) -> Self {
        Self {
            keys,
            resources: BTreeMap::new(),
            documents: BTreeMap::new(),
            deleted: Vec::new(),
            credentials: BTreeMap::new(),
            past: History::default(),
            stage: None,
            settings: None,
            site_hosts: Vec::new(),
            has_listed_order: false,
            has_entry_positions: false,
        }
    }

    /// Records the authorship of a resource or document.
    pub fn set_authorship(&mut self, key: &Key, authorship: Authorship) {
        self.past.authors.insert(key.to_string(), authorship);
    }

    /// Returns the recorded authorship of a resource or document.
    pub fn authorship(&self, key: &Key) -> Option<&Authorship> {
        self.past.authors.get(&key.to_string())
    }

    /// Merges in the identity of another backup, keeping the current key.
    #[must_use]
    pub fn merge(mut self, other: Self) -> Self {
        self.keys = self.keys.with(&other.keys);
        self.has_listed_order &= other.has_listed_order;
        self.has_entry_positions &= other.has_entry_positions;
        self.resources.extend(other.resources);
        self.documents.extend(other.documents);
        self.credentials.extend(other.credentials);
        self.past.authors.extend(other.past.authors);
        self
    }

    /// Records the creation times of a consumer's credentials.
    pub fn record_creation_times(&mut self, spec: &Spec) {
        let Spec::Consumer(consumer) = spec else {
            return;
        };
        let times = consumer.entries().map(|entry| entry.times.created_at);
        let times: Vec<_> = times.map(CreationTime).collect();
        if times.iter().any(|time| time.0.is_some()) {
            self.credentials.insert(spec.key().to_string(), times);
        }
    }

    /// Applies the recorded creation times to a restored consumer's credentials.
    pub fn restore_creation_times(&self, spec: &mut Spec) {
        let Some(times) = self.credentials.get(&spec.key().to_string()) else {
            return;
        };
        // An overlay may have replaced the credentials.
        if let Spec::Consumer(consumer) = spec
            && consumer.entries().count() == times.len()
        {
            let mut entries: Vec<_> = consumer.entries().collect();
            for (entry, time) in entries.iter_mut().zip(times) {
                entry.times.created_at = time.0;
            }
            consumer.set_entries(entries);
        }
    }

    /// Records the ownership of a resource or document.
    pub fn set_ownership(&mut self, key: &Key, ownership: Ownership) {
        if ownership == Ownership::Nobody {
            return;
        }
        let owners = match key.kind {
            Kind::Document => &mut self.documents,
            _ => &mut self.resources,
        };
        owners.insert(key.to_string(), ownership);
    }

    /// Returns the recorded ownership of a resource or document.
    pub fn ownership(&self, key: &Key) -> Option<&Ownership> {
        let owners = match key.kind {
            Kind::Document => &self.documents,
            _ => &self.resources,
        };
        owners.get(&key.to_string())
    }

    /// Returns the ownership that a restore should assign, or `None` to keep the `current` one.
    ///
    /// The gateway's own configuration file is authoritative, so file ownership from a backup only
    /// applies to unowned resources.
    pub fn restored_ownership(&self, key: &Key, current: &Ownership) -> Option<Ownership> {
        let ownership = self.ownership(key)?;
        let wins = matches!(ownership, Ownership::Pipeline(_)) || *current == Ownership::Nobody;
        (wins && ownership != current).then(|| ownership.clone())
    }

    /// Serializes a backup up to its first document. The caller appends the documents and `]}`.
    pub fn backup_head(&self, state: &State) -> String {
        let identity = serde_json::to_string(self).expect("all maps have string keys");
        let mut head = format!(r#"{{"documents":{identity},"#);
        for kind in Kind::all() {
            // Serialize one resource at a time, because a JSON tree of all resources is many times
            // larger than the output.
            let mut resources = state.of_kind(kind).peekable();
            if resources.peek().is_some() {
                head += &format!("{}:[", json!(kind.plural()));
            }
            while let Some((_, stored)) = resources.next() {
                head += &stored.spec.to_json_with_sensitive().to_string();
                head += if resources.peek().is_some() {
                    ","
                } else {
                    "],"
                };
            }
        }
        head + r#""documents":["#
    }

    /// Reads the identity at the start of a decrypted backup. Returns `None` for backups from
    /// earlier releases.
    ///
    /// # Errors
    /// The identity is invalid.
    pub fn from_backup(plaintext: &[u8]) -> serde_json::Result<Option<Self>> {
        if !plaintext.starts_with(BACKUP_PREFIX.as_bytes()) {
            return Ok(None);
        }
        let mut reader =
            serde_json::Deserializer::from_slice(&plaintext[BACKUP_PREFIX.len() - 1..]);
        Self::deserialize(&mut reader).map(Some)
    }
}
