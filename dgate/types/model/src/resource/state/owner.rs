//! Resource ownership. A resource is unowned, owned by the configuration file, or owned by a
//! deployment pipeline that applied it with `--owner`.
//!
//! Documents, secret data and consumer credentials may also be changed at runtime, for example by
//! key rotation. For these values, the state records a digest of what the owner last declared.
//! Reapplying an unchanged declaration then leaves the runtime value in place.

use super::{FileDigest, State, Stored};
use crate::resource::{Key, Kind, Spec};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use std::sync::Arc;
use time::OffsetDateTime;

/// Number of hex digits in [`Owner::declared`].
pub(super) const DIGEST_HEX_LEN: usize = 32;

/// A deployment pipeline that owns a resource or document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    pub name: Arc<str>,
    /// The [digest](State::declaration) of the value that the pipeline last declared. The stored
    /// value is only overwritten when this digest changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declared: Option<Box<str>>,
}

/// A change by someone other than the resource's owner, which the owner has not yet reverted or
/// adopted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManualChange {
    pub revision: u64,
    pub author: String,
    /// The changed top-level fields. Empty for a deletion.
    pub fields: Vec<String>,
}

/// Who a resource or document belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ownership {
    #[default]
    Nobody,
    File(FileDigest),
    Pipeline(Owner),
}

impl Ownership {
    /// The name of the configuration file as an owner, and as the author of revisions.
    pub const FILE: &str = "config file";

    /// Combines the stored `owner` and `file` fields. Earlier releases only store `file`.
    pub fn from_stored(owner: Option<&Owner>, file: Option<&FileDigest>) -> Self {
        match (owner, file) {
            (Some(owner), _) => Self::Pipeline(owner.clone()),
            (None, Some(digest)) => Self::File(digest.clone()),
            (None, None) => Self::Nobody,
        }
    }

    /// Returns the owner's name, as shown in the `owner` field.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Nobody => None,
            Self::File(_) => Some(Self::FILE),
            Self::Pipeline(owner) => Some(&owner.name),
        }
    }

    /// Returns the [digest](State::declaration) of the value that the owner last declared.
    pub fn declared(&self, kind: Kind) -> Option<&str> {
        match self {
            Self::Nobody => None,
            Self::File(digest) if kind == Kind::Document => digest.fields.get(..DIGEST_HEX_LEN),
            Self::File(digest) => digest.sensitive.as_ref()?.get(..DIGEST_HEX_LEN),
            Self::Pipeline(owner) => owner.declared.as_deref(),
        }
    }
}

impl Stored {
    /// Returns the name of the resource's owner, which may be the configuration file.
    pub fn owner(&self) -> Option<&str> {
        let pipeline = self.owner.as_ref().map(|owner| &*owner.name);
        pipeline.or(self.file.as_ref().map(|_| Ownership::FILE))
    }

    /// Returns the resource's ownership.
    pub fn ownership(&self) -> Ownership {
        Ownership::from_stored(self.owner.as_ref(), self.file.as_ref())
    }
}

impl State {
    /// Whether a resource was applied with `--owner`, as deployment pipelines do.
    pub fn has_named_owner(&self, key: &Key) -> bool {
        self.get(key).is_some_and(|stored| stored.owner.is_some())
    }

    /// Sets a resource's ownership. Returns `true` if the owner's name changed, which counts as a
    /// modification of the resource.
    pub fn set_ownership(&mut self, key: &Key, ownership: Ownership, now: OffsetDateTime) -> bool {
        let Some(stored) = self.resources.get_mut(key).map(Arc::make_mut) else {
            return false;
        };
        let owner_changed = stored.owner() != ownership.name();
        (stored.owner, stored.file) = match ownership {
            Ownership::Nobody => (None, None),
            Ownership::File(digest) => (None, Some(digest)),
            Ownership::Pipeline(owner) => (Some(owner), None),
        };
        if owner_changed {
            stored.revision = self.revision + 1;
            stored.updated_at = now;
        }
        owner_changed
    }

    /// Sets the owner of a resource that was loaded from the store.
    pub fn set_owner(&mut self, key: &Key, owner: Option<Owner>) {
        if let Some(stored) = self.resources.get_mut(key) {
            Arc::make_mut(stored).owner = owner;
        }
    }

    /// Records the manual changes to a resource. Returns whether they differ from the recorded
    /// ones.
    pub fn set_manual_changes(&mut self, key: &Key, changes: Vec<ManualChange>) -> bool {
        let differs = |stored: &Arc<Stored>| *stored.manual_changes != *changes;
        if !self.get(key).is_some_and(differs) {
            return false;
        }
        if let Some(stored) = self.resources.get_mut(key) {
            Arc::make_mut(stored).manual_changes = changes.into();
        }
        true
    }

    /// Records who last modified a resource.
    pub fn set_author(&mut self, key: &Key, author: Option<Arc<str>>) {
        if let Some(stored) = self.resources.get_mut(key) {
            Arc::make_mut(stored).updated_by = author;
        }
    }

    /// Computes the digest of a declared value that can be replaced at runtime: a document, a
    /// secret's `data` or a consumer's `credentials`. It is a prefix of the configuration file's
    /// digest for the same JSON.
    ///
    /// Returns `last` if it is a digest of the same value under any key in the key ring.
    pub fn declaration(&self, value: &Json, last: Option<&str>) -> Box<str> {
        let text = value.to_string();
        let mut digests = self.keys.all().map(|key| key.digest(&text));
        match last {
            Some(last) if digests.any(|digest| digest[..DIGEST_HEX_LEN] == *last) => last.into(),
            _ => self.digest(&text)[..DIGEST_HEX_LEN].into(),
        }
    }

    /// Returns the [digest](Self::declaration) of a secret's `data` or a consumer's `credentials`,
    /// if set.
    pub fn declared_credentials(&self, spec: &Spec) -> Option<Box<str>> {
        let has_credentials = matches!(spec, Spec::Secret(_) | Spec::Consumer(_));
        let (_, value) = has_credentials.then(|| spec.sensitive())??;
        let key = spec.key();
        let ownership = self.get(&key).map(|stored| stored.ownership());
        let ownership = ownership.unwrap_or_default();
        Some(self.declaration(&value, ownership.declared(key.kind)))
    }
}
